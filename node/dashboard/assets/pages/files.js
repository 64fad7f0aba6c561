// Files for over-the-air updates, and how many nodes have them.

import { may } from '../api.js';
import { fill, h } from '../dom.js';
import { NONE, bytes, plural } from '../format.js';
import { href, nodeLink } from '../links.js';
import { button } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { heading } from '../ui/widgets.js';
import { askDelete, askEdit, askUpload } from './file-actions.js';

/** @import { MeshFile, Page } from '../types.js' */

const POLL_MS = 5000;
const HASH_CHARS = 12;

/** @param {Page} page */
export function filesPage(page) {
  const mayChange = may('administrator');
  const list = remoteList(page, {
    label: 'Files',
    path: 'files',
    pollMs: POLL_MS,
    asksAll: true,
    key: (/** @type {MeshFile} */ it) => it.sha256,
    empty: 'There are no files. Nodes cache files, such as over-the-air updates, near the vehicles.',
    columns: [
      {
        title: 'File',
        cell: ({ name, sha256 }) => h('a', { class: 'name', href: href('file', { sha256 }) }, name),
      },
      {
        title: 'SHA-256',
        kind: 'tight',
        cell: (it) => h('code', { title: it.sha256 }, `${it.sha256.slice(0, HASH_CHARS)}…`),
      },
      { title: 'Size', kind: 'number', cell: (it) => bytes(it.bytes) },
      { title: 'Origin', cell: (it) => nodeLink(it.origin) },
      { title: 'Prefetch', cell: prefetchRegions },
      { title: 'Complete at', kind: 'number', cell: completeAt },
    ],
    actions: mayChange
      ? [
          { label: 'Edit', run: (it) => askEdit(it, reload) },
          { label: 'Delete', isDestructive: true, run: (it) => askDelete(it, reload) },
        ]
      : [],
  });

  function reload() {
    list.reload();
  }

  const lead = 'Clients download them at /files/SHA256 of a node’s files.listen address.';
  const upload = mayChange && button('Upload file', () => askUpload(reload), 'primary');
  fill(page.root, heading('Files', lead, upload), list.element);
}

/** @param {MeshFile} file */
export function prefetchRegions({ prefetch }) {
  return prefetch.includes('*') ? 'all regions' : prefetch.join(', ') || NONE;
}

/** @param {MeshFile} file */
export function completeAt({ nodes }) {
  return plural(Object.values(nodes).filter((it) => it.percent === 100).length, 'node');
}
