// All nodes of the mesh.

import { fill, h } from '../dom.js';
import { remember } from '../links.js';
import { watchMesh } from '../mesh.js';
import { field, input } from '../ui/forms.js';
import { nodeTable } from '../ui/node-table.js';
import { PAGE_ROWS } from '../ui/table.js';
import { heading } from '../ui/widgets.js';

/** @import { Page } from '../types.js' */

/** @param {Page} page */
export function nodesPage({ root, params, signal }) {
  const nodes = nodeTable(PAGE_ROWS);
  const filter = input({
    type: 'search',
    value: params.get('search'),
    placeholder: 'Name, state, role or region',
  });
  let render = () => {};
  filter.addEventListener('input', () => {
    remember({ search: filter.value });
    render();
  });
  fill(
    root,
    heading('Nodes', 'Every member of the mesh, as this node sees it.'),
    h(
      'section',
      { class: 'card' },
      h('div', { class: 'toolbar' }, field('Filter', filter)),
      nodes.element,
    ),
  );
  watchMesh(
    signal,
    (mesh) => {
      render = () => nodes.show(mesh, filter.value);
      render();
    },
    { isLive: true },
  );
}
