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

/** The states in which the new node has the session and its queue. */
const MOVED = ['waiting for late messages', 'closed', 'imported', 'given'];

/** @type {Column<Handover>[]} */
export const MOVE_COLUMNS = [
  { title: 'Began', kind: 'tight', cell: (it) => dateTime(it.began_at) },
  { title: 'From', cell: (it) => nodeLink(it.from) },
  { title: 'To', cell: (it) => nodeLink(it.to) },
  { title: 'State', cell: stateBadge },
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
    merge: movesOf,
    key: keyOfMove,
    empty: 'No session has moved yet.',
    columns: [{ title: 'Client', cell: (it) => clientLink(it.client) }, ...MOVE_COLUMNS],
  });
  const lead =
    'A session follows its client to the next node, with its subscriptions and its queue.';
  fill(page.root, heading('Handovers', lead), list.element);
}

/**
 * One row for each move, the latest first. Both of its nodes list it, once for each log.
 * @param {Handover[]} entries
 * @returns {Handover[]}
 */
export function movesOf(entries) {
  const between = entries.filter((it) => it.from !== it.to);
  const groups = Map.groupBy(between, (it) => JSON.stringify([it.client, it.to, it.epoch]));
  const moves = [...groups.values()].map((group) => {
    const taken = group.filter((it) => it.side === 'taking');
    // The newest log is at the node that the client came from.
    const logs = (taken.length > 0 ? taken : group).sort((a, b) => b.log_epoch - a.log_epoch);
    const { state, ended } = logs.find((it) => !it.ended && !MOVED.includes(it.state)) ?? logs[0];
    return { ...logs[0], state, ended, entries: logs.reduce((sum, it) => sum + it.entries, 0) };
  });
  return moves.sort((a, b) => Date.parse(b.began_at) - Date.parse(a.began_at));
}

/** @param {Handover} move */
function stateBadge({ state, ended }) {
  if (MOVED.includes(state)) return badge('good', 'moved');
  if (state === 'served without its old owner') return badge('warn', state);
  return badge(ended ? 'muted' : 'info', state);
}
