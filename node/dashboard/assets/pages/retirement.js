// Retires a unit. Each request takes the steps that are possible, so the dialog repeats it.

import { ApiError, call, getAll, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { count, messageOf, plural } from '../format.js';
import { changeDialog, closeDialogs } from '../ui/dialog.js';
import { button, checkbox } from '../ui/forms.js';
import { errorSlot, facts, notice } from '../ui/widgets.js';
import { holdings } from './node-held.js';

/** @import { Drain, Retirement, Unit, UnitState } from '../fleet-types.js' */

/** Every request is a line in the audit log. */
const STEP_MS = 1000;
/** A drain has failed when nothing has left the node for so long, as in `verge ctl retire`. */
const STALLED_AFTER_MS = 15_000;
/** How long a revoked node may count as up. */
const LEAVING_MAX_MS = 120_000;

const DRAINS =
  'It hands its clients and all that it holds to other nodes. Then it is stopped and revoked, ' +
  'and loses its grant. A new unit needs another name.';
const REVOKES =
  'It is revoked and loses its grant, unless it holds something or messages wait for it. ' +
  'A new unit needs another name.';
/** @type {Partial<Record<UnitState, string>>} */
const EFFECTS = {
  invited: 'Its join token and its grant are deleted.',
  pending: 'Its application is rejected, and its place in the batch is free again.',
  active: DRAINS,
  draining: DRAINS,
  retired: 'It is revoked already. The mesh forgets it once its links have ended.',
};

/** A drain that does not end by itself. */
class StalledError extends Error {}

/**
 * Force is offered only after an attempt without it has failed, and in a dialog of its own.
 * @param {string} name
 * @param {UnitState} state
 * @param {() => unknown} after Called once it is retired.
 */
export function askRetire(name, state, after) {
  const progress = h('div', { class: 'slot', role: 'status' });
  const offer = h('div', { class: 'slot' });
  const errors = errorSlot();

  /**
   * @param {unknown} failure
   * @param {AbortSignal} closed
   */
  async function turnToForce(failure, closed) {
    /** @type {Unit[]} */
    const units = await getAll('units', closed);
    closeDialogs();
    askForce(name, messageOf(failure), units.find((it) => it.node_id === name)?.holds ?? {}, after);
  }

  changeDialog({
    title: `Retire ${name}?`,
    body: [h('p', {}, EFFECTS[state] ?? REVOKES), progress, errors.element],
    verb: 'Retire',
    alternative: offer,
    isDestructive: true,
    async change(closed) {
      patch(offer);
      try {
        return await retire(name, { force: false, progress, closed });
      } catch (failure) {
        const turn = () => errors.attempt(() => turnToForce(failure, closed));
        patch(offer, yieldsToForce(failure) && button('Retire by force…', turn, 'danger'));
        throw failure;
      }
    },
    done: 'The unit is retired.',
    after,
  });
}

/**
 * @param {string} name
 * @param {string} objection Why it could not be retired without force.
 * @param {Record<string, number>} holds
 * @param {() => unknown} after
 */
function askForce(name, objection, holds, after) {
  const progress = h('div', { class: 'slot', role: 'status' });
  const consent = checkbox('Give these up for good');
  consent.box.required = true;
  changeDialog({
    title: `Retire ${name} by force?`,
    body: [
      notice(
        'warn',
        'It is revoked at once, drained or not. The sessions and messages that only it has are ',
        'lost, and so are the messages that wait for it at other nodes.',
      ),
      facts({
        'Last reported': holdings(holds) ?? 'Nothing. It may hold more than it has reported.',
        Overridden: objection,
      }),
      consent.element,
      progress,
    ],
    verb: 'Retire by force',
    isDestructive: true,
    change: (closed) => retire(name, { force: true, progress, closed }),
    done: 'The unit is retired.',
    after,
  });
}

/**
 * Repeats the request until the unit is retired, gets no further, or the dialog is closed.
 * @param {string} name
 * @param {{ force: boolean, progress: Element, closed: AbortSignal }} options
 */
async function retire(name, { force, progress, closed }) {
  const path = `units/${segment(name)}/retire`;
  let [least, advancedAt] = [Infinity, performance.now()];
  try {
    for (;;) {
      // Closing the dialog aborts no request, which could leave a step half taken.
      closed.throwIfAborted();
      /** @type {Retirement} */
      const { step, drain } = await call('POST', path, { query: { force } });
      if (step === 'retired') return {};
      const left = drain ? drain.held.total : -1;
      if (left < least) [least, advancedAt] = [left, performance.now()];
      const waited = performance.now() - advancedAt;
      if (drain && (drain.stranded || waited >= STALLED_AFTER_MS)) {
        throw new StalledError(`It goes on draining, but nothing leaves it: ${remainder(drain)}.`);
      } else if (waited >= LEAVING_MAX_MS) {
        throw new Error('It is revoked, and still counts as up. Retire it later from its page.');
      }
      patch(progress, notice('info', progressOf(drain)));
      await new Promise((resolve) => setTimeout(resolve, STEP_MS));
    }
  } finally {
    patch(progress);
  }
}

/**
 * The API names force in those refusals that it lifts.
 * @param {unknown} failure
 */
function yieldsToForce(failure) {
  const isRefusal = failure instanceof ApiError && failure.status === 409;
  return failure instanceof StalledError || (isRefusal && /[ -]force\b/.test(failure.message));
}

/** @param {Drain | null} drain */
function progressOf(drain) {
  if (!drain) return 'It is revoked. Waiting for its links to end…';
  return `Draining: ${remainder(drain)}. If you cancel, it goes on draining and is not retired.`;
}

/** @param {Drain} drain */
function remainder({ connected, sessions, held, alone }) {
  const clients = `${plural(connected, 'client')} and ${plural(sessions, 'session')} left`;
  const cause = alone ? ', and no other node accepts clients' : '';
  return `${clients}, ${count(held.total)} held in all${cause}`;
}
