// Deleting a session or a subscription, at the node that has it.

import { call, segment } from '../api.js';
import { h } from '../dom.js';
import { plural } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { code } from '../ui/widgets.js';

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
