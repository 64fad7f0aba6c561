// The rows that one node's webhooks and bridges, or the cloud tier, have given up.

import { call } from '../api.js';
import { fill, h } from '../dom.js';
import { NONE, dateTime } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { remoteList } from '../ui/list.js';
import { code, heading } from '../ui/widgets.js';

/** @import { DeadLetter, Page } from '../types.js' */

const ROW_CHARS_MAX = 300;

/** @param {Page} page */
export function deadLettersPage(page) {
  const list = remoteList(page, {
    label: 'Dead letters',
    path: 'dead-letters',
    scope: 'node',
    filters: [{ name: 'destination', label: 'Destination', example: 'webhook:dispatch' }],
    key: (/** @type {DeadLetter} */ it) => `${it.destination} ${it.id}`,
    empty: 'This node has no dead letters.',
    columns: [
      { title: 'Destination', kind: 'tight', cell: (it) => code(it.destination) },
      { title: 'Made', kind: 'tight', cell: (it) => (it.made_at ? dateTime(it.made_at) : NONE) },
      { title: 'Reason', cell: (it) => h('bdi', { class: 'name' }, it.reason) },
      {
        title: 'Row',
        kind: 'wide',
        cell: (it) => code(JSON.stringify(it.row).slice(0, ROW_CHARS_MAX)),
      },
    ],
    actions: [
      { label: 'Replay', run: (it) => ask('Replay', it.destination, [it.id]) },
      { label: 'Replay all', run: (it) => ask('Replay', it.destination, null) },
      { label: 'Discard', isDestructive: true, run: (it) => ask('Discard', it.destination, [it.id]) },
    ],
  });

  /**
   * @param {'Replay' | 'Discard'} verb
   * @param {string} destination
   * @param {(number | string)[] | null} ids All of the destination if `null`.
   */
  function ask(verb, destination, ids) {
    const replays = verb === 'Replay';
    changeDialog({
      title: `${verb} ${ids ? 'this dead letter' : 'all dead letters of this destination'}?`,
      body: h('p', {}, code(destination), replays ? ' gets them after newer rows.' : ' never gets it.'),
      verb,
      isDestructive: !replays,
      change: async () => {
        const options = { query: { node: list.node() }, body: { destination, ids } };
        const answer = await call('POST', `dead-letters/${verb.toLowerCase()}`, options);
        return { warning: answer.left ? `${answer.left} remain. ${answer.error ?? ''}` : undefined };
      },
      done: replays ? 'The replay is done.' : 'The dead letter was discarded.',
      after: list.reload,
    });
  }

  const lead = 'Rows that were given up. Choose a cloud node for those of sinks and sources.';
  fill(page.root, heading('Dead letters', lead), list.element);
}
