// The frame of a page about one item, which it reads again and again.

import { ifMissing } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { byName } from '../format.js';
import { pacedPoll } from '../pace.js';
import { button } from './forms.js';
import { empty, errorSlot, heading, unansweredNotice } from './widgets.js';

/** @import { Child } from '../dom.js' */
/** @import { Page, Unanswered } from '../types.js' */
/** @import { RowAction } from './table.js' */

const POLL_MS = 3000;

/**
 * @template {object} T
 * @param {Page} page
 * @param {object} spec
 * @param {() => Promise<T & { unanswered?: Unanswered[] }>} spec.read
 * @param {string} [spec.missing] What to say when that answers 404.
 * @param {string} spec.name The title, unless the item gives one.
 * @param {(item: T) => string} [spec.title]
 * @param {(item: T) => Child} [spec.state] Stands beside the title.
 * @param {(item: T) => Child} [spec.lead]
 * @param {RowAction<T>[] | false} spec.actions Each is disabled unless its `when` holds.
 * @param {Child} spec.body Hidden while there is no item.
 * @param {(item: T) => unknown} spec.show Updates the body.
 * @param {number} [spec.pollMs]
 * @param {boolean} [spec.asksAll] Whether the node asks all others for the item.
 * @returns {() => void} Reads the item now.
 */
export function detailPage({ root, signal }, spec) {
  const errors = errorSlot(signal);
  const [title, state, lead] = [h('bdi', { class: 'name' }, spec.name), h('span'), h('span')];
  const gaps = h('div', { class: 'slot' }, h('p', { class: 'empty loading' }, 'Loading…'));
  const body = h('div', { class: 'page', hidden: true }, spec.body);
  const actions = spec.actions || [];
  const buttons = actions.map(({ label, run, isDestructive }) =>
    button(label, () => errors.attempt(() => item && run(item)), isDestructive ? 'danger' : ''),
  );
  const offered = h('div', { class: 'actions' });
  /** @type {(T & { unanswered?: Unanswered[] }) | null} */
  let item = null;

  async function load() {
    try {
      item = await spec.read().catch(spec.missing ? ifMissing : null);
    } finally {
      gaps.querySelector('.loading')?.remove();
    }
    const found = item;
    body.hidden = !found;
    patch(offered, found && buttons);
    patch(state, found && spec.state?.(found));
    patch(lead, found && spec.lead?.(found));
    patch(gaps, found ? unansweredNotice(found.unanswered) : empty(spec.missing));
    if (!found) return;
    patch(title, spec.title?.(found) ?? spec.name);
    actions.forEach((it, index) => (buttons[index].disabled = it.when?.(found) === false));
    await spec.show(found);
  }

  fill(root, heading([title, state], spec.lead && lead, offered), errors.element, gaps, body);
  const asksAll = () => spec.asksAll ?? false;
  return pacedPoll(signal, spec.pollMs ?? POLL_MS, () => errors.attempt(load), asksAll);
}

/**
 * What each node has of an item, as rows in the order of their names.
 * @template T
 * @param {Record<string, T>} nodes
 */
export function nodeRows(nodes) {
  const rows = Object.entries(nodes).map(([node, it]) => ({ node, ...it }));
  return rows.sort((a, b) => byName(a.node, b.node));
}
