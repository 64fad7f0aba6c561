// One file, and how much of it each node has.

import { get, may, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { bytes, dateTime } from '../format.js';
import { href, nodeLink } from '../links.js';
import { detailPage, nodeRows } from '../ui/detail.js';
import { localTable } from '../ui/table.js';
import { badge, card, code, facts } from '../ui/widgets.js';
import { askDelete, askEdit } from './file-actions.js';
import { completeAt, prefetchRegions } from './files.js';

/** @import { FileCopy, MeshFile, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

/** @type {TableSpec<FileCopy & { node: string }>} */
const NODES = {
  label: 'Nodes',
  key: (it) => it.node,
  empty: 'No node that answered has any of this file.',
  columns: [
    { title: 'Node', cell: (it) => nodeLink(it.node), sort: (it) => it.node },
    {
      title: 'Stored',
      kind: 'number',
      cell: (it) => badge(it.percent === 100 ? 'good' : 'info', `${it.percent}%`),
      sort: (it) => it.percent,
    },
    {
      title: 'Fetched since its start',
      kind: 'number',
      cell: (it) => bytes(it.fetched_bytes),
      sort: (it) => it.fetched_bytes,
    },
  ],
};

/** @param {Page} page */
export function filePage(page) {
  const { params, signal } = page;
  const nodes = localTable(NODES);
  const about = h('div');
  const leave = () => (location.hash = href('files'));
  /** @type {() => void} */
  const reload = detailPage(page, {
    /** @returns {Promise<MeshFile>} */
    read: () => get(`files/${segment(params.get('sha256') ?? '')}`, {}, signal),
    asksAll: true,
    missing: 'No file has this SHA-256.',
    name: 'File',
    title: (it) => it.name,
    actions: may('administrator') && [
      { label: 'Delete', isDestructive: true, run: (it) => askDelete(it, leave) },
      { label: 'Edit', run: (it) => askEdit(it, reload) },
    ],
    body: [card('Details', about), card('Nodes', nodes.element)],
    show(file) {
      patch(about, fileFacts(file));
      nodes.show(nodeRows(file.nodes));
    },
  });
}

/** @param {MeshFile} file */
function fileFacts(file) {
  return facts({
    'SHA-256': code(file.sha256),
    'Path at files.listen': code(`/files/${file.sha256}`),
    'In permissions': code(`$files/${file.name}`),
    Size: bytes(file.bytes),
    Added: dateTime(file.added_at),
    Origin: nodeLink(file.origin),
    Prefetch: prefetchRegions(file),
    'Complete at': completeAt(file),
  });
}
