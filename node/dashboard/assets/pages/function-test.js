// Calls a module once on a sample input, without deploying it.

import { call } from '../api.js';
import { fill, h } from '../dom.js';
import { count, plural } from '../format.js';
import { editor, field, form, input, row, select, submitButton } from '../ui/forms.js';
import { block, card, notice } from '../ui/widgets.js';

/** @typedef {{ outputs: unknown[], logs: string[], fuel: number, error: string | null }} Result */

/** @param {() => Promise<object>} readDefinition Gives the module and its options. */
export function functionTester(readDefinition) {
  const trigger = select([
    ['message', 'Message'],
    ['timer', 'Timer'],
  ]);
  const [topic, client] = [input({ value: 'car/7/state' }), input({ value: 'car-7' })];
  const encoding = select([
    ['text', 'Text'],
    ['hex', 'Hexadecimal'],
  ]);
  const payload = editor('{"speed": 40}');
  const message = h(
    'fieldset',
    { class: 'stack' },
    row(field('Topic', topic), field('Client id', client), field('Encoding', encoding)),
    field('Payload', payload),
  );
  const result = h('div', { class: 'stack', role: 'status' });

  function readSample() {
    if (trigger.value === 'timer') return { timer: true };
    const content =
      encoding.value === 'hex'
        ? { payload_hex: payload.value.replace(/\s/g, '') }
        : { payload: payload.value };
    return { topic: topic.value, client_id: client.value, ...content };
  }

  async function submit() {
    fill(result);
    const body = { ...(await readDefinition()), ...readSample() };
    /** @type {Result} */
    const { outputs, logs, fuel, error } = await call('POST', 'function-test', { body });
    const summary = `The call gives ${plural(outputs.length, 'output')} for ${count(fuel)} fuel.`;
    fill(
      result,
      error ? notice('bad', `The call failed: ${error}`) : notice('good', summary),
      outputs.length > 0 && [h('h3', {}, 'Outputs'), block(JSON.stringify(outputs, null, 2))],
      logs.length > 0 && [h('h3', {}, 'Log'), block(logs.join('\n'))],
    );
  }

  trigger.addEventListener('change', () => (message.disabled = trigger.value === 'timer'));
  const fields = form(
    submit,
    field('Trigger', trigger, 'A test has the options of the definition, and empty state.'),
    message,
    h('div', {}, submitButton('Test', '')),
  );
  const element = card('Try it', h('div', { class: 'body stack' }, fields, result));
  return { element, run: () => fields.requestSubmit() };
}
