// A small client that publishes and subscribes through the admin API.

import { ApiError, call, jsonLines, may, send } from '../api.js';
import { fill, h } from '../dom.js';
import { messageOf, preciseClock } from '../format.js';
import { showDialog } from '../ui/dialog.js';
import {
  button,
  checkbox,
  editor,
  field,
  form,
  iconButton,
  input,
  row,
  select,
  submitButton,
} from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { badge, block, card, code, heading, notice, payloadPreview } from '../ui/widgets.js';

/** @import { Message, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */
/** @typedef {Message & { number: number, at: number }} Received */

/** Each holds one of the six connections that a browser opens to a host. */
const SUBSCRIPTIONS_MAX = 3;
const MESSAGES_KEPT = 500;
const RENDER_MS = 250;
const REQUEST_TIMEOUT_MS = 10_000;
const NO_SUBSCRIBERS = 16;

/** @type {TableSpec<Received>} */
const MESSAGES = {
  label: 'Received messages',
  key: (it) => String(it.number),
  empty: 'Nothing received yet.',
  columns: [
    { title: 'Time', kind: 'tight', cell: (it) => preciseClock(it.at) },
    {
      title: 'Topic',
      cell: (it) => [code(it.topic), ' ', it.retain && badge('muted', 'retained')],
    },
    { title: 'Payload', cell: payloadPreview },
    { title: 'QoS', kind: 'number', cell: (it) => it.qos },
  ],
  actions: [{ label: 'View', run: view }],
};

/** @param {Page} page */
export function consolePage({ root, signal }) {
  const title = heading(
    'Test client',
    'Publishes and subscribes at this node, with the permissions of your name.',
  );
  if (!may('operator')) {
    fill(root, title, notice('info', 'Publishing and subscribing need the role operator.'));
    return;
  }
  const messages = inbox();
  fill(
    root,
    title,
    h('div', { class: 'columns two' }, subscribeCard(signal, messages.add), publishCard(signal)),
    messages.element,
  );
}

function inbox() {
  const table = localTable(MESSAGES, 20);
  const pause = checkbox('Pause');
  /** @type {Received[]} Newest first. */
  let messages = [];
  let number = 0;
  let timer = 0;

  function render() {
    timer = 0;
    if (!pause.box.checked) table.show(messages);
  }

  /** @param {Message[]} batch */
  function add(batch) {
    const fresh = batch
      .slice(-MESSAGES_KEPT)
      .map((it) => ({ ...it, number: ++number, at: Date.now() }));
    messages = [...fresh.reverse(), ...messages].slice(0, MESSAGES_KEPT);
    timer ||= setTimeout(render, RENDER_MS);
  }

  const clear = button('Clear', () => table.show((messages = [])));
  pause.box.addEventListener('change', render);
  render();
  return { element: card('Received', table.element, pause.element, clear), add };
}

/**
 * @param {AbortSignal} signal
 * @param {(batch: Message[]) => void} receive
 */
function subscribeCard(signal, receive) {
  const filter = input({ required: true, value: 'test/#' });
  const qos = select(['0', '1', '2']);
  const chips = h('ul', { class: 'chips', 'aria-label': 'Subscriptions' });
  const ended = h('div', { class: 'slot', role: 'alert' });
  /** @type {Set<string>} */
  const filters = new Set();

  async function subscribe() {
    const wanted = filter.value;
    if (filters.has(wanted)) throw new Error('You have subscribed to this filter already.');
    if (filters.size >= SUBSCRIPTIONS_MAX)
      throw new Error(`At most ${SUBSCRIPTIONS_MAX} subscriptions at once.`);
    const own = new AbortController();
    const both = AbortSignal.any([signal, own.signal]);
    const response = await send('GET', 'subscribe', {
      query: { filter: wanted, qos: qos.value },
      signal: both,
    });
    const chip = h(
      'li',
      {},
      code(wanted),
      iconButton('close', `Unsubscribe from ${wanted}`, () => {
        own.abort();
        filter.focus();
      }),
    );
    filters.add(wanted);
    chips.append(chip);
    fill(ended);
    read(response)
      .catch(messageOf)
      .then((cause) => {
        filters.delete(wanted);
        chip.remove();
        if (!both.aborted)
          fill(ended, notice('warn', 'The subscription to ', code(wanted), ` ended: ${cause}`));
      });
  }

  /** @param {Response} response */
  async function read(response) {
    for await (const batch of jsonLines(response)) receive(batch);
    return 'the node closed it';
  }

  return card(
    'Subscribe',
    h(
      'div',
      { class: 'body stack' },
      form(
        subscribe,
        row(field('Topic filter', filter), field('Maximum QoS', qos)),
        h('div', {}, submitButton('Subscribe')),
      ),
      chips,
      ended,
    ),
  );
}

/** @param {AbortSignal} signal */
function publishCard(signal) {
  const topic = input({ required: true, value: 'test/hello' });
  const payload = editor('{"hello": "mesh"}', { rows: 3 });
  const qos = select(['0', '1', '2'], '1');
  const encoding = select([
    ['plain', 'Text'],
    ['base64', 'Base64'],
  ]);
  const retain = checkbox('Retain');
  const request = submitButton('Send as request', '');
  const result = h('div', { class: 'slot stack', role: 'status' });

  /** @param {HTMLElement | null} submitter */
  async function submit(submitter) {
    fill(result);
    const body = {
      topic: topic.value,
      payload: payload.value,
      payload_encoding: encoding.value,
      qos: Number(qos.value),
      retain: retain.box.checked,
    };
    if (submitter === request) return ask(body);
    const { reason_code: reason } = await call('POST', 'publish', { body, signal });
    fill(
      result,
      reason === NO_SUBSCRIBERS
        ? notice('info', 'Published. Nobody subscribes to this topic.')
        : notice('good', 'Published.'),
    );
  }

  /** @param {object} body */
  async function ask(body) {
    try {
      const options = { body: { ...body, timeout_ms: REQUEST_TIMEOUT_MS }, signal };
      const response = await call('POST', 'request', options);
      fill(result, notice('good', 'The response:'), messageBlocks(response));
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 504)) throw error;
      fill(result, notice('warn', `No response within ${REQUEST_TIMEOUT_MS / 1000} seconds.`));
    }
  }

  return card(
    'Publish',
    h(
      'div',
      { class: 'body stack' },
      form(
        submit,
        row(field('Topic', topic), field('QoS', qos), field('Encoding', encoding)),
        field('Payload', payload),
        h('div', { class: 'actions' }, submitButton('Publish'), request, retain.element),
      ),
      result,
    ),
  );
}

/** @param {Message} message */
function view(message) {
  showDialog('Message', code(message.topic), messageBlocks(message));
}

/** @param {Message} message */
function messageBlocks({ payload, payload_encoding: encoding, properties }) {
  const hasProperties = Object.keys(properties ?? {}).length > 0;
  return [
    encoding === 'base64' && notice('info', 'The payload is not text, and is shown in base64.'),
    block(payload ?? ''),
    hasProperties && h('h3', {}, 'Properties'),
    hasProperties && block(JSON.stringify(properties, null, 2)),
  ];
}
