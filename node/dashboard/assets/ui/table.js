// Tables that can be updated in place, and their pager.

import { h, patch } from '../dom.js';
import { byName, count } from '../format.js';
import { button, iconButton } from './forms.js';

/** @import { Child } from '../dom.js' */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: T) => Child} cell
 * @property {'number' | 'tight' | 'wide'} [kind] Right-aligned; on one line; given the spare room.
 * @property {(row: T) => string | number} [sort] Makes a column of a `localTable` sortable.
 */

/**
 * @template T
 * @typedef {object} RowAction
 * @property {string} label
 * @property {(row: T) => unknown} run
 * @property {(row: T) => boolean} [when]
 * @property {boolean} [isDestructive]
 */

/**
 * @template T
 * @typedef {object} TableSpec
 * @property {string} label
 * @property {Column<T>[]} columns
 * @property {(row: T, index: number) => string} key Rows with the same key keep their elements.
 * @property {string} empty
 * @property {RowAction<T>[]} [actions]
 */

export const PAGE_ROWS = 50;

/**
 * @template T
 * @param {TableSpec<T>} spec
 */
export function table({ label, columns, key, empty, actions = [] }) {
  const heads = columns.map((it) => h('th', { scope: 'col', class: it.kind }, it.title));
  const actionsHead =
    actions.length > 0 && h('th', { scope: 'col' }, h('span', { class: 'unseen' }, 'Actions'));
  const body = h('tbody');
  const grid = h(
    'table',
    { hidden: true, 'aria-label': label },
    h('thead', {}, h('tr', {}, heads, actionsHead)),
    body,
  );
  const note = h('p', { class: 'empty loading' }, 'Loading…');
  const element = h('div', { class: 'table' }, grid, note);
  /** @type {Map<string, { row: T, element: HTMLTableRowElement }>} */
  let shown = new Map();

  /**
   * @param {string} id
   * @param {T} row
   */
  function cellsOf(id, row) {
    // A button outlives the row that it was made for, so it looks up the latest.
    const buttons = actions
      .filter((it) => it.when?.(row) ?? true)
      .map((it) =>
        button(
          it.label,
          () => it.run(shown.get(id)?.row ?? row),
          it.isDestructive ? 'danger' : 'quiet',
        ),
      );
    return [
      ...columns.map((it) => h('td', { class: it.kind }, it.cell(row))),
      actions.length > 0 && h('td', { class: 'row-actions' }, buttons),
    ];
  }

  /**
   * @param {T[]} rows
   * @param {string} [emptyText]
   */
  function show(rows, emptyText = empty) {
    const focused = document.activeElement;
    const before = shown;
    shown = new Map();
    rows.forEach((row, index) => {
      let id = key(row, index);
      if (shown.has(id)) id += `\0${index}`;
      const line = before.get(id)?.element ?? h('tr');
      patch(line, cellsOf(id, row));
      shown.set(id, { row, element: line });
    });
    for (const [id, old] of before) if (!shown.has(id)) old.element.remove();
    [...shown.values()].forEach(({ element: line }, index) => {
      if (body.children[index] !== line) body.insertBefore(line, body.children[index] ?? null);
    });
    if (focused instanceof HTMLElement && body.contains(focused)) {
      focused.focus({ preventScroll: true });
    }
    grid.hidden = rows.length === 0;
    note.hidden = rows.length > 0 || !emptyText;
    note.classList.remove('loading');
    note.textContent = emptyText;
  }

  return { element, heads, show };
}

/**
 * @param {number} size Rows on a page.
 * @param {(page: number) => void} turn
 */
export function pager(size, turn) {
  let current = 1;
  const range = h('span');
  const back = iconButton('left', 'Previous page', () => turn(current - 1));
  const next = iconButton('right', 'Next page', () => turn(current + 1));
  const element = h('div', { class: 'pager', hidden: true }, range, back, next);

  /**
   * @param {number} page
   * @param {number} total
   * @param {number} [reach] How many rows can be paged to.
   */
  function show(page, total, reach = total) {
    current = page;
    const last = Math.min(page * size, total);
    const isCut = last >= reach && reach < total;
    range.textContent =
      `${count((page - 1) * size + 1)}–${count(last)} of ${count(total)}` +
      (isCut ? '. Choose a node or narrow the search to see more.' : '');
    back.disabled = page === 1;
    next.disabled = last >= Math.min(reach, total);
    back.hidden = next.hidden = total <= size;
    element.hidden = total === 0;
  }

  return { element, show };
}

/**
 * A table of rows that are all in memory, with sorting and pages.
 * @template T
 * @param {TableSpec<T>} spec
 * @param {number} [size]
 */
export function localTable(spec, size = PAGE_ROWS) {
  const view = table(spec);
  const pages = pager(size, (wanted) => {
    page = wanted;
    render();
  });
  /** @type {T[]} */
  let rows = [];
  /** @type {((a: T, b: T) => number) | null} */
  let order = null;
  let page = 1;
  let emptyText = spec.empty;

  function render() {
    page = Math.max(1, Math.min(page, Math.ceil(rows.length / size)));
    const sorted = order ? rows.toSorted(order) : rows;
    view.show(sorted.slice((page - 1) * size, page * size), emptyText);
    pages.show(page, rows.length > size ? rows.length : 0);
  }

  spec.columns.forEach(({ title, kind, sort }, index) => {
    if (!sort) return;
    const head = view.heads[index];
    head.replaceChildren(
      h(
        'button',
        {
          type: 'button',
          onclick: () => {
            const was = head.getAttribute('aria-sort');
            const isDescending = was ? was === 'ascending' : kind === 'number';
            for (const other of view.heads) other.removeAttribute('aria-sort');
            head.setAttribute('aria-sort', isDescending ? 'descending' : 'ascending');
            order = (a, b) => compare(sort(a), sort(b)) * (isDescending ? -1 : 1);
            page = 1;
            render();
          },
        },
        title,
      ),
    );
  });

  /**
   * @param {T[]} all
   * @param {string} [text]
   */
  function show(all, text = spec.empty) {
    [rows, emptyText] = [all, text];
    render();
  }

  return { element: h('div', {}, view.element, pages.element), show };
}

/**
 * A column of whole numbers.
 * @template T
 * @param {string} title
 * @param {(row: T) => number | null | undefined} value
 * @param {(value: number | null | undefined) => string} [format]
 * @returns {Column<T>}
 */
export function numberColumn(title, value, format = count) {
  return {
    title,
    kind: 'number',
    cell: (row) => format(value(row)),
    sort: (row) => value(row) ?? -1,
  };
}

/**
 * @param {string | number} a
 * @param {string | number} b
 */
function compare(a, b) {
  return typeof a === 'number' && typeof b === 'number' ? a - b : byName(String(a), String(b));
}
