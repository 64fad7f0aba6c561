// Runs a rule's statement on a sample input.

import { call } from '../api.js';
import { fill, h } from '../dom.js';
import { plural } from '../format.js';
import { editor, field, form, input, parseJson, row, select, submitButton } from '../ui/forms.js';
import { block, card, notice } from '../ui/widgets.js';

const EVENTS = [
  'message.publish',
  'client.connected',
  'client.disconnected',
  'client.connack',
  'session.subscribed',
  'session.unsubscribed',
  'message.delivered',
  'message.acked',
  'message.dropped',
  'delivery.dropped',
];

/** @param {HTMLTextAreaElement} sql */
export function ruleTester(sql) {
  const event = select(EVENTS);
  const topic = input({ value: sampleTopic(sql.value) });
  const [client, user] = [input({ value: 'car-7' }), input()];
  const payload = editor('{"speed": 40}');
  const more = input({ placeholder: '{"qos": 1}' });
  const result = h('div', { class: 'stack', role: 'status' });

  async function submit() {
    fill(result);
    const context = {
      event: event.value,
      topic: topic.value,
      clientid: client.value,
      username: user.value || undefined,
      payload: payload.value,
      ...parseJson('Other fields', more.value.trim() || '{}'),
    };
    /** @type {{ rows: unknown[] }} */
    const { rows } = await call('POST', 'rule-test', { body: { sql: sql.value, context } });
    fill(
      result,
      rows.length > 0
        ? [
            notice('good', `The rule gives ${plural(rows.length, 'row')}.`),
            block(JSON.stringify(rows, null, 2)),
          ]
        : notice('warn', 'The rule gives no row for this input.'),
    );
  }

  const fields = form(
    submit,
    row(field('Event', event), field('Topic', topic)),
    row(field('Client id', client), field('User name', user)),
    field('Payload', payload),
    field('Other fields', more, 'A JSON object.'),
    h('div', {}, submitButton('Test', '')),
  );
  const element = card('Try it', h('div', { class: 'body stack' }, fields, result));
  return { element, run: () => fields.requestSubmit() };
}

/**
 * A topic that the statement's first filter matches.
 * @param {string} sql
 */
function sampleTopic(sql) {
  return (/\bFROM\s+["']([^"'$][^"']*)/i.exec(sql)?.[1] ?? 'car/+/state').replace(/[+#]/g, '7');
}
