// One client, wherever in the mesh it is.

import { get, ifMissing, may, scopeOf, segment } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { NONE, count, dateTime, duration, position, protocol, sessionState } from '../format.js';
import { nodeLink } from '../links.js';
import { keyOfMove } from '../mesh.js';
import { poll } from '../poll.js';
import { button } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import {
  badge,
  card,
  code,
  empty,
  errorSlot,
  facts,
  heading,
  unansweredNotice,
} from '../ui/widgets.js';
import { askBan, askKick, splitName } from './client-actions.js';
import { askDeleteSession, askDeleteSubscription } from './deletions.js';
import { MOVE_COLUMNS, movesOf } from './handovers.js';
import { traceCard } from './trace.js';

/** @import { Client, FoundSession, Handover, List, Page, Session, Subscription } from '../types.js' */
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
export function clientPage({ root, params, signal }) {
  const id = params.get('id') ?? '';
  const [state, gaps] = [h('span'), h('div', { class: 'slot' })];
  const [connection, session] = [h('div', {}, empty('Loading…')), h('div', {}, empty('Loading…'))];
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
  const errors = errorSlot(signal);
  const kick = button('Kick', () => found?.client && askKick(found.client, reload), 'danger');
  const ban = button(
    'Ban',
    () =>
      errors.attempt(async () => {
        const peerhost = found?.client?.peer.replace(/:\d+$/, '').replace(/[[\]]/g, '');
        askBan({ ...(await splitName(found?.name ?? id, found?.node, signal)), peerhost }, reload);
      }),
    'danger',
  );
  const end = button('Delete session', () => owned && askDeleteSession(owned, reload), 'danger');
  /** @type {Session | undefined} */
  let owned;
  /** @type {Found | undefined} */
  let found;

  kick.disabled = ban.disabled = end.disabled = true;
  fill(
    root,
    heading([h('bdi', { class: 'name' }, id), state], null, may('operator') && [kick, ban, end]),
    errors.element,
    gaps,
    h(
      'div',
      { class: 'columns' },
      card('Connection', connection),
      card('Session', session),
      card('Subscriptions', subscriptions.element),
    ),
    card('Moves', moves.element),
    may('operator') && traceCard(id, signal),
  );

  const reload = poll(signal, POLL_MS, () =>
    errors.attempt(async () => {
      found = await find(id, signal);
      kick.disabled = !found.client;
      ban.disabled = false;
      owned = found.session?.here.find((it) => it.state !== 'sealed');
      end.disabled = !owned;
      patch(
        state,
        found.client
          ? badge('good', 'connected')
          : badge('muted', found.session ? 'offline' : 'not found'),
      );
      patch(gaps, unansweredNotice(found.unanswered));
      patch(connection, connectionFacts(found.client));
      patch(session, sessionFacts(found));
      subscriptions.show(found.subscriptions);
      moves.show(found.moves);
    }),
  );
}

/**
 * @param {string} id
 * @param {AbortSignal} signal
 */
async function find(id, signal) {
  const path = `sessions/${segment(id)}`;
  const everywhere = { ...scopeOf(null), client: id, limit: 100 };
  /** @type {[List<Client>, List<Handover>, FoundSession | null]} */
  const [clients, handovers, registered] = await Promise.all([
    get('clients', everywhere, signal),
    get('handovers', everywhere, signal),
    get(path, {}, signal).catch(ifMissing),
  ]);
  // A bare id also matches the clients of all users who have that id.
  const name =
    registered?.client === id || clients.items.some((it) => it.client === id)
      ? id
      : (clients.items.at(0)?.client ?? registered?.client ?? id);
  const isSame = (/** @type {{ client: string }} */ it) => it.client === name;
  const client = clients.items.find(isSame);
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
    /** @type {[FoundSession | null, List<Subscription>]} */
    const [atOwner, list] = await Promise.all([
      get(`sessions/${segment(name)}`, { node }, signal).catch(ifMissing),
      get('subscriptions', { node, client: name, limit: 1000 }, signal),
    ]);
    [session, subscriptions] = [atOwner ?? registered, list.items.filter(isSame)];
  }
  const moves = movesOf(handovers.items.filter(isSame));
  return { name, node, client, session, subscriptions, moves, unanswered };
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
function sessionFacts({ session, node, client }) {
  if (!session) return empty('The mesh keeps no session of this name.');
  const here = session.here.find((it) => it.state !== 'sealed');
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
