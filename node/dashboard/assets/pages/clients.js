// Connected clients, of one node or of the whole mesh.

import { get, may, segment } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { dateTime, protocol } from '../format.js';
import { clientLink, nodeLink } from '../links.js';
import { remoteList } from '../ui/list.js';
import { code, heading, notice } from '../ui/widgets.js';
import { askKick } from './client-actions.js';

/** @import { Query } from '../api.js' */
/** @import { Client, FoundSession, Page } from '../types.js' */

/** @param {Page} page */
export function clientsPage(page) {
  const offline = h('div', { class: 'slot' });
  let searched = '';

  /**
   * The list has connected clients only, so a search also looks for a session of that name.
   * @param {Query} query
   * @param {Client[]} clients
   */
  async function findSession(query, clients) {
    const name = (searched = String(query.search ?? ''));
    patch(offline);
    if (!name || clients.some((it) => it.client === name)) return;
    try {
      /** @type {FoundSession} */
      const { client, owner } = await get(`sessions/${segment(name)}`, {}, page.signal);
      if (name !== searched || clients.some((it) => it.client === client)) return;
      patch(
        offline,
        notice(
          'info',
          clientLink(client),
          ' has a session',
          owner && [' at ', nodeLink(owner.node)],
          '.',
        ),
      );
    } catch {
      // Most searches are parts of names, and the list reports a node that fails.
    }
  }

  const list = remoteList(page, {
    label: 'Clients',
    path: 'clients',
    scope: 'mesh',
    filters: [
      { name: 'search', label: 'Client id', example: 'Any part of it' },
      { name: 'username', label: 'User name' },
      { name: 'ip', label: 'IP address' },
    ],
    onLoad: findSession,
    key: (/** @type {Client} */ it) => JSON.stringify([it.node, it.realm, it.client]),
    empty: 'No client is connected.',
    columns: [
      {
        title: 'Client',
        cell: ({ client, realm }) => [
          clientLink(client, realm),
          realm && h('small', { class: 'muted' }, ` in ${realm}`),
        ],
      },
      { title: 'Node', cell: (it) => nodeLink(it.node) },
      { title: 'Address', kind: 'tight', cell: (it) => code(it.peer) },
      { title: 'Protocol', kind: 'tight', cell: (it) => protocol(it.protocol_version) },
      { title: 'Transport', cell: (it) => it.listener.split(':')[0].toUpperCase() },
      { title: 'Connected since', kind: 'tight', cell: (it) => dateTime(it.connected_at) },
    ],
    actions: may('operator')
      ? [{ label: 'Kick', isDestructive: true, run: (it) => askKick(it, reload) }]
      : [],
  });

  function reload() {
    list.reload();
  }

  const lead = 'Connected clients. Search for a whole name to find an offline session too.';
  fill(page.root, heading('Clients', lead), offline, list.element);
}
