// A list that the node filters and pages. Its filters are kept in the address.

import { get, scopeOf } from '../api.js';
import { h, patch } from '../dom.js';
import { remember } from '../links.js';
import { pacedPoll } from '../pace.js';
import { field, iconButton, input, nodeSelect, submitButton } from './forms.js';
import { PAGE_ROWS, pager, table } from './table.js';
import { errorNotice, notice, unansweredNotice } from './widgets.js';

/** @import { Query } from '../api.js' */
/** @import { List, Page } from '../types.js' */
/** @import { TableSpec } from './table.js' */

/**
 * @template T
 * @typedef {object} ListSource
 * @property {string} path
 * @property {'mesh' | 'node'} [scope] What is asked until a node is chosen; no choice without it.
 * @property {boolean} [hasCloud] Whether the cloud tier can be chosen, too.
 * @property {(entries: T[]) => T[]} [merge] Makes the rows of the first entries, paged here.
 * @property {{ name: string, label: string, example?: string }[]} [filters]
 * @property {number} [pollMs] Without it, the list is loaded on request only.
 * @property {boolean} [asksAll] Whether the node asks all others for it, without a `scope`.
 * @property {(query: Query, items: T[]) => void} [onLoad]
 */

/** The API merges no more rows than this from the whole mesh. */
export const MESH_ROWS_MAX = 1000;
/** Every node sends as many for a list with `merge`. */
const MERGED_ENTRIES_MAX = 300;
const CUT = 'Only the latest are listed. Choose a node or narrow the search to see others.';

/**
 * @template T
 * @param {Page} page
 * @param {ListSource<T> & TableSpec<T>} spec
 */
export function remoteList({ params, signal }, spec) {
  const { path, scope, filters = [], pollMs } = spec;
  const view = table(spec);
  const pages = pager(PAGE_ROWS, turnTo);
  const problems = h('div', { class: 'slot', role: 'alert' });
  const anyNode = scope === 'mesh' ? 'Whole mesh' : 'This node';
  const node = scope && nodeSelect(signal, anyNode, params.get('node'), { hasAll: spec.hasCloud });
  const inputs = filters.map(({ name, example }) =>
    input({ name, value: params.get(name), placeholder: example }),
  );
  let wanted = readFilters();
  let current = Math.max(1, Math.floor(Number(params.get('page'))) || 1);
  let latest = 0;

  function readFilters() {
    return Object.fromEntries(inputs.map((it) => [it.name, it.value]));
  }

  function isOfMesh() {
    return scope === 'mesh' && !node?.value;
  }

  function search() {
    wanted = readFilters();
    turnTo(1);
  }

  /** @param {number} page */
  function turnTo(page) {
    remember({ ...wanted, node: node?.value, page: page > 1 ? page : null });
    load(page);
  }

  /**
   * @param {Query} query
   * @param {number} page
   * @returns {Promise<List<T> & { isCut?: boolean }>}
   */
  async function fetchPage(query, page) {
    if (!spec.merge) return get(path, { ...query, limit: PAGE_ROWS }, signal);
    const list = await get(path, { ...query, page: 1, limit: MERGED_ENTRIES_MAX }, signal);
    const rows = spec.merge(list.items);
    const items = rows.slice((page - 1) * PAGE_ROWS, page * PAGE_ROWS);
    return { ...list, items, total: rows.length, isCut: list.total > list.items.length };
  }

  /** @returns {Promise<void>} */
  async function load(page = current) {
    if (signal.aborted) return;
    const turn = ++latest;
    const isMesh = isOfMesh();
    const query = { ...wanted, node: node?.value, page };
    current = page;
    element.setAttribute('aria-busy', 'true');
    try {
      const list = await fetchPage({ ...query, ...(isMesh && scopeOf(null)) }, page);
      if (turn !== latest) return;
      const lastPage = Math.max(1, Math.ceil(list.total / PAGE_ROWS));
      if (page > lastPage) return await load(lastPage);
      const isFiltered = Object.values(wanted).some(Boolean);
      view.show(list.items, isFiltered ? 'Nothing matches these filters.' : spec.empty);
      pages.show(page, list.total, isMesh ? MESH_ROWS_MAX : list.total);
      patch(problems, unansweredNotice(list.unanswered), list.isCut && notice('info', CUT));
      spec.onLoad?.(query, list.items);
    } catch (error) {
      if (turn !== latest) return;
      view.show([], '');
      pages.show(1, 0);
      patch(problems, errorNotice(error));
    }
    element.removeAttribute('aria-busy');
  }

  node?.addEventListener('change', search);
  const toolbar = h(
    'form',
    {
      class: 'toolbar',
      onsubmit: (event) => {
        event.preventDefault();
        search();
      },
    },
    filters.map((it, index) => field(it.label, inputs[index])),
    node && field('Node', node),
    filters.length > 0 && submitButton('Search', ''),
    iconButton('refresh', 'Refresh', () => load()),
  );
  const element = h(
    'section',
    { class: 'card', 'aria-label': spec.label },
    Boolean(scope || filters.length) && toolbar,
    problems,
    view.element,
    pages.element,
  );

  if (pollMs) pacedPoll(signal, pollMs, load, () => spec.asksAll ?? isOfMesh());
  else load();
  return { element, reload: () => load(), node: () => node?.value };
}
