// Kicking and banning clients.

import { ApiError, call, get, segment } from '../api.js';
import { h } from '../dom.js';
import { changeDialog } from '../ui/dialog.js';
import { checkbox, field, input, row, select } from '../ui/forms.js';
import { code, notice } from '../ui/widgets.js';

/** @import { Client, List, Session } from '../types.js' */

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

const KINDS_WITH_REALM = ['clientid', 'username', 'cert_common_name'];
const GUESSED = 'The client’s node did not confirm its name and realm. Check them before you ban.';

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
export function askKick({ client, node, realm }, after) {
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
    change: () => call('POST', `clients/${segment(client)}/kick`, { query: { node, realm } }),
    done: 'The client was kicked.',
    after,
  });
}

/**
 * @param {Record<string, string | undefined>} known The value for each kind of ban, and `realm`.
 * @param {() => unknown} after
 * @param {boolean} [isGuess] Whether no node has confirmed `known`.
 */
export function askBan(known, after, isGuess = false) {
  // A certificate or password can return under another client id.
  const isNameless = known.clientid && !known.username;
  const kind = select(Object.entries(BAN_KINDS), isNameless ? 'clientid' : 'username');
  const who = input({ required: true, value: known[kind.value] });
  const realm = input({ value: known.realm, placeholder: 'All realms' });
  const realmField = field('Realm', realm);
  const duration = select(BAN_DURATIONS, '1h');
  const reason = input();
  const shorten = checkbox('Shorten the ban that is in force');
  kind.addEventListener('change', () => {
    who.value = known[kind.value] ?? (known.clientid ? '' : who.value);
    realmField.hidden = !KINDS_WITH_REALM.includes(kind.value);
  });

  /** Consent holds only for the refused ban, since force also skips the check of the name. */
  function withdrawConsent() {
    shorten.box.checked = false;
    shorten.element.hidden = true;
  }

  async function change() {
    const body = {
      as: kind.value,
      who: who.value,
      realm: (!realmField.hidden && realm.value.trim()) || undefined,
      reason: reason.value,
      duration: duration.value || undefined,
      force: shorten.box.checked || undefined,
    };
    try {
      return await call('POST', 'bans', { body });
    } catch (error) {
      if (error instanceof ApiError && error.status === 409 && error.message.includes('shorten'))
        shorten.element.hidden = false;
      throw error;
    }
  }

  for (const control of [kind, who, realm]) control.addEventListener('input', withdrawConsent);
  withdrawConsent();
  changeDialog({
    title: 'Ban clients',
    body: [
      h('p', {}, 'Every node disconnects the clients that match, and refuses them.'),
      isGuess && notice('warn', GUESSED),
      row(field('Ban by', kind), field('Duration', duration)),
      row(field('Value', who), realmField),
      field('Reason', reason),
      shorten.element,
    ],
    verb: 'Ban',
    isDestructive: true,
    change,
    done: 'The ban is in force.',
    after,
  });
}

/**
 * The parts of a client's name. Both may hold slashes, so its node is asked where they divide.
 * @param {string} name `ID` or `principal/ID`.
 * @param {string | undefined} node Without its answer, the first slash divides them.
 * @param {AbortSignal} signal
 * @returns {Promise<{ clientid: string, username?: string, isGuess: boolean }>}
 */
export async function splitName(name, node, signal) {
  const slashes = [...name.matchAll(/(?<=.)\//g)].map((it) => it.index).slice(0, 8);
  const partsAt = (/** @type {number | undefined} */ at) =>
    at ? { clientid: name.slice(at + 1), username: name.slice(0, at) } : { clientid: name };
  const guess = { ...partsAt(slashes.at(0)), isGuess: true };
  if (!node) return guess;
  for (const parts of slashes.map(partsAt)) {
    const query = { node, client: name, username: parts.username };
    /** @type {List<Session> | null} */
    const list = await get('sessions', query, signal).catch(() => null);
    signal.throwIfAborted();
    if (!list) return guess;
    if (list.items.some((it) => it.client === name)) return { ...parts, isGuess: false };
  }
  return { clientid: name, isGuess: false };
}
