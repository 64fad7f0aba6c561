// Follows the packets of one client for a while, at whichever node it is.

import { call, get, segment } from '../api.js';
import { h, patch } from '../dom.js';
import { preciseClock } from '../format.js';
import { nodeLink } from '../links.js';
import { poll } from '../poll.js';
import { button, select } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { badge, card, code, errorSlot, unansweredNotice } from '../ui/widgets.js';

/** @import { Packet, Unanswered } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 1500;
const PACKETS_KEPT = 1000;
const ROWS = 20;

/** @type {TableSpec<Packet>} */
const PACKETS = {
  label: 'Packets',
  key: (it) => `${it.node} ${it.seq} ${it.at_ms}`,
  empty: 'Start a trace to see the packets that this client sends and receives.',
  columns: [
    { title: 'Time', kind: 'tight', cell: (it) => preciseClock(it.at_ms) },
    { title: 'Node', cell: (it) => nodeLink(it.node) },
    {
      title: 'Direction',
      cell: (it) =>
        it.direction === 'in' ? badge('info', 'from client') : badge('muted', 'to client'),
    },
    { title: 'Packet', kind: 'tight', cell: (it) => it.packet },
    { title: 'Content', kind: 'wide', cell: (it) => code(it.summary) },
  ],
};

/**
 * @param {string} client
 * @param {AbortSignal} signal
 */
export function traceCard(client, signal) {
  const view = localTable(PACKETS, ROWS);
  const errors = errorSlot(signal);
  const [state, gaps] = [h('span'), h('div', { class: 'slot' })];
  const seconds = select([
    ['60', '1 minute'],
    ['300', '5 minutes'],
    ['600', '10 minutes'],
  ]);
  const toggle = button('Start trace', () => errors.attempt(startOrStop), 'primary');
  const path = () => `traces/${segment(client)}`;
  /** @type {Packet[]} Newest first. The nodes keep fewer. */
  let packets = [];
  /** @type {boolean | null} Unknown until the first answer: a trace outlives this page. */
  let isActive = null;
  let changes = 0;

  /** @param {boolean} active */
  function setActive(active) {
    isActive = seconds.disabled = active;
    toggle.textContent = active ? 'Stop trace' : 'Start trace';
    patch(state, active && badge('good', 'tracing'));
    view.show(packets, active ? 'Waiting for packets…' : PACKETS.empty);
  }

  async function startOrStop() {
    const starts = !isActive;
    await call(starts ? 'PUT' : 'DELETE', path(), {
      query: { seconds: starts ? seconds.value : null },
    });
    changes++;
    setActive(starts);
    reload();
  }

  async function load() {
    const before = changes;
    /** @type {{ active: boolean, items: Packet[], unanswered: Unanswered[] }} */
    const trace = await get(path(), {}, signal);
    if (before !== changes) return;
    const all = new Map([...trace.items, ...packets].map((it) => [PACKETS.key(it, 0), it]));
    packets = [...all.values()]
      .sort((a, b) => b.at_ms - a.at_ms || b.seq - a.seq)
      .slice(0, PACKETS_KEPT);
    patch(gaps, trace.active && unansweredNotice(trace.unanswered));
    setActive(trace.active);
  }

  const reload = poll(signal, POLL_MS, async () => {
    if (isActive !== false) await errors.attempt(load);
  });
  seconds.setAttribute('aria-label', 'Length of the trace');
  return card('Packet trace', [errors.element, gaps, view.element], state, seconds, toggle);
}
