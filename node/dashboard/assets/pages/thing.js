// One thing: its shadows, the state in one of them, and its job executions.

import { call, get, ifMissing, may, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { jobLink } from '../links.js';
import { detailPage } from '../ui/detail.js';
import { changeDialog } from '../ui/dialog.js';
import { editor, field, input, parseDocument } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { card, code, empty, jsonBlock } from '../ui/widgets.js';
import { EXECUTION_COLUMNS } from './jobs.js';
import { SHADOW_COLUMNS } from './shadows.js';

/** @import { Execution, Shadow, Thing } from '../thing-types.js' */
/** @import { Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const ROWS = 10;

/** @type {TableSpec<Execution>} */
const EXECUTIONS = {
  label: 'Executions',
  key: (it) => it.job,
  empty: 'No job was offered to this thing.',
  columns: [{ title: 'Job', cell: (it) => jobLink(it.job) }, ...EXECUTION_COLUMNS],
};

/** @param {Page} page */
export function thingPage(page) {
  const { params, signal } = page;
  const thing = params.get('name') ?? '';
  const path = () => `/things/${segment(thing)}/shadow`;
  const shadows = localTable(
    {
      label: 'Shadows',
      key: (it) => it.name,
      empty: 'This thing has no shadows.',
      columns: SHADOW_COLUMNS,
      actions: may('operator') ? [{ label: 'Delete', isDestructive: true, run: askDelete }] : [],
    },
    ROWS,
  );
  const executions = localTable(EXECUTIONS, ROWS);
  const state = h('div', { class: 'page' });
  const chosen = (/** @type {Thing} */ { shadows: all }) =>
    all.find((it) => it.name === params.get('shadow')) ?? all.at(0);

  const reload = detailPage(page, {
    /** @returns {Promise<Thing>} */
    read: () => get(`things/${segment(thing)}`, {}, signal),
    missing: 'No thing has this name.',
    name: thing,
    actions: may('operator') && [{ label: 'Update desired', run: (it) => askUpdate(chosen(it)) }],
    body: [card('Shadows', shadows.element), state, card('Executions', executions.element)],
    async show(found) {
      shadows.show(found.shadows);
      executions.show(found.executions);
      const shadow = chosen(found);
      state.hidden = !shadow;
      patch(state, shadow && (await stateOf(shadow)));
    },
  });

  /** @param {Shadow} shadow */
  async function stateOf({ name }) {
    if (!may('operator')) return empty('The state in a shadow needs the role operator.');
    const answer = await get(path(), { name }, signal).catch(ifMissing);
    const parts = ['Desired', 'Reported', 'Delta'].map((title) => {
      const part = answer?.state?.[title.toLowerCase()];
      return card(title, part ? h('div', { class: 'body' }, jsonBlock(part)) : empty('None.'));
    });
    return [h('h2', {}, 'State in ', named(name)), h('div', { class: 'columns' }, parts)];
  }

  /** @param {Shadow} [shadow] */
  function askUpdate(shadow) {
    const name = input({ value: shadow?.name, placeholder: '(classic)' });
    const changes = editor('', { rows: 8, required: true, placeholder: '{"heating": 21}' });
    changeDialog({
      title: 'Update desired state',
      body: [
        field('Shadow', name, 'A new name creates a shadow.'),
        field('Changes', changes, 'Fields that you leave out stay, and null removes a field.'),
      ],
      verb: 'Update',
      change() {
        const body = { state: { desired: parseDocument('Changes', changes.value) } };
        return call('POST', path(), { query: { name: name.value }, body });
      },
      done: 'The desired state was updated.',
      after: reload,
    });
  }

  /** @param {Shadow} shadow */
  function askDelete({ name }) {
    changeDialog({
      title: 'Delete this shadow?',
      body: h('p', {}, 'All state in ', named(name), ' of ', code(thing), ' is lost.'),
      verb: 'Delete',
      isDestructive: true,
      change: () => call('DELETE', path(), { query: { name } }),
      done: 'The shadow was deleted.',
      after: reload,
    });
  }
}

/** @param {string} name */
function named(name) {
  return name ? ['the shadow ', code(name)] : 'the classic shadow';
}
