// All nodes of the mesh.

import { fill, h } from '../dom.js';
import { watchFleet } from '../fleet.js';
import { remember } from '../links.js';
import { watchMesh } from '../mesh.js';
import { field, input, segmented } from '../ui/forms.js';
import { nodeTable } from '../ui/node-table.js';
import { PAGE_ROWS } from '../ui/table.js';
import { heading } from '../ui/widgets.js';

/** @import { FleetNode } from '../fleet-types.js' */
/** @import { Page } from '../types.js' */

/** @param {Page} page */
export function nodesPage({ root, params, signal }) {
  const [status, traffic] = [nodeTable(PAGE_ROWS, 'status'), nodeTable(PAGE_ROWS, 'traffic')];
  let nodes = status;
  const body = h('div', { class: 'dense' }, nodes.element);
  const views = segmented('View', ['Status', 'Traffic'], (choice) => {
    nodes = choice === 'Status' ? status : traffic;
    fill(body, nodes.element);
    render();
  });
  const filter = input({
    type: 'search',
    value: params.get('search'),
    placeholder: 'Name, state, region, alarm…',
  });
  let render = () => {};
  /** @type {Map<string, FleetNode> | undefined} */
  let fleet;
  const errors = watchFleet(signal, (answer) => {
    fleet = answer;
    render();
  });
  filter.addEventListener('input', () => {
    remember({ search: filter.value });
    render();
  });
  fill(
    root,
    heading('Nodes', 'Every member of the mesh as this node sees it, and missing units.', views),
    errors,
    h(
      'section',
      { class: 'card' },
      h('div', { class: 'toolbar' }, field('Filter', filter)),
      body,
    ),
  );
  watchMesh(
    signal,
    (mesh) => {
      render = () => nodes.show(mesh, filter.value, fleet);
      render();
    },
    { isLive: true },
  );
}
