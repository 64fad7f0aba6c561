// V2X warnings in force.

import { call, may } from '../api.js';
import { causeOf } from '../causes.js';
import { fill, h } from '../dom.js';
import { count, dateTime, position } from '../format.js';
import { nodeLink } from '../links.js';
import { changeDialog } from '../ui/dialog.js';
import { remoteList } from '../ui/list.js';
import { badge, code, heading } from '../ui/widgets.js';

/** @import { Page, Warning } from '../types.js' */

/** @param {Page} page */
export function warningsPage(page) {
  const list = remoteList(page, {
    label: 'Warnings',
    path: 'warnings',
    scope: 'mesh',
    key: (/** @type {Warning} */ it) => it.id,
    empty: 'No warning is in force.',
    columns: [
      { title: 'Cause', cell: (it) => [causeOf(it), ' ', it.signer && badge('good', 'signed')] },
      { title: 'Centre', kind: 'tight', cell: position },
      { title: 'Radius', kind: 'tight', cell: (it) => `${count(it.radius_m)} m` },
      { title: 'Until', kind: 'tight', cell: (it) => dateTime(it.valid_until) },
      { title: 'Topic', cell: (it) => code(it.topic) },
      { title: 'Action id', cell: (it) => `${it.station_id}/${it.sequence_number}` },
      { title: 'Node', cell: (it) => nodeLink(it.node) },
    ],
    actions: may('operator') ? [{ label: 'Withdraw', run: askWithdraw }] : [],
  });

  /** @param {Warning} warning */
  function askWithdraw(warning) {
    changeDialog({
      title: 'Withdraw this warning?',
      body: h('p', {}, 'Vehicles get its negation on ', code(warning.topic), '.'),
      verb: 'Withdraw',
      change: () => call('DELETE', `warnings/${warning.id}`),
      done: 'The warning was withdrawn.',
      after: list.reload,
    });
  }

  fill(page.root, heading('Warnings', 'DENMs that vehicles get in their area.'), list.element);
}
