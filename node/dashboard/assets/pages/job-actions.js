// The dialogs that create, change, cancel and delete a job.

import { call, segment } from '../api.js';
import { h } from '../dom.js';
import { changeDialog } from '../ui/dialog.js';
import { checkbox, editor, field, input, parseDocument, row } from '../ui/forms.js';
import { code } from '../ui/widgets.js';

/** @import { Job } from '../thing-types.js' */

const PERCENT = { type: 'number', min: 0, max: 100 };

/** @param {() => unknown} after */
export function askCreate(after) {
  const things = editor('', { rows: 3 });
  const content = editor('', { placeholder: '{"operation": "calibrate"}' });
  const inputs = {
    id: input({ required: true }),
    role: input(),
    mountpoint: input({ placeholder: 'None' }),
    file: input({ placeholder: 'None' }),
    percent: input({ ...PERCENT, placeholder: 100 }),
    timeout_minutes: input({ type: 'number', min: 1, placeholder: 'None' }),
    stop_percent: input({ ...PERCENT, min: 1, placeholder: 'Never' }),
    stop_after: input({ type: 'number', min: 1, placeholder: 1 }),
  };
  changeDialog({
    title: 'Create job',
    body: [
      field('Id', inputs.id),
      field('Things', things, 'One name on each line. Leave it empty to use a role.'),
      row(field('Role', inputs.role), field('Mountpoint of the role', inputs.mountpoint)),
      field('Document', content, 'A JSON object. Give a document, a file or both.'),
      field('SHA-256 of a file', inputs.file),
      row(
        field('Percent of the things', inputs.percent),
        field('Timeout in minutes', inputs.timeout_minutes),
      ),
      row(
        field('Stop at percent failed', inputs.stop_percent),
        field('Least finished to stop', inputs.stop_after),
      ),
    ],
    verb: 'Create',
    change() {
      const given = Object.entries(inputs)
        .filter(([, it]) => it.value.trim())
        .map(([key, it]) => [key, it.type === 'number' ? Number(it.value) : it.value.trim()]);
      const body = {
        ...Object.fromEntries(given),
        // A name may have commas and spaces.
        things: things.value.split('\n').filter((it) => it.trim()),
        document: content.value.trim() ? parseDocument('Document', content.value) : undefined,
      };
      return call('POST', 'jobs', { body });
    },
    done: 'The job was created.',
    after,
  });
}

/**
 * @param {Job} job
 * @param {() => unknown} after
 */
export function askPercent({ id, percent }, after) {
  const share = input({ ...PERCENT, required: true, value: percent });
  changeDialog({
    title: 'Set percent',
    body: field('Percent of the things', share, '0 pauses new offers.'),
    verb: 'Save',
    change: () => call('PUT', `jobs/${segment(id)}`, { body: { percent: Number(share.value) } }),
    done: 'The change was saved.',
    after,
  });
}

/**
 * @param {Job} job
 * @param {() => unknown} after
 */
export function askCancel({ id }, after) {
  const { box, element } = checkbox('Force: also cancel executions in progress');
  const effect = ' is never offered again, and its queued executions are cancelled.';
  changeDialog({
    title: 'Cancel this job?',
    body: [h('p', {}, code(id), effect), element],
    verb: 'Cancel job',
    isDestructive: true,
    change: () => call('POST', `jobs/${segment(id)}/cancel`, { query: { force: box.checked } }),
    done: 'The job was cancelled.',
    after,
  });
}

/**
 * @param {Job} job
 * @param {() => unknown} after
 */
export function askDelete({ id }, after) {
  const { box, element } = checkbox('Force: also if executions are in progress');
  changeDialog({
    title: 'Delete this job?',
    body: [h('p', {}, 'Every node deletes ', code(id), ' and its executions.'), element],
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', `jobs/${segment(id)}`, { query: { force: box.checked } }),
    done: 'The job was deleted.',
    after,
  });
}
