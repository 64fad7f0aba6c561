// Edits an ordered list, with one group of fields for each entry.

import { h } from '../dom.js';
import { button, iconButton } from './forms.js';

/**
 * @template T
 * @param {string} noun
 * @param {T[]} values
 * @param {T} blank What a new entry starts as.
 * @param {(value: T) => { element: HTMLElement, read: () => T }} edit
 */
export function repeater(noun, values, blank, edit) {
  /** @type {WeakMap<Element, () => T>} */
  const readers = new WeakMap();
  const list = h('ol', { class: 'repeater' });
  const more = button(`Add ${noun}`, () => add(blank).querySelector('select')?.focus());

  /** @param {T} value */
  function add(value) {
    const { element, read } = edit(value);
    const item = h('li', {}, element);
    const up = iconButton('up', `Move ${noun} up`, () => {
      if (item.previousElementSibling) item.after(item.previousElementSibling);
    });
    const remove = iconButton('close', `Remove ${noun}`, () => {
      item.remove();
      more.focus();
    });
    item.append(up, remove);
    readers.set(item, read);
    return list.appendChild(item);
  }

  values.forEach(add);
  return {
    element: h('div', {}, list, more),
    read: () => [...list.children].flatMap((item) => readers.get(item)?.() ?? []),
  };
}
