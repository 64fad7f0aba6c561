// Deleting sessions, a subscription, or the rows of an outbox.

import { call, segment } from '../api.js';
import { h } from '../dom.js';
import { plural } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { field, input } from '../ui/forms.js';
import { code, unansweredText } from '../ui/widgets.js';

/** @import { Session, Subscription } from '../types.js' */

/**
 * @param {Session} session
 * @param {() => unknown} after
 */
export function askDeleteSession({ client, owner, realm, queued }, after) {
  changeDialog({
    title: 'Delete this session?',
    body: h(
      'p',
      {},
      'This disconnects ',
      code(client),
      realm && [' of the realm ', code(realm)],
      `, and discards its subscriptions and ${plural(queued, 'queued message')}.`,
    ),
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', `sessions/${segment(client)}`, { query: { node: owner, realm } }),
    done: 'The session was deleted.',
    after,
  });
}

/**
 * @param {Subscription} subscription
 * @param {() => unknown} after
 */
export function askDeleteSubscription({ client, filter, node, realm }, after) {
  changeDialog({
    title: 'Delete this subscription?',
    body: h(
      'p',
      {},
      code(client),
      realm && [' of the realm ', code(realm)],
      ' loses its subscription to ',
      code(filter),
      '. It is not told, and may subscribe again.',
    ),
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', 'subscriptions', { query: { client, filter, node, realm } }),
    done: 'The subscription was deleted.',
    after,
  });
}

/** @param {() => unknown} after */
export function askDeleteOldSessions(after) {
  const age = input({ value: '30d', required: true });
  changeDialog({
    title: 'Remove old sessions?',
    body: [
      h('p', {}, 'This discards their subscriptions and queued messages, at all nodes.'),
      field('Offline for at least', age, 'Such as 12h or 30d.'),
    ],
    verb: 'Remove',
    isDestructive: true,
    change: () => deleteAtAllNodes('sessions', { offline_for: age.value.trim() }),
    done: 'The old sessions were removed.',
    after,
  });
}

/**
 * @param {string} destination
 * @param {() => unknown} after
 */
export function askDeleteOutbox(destination, after) {
  changeDialog({
    title: 'Discard these rows?',
    body: h('p', {}, 'All nodes discard the rows that wait for ', code(destination), '.'),
    verb: 'Discard',
    isDestructive: true,
    change: () => deleteAtAllNodes(`outbox/${segment(destination)}`),
    done: 'The rows were discarded.',
    after,
  });
}

/**
 * @param {string} path
 * @param {Record<string, string>} [query]
 */
async function deleteAtAllNodes(path, query) {
  const { unanswered } = await call('DELETE', path, { query: { ...query, scope: 'mesh' } });
  return { warning: unansweredText(unanswered) };
}
