// Controls and forms.

import { fill, h } from '../dom.js';
import { watchMesh } from '../mesh.js';
import { icon } from './icons.js';
import { errorSlot } from './widgets.js';

/** @import { Child, Props } from '../dom.js' */
/** @import { IconName } from './icons.js' */

const VERBATIM = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
let lastId = 0;

/** @param {Props} [props] */
export function input(props = {}) {
  return h('input', { type: 'text', ...VERBATIM, ...props });
}

/**
 * A text area for code. Ctrl+Enter submits its form.
 * @param {string} text
 * @param {Props} [props]
 */
export function editor(text, props = {}) {
  const area = h('textarea', { rows: 4, ...VERBATIM, ...props }, text);
  area.addEventListener('keydown', (event) => {
    if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) area.form?.requestSubmit();
  });
  return area;
}

/**
 * @param {(string | [value: string, label: string])[]} options
 * @param {string} [chosen]
 */
export function select(options, chosen) {
  const pairs = options.map((it) => (typeof it === 'string' ? [it, it] : it));
  const option = (/** @type {string[]} */ [value, label]) =>
    h('option', { value, selected: value === chosen }, label);
  return h('select', {}, pairs.map(option));
}

/**
 * A choice among the nodes of the mesh. The empty value stands for `anyLabel`.
 * @param {AbortSignal} signal
 * @param {string} anyLabel
 * @param {string | null} chosen
 * @param {{ isCloud?: boolean, hasAll?: boolean }} [options] Brokers only, by default.
 */
export function nodeSelect(signal, anyLabel, chosen, { isCloud = false, hasAll = false } = {}) {
  const element = select([['', anyLabel], ...(chosen ? [chosen] : [])], chosen ?? '');
  let shown = '';
  watchMesh(signal, ({ nodes }) => {
    const value = element.value;
    const names = nodes
      .filter((it) => hasAll || (it.role === 'cloud') === isCloud)
      .map((it) => it.node_id);
    if (value && !names.includes(value)) names.push(value);
    if (shown === names.join()) return;
    shown = names.join();
    fill(element, [...select([['', anyLabel], ...names], value).options]);
    element.value = value;
  });
  return element;
}

/**
 * @param {string} label
 * @param {HTMLElement} control
 * @param {string} [hint]
 */
export function field(label, control, hint) {
  control.id ||= `field-${++lastId}`;
  if (hint) control.setAttribute('aria-describedby', `${control.id}-hint`);
  return h(
    'div',
    { class: 'field' },
    h('label', { for: control.id }, label),
    control,
    hint && h('small', { id: `${control.id}-hint` }, hint),
  );
}

/**
 * @param {string} label
 * @param {boolean} [checked]
 */
export function checkbox(label, checked = false) {
  const box = h('input', { type: 'checkbox', checked });
  return { box, element: h('label', { class: 'check' }, box, label) };
}

/**
 * Fields side by side, as far as there is room.
 * @param {...Child} children
 */
export function row(...children) {
  return h('div', { class: 'row' }, ...children);
}

/**
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {'' | 'primary' | 'danger' | 'quiet'} [kind]
 */
export function button(label, onclick, kind = '') {
  return h('button', { type: 'button', class: `button ${kind}`, onclick }, label);
}

/**
 * @param {IconName} name
 * @param {string} label
 * @param {() => unknown} onclick
 */
export function iconButton(name, label, onclick) {
  const props = { type: 'button', class: 'button square', title: label, 'aria-label': label };
  return h('button', { ...props, onclick }, icon(name));
}

/**
 * @param {string} label
 * @param {'' | 'primary' | 'destructive'} [kind]
 */
export function submitButton(label, kind = 'primary') {
  return h('button', { type: 'submit', class: `button ${kind}` }, label);
}

/**
 * Buttons of which one is pressed, at first the first.
 * @param {string} label
 * @param {string[]} choices
 * @param {(choice: string) => void} choose
 */
export function segmented(label, choices, choose) {
  const buttons = choices.map((choice, index) =>
    h(
      'button',
      {
        type: 'button',
        'aria-pressed': String(index === 0),
        onclick: () => {
          buttons.forEach((it, other) => it.setAttribute('aria-pressed', String(other === index)));
          choose(choice);
        },
      },
      choice,
    ),
  );
  return h('div', { class: 'segmented', role: 'group', 'aria-label': label }, buttons);
}

/**
 * A form that runs one submission at a time, and shows what `submit` throws.
 * @param {(submitter: HTMLElement | null) => unknown} submit
 * @param {...Child} children The error appears before the last of them.
 */
export function form(submit, ...children) {
  const errors = errorSlot();
  const element = h(
    'form',
    { class: 'stack' },
    ...children.slice(0, -1),
    errors.element,
    children.at(-1),
  );
  element.addEventListener('submit', async (event) => {
    event.preventDefault();
    if (element.hasAttribute('aria-busy')) return;
    element.setAttribute('aria-busy', 'true');
    await errors.attempt(() => submit(event.submitter));
    element.removeAttribute('aria-busy');
  });
  return element;
}

/**
 * The names in a list that is separated by commas.
 * @param {string} text
 */
export function namesIn(text) {
  return text
    .split(',')
    .map((name) => name.trim())
    .filter(Boolean);
}

/**
 * @param {string} label Names the field in the error.
 * @param {string} text
 */
export function parseJson(label, text) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`${label}: this is not JSON. ${error}`, { cause: error });
  }
}

/**
 * A JSON object that is sent on, and so must have no number that parsing rounds.
 * @param {string} label
 * @param {string} text
 */
export function parseDocument(label, text) {
  parseJson(label, text);
  if (!text.trim().startsWith('{')) throw new Error(`${label}: give a JSON object.`);
  return JSON.parse(text, (key, value) => {
    if (typeof value !== 'number' || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
    throw new Error(`${label}: a browser would round the number in "${key}". Use verge ctl.`);
  });
}
