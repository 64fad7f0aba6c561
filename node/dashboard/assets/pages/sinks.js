// Sinks at the cloud tier, and the rows that wait for them at the nodes.

import { get, ifMissing, may } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { bytes, count } from '../format.js';
import { href } from '../links.js';
import { watchMesh } from '../mesh.js';
import { poll } from '../poll.js';
import { nodeSelect } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { localTable, numberColumn } from '../ui/table.js';
import { badge, card, code, errorSlot, heading, notice } from '../ui/widgets.js';
import { askDeleteOutbox } from './deletions.js';

/** @import { Backlog, List, Page, Sink } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 5000;
const FULLEST_SHOWN = 5;
export const NO_CLOUD = 'This mesh has no cloud tier. Start verge-cloud with --join to add one.';

/** @type {TableSpec<Sink>} */
const SINKS = {
  label: 'Sinks',
  key: (it) => it.name,
  empty: 'The cloud tier has no sinks. Define them as [[sinks]] in its configuration.',
  columns: [
    { title: 'Sink', cell: (it) => h('strong', {}, it.name), sort: (it) => it.name },
    { title: 'Type', cell: (it) => it.type },
    { title: 'State', cell: (it) => stateOf(it.error) },
    numberColumn('Lag, rows', (it) => it.lag),
    numberColumn('Written', (it) => it.rows),
    numberColumn('Rejected', (it) => it.rejected),
    numberColumn('Failures', (it) => it.failures),
  ],
};

/** @param {Page} page */
export function sinksPage(page) {
  const { root, signal } = page;
  const cloud = cloudSelect(signal);
  const sinks = localTable(SINKS);
  const errors = errorSlot(signal);
  const fullest = h('div', { class: 'slot' });
  const outbox = remoteList(page, {
    label: 'Outbox',
    path: 'outbox',
    scope: 'node',
    pollMs: POLL_MS,
    key: (/** @type {Backlog} */ it) => it.destination,
    empty: 'No rule at this node writes to a sink, webhook or bridge.',
    columns: [
      { title: 'Destination', kind: 'tight', cell: (it) => code(it.destination) },
      {
        title: 'State',
        cell: (it) => (it.rows && !it.error ? badge('info', 'rows wait') : stateOf(it.error)),
      },
      numberColumn('Waiting', (it) => it.rows),
      { title: 'Size', kind: 'number', cell: (it) => bytes(it.bytes) },
      numberColumn('Dropped', (it) => it.dropped),
      numberColumn('Rejected', (it) => it.rejected),
    ],
    actions: may('administrator')
      ? [{ label: 'Discard rows', isDestructive: true, when: ({ rows }) => rows > 0, run: discard }]
      : [],
  });

  /** @param {Backlog} backlog */
  function discard({ destination }) {
    askDeleteOutbox(destination, outbox.reload);
  }

  outbox.element.prepend(h('header', {}, h('h2', {}, 'Outbox of a node')));
  const lead = 'Rows of rules wait in each node’s outbox until their destination has them.';
  const letters =
    may('operator') && h('a', { class: 'button', href: href('dead-letters') }, 'Dead letters');
  fill(
    root,
    heading('Sinks', lead, letters),
    card('Sinks at the cloud tier', [errors.element, sinks.element], cloud),
    fullest,
    outbox.element,
  );

  const reload = poll(signal, POLL_MS, () =>
    errors.attempt(async () => {
      /** @type {List<Sink> | null} */
      const list = await get('sinks', { node: cloud.value }, signal)
        .catch(ifMissing)
        .catch((error) => {
          sinks.show([], '');
          throw error;
        });
      sinks.show(list?.items ?? [], list ? SINKS.empty : NO_CLOUD);
    }),
  );
  cloud.addEventListener('change', reload);

  watchMesh(signal, ({ nodes }) => {
    const links = nodes
      .map((it) => ({ node: it.node_id, rows: it.status?.outbox_rows ?? 0 }))
      .filter((it) => it.rows > 0)
      .sort((a, b) => b.rows - a.rows)
      .slice(0, FULLEST_SHOWN)
      .flatMap(({ node, rows }) => [
        ', ',
        h('a', { href: href('sinks', { node }) }, node),
        ` (${count(rows)})`,
      ]);
    patch(fullest, links.length > 0 && notice('info', 'Most rows wait at ', links.slice(1), '.'));
  });
}

/**
 * A choice among the cloud nodes, hidden unless there are several.
 * @param {AbortSignal} signal
 */
export function cloudSelect(signal) {
  const element = nodeSelect(signal, 'Any cloud node', null, { isCloud: true });
  element.setAttribute('aria-label', 'Cloud node');
  element.hidden = true;
  watchMesh(signal, () => (element.hidden = element.length <= 2));
  return element;
}

/** @param {string | null} error */
function stateOf(error) {
  if (!error) return badge('good', 'healthy');
  return h(
    'div',
    { class: 'summary' },
    badge('bad', 'failing'),
    h('small', { class: 'name muted' }, error),
  );
}
