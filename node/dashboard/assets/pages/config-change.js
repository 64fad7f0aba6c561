// A change to the configuration: how it reads, its dry run, and applying it.

import { call } from '../api.js';
import { h } from '../dom.js';
import { byName, bytes, count, plural } from '../format.js';
import { changeDialog, closeDialogs } from '../ui/dialog.js';
import { checkbox } from '../ui/forms.js';
import { code, notice, unansweredNotice } from '../ui/widgets.js';

/** @import { Edit, Preview } from '../fleet-types.js' */
/** @import { Unanswered } from '../types.js' */

export const FILE_PREFIX = 'files/';
/** What the API shows in place of a secret. */
export const HIDDEN = '(hidden)';
const NAMES_SHOWN = 8;
const EFFECTS_SHOWN = 10;

/**
 * @param {object} body
 * @param {AbortSignal} [signal]
 */
export async function changeConfig(body, signal) {
  const outcome = await call('POST', 'config', { body, signal });
  return { ...outcome, warning: outcome.warnings?.join('; ') };
}

/**
 * Makes a dry run, and shows its outcome in the dialog that applies the change.
 * @param {HTMLElement} summary
 * @param {object} change
 * @param {() => unknown} after
 * @param {AbortSignal} signal
 */
export async function review(summary, change, after, signal) {
  /** @type {{ nodes: Record<string, Preview>, unanswered: Unanswered[], warning?: string }} */
  const { nodes, unanswered, warning } = await changeConfig({ ...change, dry_run: true }, signal);
  const previews = Object.entries(nodes).sort(([a], [b]) => byName(a, b));
  const isForNobody = previews.length + unanswered.length === 0;
  const force = checkbox(isForNobody ? 'Set it in advance' : 'Apply it although nodes refuse it');
  const mayForce = previews.some(([, it]) => it.error) || (isForNobody && 'set' in change);
  // A second click during a slow dry run would leave two dialogs.
  closeDialogs();
  changeDialog({
    title: 'Apply this change?',
    body: [
      summary,
      h('h3', {}, 'Dry run'),
      ...effects(previews),
      isForNobody && notice('warn', 'It concerns no present node.'),
      unansweredNotice(unanswered),
      warning && notice('warn', `Note: ${warning}`),
      mayForce && force.element,
    ],
    verb: 'Apply',
    change: () => changeConfig({ ...change, force: force.box.checked }),
    done: 'The revision was signed.',
    after,
  });
}

/** @param {Edit} edit */
export function editLine(edit) {
  return h(
    'div',
    {},
    edit.value === null ? ['Unset ', code(edit.key)] : [code(edit.key), ' = ', valueOf(edit)],
    h('span', { class: 'muted' }, ` for ${targetName(edit.target)}`),
  );
}

/** @param {Edit} edit */
export function valueOf({ key, value }) {
  if (!key.startsWith(FILE_PREFIX) || value === HIDDEN) return code(value || '""');
  return `a file of ${bytes(new TextEncoder().encode(value ?? '').length)}`;
}

/** @param {string} target */
export function targetName(target) {
  return target === 'all' ? 'all nodes' : target.replace(':', ' ');
}

/**
 * One notice for all nodes at which the same happens, the gravest first.
 * @param {[string, Preview][]} previews
 */
function effects(previews) {
  const rank = (/** @type {Preview} */ it) => ['bad', 'warn', 'good'].indexOf(toneOf(it));
  const sorted = previews.toSorted(([, a], [, b]) => rank(a) - rank(b));
  const groups = [...Map.groupBy(sorted, ([, it]) => effectOf(it))];
  const notices = groups.slice(0, EFFECTS_SHOWN).map(([effect, group]) => {
    const names = group.slice(0, NAMES_SHOWN).map(([name]) => name);
    if (group.length > names.length) names.push('…');
    const size = h('strong', {}, plural(group.length, 'node'));
    return notice(toneOf(group[0][1]), size, `: ${names.join(', ')}\n${effect}`);
  });
  const more = groups.length - notices.length;
  return [...notices, more > 0 && h('p', { class: 'muted' }, `and ${count(more)} more outcomes`)];
}

/** @param {Preview} preview */
function effectOf({ error, restarts, reloads, overridden }) {
  if (error) return `Refused: ${error}`;
  const kinds = { 'After a restart': restarts, 'At once': reloads, 'Overridden there': overridden };
  const lines = Object.entries(kinds).filter(([, keys]) => keys.length > 0);
  return lines.map(([kind, keys]) => `${kind}: ${keys.join(', ')}`).join('\n') || 'No key changes.';
}

/** @param {Preview} preview */
function toneOf({ error, restarts, overridden }) {
  if (error) return 'bad';
  return restarts.length + overridden.length > 0 ? 'warn' : 'good';
}
