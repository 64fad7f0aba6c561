// WebAssembly functions, with their counts summed over the mesh.

import { call, get, getAll, may, scopeOf, segment } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { byName, count, plural } from '../format.js';
import { href } from '../links.js';
import { pacedPoll } from '../pace.js';
import { changeDialog } from '../ui/dialog.js';
import { MESH_ROWS_MAX } from '../ui/list.js';
import { localTable, numberColumn } from '../ui/table.js';
import { badge, code, errorSlot, heading, notice, unansweredNotice } from '../ui/widgets.js';

/** @import { FunctionAtNode, FunctionSpec, List, Page } from '../types.js' */

const POLL_MS = 5000;

/** The states of a function at a node, those that need attention first. */
export const STATE_TONES = /** @type {const} */ ({
  invalid: 'bad',
  suspended: 'bad',
  waiting: 'warn',
  running: 'good',
  idle: 'info',
  off: 'muted',
});

/** The counters of a function at a node, by column title. */
export const COUNTERS = /** @type {const} */ ([
  ['Calls', 'calls'],
  ['Outputs', 'outputs'],
  ['Failed', 'failed'],
  ['Dropped', 'dropped'],
  ['Denied', 'denied'],
]);

/** @param {Page} page */
export function functionsPage({ root, signal }) {
  const errors = errorSlot(signal);
  const gaps = h('div', { class: 'slot' });
  let isCut = false;
  const view = localTable({
    label: 'Functions',
    key: (/** @type {FunctionAtNode[]} */ nodes) => nodes[0].name,
    empty:
      'There are no functions. A function is a WebAssembly module that nodes call for messages, events or a timer.',
    columns: [
      { title: 'Function', cell: summary },
      { title: 'State', cell: (nodes) => states(nodes, isCut) },
      numberColumn('Version', (nodes) => nodes[0].version),
      ...COUNTERS.map(([title, key]) =>
        numberColumn(title, (/** @type {FunctionAtNode[]} */ nodes) =>
          nodes.reduce((sum, it) => sum + it[key], 0),
        ),
      ),
    ],
    actions: may('administrator')
      ? [
          {
            label: 'Roll back',
            when: ([it]) => it.versions > 1,
            run: ([it]) => askRollback(it.name, reload),
          },
          { label: 'Remove', isDestructive: true, run: ([it]) => askRemove(it.name, reload) },
        ]
      : [],
  });

  async function load() {
    const list = await loadFunctions(signal);
    isCut = list.total > list.items.length;
    view.show([...Map.groupBy(list.items, (it) => it.name).values()]);
    patch(gaps, gapNotices(list));
  }

  const reload = pacedPoll(signal, POLL_MS, () => errors.attempt(load));
  const deploy =
    may('administrator') &&
    h('a', { class: 'button primary', href: href('function') }, 'Deploy function');
  fill(
    root,
    heading('Functions', 'Counts are sums over the nodes, each since its last start.', deploy),
    errors.element,
    h('section', { class: 'card', 'aria-label': 'Functions' }, gaps, view.element),
  );
}

/**
 * Every function at every node. Of each function, the node with its latest deploy comes first.
 * @param {AbortSignal} signal
 * @returns {Promise<List<FunctionAtNode>>}
 */
export async function loadFunctions(signal) {
  /** @type {List<FunctionAtNode>} */
  const list = await get('functions', { ...scopeOf(null), limit: MESH_ROWS_MAX }, signal);
  if (list.total > list.items.length) {
    // The list is cut off in the order of names, so whole functions may be missing from it.
    const listed = new Set(list.items.map((it) => it.name));
    /** @type {FunctionAtNode[]} */
    const own = await getAll('functions', signal);
    list.items.push(...own.filter((it) => !listed.has(it.name)));
  }
  const time = (/** @type {FunctionAtNode} */ it) => new Date(it.deployed_at).getTime();
  list.items.sort((a, b) => byName(a.name, b.name) || time(b) - time(a) || byName(a.node, b.node));
  return list;
}

/**
 * Says what a list of the whole mesh leaves out.
 * @param {List<unknown>} list
 */
export function gapNotices({ items, total, unanswered }) {
  return [
    unansweredNotice(unanswered),
    total > items.length &&
      notice('warn', `Incomplete: only ${count(items.length)} of ${count(total)} rows were read.`),
  ];
}

/**
 * @param {string} name
 * @param {() => unknown} after
 */
export function askRollback(name, after) {
  changeDialog({
    title: 'Roll back this function?',
    body: h('p', {}, 'Every node returns to the previous version of ', code(name), '.'),
    verb: 'Roll back',
    change: () => call('POST', `functions/${segment(name)}/rollback`),
    done: 'The function was rolled back.',
    after,
  });
}

/**
 * @param {string} name
 * @param {() => unknown} after
 */
export function askRemove(name, after) {
  changeDialog({
    title: 'Remove this function?',
    body: h('p', {}, 'Every node stops ', code(name), ' and deletes its versions and its state.'),
    verb: 'Remove',
    isDestructive: true,
    change: () => call('DELETE', `functions/${segment(name)}`),
    done: 'The function was removed.',
    after,
  });
}

/** @param {FunctionAtNode[]} nodes */
function summary(nodes) {
  const [{ name, spec }] = nodes;
  const failing = nodes.find((it) => it.last_error);
  return h(
    'div',
    { class: 'summary' },
    h('a', { class: 'name', href: href('function', { name }) }, name),
    code(triggers(spec)),
    failing && h('small', { class: 'name bad' }, `${failing.node}: ${failing.last_error}`),
  );
}

/** @param {FunctionSpec} spec */
function triggers({ on, every_ms: everyMs }) {
  const timer = everyMs ? [`every ${everyMs / 1000} s`] : [];
  return [...on, ...timer].join(', ') || 'called by rules only';
}

/**
 * @param {FunctionAtNode[]} nodes
 * @param {boolean} isCut Whether other nodes may be missing.
 */
function states(nodes, isCut) {
  const more = isCut ? ' or more' : '';
  const badges = Object.entries(STATE_TONES).map(([state, tone]) => {
    const { length } = nodes.filter((it) => it.state === state);
    return length > 0 && badge(tone, `${state} at ${plural(length, 'node')}${more}`);
  });
  return h('div', { class: 'summary' }, badges);
}
