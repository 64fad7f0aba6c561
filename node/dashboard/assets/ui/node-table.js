// The table of nodes.

import { alarmsOf, withMissing } from '../fleet.js';
import { NONE, nodeRole, rate } from '../format.js';
import { nodeLink } from '../links.js';
import { healthOf } from '../mesh.js';
import { STATUS_COLUMNS } from './node-status.js';
import { localTable, numberColumn } from './table.js';
import { badge } from './widgets.js';

/** @import { FleetNode } from '../fleet-types.js' */
/** @import { Mesh, Sample } from '../mesh.js' */
/** @import { MeshNode } from '../types.js' */
/** @import { Column } from './table.js' */
/** @typedef {MeshNode & { now?: Sample, fleet?: FleetNode }} NodeRow */

/** @type {Column<NodeRow>[]} */
const NAME_COLUMNS = [
  { title: 'Node', cell: (it) => nodeLink(it.node_id), sort: (it) => it.node_id },
  {
    title: 'State',
    cell: (it) => badge(healthOf(it).tone, healthOf(it).label),
    sort: (it) => ['bad', 'warn', 'muted', 'good'].indexOf(healthOf(it).tone),
  },
];

/** @type {Column<NodeRow>[]} */
const BRIEF_COLUMNS = [
  { title: 'Role', cell: (it) => nodeRole(it.role), sort: (it) => nodeRole(it.role) },
  { title: 'Region', cell: (it) => it.region ?? NONE, sort: (it) => it.region ?? '' },
  numberColumn('Clients', (it) => it.now?.clients),
];

/** @type {Column<NodeRow>[]} */
const MORE_COLUMNS = [
  numberColumn('Sessions', (it) => it.now?.sessions),
  numberColumn('In/s', (it) => it.now?.received, rate),
  numberColumn('Out/s', (it) => it.now?.sent, rate),
  numberColumn('Backlog', (it) => it.now?.backlog),
  numberColumn('Links up', (it) => it.now?.links_up),
  numberColumn('Links down', (it) => it.now?.links_down),
];

const COLUMNS = {
  brief: BRIEF_COLUMNS,
  traffic: [...BRIEF_COLUMNS, ...MORE_COLUMNS],
  status: STATUS_COLUMNS,
};

/**
 * @param {number} size Rows on a page.
 * @param {keyof typeof COLUMNS} kind
 */
export function nodeTable(size, kind) {
  const columns = [...NAME_COLUMNS, ...COLUMNS[kind]];
  const view = localTable(
    { label: 'Nodes', key: (it) => it.node_id, empty: 'No nodes match.', columns },
    size,
  );

  /**
   * @param {Mesh} mesh
   * @param {string} filter
   * @param {Map<string, FleetNode>} [fleet]
   */
  function show({ nodes, nodeHistory }, filter, fleet) {
    const wanted = filter.trim().toLowerCase();
    const rows = withMissing(nodes, fleet).map((node) => ({
      ...node,
      now: node.status ? nodeHistory.get(node.node_id)?.at(-1) : undefined,
      fleet: fleet?.get(node.node_id),
    }));
    view.show(rows.filter((row) => wordsOf(row).some((it) => it?.toLowerCase().includes(wanted))));
  }

  return { element: view.element, show };
}

/**
 * What the filter searches.
 * @param {NodeRow} row
 */
function wordsOf(row) {
  const status = row.fleet?.status;
  return [
    row.node_id,
    healthOf(row).label,
    nodeRole(row.role),
    row.region,
    status?.version,
    status?.program?.commit,
    status?.config_hash,
    status?.config_state,
    ...alarmsOf(row.fleet).map((it) => `${it.alarm} alarm`),
  ];
}
