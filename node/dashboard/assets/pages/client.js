// One client, wherever in the mesh it is.

import { ApiError, get, ifMissing, may, scopeOf, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { NONE, count, dateTime, duration, position, protocol, sessionState } from '../format.js';
import { href, nodeLink } from '../links.js';
import { keyOfMove } from '../mesh.js';
import { detailPage } from '../ui/detail.js';
import { localTable } from '../ui/table.js';
import { badge, card, code, empty, facts } from '../ui/widgets.js';
import { askBan, askKick, splitName } from './client-actions.js';
import { askDeleteSession, askDeleteSubscription } from './deletions.js';
import { MOVE_COLUMNS, movesOf } from './handovers.js';
import { traceCard } from './trace.js';

/** @import { Client, FoundSession, Handover, List, Page, Subscription } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */
/** @typedef {Awaited<ReturnType<typeof find>>} Found */

const POLL_MS = 5000;
const ROWS = 10;

/** @type {TableSpec<Subscription>} */
const SUBSCRIPTIONS = {
  label: 'Subscriptions',
  key: (it) => it.filter,
  empty: 'No subscriptions.',
  columns: [
    { title: 'Filter', cell: (it) => code(it.filter) },
    { title: 'QoS', kind: 'number', cell: (it) => it.qos ?? NONE },
  ],
};

/** @param {Page} page */
export function clientPage(page) {
  const { params, signal } = page;
  const id = params.get('id') ?? '';
  const [connection, session] = [h('div'), h('div')];
  const unsubscribe = {
    label: 'Delete',
    isDestructive: true,
    run: (/** @type {Subscription} */ it) => askDeleteSubscription(it, reload),
  };
  const actions = may('operator') ? [unsubscribe] : [];
  const subscriptions = localTable({ ...SUBSCRIPTIONS, actions }, ROWS);
  const moves = localTable(
    { label: 'Moves', key: keyOfMove, empty: 'No recent moves.', columns: MOVE_COLUMNS },
    ROWS,
  );

  /** @param {Found} found */
  function namesOf({ name, node, client, here }) {
    return splitName(name, client || here ? node : undefined, signal);
  }

  /** @param {Found} found */
  async function ban(found) {
    const peerhost = found.client?.peer.replace(/:\d+$/, '').replace(/[[\]]/g, '');
    const { isGuess, ...names } = await namesOf(found);
    askBan({ ...names, realm: found.realm, peerhost }, reload, isGuess);
  }

  /** @param {Found} found */
  async function testDecision(found) {
    const { username, clientid } = await namesOf(found);
    const { node, client } = found;
    location.hash = href('permissions', { username, clientid, node, listener: client?.listener });
  }

  /** @type {() => void} */
  const reload = detailPage(page, {
    read: () => find(id, params.get('realm') ?? undefined, signal),
    pollMs: POLL_MS,
    asksAll: true,
    name: id,
    lead: (it) => it.realm && ['In the realm ', code(it.realm)],
    state: (it) =>
      it.client ? badge('good', 'connected') : badge('muted', it.session ? 'offline' : 'not found'),
    actions: may('operator') && [
      ...(may('administrator') ? [{ label: 'Test a decision', run: testDecision }] : []),
      {
        label: 'Kick',
        isDestructive: true,
        when: (it) => Boolean(it.client),
        run: (it) => it.client && askKick(it.client, reload),
      },
      { label: 'Ban', isDestructive: true, run: ban },
      {
        label: 'Delete session',
        isDestructive: true,
        when: (it) => Boolean(it.here),
        run: (it) => it.here && askDeleteSession(it.here, reload),
      },
    ],
    body: [
      h(
        'div',
        { class: 'columns' },
        card('Connection', connection),
        card('Session', session),
        card('Subscriptions', subscriptions.element),
      ),
      card('Moves', moves.element),
    ],
    show(found) {
      patch(connection, connectionFacts(found.client));
      patch(session, sessionFacts(found));
      subscriptions.show(found.subscriptions);
      moves.show(found.moves);
    },
  });
  // A trace also works when the client cannot be looked up.
  if (may('operator')) page.root.append(traceCard(id, signal));
}

/**
 * @param {string} id
 * @param {string | undefined} wantedRealm
 * @param {AbortSignal} signal
 */
async function find(id, wantedRealm, signal) {
  const path = `sessions/${segment(id)}`;
  const everywhere = { ...scopeOf(null), client: id, limit: 100 };
  /** @type {[List<Client>, List<Handover>, FoundSession | null]} */
  const [clients, handovers, registered] = await Promise.all([
    get('clients', { ...everywhere, realm: wantedRealm }, signal),
    get('handovers', everywhere, signal),
    get(path, { realm: wantedRealm }, signal).catch(ifMissing),
  ]);
  // A bare id also matches the clients of all users who have that id.
  const name =
    registered?.client === id || clients.items.some((it) => it.client === id)
      ? id
      : (clients.items.at(0)?.client ?? registered?.client ?? id);
  const isSame = (/** @type {{ client: string }} */ it) => it.client === name;
  const namesakes = clients.items.filter(isSame);
  const client = namesakes.find((it) => it.realm === wantedRealm) ?? namesakes.at(0);
  const realm = client?.realm ?? wantedRealm;
  const node = client?.node ?? registered?.owner?.node;
  const unanswered = clients.unanswered ?? [];

  let session = registered;
  /** @type {Subscription[]} */
  let subscriptions = (registered?.subscriptions ?? []).map((filter) => ({
    client: name,
    node: node ?? '',
    filter,
    qos: null,
  }));
  if (client || (registered && (registered.owner?.state ?? 'alive') === 'alive')) {
    try {
      /** @type {[FoundSession | null, List<Subscription>]} */
      const [atOwner, list] = await Promise.all([
        get(`sessions/${segment(name)}`, { node, realm }, signal).catch(ifMissing),
        get('subscriptions', { node, realm, client: name, limit: 1000 }, signal),
      ]);
      [session, subscriptions] = [atOwner ?? registered, list.items.filter(isSame)];
    } catch (error) {
      // A node that has just failed still counts as alive, and its clients can still be banned.
      if (!(error instanceof ApiError && error.status === 502 && node)) throw error;
      if (!unanswered.some((it) => it.node_id === node))
        unanswered.push({ node_id: node, reason: error.message });
    }
  }
  const moves = movesOf(handovers.items.filter(isSame));
  const here = session?.here.find((it) => it.state !== 'sealed');
  const found = { name, node, client, session, here, subscriptions, moves, unanswered };
  return { ...found, realm: realm ?? here?.realm };
}

/** @param {Client | undefined} client */
function connectionFacts(client) {
  if (!client) return empty('Not connected.');
  return facts({
    Node: nodeLink(client.node),
    Address: code(client.peer),
    Listener: code(client.listener),
    Protocol: protocol(client.protocol_version),
    'Keep alive': client.keep_alive_secs ? duration(client.keep_alive_secs) : 'off',
    Since: dateTime(client.connected_at),
    Position: position(client.position),
  });
}

/** @param {Found} found */
function sessionFacts({ session, here, node, client }) {
  if (!session) return empty('The mesh keeps no session of this name.');
  const ownerState = session.owner?.state ?? 'alive';
  const expiry = here?.session_expiry_secs;
  return facts({
    Owner: node && [nodeLink(node), ' ', ownerState !== 'alive' && badge('bad', ownerState)],
    State: here ? sessionState(here.state) : NONE,
    Queued: count(here?.queued),
    'In flight': count(here?.inflight),
    Expiry: here ? (expiry === null || expiry === undefined ? 'never' : duration(expiry)) : NONE,
    'Clean start': client && (client.clean_start ? 'yes' : 'no'),
    Replica: session.copy ? nodeLink(session.copy.node) : 'none',
  });
}
