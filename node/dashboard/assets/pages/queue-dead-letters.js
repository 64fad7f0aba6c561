// The dead letters of a work queue, at all nodes.

import { call, get, may, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { NONE, count, dateTime, plural } from '../format.js';
import { clientLink } from '../links.js';
import { changeDialog } from '../ui/dialog.js';
import { button } from '../ui/forms.js';
import { localTable, numberColumn } from '../ui/table.js';
import {
  card,
  code,
  notice,
  payloadPreview,
  unansweredNotice,
  unansweredText,
} from '../ui/widgets.js';

/** @import { Queue, QueueDeadLetter } from '../queue-types.js' */
/** @import { List, Unanswered } from '../types.js' */

const ROWS = 10;
/** Every node reads as many from its store for each poll. */
const LETTERS_MAX = 100;

/**
 * @param {string} name
 * @param {AbortSignal} signal
 * @param {() => unknown} after Runs after a replay or discard.
 */
export function deadLettersCard(name, signal, after) {
  const path = () => `dead-letters/queues/${segment(name)}`;
  const [gaps, actions] = [h('div', { class: 'slot' }), h('div', { class: 'actions' })];
  const buttons = [
    button('Replay all', () => ask('Replay')),
    button('Discard all', () => ask('Discard'), 'danger'),
  ];
  const view = localTable(
    {
      label: 'Dead letters',
      key: (/** @type {QueueDeadLetter} */ it) => it.id,
      empty: 'There are no dead letters.',
      columns: [
        { title: 'Time', kind: 'tight', cell: (it) => dateTime(it.at) },
        { title: 'Reason', kind: 'tight', cell: (it) => it.reason.replaceAll('_', ' ') },
        numberColumn('Attempts', (it) => it.attempts),
        { title: 'Publisher', cell: (it) => (it.client_id ? clientLink(it.client_id) : NONE) },
        {
          title: 'Topic and payload',
          cell: (it) => h('div', { class: 'summary' }, code(it.topic), payloadPreview(it)),
        },
      ],
      actions: [
        { label: 'Replay', run: (it) => ask('Replay', [it.id]) },
        { label: 'Discard', isDestructive: true, run: (it) => ask('Discard', [it.id]) },
      ],
    },
    ROWS,
  );

  /** @param {Queue} queue */
  async function load(queue) {
    if (!may('operator')) return view.show([], 'Dead letters need the role operator.');
    /** @type {List<QueueDeadLetter>} */
    const { items, total, unanswered } = queue.dead_letters
      ? await get(path(), { limit: LETTERS_MAX }, signal)
      : { items: [], total: 0 };
    const cut = `Only the oldest ${count(items.length)} of ${count(total)} are listed.`;
    view.show(items);
    patch(actions, total > 0 && buttons);
    patch(gaps, unansweredNotice(unanswered), total > items.length && notice('info', cut));
  }

  /**
   * @param {'Replay' | 'Discard'} verb
   * @param {string[]} [ids] All if left out.
   */
  function ask(verb, ids) {
    const replays = verb === 'Replay';
    const them = ids ? 'it' : 'them';
    const effect = replays ? ` get ${them} again.` : ` never get ${them}.`;
    changeDialog({
      title: `${verb} ${ids ? 'this dead letter' : 'all dead letters of this queue'}?`,
      body: h('p', {}, 'The workers of ', code(name), effect),
      verb,
      isDestructive: !replays,
      async change() {
        const taken = await call('POST', `${path()}/${verb.toLowerCase()}`, { body: { ids } });
        return { warning: shortfall(taken) };
      },
      done: `The ${verb.toLowerCase()} is done.`,
      after,
    });
  }

  view.element.classList.add('dense');
  return { element: card('Dead letters', [gaps, view.element], actions), load };
}

/** @param {{ count: number, left: number, unanswered: Unanswered[] }} taken */
function shortfall(taken) {
  const notes = [
    taken.left > 0 && `The queue has no room for ${plural(taken.left, 'dead letter')}.`,
    taken.count + taken.left === 0 && 'Nothing was found. It may have moved to another node.',
    unansweredText(taken.unanswered),
  ];
  return notes.filter(Boolean).join(' ');
}
