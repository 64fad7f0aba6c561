// The form that sets a value or a text file through the mesh.

import { h } from '../dom.js';
import { NODE_ROLES, bytes } from '../format.js';
import { editor, field, form, input, row, select, submitButton } from '../ui/forms.js';
import { card, errorSlot } from '../ui/widgets.js';
import { FILE_PREFIX, HIDDEN, editLine, review } from './config-change.js';

/** @import { Edit } from '../fleet-types.js' */

const TARGETS = { all: 'All nodes', role: 'A role', region: 'A region', node: 'One node' };
/** The API takes no larger revision. */
const FILE_BYTES_MAX = 256 * 1024;

/**
 * @param {AbortSignal} signal
 * @param {() => unknown} after Called after a change.
 */
export function configEditor(signal, after) {
  const kind = select(Object.entries(TARGETS));
  const [role, name] = [select(Object.entries(NODE_ROLES)), input()];
  const [roleField, nameField] = [field('Role', role), field('Name', name)];
  const key = input({ required: true, placeholder: 'log.level' });
  const value = editor('', { rows: 2, placeholder: 'debug' });
  const fileErrors = errorSlot(signal);
  const file = input({ type: 'file', onchange: () => fileErrors.attempt(readFile) });

  function showTarget() {
    roleField.hidden = kind.value !== 'role';
    name.required = kind.value === 'region' || kind.value === 'node';
    nameField.hidden = !name.required;
  }

  async function readFile() {
    const chosen = file.files?.[0];
    if (!chosen) return;
    if (chosen.size > FILE_BYTES_MAX)
      throw new Error(`A file has at most ${bytes(FILE_BYTES_MAX)}.`);
    const text = await chosen.text();
    if (text.includes('\uFFFD')) throw new Error('This file is not UTF-8 text.');
    key.value = FILE_PREFIX + chosen.name;
    value.value = text;
  }

  function submit() {
    if (value.value.includes(HIDDEN))
      throw new Error(`${HIDDEN} would overwrite a secret. Remove it, and name a secret_file.`);
    const who = kind.value === 'role' ? role.value : name.value.trim();
    const target = kind.value === 'all' ? 'all' : `${kind.value}:${who}`;
    const edit = { target, key: key.value.trim(), value: value.value };
    if (!edit.key.startsWith(FILE_PREFIX)) edit.value = edit.value.trim();
    return review(editLine(edit), { target, set: { [edit.key]: edit.value } }, finish, signal);
  }

  function finish() {
    key.value = value.value = file.value = '';
    after();
  }

  /** @param {Edit} edit */
  function show(edit) {
    const [first, ...rest] = edit.target.split(':');
    kind.value = first;
    (first === 'role' ? role : name).value = rest.join(':');
    key.value = edit.key;
    value.value = edit.value ?? '';
    showTarget();
    value.focus();
  }

  kind.addEventListener('change', showTarget);
  showTarget();
  const fields = form(
    submit,
    row(field('For', kind), roleField, nameField),
    field('Key', key),
    field('Value', value, 'Every node stores it, so send no secrets.'),
    field('Or a text file', file, 'Other values then name it as @files/NAME.'),
    fileErrors.element,
    h('div', { class: 'actions' }, submitButton('Dry run')),
  );
  return { element: card('Set a value', h('div', { class: 'body' }, fields)), show };
}
