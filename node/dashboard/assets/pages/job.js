// One job: its counts, settings, document and executions.

import { get, may, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { count, dateTime, plural } from '../format.js';
import { href, remember, thingLink } from '../links.js';
import { cursorList } from '../ui/cursor-list.js';
import { detailPage } from '../ui/detail.js';
import { field, select } from '../ui/forms.js';
import { card, code, empty, facts, jsonBlock, stat } from '../ui/widgets.js';
import { askCancel, askDelete, askPercent } from './job-actions.js';
import { EXECUTION_COLUMNS, failures, statusBadge, statusLabel } from './jobs.js';

/** @import { Execution, Job } from '../thing-types.js' */
/** @import { Page } from '../types.js' */

const POLL_MS = 5000;
/** @type {[string, string][]} */
const STATUSES = 'QUEUED IN_PROGRESS SUCCEEDED FAILED REJECTED TIMED_OUT CANCELED'
  .split(' ')
  .map((it) => [it, statusLabel(it)]);

/** @param {Page} page */
export function jobPage(page) {
  const { params, signal } = page;
  const id = params.get('id') ?? '';
  const path = () => `jobs/${segment(id)}`;
  const status = select([['', 'all'], ...STATUSES], params.get('status') ?? '');
  const executions = cursorList(
    signal,
    {
      label: 'Executions',
      path: () => `${path()}/executions`,
      key: (/** @type {Execution} */ it) => it.thing,
      empty: 'This job was offered to no thing.',
      columns: [{ title: 'Thing', cell: (it) => thingLink(it.thing) }, ...EXECUTION_COLUMNS],
    },
    { status: status.value },
  );
  status.addEventListener('change', () => {
    remember({ id, status: status.value });
    executions.search({ status: status.value });
  });
  const [stats, about] = [h('div', { class: 'stats' }), h('div')];
  const content = h('div', { class: 'body' });
  if (!may('operator')) patch(content, empty('The document needs the role operator.'));
  const toolbar = h('div', { class: 'toolbar' }, field('Status', status));
  const leave = () => (location.hash = href('jobs'));

  /** @type {() => void} */
  const reload = detailPage(page, {
    /** @returns {Promise<Job>} */
    read: () => get(path(), {}, signal),
    pollMs: POLL_MS,
    missing: 'No job has this id.',
    name: id,
    state: (it) => statusBadge(it),
    actions: may('administrator') && [
      { label: 'Delete', isDestructive: true, run: (it) => askDelete(it, leave) },
      {
        label: 'Cancel job',
        isDestructive: true,
        when: (it) =>
          ['IN_PROGRESS', 'STOPPED'].includes(it.status) || it.executions.in_progress > 0,
        run: (it) => askCancel(it, reload),
      },
      {
        label: 'Set percent',
        when: (it) => it.status === 'IN_PROGRESS',
        run: (it) => askPercent(it, reload),
      },
    ],
    body: [
      stats,
      h('div', { class: 'columns' }, card('Details', about), card('Document', content)),
      card('Executions', [toolbar, ...executions.elements]),
    ],
    async show(job) {
      patch(stats, totals(job));
      patch(about, jobFacts(job));
      await executions.reload();
      if (may('operator')) patch(content, jsonBlock(await get(`${path()}/document`, {}, signal)));
    },
  });
}

/** @param {Job} job */
function totals(job) {
  const { waiting, executions } = job;
  return [
    waiting !== null && stat('Not offered', count(waiting), 'of the selected things'),
    stat('Queued', count(executions.queued), 'not started'),
    stat('In progress', count(executions.in_progress), 'executions'),
    stat('Succeeded', count(executions.succeeded), 'executions'),
    stat('Failed', count(failures(job)), 'or rejected, or timed out', {
      tone: failures(job) ? 'warn' : 'muted',
    }),
    stat('Cancelled', count(executions.canceled), 'executions'),
  ];
}

/** @param {Job} job */
function jobFacts(job) {
  const rate = `${job.stop_percent}% failed, of at least ${count(job.stop_after)} finished`;
  return facts({
    For: job.role ? ['the role ', code(job.role)] : plural(job.things?.length ?? 0, 'thing'),
    Mountpoint: job.mountpoint ? code(job.mountpoint) : undefined,
    Rollout: `${job.percent}%`,
    'Stops at': job.stop_percent === null ? 'no failure rate' : rate,
    Timeout: job.timeout_minutes === null ? 'none' : plural(job.timeout_minutes, 'minute'),
    File: job.file
      ? h('a', { href: href('file', { sha256: job.file }) }, code(job.file))
      : undefined,
    Created: dateTime(job.created_at),
  });
}
