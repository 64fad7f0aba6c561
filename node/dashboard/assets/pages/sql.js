// SQL on the tables of the cloud tier.

import { ifMissing, send } from '../api.js';
import { fill, h } from '../dom.js';
import { millis, plain, plural } from '../format.js';
import { button, editor, field, form, submitButton } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { card, heading, notice } from '../ui/widgets.js';
import { NO_CLOUD, cloudSelect } from './sinks.js';

/** @import { Page } from '../types.js' */
/** @import { Column } from '../ui/table.js' */
/** @typedef {Record<string, unknown>} Row */

const ROWS_MAX = 1000;
const EXAMPLES = {
  'Latest messages':
    'SELECT published_at, origin, client_id, topic, json\nFROM messages\n' +
    'ORDER BY published_at DESC\nLIMIT 100',
  'Last state of each vehicle':
    'SELECT client_id, published_at, lat, lon, speed\nFROM last_state\nORDER BY client_id',
  'Messages by node':
    'SELECT origin, count(*) AS messages\nFROM messages\nGROUP BY origin\nORDER BY messages DESC',
};

/** @param {Page} page */
export function sqlPage({ root, signal }) {
  const sql = editor(EXAMPLES['Latest messages'], { rows: 6, required: true });
  const cloud = cloudSelect(signal);
  const result = h('div', { class: 'page', role: 'status', 'aria-atomic': 'false' });

  async function run() {
    fill(result);
    const started = performance.now();
    const options = {
      query: { node: cloud.value },
      body: { sql: sql.value, limit: ROWS_MAX },
      signal,
    };
    const response = await send('POST', 'query', options).catch(ifMissing);
    if (!response) throw new Error(NO_CLOUD);
    const text = await response.text();
    /** @type {{ rows: Row[], columns?: string[], truncated: boolean }} */
    const { rows, columns, truncated } = JSON.parse(text, keepLongIntegers);
    const summary = `${plural(rows.length, 'row')} in ${millis(performance.now() - started)}`;
    fill(
      result,
      truncated &&
        notice(
          'warn',
          'The query has more rows than are shown. Narrow it, or add LIMIT and OFFSET.',
        ),
      card(
        'Result',
        resultTable(rows, columns ?? Object.keys(rows[0] ?? {})),
        h('small', { class: 'muted' }, summary),
        button('Download JSON', () => download(text)),
      ),
    );
  }

  const examples = Object.entries(EXAMPLES).map(([name, text]) =>
    button(
      name,
      () => {
        sql.value = text;
        sql.focus();
      },
      'quiet',
    ),
  );
  fill(
    root,
    heading('SQL', 'Read-only queries on the Delta Lake tables of the cloud tier.', cloud),
    h(
      'section',
      { class: 'card' },
      h(
        'div',
        { class: 'body' },
        form(
          run,
          field('Query', sql, 'Ctrl+Enter runs it.'),
          h('div', { class: 'actions' }, submitButton('Run'), examples),
        ),
      ),
    ),
    result,
  );
}

/**
 * @param {Row[]} rows
 * @param {string[]} names
 */
function resultTable(rows, names) {
  /** @type {Column<Row>[]} */
  const columns = names.map((name) => ({
    title: name,
    kind: rows.some((row) => typeof row[name] === 'number') ? 'number' : undefined,
    cell: (row) =>
      (row[name] ?? null) === null
        ? h('span', { class: 'muted' }, 'null')
        : h('code', { class: 'cell' }, plain(row[name])),
    sort: (row) => (typeof row[name] === 'number' ? row[name] : plain(row[name] ?? '')),
  }));
  const view = localTable({
    label: 'Result',
    key: (_, index) => String(index),
    empty: 'No rows.',
    columns,
  });
  view.show(rows);
  return view.element;
}

/**
 * Keeps the digits of integers that a double would round.
 * @param {string} _key
 * @param {unknown} value
 * @param {{ source?: string }} [context]
 */
function keepLongIntegers(_key, value, context) {
  return Number.isInteger(value) && !Number.isSafeInteger(value)
    ? (context?.source ?? value)
    : value;
}

/** @param {string} json */
function download(json) {
  const url = URL.createObjectURL(new Blob([json], { type: 'application/json' }));
  h('a', { href: url, download: 'result.json' }).click();
  URL.revokeObjectURL(url);
}
