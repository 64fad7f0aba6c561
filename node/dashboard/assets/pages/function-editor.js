// The form that deploys a function.

import { call, may, segment } from '../api.js';
import { h } from '../dom.js';
import { bytes } from '../format.js';
import { href } from '../links.js';
import { toast } from '../ui/dialog.js';
import { editor, field, form, input, namesIn, row, submitButton } from '../ui/forms.js';
import { card, notice } from '../ui/widgets.js';
import { functionTester } from './function-test.js';

/** @import { FunctionAtNode, FunctionSpec } from '../types.js' */

/** The node's limit. A larger file is not read at all. */
const MODULE_BYTES_MAX = 1024 * 1024;

/** @param {FunctionAtNode | null} deployed */
export function functionEditor(deployed) {
  const mayDeploy = may('administrator');
  const file = input({ type: 'file', accept: '.wasm', required: true });
  const name = input({ value: deployed?.name, required: true, disabled: Boolean(deployed) });
  const options = specFields(deployed?.spec);
  const read = async () => ({ module: await readModule(file), ...options.read() });
  const tester = functionTester(read);

  async function deploy() {
    const body = await read();
    const { warning } = await call('PUT', `functions/${segment(name.value)}`, { body });
    toast('The function was deployed.', warning);
    location.hash = href('functions');
  }

  file.addEventListener('change', () => {
    name.value ||= file.files?.[0]?.name.replace(/\.wasm$/i, '') ?? '';
  });
  const hint = deployed ? 'Choose the file again, even to change only an option.' : undefined;
  const fields = form(
    deploy,
    !mayDeploy && notice('info', 'Only an administrator can deploy or try a function.'),
    h(
      'fieldset',
      { class: 'stack', disabled: !mayDeploy },
      mayDeploy && field('Module (.wasm)', file, hint),
      field('Name', name),
      options.fields,
    ),
    h(
      'div',
      { class: 'actions' },
      mayDeploy && submitButton('Deploy'),
      h('a', { class: 'button', href: href('functions') }, mayDeploy ? 'Cancel' : 'Back'),
    ),
  );
  // As in the rule editor, the shortcut tests, and never deploys.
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
    mayDeploy && tester.element,
  );
}

/** @param {FunctionSpec | undefined} spec */
function specFields(spec) {
  // A topic filter may contain a comma, so each has its own line.
  const filters = (/** @type {string[]} */ all = []) =>
    editor(all.join('\n'), { rows: Math.max(2, all.length), placeholder: 'None' });
  const [on, publish] = [filters(spec?.on), filters(spec?.publish)];
  const every = input({
    type: 'number',
    min: 0.1,
    max: 86_400,
    step: 0.001,
    value: spec?.every_ms && spec.every_ms / 1000,
    placeholder: 'No timer',
  });
  const sinks = input({ value: spec?.sinks.join(', '), placeholder: 'None' });
  const roles = input({ value: spec?.roles.join(', '), placeholder: 'All, or rsu, regional' });
  const regions = input({ value: spec?.regions.join(', '), placeholder: 'All' });
  const config = editor(spec?.config ?? '', { rows: 2 });

  /** @returns {FunctionSpec} */
  function read() {
    return {
      on: linesIn(on.value),
      every_ms: every.value ? Math.round(every.valueAsNumber * 1000) : null,
      publish: linesIn(publish.value),
      sinks: namesIn(sinks.value),
      roles: namesIn(roles.value),
      regions: namesIn(regions.value),
      config: config.value,
    };
  }

  const fields = [
    field('Call on', on, 'Topic filters or $events/… topics, one on each line.'),
    field('May publish to', publish, 'Topic filters, one on each line.'),
    row(field('Timer (seconds)', every), field('May write to sinks', sinks)),
    row(field('Node roles', roles), field('Regions', regions)),
    field('Configuration', config, 'Text that the function can read.'),
  ];
  return { fields, read };
}

/** @param {string} text */
function linesIn(text) {
  return text
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean);
}

/**
 * The chosen file in base64.
 * @param {HTMLInputElement} control
 */
async function readModule(control) {
  const file = control.files?.[0];
  if (!file) throw new Error('Choose a module first.');
  if (file.size > MODULE_BYTES_MAX) {
    throw new Error(`The file is larger than the limit of ${bytes(MODULE_BYTES_MAX)}.`);
  }
  const content = await file.arrayBuffer().catch(() => {
    throw new Error('The file has changed or cannot be read. Choose it again.');
  });
  return btoa(Array.from(new Uint8Array(content), (byte) => String.fromCharCode(byte)).join(''));
}
