// Jobs, and how far each has come.

import { may } from '../api.js';
import { fill, h } from '../dom.js';
import { NONE, count, dateTime } from '../format.js';
import { jobLink } from '../links.js';
import { button } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { badge, code, heading } from '../ui/widgets.js';
import { askCreate } from './job-actions.js';

/** @import { Execution, Job } from '../thing-types.js' */
/** @import { Page } from '../types.js' */
/** @import { Column } from '../ui/table.js' */
/** @import { Tone } from '../ui/widgets.js' */

const POLL_MS = 5000;

/** @type {Record<string, Tone>} */
const TONES = {
  IN_PROGRESS: 'info',
  SUCCEEDED: 'good',
  COMPLETED: 'good',
  FAILED: 'bad',
  REJECTED: 'bad',
  TIMED_OUT: 'bad',
  STOPPED: 'bad',
};

/** @type {Column<Execution>[]} */
export const EXECUTION_COLUMNS = [
  { title: 'Status', cell: statusBadge },
  {
    title: 'Details',
    cell(it) {
      if (!may('operator')) return h('span', { class: 'muted' }, 'hidden for viewers');
      return Object.keys(it.details).length ? code(JSON.stringify(it.details)) : NONE;
    },
  },
  {
    title: 'Started',
    kind: 'tight',
    cell: (it) => (it.started_at ? dateTime(it.started_at) : NONE),
  },
  { title: 'Updated', kind: 'tight', cell: (it) => dateTime(it.updated_at) },
];

/** @param {Page} page */
export function jobsPage(page) {
  const create = button('Create job', () => askCreate(list.reload), 'primary');
  create.hidden = true;
  const list = remoteList(page, {
    label: 'Jobs',
    path: 'jobs',
    pollMs: POLL_MS,
    key: (/** @type {Job} */ it) => it.id,
    empty: 'There are no jobs.',
    columns: [
      { title: 'Job', cell: (it) => jobLink(it.id) },
      { title: 'Status', cell: statusBadge },
      { title: 'Finished', kind: 'tight', cell: progress },
      numberColumn('Failed', failures),
      { title: 'Rollout', kind: 'number', cell: (it) => `${it.percent}%` },
      { title: 'Created', kind: 'tight', cell: (it) => dateTime(it.created_at) },
    ],
    onLoad: () => (create.hidden = false),
  });
  const lead = 'Tasks for many vehicles, such as updates.';
  fill(page.root, heading('Jobs', lead, may('administrator') && create), list.element);
}

/** @param {Job | Execution} it */
export function statusBadge({ status }) {
  return badge(TONES[status] ?? 'muted', statusLabel(status));
}

/** @param {string} status */
export function statusLabel(status) {
  return status === 'CANCELED' ? 'cancelled' : status.toLowerCase().replace('_', ' ');
}

/** @param {Job} job */
export function failures({ executions }) {
  return executions.failed + executions.rejected + executions.timed_out;
}

/** @param {Job} job */
function progress(job) {
  const total = Object.values(job.executions).reduce((sum, it) => sum + it, job.waiting ?? 0);
  const value = job.executions.succeeded + failures(job);
  const bar = h('progress', { value, max: total || 1, 'aria-hidden': 'true' });
  return [bar, `${count(value)} of ${count(total)}`];
}
