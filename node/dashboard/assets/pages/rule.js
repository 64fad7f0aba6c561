// The rule editor.

import { call, get, may, scopeOf, segment } from '../api.js';
import { fill, h } from '../dom.js';
import { href } from '../links.js';
import { toast } from '../ui/dialog.js';
import {
  checkbox,
  editor,
  field,
  form,
  input,
  namesIn,
  row,
  select,
  submitButton,
} from '../ui/forms.js';
import { repeater } from '../ui/repeater.js';
import { card, errorSlot, heading, notice } from '../ui/widgets.js';
import { ruleTester } from './rule-test.js';

/** @import { Action, List, Page, Rule } from '../types.js' */

const EXAMPLE = 'SELECT clientid, payload.speed AS speed\nFROM "car/+/state"\nWHERE speed > 36';

/** @param {Page} page */
export function rulePage({ root, params, signal }) {
  const id = params.get('id');
  const errors = errorSlot(signal);
  const lead = 'Try the statement on a sample before you save it. A test runs no actions.';
  fill(
    root,
    heading(id === null ? 'New rule' : h('bdi', { class: 'name' }, id), lead),
    errors.element,
  );
  if (id === null) {
    root.append(ruleEditor(null));
    return;
  }
  errors.attempt(async () => {
    /** @type {List<Rule>} */
    const { items } = await get('rules', { ...scopeOf(params.get('node')), limit: 1000 }, signal);
    const rule = items.find((it) => it.id === id);
    if (!rule) throw new Error('There is no rule of this name.');
    root.append(ruleEditor(rule));
  });
}

/** @param {Rule | null} rule */
function ruleEditor(rule) {
  const isConfigured = rule?.source === 'configuration';
  const maySave = may('administrator') && !isConfigured;
  const id = input({ value: rule?.id, required: true, disabled: Boolean(rule) });
  const description = input({ value: rule?.description });
  const sql = editor(rule ? (rule.sql ?? '') : EXAMPLE, { rows: 7, required: true });
  const actions = repeater(
    'action',
    rule?.actions ?? [],
    { type: 'republish', payload: '${.}' },
    actionEditor,
  );
  const roles = input({ value: rule?.roles?.join(', '), placeholder: 'All, or rsu, regional' });
  const regions = input({ value: rule?.regions?.join(', '), placeholder: 'All' });
  const enable = checkbox('Enabled', rule?.enable ?? true);
  const tester = ruleTester(sql);

  async function save() {
    const body = {
      id: id.value,
      sql: sql.value,
      description: description.value,
      actions: actions.read(),
      roles: namesIn(roles.value),
      regions: namesIn(regions.value),
      enable: enable.box.checked,
    };
    const { warning } = await (rule
      ? call('PUT', `rules/${segment(rule.id)}`, { body })
      : call('POST', 'rules', { body }));
    toast('The rule was saved.', warning);
    location.hash = href('rules');
  }

  const fields = form(
    save,
    isConfigured &&
      notice('info', 'This rule is in the node’s configuration file. Change it there, and reload.'),
    rule?.last_error && notice('bad', `Last error: ${rule.last_error}`),
    h(
      'fieldset',
      { disabled: !maySave },
      row(field('Rule id', id), field('Description', description)),
    ),
    field('SQL', sql, 'Ctrl+Enter tests it.'),
    h(
      'fieldset',
      { class: 'stack', disabled: !maySave },
      h('h3', {}, 'Actions'),
      actions.element,
      row(field('Node roles', roles), field('Regions', regions)),
      enable.element,
    ),
    h(
      'div',
      { class: 'actions' },
      maySave && submitButton('Save'),
      h('a', { class: 'button', href: href('rules') }, maySave ? 'Cancel' : 'Back'),
    ),
  );
  // In this editor the shortcut tests, and never saves.
  fields.addEventListener(
    'keydown',
    (event) => {
      if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      event.stopPropagation();
      tester.run();
    },
    { capture: true },
  );
  return h(
    'div',
    { class: 'columns two' },
    card('Definition', h('div', { class: 'body' }, fields)),
    tester.element,
  );
}

/**
 * Edits the main keys of an action, and keeps its others.
 * @param {Action} action
 */
function actionEditor(action) {
  const text = (/** @type {string} */ key) => String(action[key] ?? '');
  const type = select(['republish', 'sink', 'webhook', 'bridge', 'function', 'log'], action.type);
  const name = input({ value: text('name'), required: true });
  const topic = input({ value: text('topic'), required: true, placeholder: 'alerts/${clientid}' });
  const payload = input({
    value: action.payload === '' ? '${.}' : text('payload'),
    placeholder: '${payload}',
  });
  const qos = select(
    [['', 'As row'], ...new Set(['0', '1', '2', text('qos') || '0'])],
    text('qos'),
  );
  const typeField = field('Type', type);
  const element = row(typeField);

  function showFields() {
    while (typeField.nextSibling) typeField.nextSibling.remove();
    if (type.value === 'republish')
      element.append(field('Topic', topic), field('Payload', payload), field('QoS', qos));
    else if (type.value !== 'log') element.append(field('Name', name));
  }

  /** @returns {Action} */
  function read() {
    if (type.value === 'log') return { type: 'log' };
    if (type.value !== 'republish') return { type: type.value, name: name.value };
    return {
      ...(action.type === 'republish' && action),
      type: 'republish',
      topic: topic.value,
      payload: payload.value === text('payload') ? action.payload : payload.value || undefined,
      qos: /^\d$/.test(qos.value) ? Number(qos.value) : qos.value || undefined,
    };
  }

  type.addEventListener('change', showFields);
  showFields();
  return { element, read };
}
