// A node's version, configuration and resources: as columns, and as facts.

import { h } from '../dom.js';
import { alarmsOf } from '../fleet.js';
import { NONE, bytes, count, dateTime, duration } from '../format.js';
import { numberColumn } from './table.js';
import { badge, code, empty, facts } from './widgets.js';

/** @import { Child } from '../dom.js' */
/** @import { FleetNode, NodeStatus, Program } from '../fleet-types.js' */
/** @import { NodeRow } from './node-table.js' */
/** @import { Column } from './table.js' */

const CONFIG_TONES = /** @type {const} */ ({
  applied: 'good',
  waiting: 'info',
  restarting: 'info',
  failed: 'bad',
  local: 'muted',
});

const PROGRAM_TONES = /** @type {const} */ ({
  current: 'good',
  waiting: 'info',
  fetching: 'info',
  restarting: 'info',
  failed: 'bad',
  off: 'muted',
});
/** Of a hash, enough to tell programs apart. */
const HASH_CHARS = 16;

/** @type {Column<NodeRow>[]} */
export const STATUS_COLUMNS = [
  { title: 'Alarms', cell: alarmBadges, sort: (it) => -alarmsOf(it.fleet).length },
  column('Version', 'tight', (it) => it.version),
  column('Hash', 'tight', (it) => it.config_hash, hash),
  column('Revision', 'tight', (it) => it.config_revision, revision),
  column('Certificate', 'tight', (it) => it.certificate_expires_at ?? 'never', validity),
  {
    title: 'Clock',
    kind: 'number',
    cell: (it) => offset(it.fleet?.clock_offset_ms),
    sort: (it) => Math.abs(it.fleet?.clock_offset_ms ?? 0),
  },
  column('CPU', 'number', (it) => it.cpu_percent, cpu),
  numberColumn('Memory', (it) => it.fleet?.status?.memory_bytes, size),
  numberColumn('Disk free', (it) => it.fleet?.status?.disk_free_bytes, size),
  numberColumn('Backlog', (it) => it.now?.backlog ?? it.fleet?.status?.backlog),
];

/** @param {FleetNode | undefined} node */
export function statusFacts(node) {
  const status = node?.status;
  if (!status) return empty('The node has given no status.');
  const expiry = status.certificate_expires_at;
  return facts({
    Version: status.version,
    ...(status.program && programFacts(status.program)),
    'Configuration hash': hash(status),
    Revision: revision(status),
    'Certificate expires': expiry ? `${dateTime(expiry)} (${validity(status)})` : NONE,
    'Certificate authority': status.ca ? code(status.ca) : undefined,
    'Clock offset': offset(node.clock_offset_ms),
    CPU: `${cpu(status)} of one core`,
    Memory: share(status.memory_bytes, status.memory_max_bytes),
    'Disk free': share(status.disk_free_bytes, status.disk_size_bytes),
  });
}

/** @param {Program} program */
function programFacts({ commit, features, architecture, sha256, state }) {
  return {
    Commit: commit ? code(commit) : NONE,
    Features: features.join(', ') || NONE,
    Architecture: architecture,
    Program: sha256 ? [code(sha256.slice(0, HASH_CHARS)), ', from the mesh'] : 'as installed',
    'Program update': badge(PROGRAM_TONES[state] ?? 'muted', state),
  };
}

/**
 * @param {string} title
 * @param {'number' | 'tight'} kind
 * @param {(status: NodeStatus) => string | number} value
 * @param {(status: NodeStatus) => Child} [cell]
 * @returns {Column<NodeRow>}
 */
function column(title, kind, value, cell = value) {
  return {
    title,
    kind,
    cell: ({ fleet }) => (fleet?.status ? cell(fleet.status) : NONE),
    sort: ({ fleet }) => (fleet?.status ? value(fleet.status) : -1),
  };
}

/** @param {NodeRow} row */
function alarmBadges({ fleet }) {
  const kinds = [...Map.groupBy(alarmsOf(fleet), (it) => it.alarm)];
  if (kinds.length === 0) return NONE;
  return kinds.map(([kind, alarms]) =>
    h('span', { title: alarms.map((it) => it.message).join('\n') }, badge('bad', kind), ' '),
  );
}

/** @param {NodeStatus} status */
function hash(status) {
  return code(status.config_hash);
}

/** @param {NodeStatus} status */
function revision({ config_revision: number, config_state: state }) {
  return [`${number} `, badge(CONFIG_TONES[state] ?? 'muted', state)];
}

/** @param {NodeStatus} status */
function validity({ certificate_expires_at: expiry, at_ms: now }) {
  if (!expiry) return NONE;
  const seconds = (Date.parse(expiry) - now) / 1000;
  return seconds > 0 ? `${duration(seconds)} left` : 'expired';
}

/** @param {number | null | undefined} ms */
function offset(ms) {
  if (typeof ms !== 'number') return NONE;
  const [sign, amount] = [ms > 0 ? '+' : ms < 0 ? '−' : '', Math.abs(ms)];
  return sign + (amount < 1000 ? `${amount} ms` : duration(amount / 1000));
}

/** @param {NodeStatus} status */
function cpu(status) {
  return `${count(status.cpu_percent)} %`;
}

/** @param {number | null | undefined} value */
function size(value) {
  return typeof value === 'number' ? bytes(value) : NONE;
}

/**
 * @param {number} part
 * @param {number} whole Zero or huge if there is no limit.
 */
function share(part, whole) {
  return whole && Number.isSafeInteger(whole) ? `${bytes(part)} of ${bytes(whole)}` : bytes(part);
}
