// What a node holds for others. The parts come from the metrics, which a node of any release gives.

import { h } from '../dom.js';
import { count } from '../format.js';
import { nodeLink } from '../links.js';
import { empty, facts } from '../ui/widgets.js';

/** @import { Member } from '../types.js' */

const PART = /^verge_custody_held\{part="(\w+)"\} (\S+)$/gm;
const SESSIONS = /^verge_(sessions) (\S+)$/gm;
const PEERS_NAMED = 10;

/**
 * @param {string} metrics
 * @param {Member[]} peers As that node sees them.
 */
export function heldFacts(metrics, peers) {
  const held = [...metrics.matchAll(PART)];
  if (held.length === 0) return empty('The node does not report this.');
  const parts = [...metrics.matchAll(SESSIONS), ...held]
    .map(([, name, value]) => ({ name, value: Number(value) }))
    .filter((it) => it.value > 0);
  const awaited = peers.filter((it) => it.forward_pending > 0);
  const links = awaited.slice(0, PEERS_NAMED).map((it) => h('div', {}, nodeLink(it.node_id)));
  const more = awaited.length - links.length;
  return facts({
    Total: count(parts.reduce((sum, it) => sum + it.value, 0)),
    ...Object.fromEntries(parts.map((it) => [label(it.name), count(it.value)])),
    'Waits for': links.length > 0 ? [...links, more > 0 && `and ${count(more)} more`] : undefined,
  });
}

/**
 * The parts of a unit's record, one a line, or `null` if it holds nothing.
 * @param {Record<string, number>} holds
 */
export function holdings(holds) {
  const parts = Object.entries(holds).filter(([, value]) => value > 0);
  if (parts.length === 0) return null;
  return parts.map(([part, value]) => h('div', {}, `${label(part)}: ${count(value)}`));
}

/** @param {string} part */
function label(part) {
  return part[0].toUpperCase() + part.slice(1).replaceAll('_', ' ');
}
