// Join tokens: their table, and making one.

import { call, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { NONE, count, dateTime, plural } from '../format.js';
import { changeDialog, showDialog } from '../ui/dialog.js';
import { checkbox, field, input, row, select } from '../ui/forms.js';
import { badge, block, code, notice } from '../ui/widgets.js';
import { grantEditor } from './grants.js';

/** @import { NodeGrant, Token, TokenState, Unit } from '../fleet-types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const TONES = /** @type {const} */ ({
  unused: 'info',
  used: 'good',
  expired: 'muted',
  invalid: 'bad',
});
const LIFETIMES = { '1h': '1 hour', '1d': '1 day', '7d': '7 days', '30d': '30 days' };
const REPLACES =
  'This name is in use. Nothing changes until the token is redeemed: then the new unit takes the ' +
  'place of the present one, with the grant below.';
const INVITED = 'This name is invited. The token and the grant below replace the earlier ones.';
const INVALID = 'Its issuer is no issuer any more, or has another CA. Make a new token.';
/** The most that the API takes. */
const BATCH_UNITS_MAX = 10_000;

/**
 * @param {() => unknown} after Called after a change.
 * @returns {TableSpec<Token>}
 */
export function tokenTable(after) {
  return {
    label: 'Join tokens',
    key: (it) => it.node_id,
    empty: 'There are no join tokens.',
    columns: [
      { title: 'Node', cell: namesOf, sort: (it) => it.node_id },
      { title: 'State', cell: (it) => tokenBadge(it.state, it.used), sort: (it) => it.state },
      {
        title: 'Batch',
        kind: 'tight',
        cell: (it) => (it.count ? `${count(it.used)} of ${count(it.count)}` : NONE),
        sort: (it) => it.used ?? -1,
      },
      {
        title: 'Expires',
        kind: 'tight',
        cell: (it) => dateTime(it.expires_at),
        sort: (it) => it.expires_at,
      },
    ],
    actions: [{ label: 'Delete', isDestructive: true, run: (it) => askDelete(it, after) }],
  };
}

/**
 * @param {TokenState} state
 * @param {number | null} [used] A batch counts as unused until its last place is taken.
 */
export function tokenBadge(state, used) {
  const label = state === 'unused' && used ? 'partly used' : state;
  return h('span', { title: state === 'invalid' && INVALID }, badge(TONES[state] ?? 'muted', label));
}

/**
 * @param {() => { units: Unit[], grants: NodeGrant[] }} known
 * @param {() => unknown} after
 */
export function askToken(known, after) {
  const name = input({ required: true, placeholder: 'rsu-17' });
  const lifetime = select(Object.entries(LIFETIMES), '1d');
  const size = input({ type: 'number', min: 1, max: BATCH_UNITS_MAX, placeholder: 'No batch' });
  const approval = checkbox('Each unit waits for approval');
  const warning = h('div', { class: 'slot' });
  const fields = grantEditor();
  let isEdited = false;

  /** @param {Unit | NodeGrant} it */
  function isNamed(it) {
    return it.node_id === name.value.trim();
  }

  function explain() {
    const unit = size.value ? undefined : known().units.find(isNamed);
    // The API refuses the name of a revoked unit, and says why.
    const isTaken = unit && unit.state !== 'revoked' && unit.state !== 'retired';
    patch(warning, isTaken && notice('warn', unit.state === 'invited' ? INVITED : REPLACES));
    approval.element.hidden = !size.value;
  }

  // A replacement starts from the grant of its predecessor, so that it is not widened by mistake.
  fields.element.addEventListener('input', () => (isEdited = true));
  for (const control of [name, size]) {
    control.addEventListener('input', () => {
      if (!isEdited) fields.show(size.value ? undefined : known().grants.find(isNamed)?.grant);
      explain();
    });
  }
  explain();
  changeDialog({
    title: 'Make a join token',
    body: [
      row(field('Node name', name), field('Valid for', lifetime)),
      warning,
      field('Units in a batch', size, 'Their names begin with the name above and a dash.'),
      approval.element,
      fields.element,
    ],
    verb: 'Make token',
    async change() {
      const batch = size.value ? { count: Number(size.value), approval: approval.box.checked } : {};
      const grant = fields.read();
      const body = { node_id: name.value.trim(), ttl: lifetime.value, grant, ...batch };
      showToken(await call('POST', 'join-tokens', { body }), grant.role);
      return {};
    },
    done: 'The token was made.',
    after,
  });
}

/**
 * @param {Token & { token: string, join: string, warning?: string | null }} made
 * @param {string} role
 */
function showToken(made, role) {
  const { token, join: address, expires_at: expiry, warning } = made;
  const units = made.count ? `up to ${plural(made.count, 'unit')}` : 'one unit';
  const where = made.count ? 'in the disk image' : 'on the unit';
  const program = role === 'cloud' ? 'verge-cloud' : 'verge';
  showDialog(
    `Join token of ${namesOf(made)}`,
    warning && notice('warn', `Note: ${warning}.`),
    notice('warn', `It is shown only now, and enrols ${units} until ${dateTime(expiry)}.`),
    h('div', {}, h('p', {}, `Save it ${where}, in the file `, code('token'), ':'), block(token)),
    h(
      'div',
      {},
      h('p', {}, 'Start the unit, with an address at which it reaches the issuer:'),
      block(`${program} run --join ${address} --join-token-file token`),
    ),
  );
}

/**
 * @param {Token} token
 * @param {() => unknown} after
 */
function askDelete(token, after) {
  changeDialog({
    title: 'Delete this join token?',
    body: h(
      'p',
      {},
      ['It no longer enrols ', code(namesOf(token)), '. '],
      'Enrolled units and their grants stay. A name that is only invited loses its grant.',
    ),
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', `join-tokens/${segment(token.node_id)}`),
    done: 'The token was deleted.',
    after,
  });
}

/** @param {Token} token */
function namesOf(token) {
  return token.count ? `${token.node_id}-…` : token.node_id;
}
