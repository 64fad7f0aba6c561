// Sessions that move, or have moved, between nodes.

import { fill } from '../dom.js';
import { dateTime, millis } from '../format.js';
import { clientLink, nodeLink } from '../links.js';
import { keyOfMove } from '../mesh.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { badge, heading } from '../ui/widgets.js';

/** @import { Handover, Page } from '../types.js' */
/** @import { Column } from '../ui/table.js' */

/** @type {Column<Handover>[]} */
export const MOVE_COLUMNS = [
  { title: 'Began', kind: 'tight', cell: (it) => dateTime(it.began_at) },
  { title: 'From', cell: (it) => nodeLink(it.from) },
  { title: 'To', cell: (it) => nodeLink(it.to) },
  { title: 'State', cell: (it) => badge(toneOf(it), it.state) },
  numberColumn('Served after', (it) => it.served_after_ms, millis),
  numberColumn('Messages moved', (it) => it.entries),
];

/** @param {Page} page */
export function handoversPage(page) {
  const list = remoteList(page, {
    label: 'Handovers',
    path: 'handovers',
    scope: 'mesh',
    filters: [{ name: 'search', label: 'Client id', example: 'Any part of it' }],
    key: (/** @type {Handover} */ it) => `${it.side} ${it.log_epoch} ${keyOfMove(it)}`,
    empty: 'No session has moved yet.',
    columns: [
      { title: 'Client', cell: (it) => clientLink(it.client) },
      ...MOVE_COLUMNS,
      { title: 'Listed by', cell: (it) => (it.side === 'taking' ? 'target' : 'source') },
    ],
  });
  const lead =
    'A session follows its client to the next node, with its subscriptions and its queue.';
  fill(page.root, heading('Handovers', lead), list.element);
}

/** @param {Handover} move */
function toneOf({ state, ended }) {
  if (state === 'served without its old owner') return 'warn';
  if (!ended) return 'info';
  return state === 'imported' || state === 'given' ? 'good' : 'muted';
}
