// The configuration that goes through the mesh: its values, rollout and history.

import { get } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { watchFleet } from '../fleet.js';
import { NONE, count, dateTime, plural, someOf } from '../format.js';
import { href } from '../links.js';
import { poll } from '../poll.js';
import { changeDialog } from '../ui/dialog.js';
import { button } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { card, code, errorSlot, heading, notice, stat } from '../ui/widgets.js';
import { changeConfig, editLine, review, targetName, valueOf } from './config-change.js';
import { configEditor } from './config-editor.js';

/** @import { Configuration, Edit, FleetNode, Revision } from '../fleet-types.js' */
/** @import { List, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 5000;
const ROWS = 10;
/** A node keeps no more. */
const REVISIONS_MAX = 100;

/** @type {TableSpec<Edit>} */
const VALUES = {
  label: 'Values',
  key: (it) => `${it.target} ${it.key}`,
  empty: 'Nothing is set through the mesh. Each node has the values of its own file.',
  columns: [
    { title: 'For', cell: (it) => targetName(it.target), sort: (it) => it.target },
    { title: 'Key', cell: (it) => code(it.key), sort: (it) => it.key },
    { title: 'Value', cell: valueOf },
  ],
};

/** @type {TableSpec<Revision>} */
const HISTORY = {
  label: 'History',
  key: (it) => String(it.revision),
  empty: 'There are no revisions.',
  columns: [
    { title: 'Revision', cell: (it) => it.revision },
    { title: 'Made', kind: 'tight', cell: (it) => dateTime(it.at) },
    { title: 'By', cell: (it) => h('bdi', { class: 'name' }, it.by) },
    {
      title: 'Change',
      kind: 'wide',
      cell: (it) => (it.edits.length > 0 ? it.edits.map(editLine) : 'The rollout began again.'),
    },
  ],
};

/** @param {Page} page */
export function configPage({ root, signal }) {
  const [errors, refusals] = [errorSlot(signal), errorSlot(signal)];
  const [stats, stopped] = [h('div', { class: 'stats' }), h('div', { class: 'slot' })];
  /** @type {Configuration | undefined} */
  let config;
  /** @type {FleetNode[] | undefined} */
  let nodes;
  /** @type {number | undefined} The latest revision in the table. */
  let listed;

  const reload = poll(signal, POLL_MS, () => errors.attempt(load));
  const editor = configEditor(signal, reload);
  const retry = button('Retry rollout', () => askRetry(reload), 'primary');
  const undo = button('Undo last revision', () => rollBack((config?.revision ?? 1) - 1));
  const edit = { label: 'Edit', run: editor.show };
  const values = localTable(
    { ...VALUES, actions: [edit, { label: 'Unset', isDestructive: true, run: unset }] },
    ROWS,
  );
  const restore = {
    label: 'Roll back to this',
    when: (/** @type {Revision} */ it) => it.revision !== listed,
    run: (/** @type {Revision} */ it) => rollBack(it.revision),
  };
  const history = localTable({ ...HISTORY, actions: [restore] }, ROWS);

  async function load() {
    config = /** @type {Configuration} */ (await get('config', {}, signal));
    const reason = config.rollout.stopped;
    values.show(config.values);
    patch(stats, figures(config, nodes));
    patch(stopped, reason && notice('bad', `The rollout has stopped: ${reason}`));
    // The first revision has the secure values of `verge init`.
    undo.hidden = (config.revision ?? 0) < 2;
    retry.hidden = !reason;
    // Revisions hold whole files, so they are loaded only when there is a new one.
    if (listed === config.revision) return;
    /** @type {List<Revision>} */
    const { items } = await get('config/history', { limit: REVISIONS_MAX }, signal);
    listed = items.at(0)?.revision ?? 0;
    history.show(items);
  }

  /** @param {Edit} value */
  function unset({ target, key }) {
    propose(editLine({ target, key, value: null }), { target, unset: [key] });
  }

  /** @param {number} revision */
  function rollBack(revision) {
    const summary = `Restore all values as they were after revision ${revision}.`;
    propose(h('p', {}, summary), { rollback_to: revision });
  }

  /**
   * @param {HTMLElement} summary
   * @param {object} change
   */
  async function propose(summary, change) {
    await refusals.attempt(() => review(summary, change, reload, signal));
    refusals.element.firstElementChild?.scrollIntoView({ block: 'nearest' });
  }

  const fleetErrors = watchFleet(signal, (fleet) => {
    nodes = [...fleet.values()];
    patch(stats, config && figures(config, nodes));
  });
  const lead = 'Each change is a signed revision, which also reaches nodes that are away.';
  undo.hidden = retry.hidden = true;
  fill(
    root,
    heading('Configuration', lead, undo, retry),
    [errors.element, fleetErrors, refusals.element, stopped],
    stats,
    h('div', { class: 'split' }, editor.element, card('Values', values.element)),
    card('History', history.element),
  );
}

/**
 * @param {Configuration} config
 * @param {FleetNode[] | undefined} nodes
 */
function figures({ revision, values, rollout }, nodes) {
  const inState = (/** @type {string} */ state) =>
    nodes?.filter((it) => it.status?.config_state === state);
  const to = (/** @type {string} */ search) => ({ link: href('nodes', { search }) });
  const current = inState('applied')?.filter((it) => it.status?.config_revision === revision);
  const all = nodes ? `of ${plural(nodes.length, 'node')}` : NONE;
  const failed = inState('failed')?.length;
  return [
    stat('Revision', count(revision), plural(values.length, 'value')),
    stat('In force at', count(current?.length), all, to('')),
    stat('Waiting', count(inState('waiting')?.length), 'for their turn', to('waiting')),
    stat('Restarting', count(rollout.restarting.length), someOf(rollout.restarting) || 'none'),
    stat('Restarted', count(rollout.restarted), 'in the last rollout'),
    stat('Failed', count(failed), failed ? 'keep an earlier revision' : 'none', {
      ...to('failed'),
      tone: failed ? 'bad' : 'muted',
    }),
  ];
}

/** @param {() => unknown} after */
function askRetry(after) {
  changeDialog({
    title: 'Retry the rollout?',
    body: h('p', {}, 'Nodes that failed or wait restart with the present values, a few at a time.'),
    verb: 'Retry',
    change: () => changeConfig({ retry: true }),
    done: 'The rollout has begun again.',
    after,
  });
}
