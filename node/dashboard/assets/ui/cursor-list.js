// A list that is too long to count: each part names where the next begins.

import { get } from '../api.js';
import { h, patch } from '../dom.js';
import { iconButton } from './forms.js';
import { PAGE_ROWS, table } from './table.js';
import { errorNotice } from './widgets.js';

/** @import { TableSpec } from './table.js' */

/** The node reads a limited number of rows for one part. */
const UNFINISHED = 'Nothing so far. The search continues on the next page.';

/**
 * @template T
 * @param {AbortSignal} signal
 * @param {TableSpec<T> & { path: () => string }} spec
 * @param {Record<string, string>} filters Until the first `search`.
 */
export function cursorList(signal, spec, filters) {
  const view = table(spec);
  const problems = h('div', { class: 'slot', role: 'alert' });
  const pages = h('div', { class: 'pager', hidden: true });
  const back = iconButton('left', 'Previous page', () => load(trail.slice(0, -1)));
  const forward = iconButton('right', 'Next page', () => load(onward));
  /** @type {string[]} The `next` of each page before this one. */
  let trail = [];
  let onward = trail;
  let latest = 0;

  async function load(to = trail) {
    const turn = ++latest;
    trail = onward = to;
    try {
      const query = { ...filters, after: to.at(-1), limit: PAGE_ROWS };
      const { items, next } = await get(spec.path(), query, signal);
      if (turn !== latest) return;
      if (next) onward = [...to, next];
      const none = Object.values(filters).some(Boolean)
        ? 'Nothing matches this filter.'
        : spec.empty;
      view.show(items, next ? UNFINISHED : to.length ? 'There are no more.' : none);
      patch(problems);
    } catch (error) {
      if (turn !== latest) return;
      view.show([], '');
      patch(problems, errorNotice(error));
    }
    [back.disabled, forward.disabled] = [to.length === 0, onward === to];
    pages.hidden = back.disabled && forward.disabled;
    patch(pages, h('span', {}, `Page ${to.length + 1}`), back, forward);
  }

  /** @param {Record<string, string>} wanted */
  function search(wanted) {
    filters = wanted;
    load([]);
  }

  return { elements: [problems, view.element, pages], reload: () => load(), search };
}
