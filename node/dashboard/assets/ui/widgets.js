// Small pieces that pages share.

import { ApiError } from '../api.js';
import { h, patch } from '../dom.js';
import { messageOf, plural } from '../format.js';

/** @import { Child } from '../dom.js' */
/** @import { Message, Unanswered } from '../types.js' */
/** @typedef {'good' | 'warn' | 'bad' | 'info' | 'muted'} Tone */

const UNANSWERED_SHOWN = 3;
const PREVIEW_CHARS = 160;
const THINGS_OFF = 'Shadows and jobs are off at this node. Set things.enabled and restart it.';

/**
 * @param {Child} title
 * @param {Child} [lead]
 * @param {...Child} actions
 */
export function heading(title, lead, ...actions) {
  return h(
    'header',
    { class: 'heading' },
    h('div', {}, h('h1', {}, title), lead ? h('p', {}, lead) : null),
    h('div', { class: 'actions' }, ...actions),
  );
}

/**
 * @param {string} title
 * @param {Child} body
 * @param {...Child} actions
 */
export function card(title, body, ...actions) {
  return h(
    'section',
    { class: 'card', 'aria-label': title },
    h('header', {}, h('h2', {}, title), h('div', { class: 'actions' }, ...actions)),
    body,
  );
}

/**
 * @param {Tone} tone
 * @param {string} label
 */
export function badge(tone, label) {
  return h('span', { class: `badge ${tone}` }, label);
}

/**
 * @param {Tone} tone
 * @param {...Child} content
 */
export function notice(tone, ...content) {
  return h('div', { class: `notice ${tone}` }, ...content);
}

/** @param {...Child} content */
export function empty(...content) {
  return h('p', { class: 'empty' }, ...content);
}

/**
 * A topic, filter or other text from a client.
 * @param {string} text
 */
export function code(text) {
  return h('code', { class: 'name' }, text);
}

/**
 * @param {string} label
 * @param {string} value
 * @param {string} detail
 * @param {{ link?: string, tone?: Tone }} [options]
 */
export function stat(label, value, detail, { link, tone = 'muted' } = {}) {
  return h(
    link ? 'a' : 'div',
    { class: 'stat', href: link },
    h('span', {}, label),
    h('strong', {}, value),
    h('small', { class: tone }, detail),
  );
}

/** @param {Record<string, Child>} entries Those that are `undefined` are left out. */
export function facts(entries) {
  const given = Object.entries(entries).filter(([, value]) => value !== undefined);
  const row = (/** @type {[string, Child]} */ [name, value]) =>
    h('div', {}, h('dt', {}, name), h('dd', {}, value));
  return h('dl', { class: 'facts' }, given.map(row));
}

/** @param {Unanswered[] | undefined} nodes */
export function unansweredNotice(nodes) {
  return nodes?.length ? notice('warn', 'Incomplete: ', unansweredText(nodes)) : null;
}

/**
 * @param {Unanswered[] | undefined} nodes
 * @param {string} [predicate] What to say of them.
 */
export function unansweredText(nodes, predicate = 'did not answer') {
  if (!nodes?.length) return undefined;
  const shown = nodes.slice(0, UNANSWERED_SHOWN).map((it) => `${it.node_id} (${it.reason})`);
  if (nodes.length > shown.length) shown.push('…');
  return `${plural(nodes.length, 'node')} ${predicate}. ${shown.join(', ')}`;
}

/**
 * The start of a payload.
 * @param {Pick<Message, 'payload' | 'payload_encoding'>} message
 */
export function payloadPreview({ payload, payload_encoding: encoding }) {
  if (!payload)
    return h('span', { class: 'muted' }, payload === '' ? 'empty' : 'hidden for viewers');
  const text = payload.length > PREVIEW_CHARS ? `${payload.slice(0, PREVIEW_CHARS)}…` : payload;
  return h('span', {}, encoding === 'base64' && [badge('muted', 'base64'), ' '], code(text));
}

/**
 * A block of text that scrolls, also by keyboard.
 * @param {string} text
 */
export function block(text) {
  return h('pre', { tabindex: 0 }, text);
}

/**
 * A JSON value, indented.
 * @param {unknown} value
 */
export function jsonBlock(value) {
  return block(JSON.stringify(value, null, 2));
}

/**
 * A feature that is off is no fault, and gets a hint.
 * @param {unknown} error
 */
export function errorNotice(error) {
  const text = messageOf(error);
  const isOff =
    error instanceof ApiError && error.status === 409 && text.endsWith('set things.enabled');
  return isOff ? notice('info', THINGS_OFF) : notice('bad', text);
}

/**
 * A place for the error of a task, until the task next succeeds.
 * @param {AbortSignal} [signal] Errors after it is aborted are dropped.
 */
export function errorSlot(signal) {
  const element = h('div', { class: 'slot', role: 'alert' });
  /** @param {() => unknown} task */
  async function attempt(task) {
    try {
      await task();
      patch(element);
    } catch (error) {
      if (!signal?.aborted) patch(element, errorNotice(error));
    }
  }
  return { element, attempt };
}
