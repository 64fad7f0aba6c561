// Kicking and banning clients.

import { call, get, ifMissing, segment } from '../api.js';
import { h } from '../dom.js';
import { changeDialog } from '../ui/dialog.js';
import { field, input, row, select } from '../ui/forms.js';
import { code } from '../ui/widgets.js';

/** @import { Client, FoundSession, List } from '../types.js' */

/** @type {Record<string, string>} */
export const BAN_KINDS = {
  clientid: 'Client id',
  username: 'User name',
  peerhost: 'Address or network',
  clientid_re: 'Client id pattern',
  username_re: 'User name pattern',
  cert_common_name: 'Certificate name',
  certificate: 'Certificate fingerprint',
};

/** @type {[string, string][]} */
const BAN_DURATIONS = [
  ['10m', '10 minutes'],
  ['1h', '1 hour'],
  ['1d', '1 day'],
  ['7d', '7 days'],
  ['', 'Until lifted'],
];

/**
 * @param {Client} client
 * @param {() => unknown} after
 */
export function askKick({ client, node }, after) {
  changeDialog({
    title: 'Kick this client?',
    body: h(
      'p',
      {},
      'This closes the connection of ',
      code(client),
      '. It may connect again at once.',
    ),
    verb: 'Kick',
    isDestructive: true,
    change: () => call('POST', `clients/${segment(client)}/kick`, { query: { node } }),
    done: 'The client was kicked.',
    after,
  });
}

/**
 * @param {Record<string, string | undefined>} known What to fill in for each kind of ban.
 * @param {() => unknown} after
 */
export function askBan(known, after) {
  const kind = select(Object.entries(BAN_KINDS));
  const who = input({ required: true, value: known.clientid });
  const duration = select(BAN_DURATIONS, '1h');
  const reason = input();
  kind.addEventListener(
    'change',
    () => (who.value = known[kind.value] ?? (known.clientid ? '' : who.value)),
  );
  changeDialog({
    title: 'Ban clients',
    body: [
      h('p', {}, 'Every node disconnects the clients that match, and refuses them.'),
      row(field('Ban by', kind), field('Duration', duration)),
      field('Value', who),
      field('Reason', reason),
    ],
    verb: 'Ban',
    isDestructive: true,
    change: () =>
      call('POST', 'bans', {
        body: {
          as: kind.value,
          who: who.value,
          reason: reason.value,
          duration: duration.value || undefined,
        },
      }),
    done: 'The ban is in force.',
    after,
  });
}

/**
 * The parts of a client's name. Both may hold slashes, so its node is asked which ending is the id.
 * @param {string} name `ID` or `principal/ID`.
 * @param {string | undefined} node
 * @param {AbortSignal} signal
 * @returns {Promise<{ clientid: string, username?: string }>}
 */
export async function splitName(name, node, signal) {
  for (
    let at = name.indexOf('/'), tries = 0;
    at > 0 && tries < 8;
    at = name.indexOf('/', at + 1), tries++
  ) {
    const clientid = name.slice(at + 1);
    if (!clientid) break;
    /** @type {List<Client>} */
    const { items } = await get('clients', { node, client: clientid, limit: 1000 }, signal);
    /** @type {(Client | FoundSession | null)[]} */
    const named =
      items.length > 0
        ? items
        : [await get(`sessions/${segment(clientid)}`, { node }, signal).catch(ifMissing)];
    if (named.some((it) => it?.client === name)) return { clientid, username: name.slice(0, at) };
  }
  return { clientid: name };
}
