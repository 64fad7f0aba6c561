// The units that the mesh owns: their table, and their approval.

import { call, may, segment } from '../api.js';
import { h } from '../dom.js';
import { NONE, dateTime, nodeRole } from '../format.js';
import { nodeLink } from '../links.js';
import { changeDialog } from '../ui/dialog.js';
import { badge, code, facts } from '../ui/widgets.js';
import { tokenBadge } from './join-tokens.js';
import { holdings } from './node-held.js';
import { askRetire } from './retirement.js';

/** @import { Unit, UnitState } from '../fleet-types.js' */
/** @import { RowAction, TableSpec } from '../ui/table.js' */
/** @import { Tone } from '../ui/widgets.js' */

/** @type {Record<UnitState, Tone>} In the order of a unit's life. */
const TONES = {
  invited: 'info',
  pending: 'warn',
  enrolled: 'info',
  active: 'good',
  draining: 'warn',
  down: 'bad',
  revoked: 'bad',
  retired: 'muted',
};
/** @type {UnitState[]} */
const WITHOUT_PAGE = ['invited', 'pending', 'retired'];

/**
 * @param {() => unknown} after Called after a change.
 * @returns {TableSpec<Unit>}
 */
export function unitTable(after) {
  /** @type {RowAction<Unit>[]} */
  const actions = [
    { label: 'Approve', when: (it) => it.state === 'pending', run: (it) => askApprove(it, after) },
    {
      label: 'Retire',
      isDestructive: true,
      when: (it) => it.state !== 'retired',
      run: (it) => askRetire(it.node_id, it.state, after),
    },
  ];
  return {
    label: 'Units',
    key: (it) => it.node_id,
    empty: 'The mesh has no units.',
    columns: [
      { title: 'Node', cell: nameOf, sort: (it) => it.node_id },
      {
        title: 'State',
        cell: (it) => badge(TONES[it.state] ?? 'muted', it.state),
        sort: (it) => Object.keys(TONES).indexOf(it.state),
      },
      {
        title: 'Role',
        cell: (it) => (it.role ? nodeRole(it.role) : NONE),
        sort: (it) => it.role ?? '',
      },
      { title: 'Region', cell: (it) => it.region ?? NONE, sort: (it) => it.region ?? '' },
      {
        title: 'Token',
        cell: (it) => (it.token ? tokenBadge(it.token) : NONE),
        sort: (it) => it.token ?? '',
      },
      { title: 'Last contact', kind: 'tight', cell: contact, sort: (it) => it.last_contact ?? '' },
      {
        title: 'Holds',
        kind: 'tight',
        cell: (it) => holdings(it.holds) ?? NONE,
        sort: (it) => -Object.values(it.holds).reduce((sum, part) => sum + part, 0),
      },
    ],
    actions: may('administrator') ? actions : [],
  };
}

/** @param {Unit} unit */
function nameOf({ node_id: name, state }) {
  if (WITHOUT_PAGE.includes(state)) return h('bdi', { class: 'name node-name' }, name);
  return nodeLink(name);
}

/** @param {Unit} unit */
function contact({ applied_from: address, last_contact: at }) {
  if (address) return ['applied from ', code(address)];
  return at ? dateTime(at) : NONE;
}

/**
 * @param {Unit} unit
 * @param {() => unknown} after
 */
function askApprove({ node_id: name, key, applied_from: address, enrolled_at: at }, after) {
  changeDialog({
    title: `Approve ${name}?`,
    body: [
      h('p', {}, 'It gets its certificates and the grant of its batch when it next asks.'),
      facts({
        Applied: at ? dateTime(at) : NONE,
        From: address ? code(address) : NONE,
        Key: key ? code(key) : NONE,
      }),
    ],
    verb: 'Approve',
    change: () => call('POST', `units/${segment(name)}/approve`),
    done: 'The unit was approved.',
    after,
  });
}
