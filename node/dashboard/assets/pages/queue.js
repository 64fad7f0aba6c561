// One work queue: its counts at each node, its limits and its dead letters.

import { get, may, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { bytes, count } from '../format.js';
import { href, nodeLink } from '../links.js';
import { detailPage, nodeRows } from '../ui/detail.js';
import { localTable, numberColumn } from '../ui/table.js';
import { card, code, facts, stat } from '../ui/widgets.js';
import { askDelete, askLimits } from './queue-actions.js';
import { deadLettersCard } from './queue-dead-letters.js';
import { COUNT_COLUMNS, oldest } from './queues.js';

/** @import { Queue, QueueCounts } from '../queue-types.js' */
/** @import { Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const ROWS = 10;

/** @type {TableSpec<QueueCounts & { node: string }>} */
const NODES = {
  label: 'Nodes',
  key: (it) => it.node,
  empty: 'No node has messages or workers of this queue.',
  columns: [
    { title: 'Node', cell: (it) => nodeLink(it.node), sort: (it) => it.node },
    ...COUNT_COLUMNS,
    { title: 'Size', kind: 'number', cell: (it) => bytes(it.bytes), sort: (it) => it.bytes },
    numberColumn('Accepted', (it) => it.accepted),
    numberColumn('Delivered', (it) => it.delivered),
  ],
};

/** @param {Page} page */
export function queuePage(page) {
  const { params, signal } = page;
  const name = params.get('name') ?? '';
  const nodes = localTable(NODES, ROWS);
  const letters = deadLettersCard(name, signal, () => reload());
  const [stats, limits, outcomes] = [h('div', { class: 'stats' }), h('div'), h('div')];
  const about = [card('Limits', limits), card('Since each node’s start', outcomes)];
  const leave = () => (location.hash = href('queues'));
  /** @type {() => void} */
  const reload = detailPage(page, {
    /** @returns {Promise<Queue>} */
    read: () => get(`queues/${segment(name)}`, {}, signal),
    asksAll: true,
    missing: 'No queue has this name.',
    name,
    lead: (it) => ['Collects ', code(it.topic_filter), ' for ', code(`$queue/${name}`)],
    actions: may('administrator') && [
      { label: 'Delete', isDestructive: true, run: (it) => askDelete(it, leave) },
      { label: 'Change limits', run: (it) => askLimits(it, reload) },
    ],
    body: [
      stats,
      card('Nodes', nodes.element),
      letters.element,
      h('div', { class: 'columns' }, about),
    ],
    async show(queue) {
      patch(stats, totals(queue));
      patch(limits, limitFacts(queue));
      patch(outcomes, outcomeFacts(queue));
      nodes.show(nodeRows(queue.nodes));
      await letters.load(queue);
    },
  });
}

/** @param {Queue} queue */
function totals(queue) {
  return [
    queue.denied
      ? stat('Waiting', count(queue.waiting), `${count(queue.denied)} denied to workers`, {
          tone: 'warn',
        })
      : stat('Waiting', count(queue.waiting), 'for a worker'),
    stat('In flight', count(queue.inflight), 'at workers'),
    stat('Oldest', oldest(queue), 'message'),
    stat('Workers', count(queue.workers), 'connected'),
    stat('Dead letters', count(queue.dead_letters), 'to replay or discard', {
      tone: queue.dead_letters ? 'warn' : 'muted',
    }),
  ];
}

/** @param {Queue} queue */
function limitFacts(queue) {
  return facts({
    'Messages per node': queue.messages_max ? count(queue.messages_max) : 'unlimited',
    'Size per node': bytes(queue.bytes_max),
    'When full': queue.policy,
    Retention: queue.retention,
    Attempts: count(queue.attempts_max),
    'Retry delay': queue.retry_delay,
    'Time to acknowledge': queue.ack_timeout,
    Prefetch: count(queue.prefetch),
  });
}

/** @param {Queue} queue */
function outcomeFacts(queue) {
  return facts({
    Accepted: count(queue.accepted),
    Delivered: count(queue.delivered),
    'Failed attempts': count(queue.failed),
    Expired: count(queue.expired),
    Dropped: count(queue.dropped),
    Rejected: count(queue.rejected),
    'Dropped dead letters': count(queue.dead_letters_dropped),
  });
}
