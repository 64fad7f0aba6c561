// What the map shows, as tables for the keyboard and for screen readers.

import { fill, h } from '../dom.js';
import { millis, position } from '../format.js';
import { clientLink, nodeLink } from '../links.js';
import { emptyMesh } from '../mesh.js';
import { field, input, segmented } from '../ui/forms.js';
import { nodeTable } from '../ui/node-table.js';
import { localTable, numberColumn } from '../ui/table.js';
import { badge } from '../ui/widgets.js';

/** @import { Mesh, MeshLink } from '../mesh.js' */
/** @import { Vehicle } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const ROWS = 10;
const LINK_TONES = /** @type {const} */ ({ up: 'good', relayed: 'warn', down: 'bad' });

/** @type {TableSpec<MeshLink>} */
const LINKS = {
  label: 'Links',
  key: (link) => `${link.a} ${link.b}`,
  empty: 'No links.',
  columns: [
    { title: 'Node', cell: (link) => nodeLink(link.a), sort: (link) => link.a },
    { title: 'Peer', cell: (link) => nodeLink(link.b), sort: (link) => link.b },
    { title: 'State', cell: (it) => badge(LINK_TONES[it.state], it.state), sort: (it) => it.state },
    numberColumn('Round trip', (link) => link.rtt_ms, millis),
  ],
};

/** @type {TableSpec<Vehicle & { node: string }>} */
const VEHICLES = {
  label: 'Vehicles',
  key: (vehicle) => vehicle.client,
  empty: 'No vehicles with a position.',
  columns: [
    { title: 'Vehicle', cell: (it) => clientLink(it.client), sort: (it) => it.client },
    { title: 'Node', cell: (it) => nodeLink(it.node), sort: (it) => it.node },
    { title: 'Position', kind: 'tight', cell: position },
  ],
};

export function meshTables() {
  const nodes = nodeTable(ROWS, 'brief');
  const links = localTable(LINKS, ROWS);
  const vehicles = localTable(VEHICLES, ROWS);
  const tables = new Map([
    ['Nodes', nodes.element],
    ['Links', links.element],
    ['Vehicles', vehicles.element],
  ]);
  const filter = input({ type: 'search', oninput: () => show(mesh) });
  const body = h('div', {}, nodes.element);
  let mesh = emptyMesh();

  /** @param {Mesh} latest */
  function show(latest) {
    mesh = latest;
    const wanted = filter.value.toLowerCase();
    const matches = (/** @type {string[]} */ ...names) =>
      names.some((name) => name.toLowerCase().includes(wanted));
    nodes.show(mesh, filter.value);
    links.show(mesh.links.filter((link) => matches(link.a, link.b)));
    vehicles.show(
      mesh.nodes
        .flatMap((node) => node.status?.vehicles.map((it) => ({ ...it, node: node.node_id })) ?? [])
        .filter((it) => matches(it.client, it.node)),
    );
  }

  const choice = segmented('Table', [...tables.keys()], (name) => fill(body, tables.get(name)));
  return {
    element: h('div', {}, h('div', { class: 'toolbar' }, choice, field('Filter', filter)), body),
    show,
  };
}
