// The audit log of one node.

import { fill, h } from '../dom.js';
import { NONE, dateTime } from '../format.js';
import { remoteList } from '../ui/list.js';
import { badge, code, heading } from '../ui/widgets.js';

/** @import { AuditEntry } from '../fleet-types.js' */
/** @import { Page } from '../types.js' */

/** @param {Page} page */
export function auditPage(page) {
  const list = remoteList(page, {
    label: 'Audit log',
    path: 'audit',
    scope: 'node',
    hasCloud: true,
    key: (/** @type {AuditEntry} */ it) => `${it.at} ${it.path}`,
    empty: 'This node has recorded nothing.',
    columns: [
      { title: 'Time', kind: 'tight', cell: (it) => dateTime(it.at) },
      { title: 'Caller', cell: (it) => h('bdi', { class: 'name' }, it.caller) },
      { title: 'From', kind: 'tight', cell: (it) => code(it.peer) },
      { title: 'Request', cell: (it) => code(`${it.method} ${it.path}`) },
      { title: 'Subject', cell: (it) => h('bdi', { class: 'name' }, it.subject ?? NONE) },
      { title: 'Status', cell: (it) => badge(it.status < 400 ? 'good' : 'bad', `${it.status}`) },
    ],
  });
  list.element.classList.add('dense');
  const lead = 'Changes and enrolments, the latest first. Each node keeps its own log.';
  fill(page.root, heading('Audit log', lead), list.element);
}
