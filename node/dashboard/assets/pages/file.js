// One file, and how much of it each node has.

import { get, ifMissing, may, segment } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { byName, bytes, dateTime } from '../format.js';
import { href, nodeLink } from '../links.js';
import { poll } from '../poll.js';
import { button } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import {
  badge,
  card,
  code,
  empty,
  errorSlot,
  facts,
  heading,
  unansweredNotice,
} from '../ui/widgets.js';
import { askDelete, askEdit } from './file-actions.js';
import { completeAt, prefetchRegions } from './files.js';

/** @import { FileCopy, MeshFile, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 3000;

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
export function filePage({ root, params, signal }) {
  const sha256 = params.get('sha256') ?? '';
  const errors = errorSlot(signal);
  const nodes = localTable(NODES);
  const [title, about] = [h('bdi', { class: 'name' }, 'File'), h('div')];
  const [actions, gaps] = [h('div', { class: 'actions' }), h('div', { class: 'slot' })];
  const details = h(
    'div',
    { class: 'page', hidden: true },
    card('Details', about),
    card('Nodes', nodes.element),
  );
  /** @type {MeshFile | null} */
  let file = null;
  const leave = () => (location.hash = href('files'));
  const buttons = may('administrator') && [
    button('Delete', () => file && askDelete(file, leave), 'danger'),
    button('Edit', () => file && askEdit(file, reload)),
  ];

  async function load() {
    file = await get(`files/${segment(sha256)}`, {}, signal).catch(ifMissing);
    details.hidden = !file;
    patch(actions, file && buttons);
    patch(gaps, file ? unansweredNotice(file.unanswered) : empty('No file has this SHA-256.'));
    if (!file) return;
    patch(title, file.name);
    patch(about, fileFacts(file));
    const rows = Object.entries(file.nodes).map(([node, it]) => ({ node, ...it }));
    nodes.show(rows.sort((a, b) => byName(a.node, b.node)));
  }

  const reload = poll(signal, POLL_MS, () => errors.attempt(load));
  fill(root, heading(title, null, actions), errors.element, gaps, details);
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
