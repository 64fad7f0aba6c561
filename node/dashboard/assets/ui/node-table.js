// The table of nodes.

import { NONE, nodeRole, rate } from '../format.js';
import { nodeLink } from '../links.js';
import { healthOf } from '../mesh.js';
import { localTable, numberColumn } from './table.js';
import { badge } from './widgets.js';

/** @import { Mesh, Sample } from '../mesh.js' */
/** @import { MeshNode } from '../types.js' */
/** @import { Column } from './table.js' */
/** @typedef {MeshNode & { now?: Sample }} NodeRow */

/** @type {Column<NodeRow>[]} */
const BRIEF_COLUMNS = [
  { title: 'Node', cell: (it) => nodeLink(it.node_id), sort: (it) => it.node_id },
  {
    title: 'State',
    cell: (it) => badge(healthOf(it).tone, healthOf(it).label),
    sort: (it) => ['bad', 'warn', 'muted', 'good'].indexOf(healthOf(it).tone),
  },
  { title: 'Role', cell: (it) => nodeRole(it.role), sort: (it) => nodeRole(it.role) },
  { title: 'Region', cell: (it) => it.region ?? NONE, sort: (it) => it.region ?? '' },
  numberColumn('Clients', (it) => it.now?.clients),
];

/** @type {Column<NodeRow>[]} */
const MORE_COLUMNS = [
  numberColumn('Sessions', (it) => it.now?.sessions),
  numberColumn('In/s', (it) => it.now?.received, rate),
  numberColumn('Out/s', (it) => it.now?.sent, rate),
  numberColumn('Backlog', ({ now }) => now && now.queued + now.forward_pending + now.outbox_rows),
  numberColumn('Links up', (it) => it.now?.links_up),
  numberColumn('Links down', (it) => it.now?.links_down),
];

/**
 * @param {number} size Rows on a page.
 * @param {{ isBrief?: boolean }} [options]
 */
export function nodeTable(size, { isBrief = false } = {}) {
  const columns = isBrief ? BRIEF_COLUMNS : [...BRIEF_COLUMNS, ...MORE_COLUMNS];
  const view = localTable(
    { label: 'Nodes', key: (it) => it.node_id, empty: 'No nodes match.', columns },
    size,
  );

  /**
   * @param {Mesh} mesh
   * @param {string} filter
   */
  function show({ nodes, nodeHistory }, filter) {
    const wanted = filter.trim().toLowerCase();
    const matches = (/** @type {MeshNode} */ it) =>
      [it.node_id, healthOf(it).label, nodeRole(it.role), it.region].some((text) =>
        text?.toLowerCase().includes(wanted),
      );
    view.show(
      nodes.filter(matches).map((node) => ({
        ...node,
        now: node.status ? nodeHistory.get(node.node_id)?.at(-1) : undefined,
      })),
    );
  }

  return { element: view.element, show };
}
