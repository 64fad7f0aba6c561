// When alarms began and ended.

import { fill, h } from '../dom.js';
import { NONE, dateTime, duration } from '../format.js';
import { nodeLink } from '../links.js';
import { remoteList } from '../ui/list.js';
import { badge, heading } from '../ui/widgets.js';

/** @import { PastAlarm } from '../fleet-types.js' */
/** @import { Page } from '../types.js' */

const POLL_MS = 10_000;

/** @param {Page} page */
export function alarmsPage(page) {
  const list = remoteList(page, {
    label: 'Alarm history',
    path: 'alarm-history',
    scope: 'mesh',
    pollMs: POLL_MS,
    key: (/** @type {PastAlarm} */ it) => `${it.seen_by} ${it.node_id} ${it.alarm} ${it.began_at}`,
    empty: 'No alarm has been raised.',
    columns: [
      { title: 'Began', kind: 'tight', cell: (it) => dateTime(it.began_at) },
      {
        title: 'Ended',
        kind: 'tight',
        cell: (it) => (it.ended_at ? dateTime(it.ended_at) : badge('bad', 'active')),
      },
      { title: 'Lasted', kind: 'number', cell: lasted },
      { title: 'Node', cell: (it) => nodeLink(it.node_id) },
      { title: 'Alarm', kind: 'tight', cell: (it) => it.alarm },
      { title: 'Message', kind: 'wide', cell: (it) => h('bdi', { class: 'name' }, it.message) },
      { title: 'Raised by', kind: 'tight', cell: (it) => nodeLink(it.seen_by) },
    ],
  });
  list.element.classList.add('dense');
  const lead = 'The latest first. Each node keeps its own, and issuers those of lost units.';
  fill(page.root, heading('Alarm history', lead), list.element);
}

/** @param {PastAlarm} alarm */
function lasted({ began_at: began, ended_at: ended }) {
  return ended ? duration((Date.parse(ended) - Date.parse(began)) / 1000) : NONE;
}
