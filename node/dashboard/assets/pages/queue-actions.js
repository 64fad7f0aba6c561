// The dialogs that declare, change and delete a work queue.

import { call, segment } from '../api.js';
import { h } from '../dom.js';
import { plural } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { field, input, row, select } from '../ui/forms.js';
import { code, unansweredNotice, unansweredText } from '../ui/widgets.js';

/** @import { Queue } from '../queue-types.js' */

/** @param {() => unknown} after */
export function askDeclare(after) {
  const [name, filter] = [input({ required: true }), input({ required: true })];
  const limits = limitFields();
  changeDialog({
    title: 'Declare queue',
    body: [
      field('Name', name, 'Workers subscribe to $queue/NAME.'),
      field('Topic filter', filter, 'The name and the filter cannot be changed later.'),
      ...limits.fields,
    ],
    verb: 'Declare',
    async change() {
      const body = { name: name.value, topic_filter: filter.value, ...limits.changed() };
      const { unanswered } = await call('POST', 'queues', { body });
      return { warning: unansweredText(unanswered, 'may not collect its messages yet') };
    },
    done: 'The queue was declared.',
    after,
  });
}

/**
 * @param {Queue} queue
 * @param {() => unknown} after
 */
export function askLimits(queue, after) {
  const limits = limitFields(queue);
  changeDialog({
    title: 'Change limits',
    body: [h('p', {}, 'Every node applies them to ', code(queue.name), '.'), ...limits.fields],
    verb: 'Save',
    change: () => call('PUT', `queues/${segment(queue.name)}`, { body: limits.changed() }),
    done: 'The limits were saved.',
    after,
  });
}

/**
 * @param {Queue} queue
 * @param {() => unknown} after
 */
export function askDelete(queue, after) {
  const messages = plural(queue.waiting + queue.inflight, 'message');
  const letters = plural(queue.dead_letters, 'dead letter');
  changeDialog({
    title: 'Delete this queue?',
    body: [
      h('p', {}, 'All messages and dead letters of ', code(queue.name), ' are lost.'),
      h('p', {}, `The nodes that answered hold ${messages} and ${letters}.`),
      unansweredNotice(queue.unanswered),
    ],
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', `queues/${segment(queue.name)}`),
    done: 'The queue was deleted.',
    after,
  });
}

/** @param {Queue} [queue] Without one, an empty field stands for the default. */
function limitFields(queue) {
  const required = Boolean(queue);
  const number = { type: 'number', min: 1, required };
  const controls = {
    messages_max: input({ ...number, min: 0, value: queue?.messages_max, placeholder: 'unlimited' }),
    bytes_max: input({ required, value: queue && exactSize(queue.bytes_max), placeholder: '1TiB' }),
    policy: select(['reject', 'drop-newest', 'drop-oldest'], queue?.policy),
    retention: input({ required, value: queue?.retention, placeholder: 'never' }),
    attempts_max: input({ ...number, value: queue?.attempts_max, placeholder: 10 }),
    retry_delay: input({ required, value: queue?.retry_delay, placeholder: '1s' }),
    ack_timeout: input({ required, value: queue?.ack_timeout, placeholder: '5m' }),
    prefetch: input({ ...number, value: queue?.prefetch, placeholder: 32 }),
  };
  const initial = Object.values(controls).map((it) => it.value);

  /** Leaves out untouched fields, so that another administrator's change to them stays. */
  function changed() {
    const edited = Object.entries(controls).filter(([, it], index) => it.value !== initial[index]);
    return Object.fromEntries(
      edited.map(([key, it]) => [key, it.type === 'number' ? Number(it.value) : it.value.trim()]),
    );
  }

  const fields = [
    row(field('Messages per node', controls.messages_max), field('Size per node', controls.bytes_max)),
    row(field('When full', controls.policy), field('Retention', controls.retention)),
    row(field('Attempts', controls.attempts_max), field('Retry delay', controls.retry_delay)),
    row(field('Time to acknowledge', controls.ack_timeout), field('Prefetch', controls.prefetch)),
  ];
  return { fields, changed };
}

/**
 * A size in the largest unit that needs no rounding.
 * @param {number} size
 */
function exactSize(size) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const power = units.findLastIndex((_, index) => size % 1024 ** index === 0);
  return `${size / 1024 ** power}${units[power]}`;
}
