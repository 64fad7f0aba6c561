// The sessions of one node, offline ones too.

import { fill } from '../dom.js';
import { duration, sessionState } from '../format.js';
import { clientLink } from '../links.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { badge, heading } from '../ui/widgets.js';

/** @import { Page, Session } from '../types.js' */

/** @param {Page} page */
export function sessionsPage(page) {
  const list = remoteList(page, {
    label: 'Sessions',
    path: 'sessions',
    scope: 'node',
    key: (/** @type {Session} */ it) => `${it.epoch} ${it.client}`,
    empty: 'This node has no sessions.',
    columns: [
      { title: 'Client', cell: (it) => clientLink(it.client) },
      {
        title: 'State',
        cell: (it) => badge(it.state === 'connected' ? 'good' : 'muted', sessionState(it.state)),
      },
      numberColumn('Subscriptions', (it) => it.subscriptions),
      numberColumn('Queued', (it) => it.queued),
      numberColumn('In flight', (it) => it.inflight),
      {
        title: 'Expiry',
        kind: 'number',
        cell: (it) =>
          it.session_expiry_secs === null ? 'never' : duration(it.session_expiry_secs),
      },
    ],
  });
  fill(
    page.root,
    heading('Sessions', 'What one node keeps for its clients, connected or not.'),
    list.element,
  );
}
