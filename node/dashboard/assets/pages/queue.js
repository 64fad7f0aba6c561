// One work queue: its counts at each node, its limits and its dead letters.

import { get, ifMissing, may, segment } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { byName, bytes, count } from '../format.js';
import { href, nodeLink } from '../links.js';
import { poll } from '../poll.js';
import { button } from '../ui/forms.js';
import { localTable, numberColumn } from '../ui/table.js';
import {
  card,
  code,
  empty,
  errorSlot,
  facts,
  heading,
  stat,
  unansweredNotice,
} from '../ui/widgets.js';
import { askDelete, askLimits } from './queue-actions.js';
import { deadLettersCard } from './queue-dead-letters.js';
import { COUNT_COLUMNS, oldest } from './queues.js';

/** @import { Queue, QueueCounts } from '../queue-types.js' */
/** @import { Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 3000;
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
export function queuePage({ root, params, signal }) {
  const name = params.get('name') ?? '';
  const errors = errorSlot(signal);
  const nodes = localTable(NODES, ROWS);
  const letters = deadLettersCard(name, signal, () => reload());
  const [lead, limits, outcomes] = [h('span'), h('div'), h('div')];
  const [actions, gaps, stats] = ['actions', 'slot', 'stats'].map((it) => h('div', { class: it }));
  const details = h(
    'div',
    { class: 'page', hidden: true },
    stats,
    card('Nodes', nodes.element),
    letters.element,
    h(
      'div',
      { class: 'columns' },
      card('Limits', limits),
      card('Since each node’s start', outcomes),
    ),
  );
  /** @type {Queue | null} */
  let queue = null;
  const leave = () => (location.hash = href('queues'));
  const buttons = may('administrator') && [
    button('Delete', () => queue && askDelete(queue, leave), 'danger'),
    button('Change limits', () => queue && askLimits(queue, reload)),
  ];

  async function load() {
    queue = await get(`queues/${segment(name)}`, {}, signal).catch(ifMissing);
    details.hidden = !queue;
    patch(actions, queue && buttons);
    patch(lead, queue && ['Collects ', code(queue.topic_filter), ' for ', code(`$queue/${name}`)]);
    patch(gaps, queue ? unansweredNotice(queue.unanswered) : empty('No queue has this name.'));
    if (!queue) return;
    patch(stats, totals(queue));
    patch(limits, limitFacts(queue));
    patch(outcomes, outcomeFacts(queue));
    const rows = Object.entries(queue.nodes).map(([node, it]) => ({ node, ...it }));
    nodes.show(rows.sort((a, b) => byName(a.node, b.node)));
    await letters.load(queue);
  }

  const reload = poll(signal, POLL_MS, () => errors.attempt(load));
  const title = h('bdi', { class: 'name' }, name);
  fill(root, heading(title, lead, actions), errors.element, gaps, details);
}

/** @param {Queue} queue */
function totals(queue) {
  return [
    stat('Waiting', count(queue.waiting), 'for a worker'),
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
    'Messages per node': count(queue.messages_max),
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
