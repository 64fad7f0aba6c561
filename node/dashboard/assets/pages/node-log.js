// The recent log lines of one node.

import { get } from '../api.js';
import { h, patch } from '../dom.js';
import { iconButton, input } from '../ui/forms.js';
import { block, card, errorSlot } from '../ui/widgets.js';

/** A node keeps no more. */
const LINES_MAX = 500;

/**
 * It loads on request only, so that lines stay in place while they are read.
 * @param {string} node
 * @param {AbortSignal} signal
 */
export function logCard(node, signal) {
  const errors = errorSlot(signal);
  const text = h('div', { class: 'body' });
  const label = 'Filter the log';
  const filter = input({ type: 'search', placeholder: label, 'aria-label': label, oninput: show });
  /** @type {string[]} */
  let lines = [];

  function show() {
    const shown = lines.filter((it) => it.toLowerCase().includes(filter.value.toLowerCase()));
    patch(text, block(shown.map((it) => it.trimEnd()).join('\n') || 'No lines.'));
  }

  function load() {
    errors.attempt(async () => {
      lines = (await get('logs', { node, limit: LINES_MAX }, signal)).items;
      show();
    });
  }

  load();
  const refresh = iconButton('refresh', 'Refresh', load);
  return card('Log, latest first', [text, errors.element], filter, refresh);
}
