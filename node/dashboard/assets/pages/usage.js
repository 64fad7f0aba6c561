// What each realm has used, summed over the mesh.

import { fill } from '../dom.js';
import { bytes, count } from '../format.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { code, heading } from '../ui/widgets.js';

/** @import { Page } from '../types.js' */
/** @import { Column } from '../ui/table.js' */

/**
 * @typedef {object} Usage
 * @property {string} realm
 * @property {number} messages_in
 * @property {number} messages_out
 * @property {number} bytes_in
 * @property {number} bytes_out
 * @property {number} connection_seconds
 * @property {number} session_seconds
 * @property {number} rule_actions
 * @property {number} function_fuel
 * @property {number} refused
 */

/** @param {number | null | undefined} seconds */
function minutes(seconds) {
  return count(Math.floor((seconds ?? 0) / 60));
}

/** @param {number | null | undefined} value */
function size(value) {
  return bytes(value ?? 0);
}

/** @type {Column<Usage>[]} */
const COLUMNS = [
  { title: 'Realm', cell: (usage) => (usage.realm ? code(usage.realm) : 'No realm') },
  numberColumn('Messages in', (usage) => usage.messages_in),
  numberColumn('Messages out', (usage) => usage.messages_out),
  numberColumn('Bytes in', (usage) => usage.bytes_in, size),
  numberColumn('Bytes out', (usage) => usage.bytes_out, size),
  numberColumn('Connection minutes', (usage) => usage.connection_seconds, minutes),
  numberColumn('Session minutes', (usage) => usage.session_seconds, minutes),
  numberColumn('Rule actions', (usage) => usage.rule_actions),
  numberColumn('Function fuel', (usage) => usage.function_fuel),
  numberColumn('Refused', (usage) => usage.refused),
];

/** @param {Page} page */
export function usagePage(page) {
  // It is not polled, because each load asks every unit.
  const list = remoteList(page, {
    label: 'Usage',
    path: 'usage',
    asksAll: true,
    filters: [{ name: 'realm', label: 'Realm' }],
    key: (/** @type {Usage} */ usage) => usage.realm,
    empty: 'No usage has been counted. Nodes count it once usage.interval is set.',
    columns: COLUMNS,
  });
  fill(page.root, heading('Usage', 'Sums over the nodes, since each has started.'), list.element);
}
