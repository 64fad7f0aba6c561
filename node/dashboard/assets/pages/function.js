// One function: its state at each node, its log, and the form that deploys it.

import { get, may, scopeOf, segment } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { byName, bytes, dateTime } from '../format.js';
import { href, nodeLink } from '../links.js';
import { pacedPoll } from '../pace.js';
import { button, nodeSelect } from '../ui/forms.js';
import { MESH_ROWS_MAX } from '../ui/list.js';
import { localTable, numberColumn } from '../ui/table.js';
import { badge, card, code, errorSlot, heading } from '../ui/widgets.js';
import { functionEditor } from './function-editor.js';
import {
  COUNTERS,
  STATE_TONES,
  askRemove,
  askRollback,
  gapNotices,
  loadFunctions,
} from './functions.js';

/** @import { FunctionAtNode, FunctionLogLine, List, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 3000;
const ROWS = 10;
const HASH_CHARS = 12;

/** @type {TableSpec<FunctionAtNode>} */
const NODES = {
  label: 'Nodes',
  key: (it) => it.node,
  empty: 'There is no function of this name.',
  columns: [
    { title: 'Node', cell: (it) => nodeLink(it.node), sort: (it) => it.node },
    {
      title: 'State',
      cell: (it) => badge(STATE_TONES[it.state], it.state),
      sort: (it) => it.state,
    },
    numberColumn('Version', (it) => it.version),
    ...COUNTERS.map(([title, key]) =>
      numberColumn(title, (/** @type {FunctionAtNode} */ it) => it[key]),
    ),
    numberColumn('Queued', (it) => it.queued),
    { title: 'Stored', kind: 'number', cell: (it) => bytes(it.state_bytes) },
    { title: 'Last error', cell: (it) => h('small', { class: 'name bad' }, it.last_error) },
  ],
};

/** @type {TableSpec<FunctionLogLine>} */
const LOG = {
  label: 'Log',
  key: (it) => `${it.node} ${it.at} ${it.text}`,
  empty: 'The function has logged nothing.',
  columns: [
    { title: 'Time', kind: 'tight', cell: (it) => dateTime(it.at) },
    { title: 'Node', cell: (it) => nodeLink(it.node) },
    { title: 'Level', cell: (it) => badge(it.level === 'error' ? 'bad' : 'muted', it.level) },
    { title: 'Text', kind: 'wide', cell: (it) => code(it.text) },
  ],
};

/** @param {Page} page */
export function functionPage({ root, params, signal }) {
  const name = params.get('name');
  if (name !== null) {
    showFunction(root, name, signal);
    return;
  }
  const lead = 'Try the module on a sample before you deploy it. A test publishes nothing.';
  fill(root, heading('New function', lead), functionEditor(null));
}

/**
 * @param {HTMLElement} root
 * @param {string} name
 * @param {AbortSignal} signal
 */
function showFunction(root, name, signal) {
  const errors = errorSlot(signal);
  const view = localTable(NODES, ROWS);
  const [lead, actions] = [h('span'), h('div', { class: 'actions' })];
  const [gaps, log, editor] = [0, 1, 2].map(() => h('div', { class: 'slot' }));
  const rollBack = button('Roll back', () => askRollback(name, reload));
  const leave = () => (location.hash = href('functions'));
  const remove = button('Remove', () => askRemove(name, leave), 'danger');
  /** The version that the editor was filled from. Polls must not undo what is typed. */
  let edited = '';

  async function load() {
    const list = await loadFunctions(signal);
    const nodes = list.items.filter((it) => it.name === name);
    view.show(nodes.toSorted((a, b) => byName(a.node, b.node)));
    patch(gaps, gapNotices(list));
    const latest = nodes.at(0);
    patch(lead, latest && describe(latest));
    const mayChange = latest && may('administrator');
    patch(actions, mayChange && [remove, latest.versions > 1 && rollBack]);
    if (!latest) return;
    if (may('operator') && !log.firstChild) fill(log, logCard(name, signal));
    const version = `${latest.version} ${latest.hash}`;
    if (edited !== version) fill(editor, functionEditor(latest));
    edited = version;
  }

  const reload = pacedPoll(signal, POLL_MS, () => errors.attempt(load));
  fill(
    root,
    heading(h('bdi', { class: 'name' }, name), lead, actions),
    errors.element,
    card('Nodes', [gaps, view.element]),
    log,
    editor,
  );
}

/** @param {FunctionAtNode} it */
function describe(it) {
  const module = `${bytes(it.bytes)}, SHA-256 ${it.hash.slice(0, HASH_CHARS)}…`;
  return `Version ${it.version}, deployed ${dateTime(it.deployed_at)}. ${module}`;
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
function logCard(name, signal) {
  const errors = errorSlot(signal);
  const gaps = h('div', { class: 'slot' });
  const view = localTable(LOG, ROWS);
  const node = nodeSelect(signal, 'Whole mesh', null);

  async function load() {
    const query = { ...scopeOf(node.value), limit: MESH_ROWS_MAX };
    /** @type {List<FunctionLogLine>} */
    const list = await get(`function-logs/${segment(name)}`, query, signal);
    view.show(list.items.toSorted((a, b) => Date.parse(b.at) - Date.parse(a.at)));
    patch(gaps, gapNotices(list));
  }

  node.setAttribute('aria-label', 'Node of the log');
  const asksAll = () => !node.value;
  node.addEventListener(
    'change',
    pacedPoll(signal, POLL_MS, () => errors.attempt(load), asksAll),
  );
  return card('Log', [errors.element, gaps, view.element], node);
}
