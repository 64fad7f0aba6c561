// Subscriptions, of one node or of the whole mesh.

import { may } from '../api.js';
import { fill } from '../dom.js';
import { clientLink, nodeLink } from '../links.js';
import { remoteList } from '../ui/list.js';
import { code, heading } from '../ui/widgets.js';
import { askDeleteSubscription } from './deletions.js';

/** @import { Page, Subscription } from '../types.js' */

/** @param {Page} page */
export function subscriptionsPage(page) {
  const list = remoteList(page, {
    label: 'Subscriptions',
    path: 'subscriptions',
    scope: 'mesh',
    filters: [
      { name: 'search', label: 'Client id', example: 'Any part of it' },
      { name: 'filter', label: 'Exact filter', example: 'car/+/state' },
      { name: 'topic', label: 'Matches topic', example: 'car/7/state' },
    ],
    key: (/** @type {Subscription} */ it) => JSON.stringify([it.node, it.client, it.filter]),
    empty: 'No client has subscribed.',
    columns: [
      { title: 'Client', cell: (it) => clientLink(it.client, it.realm) },
      { title: 'Filter', cell: (it) => code(it.filter) },
      { title: 'Node', cell: (it) => nodeLink(it.node) },
      { title: 'QoS', kind: 'number', cell: (it) => it.qos },
    ],
    actions: may('operator') ? [{ label: 'Delete', isDestructive: true, run: remove }] : [],
  });

  /** @param {Subscription} subscription */
  function remove(subscription) {
    askDeleteSubscription(subscription, list.reload);
  }

  fill(
    page.root,
    heading('Subscriptions', 'Enter a topic to see who would receive it.'),
    list.element,
  );
}
