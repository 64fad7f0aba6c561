// Modal dialogs, and the notes that confirm a change.

import { fill, h } from '../dom.js';
import { button, form, iconButton, submitButton } from './forms.js';

/** @import { Child } from '../dom.js' */

const TOAST_MS = 6000;

export const toasts = h('div', { class: 'toasts', role: 'status' });

/**
 * Confirms a change. One with a warning stays until it is dismissed.
 * @param {string} text
 * @param {string} [warning]
 */
export function toast(text, warning) {
  /** @type {HTMLElement} */
  const note = h(
    'div',
    { class: `toast ${warning ? 'warn' : 'good'}` },
    h('div', {}, h('strong', {}, text), warning && h('p', {}, `Note: ${warning}`)),
    iconButton('close', 'Dismiss', () => note.remove()),
  );
  fill(toasts, note);
  if (!warning) setTimeout(() => note.remove(), TOAST_MS);
}

/**
 * @param {string} title
 * @param {(close: () => void, closed: AbortSignal) => Child} content
 */
function open(title, content) {
  const dialog = h('dialog', { 'aria-label': title, onclose: () => dialog.remove() });
  const closed = new AbortController();
  dialog.addEventListener('close', () => closed.abort());
  fill(
    dialog,
    h('h2', {}, title),
    content(() => dialog.close(), closed.signal),
  );
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * @param {string} title
 * @param {...Child} body
 */
export function showDialog(title, ...body) {
  open(title, (close) =>
    h('div', { class: 'stack' }, ...body, h('footer', {}, button('Close', close))),
  );
}

/**
 * A dialog that makes a change, and stays open with the error if that fails.
 * @param {object} spec
 * @param {string} spec.title
 * @param {Child} spec.body
 * @param {string} spec.verb The label of the button.
 * @param {boolean} [spec.isDestructive]
 * @param {Child} [spec.alternative] Stands before the buttons.
 * @param {(closed: AbortSignal) => Promise<{ warning?: string }>} spec.change
 * @param {string} spec.done What to say afterwards.
 * @param {() => unknown} [spec.after]
 */
export function changeDialog(spec) {
  const { title, body, verb, isDestructive, alternative, change, done, after } = spec;
  open(title, (close, closed) => {
    async function submit() {
      const { warning } = await change(closed);
      close();
      toast(done, warning);
      after?.();
    }
    const confirm = submitButton(verb, isDestructive ? 'destructive' : 'primary');
    return form(submit, body, h('footer', {}, alternative, button('Cancel', close), confirm));
  });
}

export function closeDialogs() {
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
}
