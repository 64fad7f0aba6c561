// Work queues, with their counts summed over the mesh.

import { may } from '../api.js';
import { fill } from '../dom.js';
import { NONE, count, duration } from '../format.js';
import { queueLink } from '../links.js';
import { button } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { badge, code, heading } from '../ui/widgets.js';
import { askDeclare, askDelete, askLimits } from './queue-actions.js';

/** @import { Queue, QueueCounts } from '../queue-types.js' */
/** @import { Page } from '../types.js' */
/** @import { Column } from '../ui/table.js' */

const POLL_MS = 5000;

/** @type {Column<QueueCounts>[]} */
export const COUNT_COLUMNS = [
  numberColumn('Waiting', (it) => it.waiting),
  numberColumn('In flight', (it) => it.inflight),
  { title: 'Oldest', kind: 'number', cell: oldest, sort: (it) => it.oldest_secs },
  numberColumn('Workers', (it) => it.workers),
  {
    title: 'Dead letters',
    kind: 'number',
    cell: (it) => (it.dead_letters ? badge('warn', count(it.dead_letters)) : 0),
    sort: (it) => it.dead_letters,
  },
];

/** @param {Page} page */
export function queuesPage(page) {
  const mayChange = may('administrator');
  const list = remoteList(page, {
    label: 'Work queues',
    path: 'queues',
    pollMs: POLL_MS,
    asksAll: true,
    key: (/** @type {Queue} */ it) => it.name,
    empty:
      'There are no work queues. A work queue collects the messages of a topic filter, and gives each to one worker.',
    columns: [
      { title: 'Queue', cell: (it) => queueLink(it.name) },
      { title: 'Topic filter', cell: (it) => code(it.topic_filter) },
      ...COUNT_COLUMNS,
    ],
    actions: mayChange
      ? [
          { label: 'Change limits', run: (it) => askLimits(it, reload) },
          { label: 'Delete', isDestructive: true, run: (it) => askDelete(it, reload) },
        ]
      : [],
  });

  function reload() {
    list.reload();
  }

  const declare = mayChange && button('Declare queue', () => askDeclare(reload), 'primary');
  fill(page.root, heading('Work queues', 'Counts are sums over the nodes.', declare), list.element);
}

/** @param {QueueCounts} counts */
export function oldest(counts) {
  return counts.waiting + counts.inflight > 0 ? duration(counts.oldest_secs) : NONE;
}
