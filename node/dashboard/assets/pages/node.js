// One node: its figures, status, what it holds for others, links and log.

import { call, get, getAll, getMetrics, may } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { alarmsOf, troublesOf, watchFleet, withMissing } from '../fleet.js';
import { NONE, dateTime, millis, nodeRole, position } from '../format.js';
import { href, nodeLink } from '../links.js';
import { absentOf, healthOf, refreshMesh, watchMesh } from '../mesh.js';
import { askAllNow } from '../pace.js';
import { poll } from '../poll.js';
import { trafficCharts } from '../ui/chart.js';
import { changeDialog } from '../ui/dialog.js';
import { button } from '../ui/forms.js';
import { statusFacts } from '../ui/node-status.js';
import { trafficStats } from '../ui/stats.js';
import { localTable, numberColumn } from '../ui/table.js';
import { badge, card, code, empty, errorSlot, facts, heading, notice } from '../ui/widgets.js';
import { heldFacts, holdings } from './node-held.js';
import { logCard } from './node-log.js';
import { askRetire } from './retirement.js';

/** @import { FleetNode, Unit } from '../fleet-types.js' */
/** @import { Mesh } from '../mesh.js' */
/** @import { Member, MeshNode, NodeInfo, Page } from '../types.js' */
/** @import { TableSpec } from '../ui/table.js' */

const POLL_MS = 10_000;
const PEER_ROWS = 15;

/** @type {TableSpec<Member>} */
const PEERS = {
  label: 'Peers',
  key: (peer) => peer.node_id,
  empty: 'This node has no peers.',
  columns: [
    { title: 'Peer', cell: (it) => nodeLink(it.node_id), sort: (it) => it.node_id },
    { title: 'Link', cell: linkBadge, sort: (it) => linkBadge(it).textContent },
    numberColumn('Fast', (it) => roundTrip(it, 'fast'), millis),
    numberColumn('Bulk', (it) => roundTrip(it, 'bulk'), millis),
    numberColumn('Lost packets', (it) =>
      it.links.reduce((sum, link) => sum + link.lost_packets, 0),
    ),
    numberColumn('To forward', (it) => it.forward_pending),
  ],
};

/** @param {Page} page */
export function nodePage({ root, params, signal }) {
  const id = params.get('id') ?? '';
  const [state, problems, about] = [h('span'), h('div', { class: 'slot stack' }), h('div')];
  const stats = h('div', { class: 'stats' });
  const charts = trafficCharts(signal, id);
  const peers = localTable(PEERS, PEER_ROWS);
  const errors = errorSlot(signal);
  const peersCard = card('Peers', [errors.element, peers.element]);
  const [held, heldErrors] = [h('div'), errorSlot(signal)];
  const heldCard = card('Held for others', [heldErrors.element, held]);
  const log = may('operator') && logCard(id, signal);
  const drain = button('Drain', () => askDrain(id), 'danger');
  const resume = button('Accept clients', () => askResume(id));
  const retire = button('Retire', () => askRetire(id, unitState(), showRetired), 'danger');
  /** @type {Mesh | undefined} */
  let mesh;
  /** @type {Map<string, FleetNode> | undefined} */
  let fleet;
  /** @type {MeshNode | undefined} */
  let node;
  /** @type {NodeInfo | undefined} */
  let info;
  /** @type {Member[]} */
  let others = [];

  /** A leaf has no records, and passes the retirement on to an issuer. */
  function unitState() {
    return fleet?.get(id)?.unit?.state ?? (node?.state === 'alive' ? 'active' : 'down');
  }

  /** A retired unit has no page, only its record. */
  function showRetired() {
    askAllNow();
    location.hash = href('enrolment', { search: id });
  }

  function render() {
    if (!mesh) return;
    node = withMissing(mesh.nodes, fleet).find((it) => it.node_id === id);
    stats.hidden = charts.element.hidden = peersCard.hidden = heldCard.hidden = !node?.status;
    if (log) log.hidden = Boolean(node?.isMissing);
    const mayDrain = may('operator') && node?.state === 'alive' && node.role !== 'cloud';
    drain.hidden = !mayDrain || Boolean(node?.draining);
    resume.hidden = !mayDrain || !node?.draining;
    retire.hidden = !may('administrator') || !node || id === mesh.self;
    if (!node) {
      patch(state);
      // The fleet can know of a new member before the overview does.
      const isUnknown = fleet && !fleet.has(id);
      return patch(problems, isUnknown && notice('bad', 'The mesh has no node of this name.'));
    }
    const { tone, label } = healthOf(node);
    const troubles = troublesOf(node, absentOf(mesh.nodes), alarmsOf(fleet?.get(id)));
    patch(state, badge(tone, label));
    patch(
      problems,
      troubles.map((line) => notice(tone === 'bad' ? 'bad' : 'warn', line)),
    );
    patch(about, details(node, info, fleet?.get(id)?.unit));
  }

  // The node's own status lacks its clock offset, and the alarm about that.
  const status = h('div', {}, empty('Loading…'));
  const fleetErrors = watchFleet(signal, (answer) => {
    fleet = answer;
    patch(status, statusFacts(fleet.get(id)));
    render();
  });

  drain.hidden = resume.hidden = retire.hidden = true;
  fill(
    root,
    heading([h('bdi', {}, id), state], null, drain, resume, retire),
    problems,
    stats,
    charts.element,
    h(
      'div',
      { class: 'columns' },
      card('Status', [fleetErrors, status]),
      card('Details', about),
      heldCard,
    ),
    log,
    peersCard,
  );

  const reload = poll(signal, POLL_MS, async () => {
    if (!node?.status) return;
    await errors.attempt(async () => {
      /** @type {[NodeInfo, Member[]]} */
      const [answer, members] = await Promise.all([
        get('node', { node: id }, signal),
        getAll('members', signal, { node: id }),
      ]);
      info = answer;
      render();
      others = members.filter((it) => !it.is_self);
      peers.show(others);
    });
    await heldErrors.attempt(async () =>
      patch(held, heldFacts(await getMetrics(id, signal), others)),
    );
  });

  watchMesh(
    signal,
    (latest) => {
      const hadStatus = Boolean(node?.status);
      mesh = latest;
      render();
      if (!node?.status) return;
      const history = mesh.nodeHistory.get(id) ?? [];
      patch(stats, trafficStats(history[history.length - 1], id));
      charts.show(history);
      if (!hadStatus) reload();
    },
    { isLive: true },
  );
}

/**
 * @param {MeshNode} node
 * @param {NodeInfo | undefined} info
 * @param {Unit | null | undefined} unit
 */
function details(node, info, unit) {
  // Of a node that answers, the other cards know more than its record.
  const record = node.status ? undefined : unit;
  return facts({
    Role: nodeRole(node.role),
    Region: node.region ?? NONE,
    Position: position(node.position),
    Enrolled: unit?.enrolled_at ? dateTime(unit.enrolled_at) : undefined,
    'Last contact': record?.last_contact ? dateTime(record.last_contact) : undefined,
    Holds: (record && holdings(record.holds)) ?? undefined,
    'Certificate authority': record?.ca ? code(record.ca) : undefined,
    Started: info && dateTime(info.started_at),
    Shards: info?.shards,
    Listeners: info?.listeners.map((url) => h('div', {}, code(url))),
    'Mesh address': info?.mesh_addr ? code(info.mesh_addr) : undefined,
  });
}

/** @param {Member} peer */
function linkBadge(peer) {
  const via = Object.values(peer.via).find(Boolean);
  if (peer.state !== 'alive') return badge(peer.state === 'left' ? 'muted' : 'bad', peer.state);
  if (via) return badge('warn', `via ${via}`);
  return peer.linked ? badge('good', 'up') : badge('muted', 'not linked');
}

/**
 * @param {Member} peer
 * @param {string} kind
 */
function roundTrip(peer, kind) {
  return peer.links.find((link) => link.kind === kind)?.rtt_ms;
}

/** @param {string} id */
function askDrain(id) {
  changeDialog({
    title: `Drain ${id}?`,
    body: h(
      'p',
      {},
      'Its clients and sessions move to other nodes. It keeps running, and takes no new clients.',
    ),
    verb: 'Drain',
    isDestructive: true,
    change: () => call('POST', 'drain', { query: { node: id, stay: true } }),
    done: 'The node is draining.',
    after: refreshMesh,
  });
}

/** @param {string} id */
function askResume(id) {
  changeDialog({
    title: `Return ${id} to service?`,
    body: h('p', {}, 'It takes new clients again. Those that have moved stay where they are.'),
    verb: 'Accept clients',
    change: () => call('DELETE', 'drain', { query: { node: id } }),
    done: 'The node accepts clients.',
    after: refreshMesh,
  });
}
