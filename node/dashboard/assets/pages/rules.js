// SQL rules, with their counts over the mesh or at one node.

import { call, get, may, segment } from '../api.js';
import { fill, h } from '../dom.js';
import { NONE, count } from '../format.js';
import { href } from '../links.js';
import { changeDialog, toast } from '../ui/dialog.js';
import { remoteList } from '../ui/list.js';
import { numberColumn } from '../ui/table.js';
import { badge, code, errorSlot, heading } from '../ui/widgets.js';

/** @import { Page, Rule } from '../types.js' */

const POLL_MS = 10_000;
const TONES = /** @type {const} */ ({ running: 'good', off: 'muted', invalid: 'bad' });

/** @param {Page} page */
export function rulesPage(page) {
  const errors = errorSlot(page.signal);
  const isReplicated = (/** @type {Rule} */ it) => it.source === 'replicated';
  const list = remoteList(page, {
    label: 'Rules',
    path: 'rules',
    scope: 'mesh',
    pollMs: POLL_MS,
    key: (/** @type {Rule} */ it) => `${it.source} ${it.id}`,
    empty:
      'There are no rules. A rule selects messages with SQL, and republishes them or passes them to a sink.',
    columns: [
      { title: 'Rule', kind: 'wide', cell: summary },
      { title: 'State', cell: (it) => badge(TONES[it.state], it.state) },
      {
        title: 'Actions',
        cell: (it) => it.actions?.map((action) => action.type).join(', ') || NONE,
      },
      numberColumn('Matched', (it) => it.matched),
      numberColumn('Passed', (it) => it.passed),
      {
        title: 'Failed',
        kind: 'number',
        cell: (it) => count(it.failed === undefined ? null : it.failed + (it.actions_failed ?? 0)),
      },
    ],
    actions: may('administrator')
      ? [
          { label: 'Disable', when: (it) => isReplicated(it) && it.enable === true, run: toggle },
          { label: 'Enable', when: (it) => isReplicated(it) && it.enable === false, run: toggle },
          { label: 'Delete', isDestructive: true, when: isReplicated, run: askDelete },
        ]
      : [],
  });

  /**
   * @param {Rule} rule
   * @returns {HTMLElement}
   */
  function summary({ id, sql, source, last_error: error }) {
    return h(
      'div',
      { class: 'summary' },
      h(
        'div',
        {},
        h('a', { class: 'name', href: href('rule', { id, node: list.node() }) }, id),
        source === 'configuration' && h('small', { class: 'muted' }, ' in the configuration'),
      ),
      sql && code(sql),
      error && h('small', { class: 'name bad' }, error),
    );
  }

  /** @param {Rule} rule */
  function toggle({ id, enable }) {
    errors.attempt(async () => {
      // The row may be old, or another node's.
      const path = `rules/${segment(id)}`;
      const { sql, actions, description, roles, regions } = await get(path, {}, page.signal);
      const body = { sql, actions, description, roles, regions, enable: !enable };
      const { warning } = await call('PUT', path, { body });
      toast(enable ? 'The rule was disabled.' : 'The rule was enabled.', warning);
      await list.reload();
    });
  }

  /** @param {Rule} rule */
  function askDelete({ id }) {
    changeDialog({
      title: 'Delete this rule?',
      body: h('p', {}, 'Every node stops running ', code(id), '.'),
      verb: 'Delete',
      isDestructive: true,
      change: () => call('DELETE', `rules/${segment(id)}`),
      done: 'The rule was deleted.',
      after: list.reload,
    });
  }

  const add = h(
    'a',
    { class: 'button primary', href: href('rule') },
    may('administrator') ? 'Add rule' : 'Try a rule',
  );
  const lead = 'Each node runs the rules on the messages that it accepts. Their counts are summed.';
  fill(page.root, heading('Rules', lead, add), errors.element, list.element);
}
