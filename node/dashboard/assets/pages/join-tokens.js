// Join tokens: their table, and making one.

import { call, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { dateTime } from '../format.js';
import { changeDialog, showDialog } from '../ui/dialog.js';
import { field, input, row, select } from '../ui/forms.js';
import { badge, block, code, notice } from '../ui/widgets.js';
import { grantEditor } from './grants.js';

/** @import { NodeGrant, Token } from '../fleet-types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const TONES = /** @type {const} */ ({ unused: 'info', used: 'good', expired: 'muted' });
const LIFETIMES = { '1h': '1 hour', '1d': '1 day', '7d': '7 days', '30d': '30 days' };
const REPLACES =
  'This name has a grant, which the one below replaces at once. ' +
  'A unit that enrols with the token replaces any unit of this name.';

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
      { title: 'Node', cell: (it) => it.node_id, sort: (it) => it.node_id },
      { title: 'State', cell: (it) => badge(TONES[it.state], it.state), sort: (it) => it.state },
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
 * @param {() => NodeGrant[]} grants
 * @param {() => unknown} after
 */
export function askToken(grants, after) {
  const name = input({ required: true, placeholder: 'rsu-17' });
  const lifetime = select(Object.entries(LIFETIMES), '1d');
  const warning = h('div', { class: 'slot' });
  const fields = grantEditor();
  let isEdited = false;

  // A replacement starts from the grant of its predecessor, so that it is not widened by mistake.
  fields.element.addEventListener('input', () => (isEdited = true));
  name.addEventListener('input', () => {
    const known = grants().find((it) => it.node_id === name.value.trim());
    patch(warning, known && notice('warn', REPLACES));
    if (!isEdited) fields.show(known?.grant);
  });
  changeDialog({
    title: 'Make a join token',
    body: [row(field('Node name', name), field('Valid for', lifetime)), warning, fields.element],
    verb: 'Make token',
    async change() {
      const body = { node_id: name.value.trim(), ttl: lifetime.value, grant: fields.read() };
      showToken(await call('POST', 'join-tokens', { body }), body.grant.role);
      return {};
    },
    done: 'The token was made.',
    after,
  });
}

/**
 * @param {Token & { token: string, join: string }} made
 * @param {string} role
 */
function showToken({ node_id: node, token, join: address, expires_at: expiry }, role) {
  const program = role === 'cloud' ? 'verge-cloud' : 'verge';
  showDialog(
    `Join token of ${node}`,
    notice('warn', `It is shown only now, and enrols one unit until ${dateTime(expiry)}.`),
    h('div', {}, h('p', {}, 'Save it on the unit, in the file ', code('token'), ':'), block(token)),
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
function askDelete({ node_id: node }, after) {
  changeDialog({
    title: 'Delete this join token?',
    body: h('p', {}, 'It no longer enrols ', code(node), '. The grant and an enrolled unit stay.'),
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', `join-tokens/${segment(node)}`),
    done: 'The token was deleted.',
    after,
  });
}
