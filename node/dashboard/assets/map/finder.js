// Finds nodes on the map by name or state.

import { h, patch } from '../dom.js';
import { count } from '../format.js';
import { healthOf } from '../mesh.js';
import { input } from '../ui/forms.js';

/** @import { MeshNode } from '../types.js' */

/**
 * A search field in which Enter goes from one match to the next.
 * @param {() => MeshNode[]} nodes
 * @param {(id: string) => void} reveal
 */
export function nodeFinder(nodes, reveal) {
  const outcome = h('small', { class: 'muted', role: 'status' });
  const text = input({
    type: 'search',
    placeholder: 'Node name, or “down”',
    'aria-label': 'Find a node',
    oninput: restart,
  });
  let index = -1;

  function restart() {
    index = -1;
    patch(outcome);
  }

  /** @param {Event} event */
  function next(event) {
    event.preventDefault();
    const wanted = text.value.trim().toLowerCase();
    if (!wanted) return;
    const matches = matchesOf(nodes(), wanted);
    if (matches.length === 0) return patch(outcome, 'No node matches');
    index = (index + 1) % matches.length;
    patch(outcome, `${count(index + 1)} of ${count(matches.length)}`);
    reveal(matches[index].node_id);
  }

  return h('form', { class: 'actions', hidden: true, onsubmit: next }, outcome, text);
}

/**
 * The nodes of exactly this name or state, or else those with it in their names.
 * @param {MeshNode[]} nodes
 * @param {string} wanted
 */
function matchesOf(nodes, wanted) {
  const nameOf = (/** @type {MeshNode} */ node) => node.node_id.toLowerCase();
  const exact = nodes.filter((it) => nameOf(it) === wanted || healthOf(it).label === wanted);
  return exact.length > 0 ? exact : nodes.filter((it) => nameOf(it).includes(wanted));
}
