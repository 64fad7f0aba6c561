// The ledger: what became of every QoS 1 and 2 delivery.

import { get, scopeOf } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { bytes, count, sessionState, someOf } from '../format.js';
import { clientLink, nodeLink, queueLink, remember } from '../links.js';
import { pacedPoll } from '../pace.js';
import { nodeSelect } from '../ui/forms.js';
import { localTable, numberColumn } from '../ui/table.js';
import { card, errorSlot, facts, heading, stat, unansweredNotice } from '../ui/widgets.js';

/** @import { Books, Holder, Ledger, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 10_000;

/** @type {TableSpec<Books & { name: string }>} */
const CLASSES = {
  label: 'Classes',
  key: (it) => it.name,
  empty: 'No classes.',
  columns: [
    { title: 'Class', cell: (it) => it.name },
    numberColumn('Opened', (it) => it.opened.total),
    numberColumn('Delivered', (it) => it.settled.delivered),
    numberColumn('Handed over', (it) => it.settled.handed_over),
    numberColumn('Expired', (it) => it.settled.expired),
    numberColumn('Dropped', droppedOf),
    numberColumn(
      'Other',
      ({ settled }) => settled.discarded + settled.redelivered + settled.had_already,
    ),
    numberColumn('Pending', (it) => it.held),
  ],
};

/** @type {TableSpec<Holder>} */
const HOLDERS = {
  label: 'Largest queues',
  key: (it) => `${it.node} ${it.client}`,
  empty: 'No session has a queue.',
  columns: [
    { title: 'Client or queue', cell: holderLink },
    { title: 'Node', cell: (it) => nodeLink(it.node) },
    { title: 'State', cell: (it) => sessionState(it.state) },
    numberColumn('Messages', (it) => it.messages),
    numberColumn(
      'Size',
      (it) => it.bytes,
      (it) => bytes(it ?? 0),
    ),
  ],
};

/** @param {Page} page */
export function ledgerPage({ root, params, signal }) {
  const node = nodeSelect(signal, 'Whole mesh', params.get('node'));
  const errors = errorSlot(signal);
  const [stats, gaps] = [h('div', { class: 'stats' }), h('div', { class: 'slot' })];
  const [outcomes, waiting] = [h('div'), h('div')];
  const [classes, holders] = [localTable(CLASSES), localTable(HOLDERS)];
  const books = h(
    'div',
    { class: 'page' },
    gaps,
    stats,
    card('By class', classes.element),
    h(
      'div',
      { class: 'split' },
      h(
        'div',
        { class: 'page' },
        card('Outcomes', outcomes),
        card('Waiting outside sessions', waiting),
      ),
      card('Largest queues', holders.element),
    ),
  );
  const lead =
    'Every QoS 1 or 2 delivery is pending or has a recorded outcome. Counts begin at each node’s start.';
  node.setAttribute('aria-label', 'Node');
  fill(root, heading('Ledger', lead, node), errors.element, books);

  const load = () =>
    errors.attempt(async () => {
      /** @type {Ledger} */
      const ledger = await get('ledger', scopeOf(node.value), signal);
      books.hidden = false;
      patch(gaps, unansweredNotice(ledger.unanswered));
      patch(stats, totals(ledger));
      patch(outcomes, outcomeFacts(ledger));
      patch(
        waiting,
        facts({
          'For other nodes': count(ledger.waiting.forward_messages),
          'For the cloud tier': count(ledger.waiting.uplink_messages),
          'In moving sessions': count(ledger.waiting.in_transit_messages),
          Delayed: count(ledger.waiting.delayed_messages),
        }),
      );
      classes.show(Object.entries(ledger.classes).map(([name, it]) => ({ name, ...it })));
      holders.show(ledger.holders.by_messages);
    });
  const reload = pacedPoll(signal, POLL_MS, load, () => !node.value);
  node.addEventListener('change', () => {
    remember({ node: node.value });
    books.hidden = true;
    reload();
  });
}

/** @param {Holder} holder */
function holderLink({ client, state }) {
  if (state !== 'work_queue') return clientLink(client);
  return queueLink(client.slice('$queue/'.length), client);
}

/** @param {Ledger} ledger */
function totals(ledger) {
  const dropped = droppedOf(ledger);
  // The balance is briefly off while it is counted. Only an imbalance that lasts is a fault.
  const faulty = (ledger.nodes ?? []).filter((it) => it.imbalance).map((it) => it.node_id);
  const isOff = faulty.length > 0 || Boolean(ledger.imbalance);
  const verdict = isOff
    ? `deliveries are unaccounted for${faulty.length ? ` at ${someOf(faulty)}` : ''}`
    : 'all are pending or settled';
  return [
    stat('Opened', count(ledger.opened.total), 'deliveries owed'),
    stat('Delivered', count(ledger.settled.delivered), 'acknowledged by clients'),
    stat('Pending', count(ledger.held), bytes(ledger.held_bytes)),
    stat('Dropped', count(dropped), dropped ? 'see the outcomes' : 'none', {
      tone: dropped ? 'warn' : 'muted',
    }),
    stat('Check', isOff ? 'Unbalanced' : 'Balanced', verdict, { tone: isOff ? 'bad' : 'good' }),
  ];
}

/** @param {Books} books */
function outcomeFacts({ settled }) {
  const drops = Object.entries(settled.dropped)
    .filter(([, messages]) => messages > 0)
    .map(([reason, messages]) => [`Dropped: ${reason.replaceAll('_', ' ')}`, count(messages)]);
  return facts({
    Delivered: count(settled.delivered),
    'Handed over': count(settled.handed_over),
    Expired: count(settled.expired),
    'Session ended': count(settled.discarded),
    'Passed on in a group': count(settled.redelivered),
    Duplicate: count(settled.had_already),
    ...Object.fromEntries(drops),
  });
}

/** @param {Books} books */
function droppedOf({ settled }) {
  return Object.values(settled.dropped).reduce((sum, messages) => sum + messages, 0);
}
