// Sessions of the whole mesh or of one node, offline ones too.

import { may } from '../api.js';
import { fill, h } from '../dom.js';
import { duration, sessionState } from '../format.js';
import { clientLink, nodeLink } from '../links.js';
import { button } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { badge, heading } from '../ui/widgets.js';
import { askDeleteOldSessions, askDeleteSession } from './deletions.js';

/** @import { Page, Session } from '../types.js' */

/** @param {Page} page */
export function sessionsPage(page) {
  const list = remoteList(page, {
    label: 'Sessions',
    path: 'sessions',
    scope: 'mesh',
    filters: [
      { name: 'search', label: 'Client id', example: 'Any part of it' },
      { name: 'username', label: 'User name' },
    ],
    key: (/** @type {Session} */ it) => JSON.stringify([it.owner, it.epoch, it.realm, it.client]),
    empty: 'There are no sessions.',
    columns: [
      {
        title: 'Client',
        cell: ({ client, realm }) => [
          clientLink(client, realm),
          realm && h('small', { class: 'muted' }, ` in ${realm}`),
        ],
      },
      { title: 'Node', cell: (it) => nodeLink(it.owner) },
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
    actions: may('operator')
      ? [{ label: 'Delete', isDestructive: true, when: (it) => it.state !== 'sealed', run: remove }]
      : [],
  });

  /** @param {Session} session */
  function remove(session) {
    askDeleteSession(session, list.reload);
  }

  const removeOld =
    may('operator') && button('Remove old sessions', () => askDeleteOldSessions(list.reload));
  fill(
    page.root,
    heading('Sessions', 'What the nodes keep for their clients, connected or not.', removeOld),
    list.element,
  );
}
