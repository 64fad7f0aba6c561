// The state of the whole mesh, polled once for all pages, with its latest samples.

import { get } from './api.js';
import { byName, messageOf, plural } from './format.js';
import { isLargeMesh, onAskAll, paced, setMeshSize } from './pace.js';
import { poll } from './poll.js';

/** @import { Arrival, Counts, Link, MeshNode, Overview, Status, Traffic } from './types.js' */
/** @import { Tone } from './ui/widgets.js' */
/** @typedef {Counts & Partial<Traffic> & { at: number, backlog: number }} Sample With rates. */
/** @typedef {{ a: string, b: string, state: Link['state'], rtt_ms: number | null }} MeshLink */

/**
 * @typedef {object} Mesh
 * @property {string} self The node that serves the dashboard.
 * @property {MeshNode[]} nodes
 * @property {MeshLink[]} links Each pair once, in the worse of its two states.
 * @property {Arrival[]} handovers Newest first.
 * @property {Arrival[]} newHandovers Those that the previous answer did not have.
 * @property {Sample[]} history Sums over all nodes.
 * @property {Map<string, Sample[]>} nodeHistory
 * @property {string | null} error Why the last poll failed; the rest is then stale.
 */

/** Enough to join the charts to what the nodes have recorded. */
const HISTORY_MS = 60_000;
const LIVE_MS = 2000;
const BACKGROUND_MS = 10_000;
/** For how long a node serves the same overview: `FRESH` in overview.rs. */
const FRESH_MS = { base: 900, perNode: 15 };
const HANDOVERS_KEPT = 50;
const LINK_STATES = ['up', 'relayed', 'down'];
const ROLE_ORDER = ['cloud', 'regional', 'rsu', null];
const TRAFFIC = /** @type {const} */ (['received', 'sent', 'dropped']);
const COUNTS = /** @type {const} */ ([
  'clients',
  'sessions',
  'subscriptions',
  'queued',
  'forward_pending',
  'outbox_rows',
  'uplink_pending',
  'links_up',
  'links_down',
  'vehicles_total',
]);

/** @type {Set<{ show: (mesh: Mesh) => void, isLive: boolean }>} */
const watchers = new Set();
let mesh = emptyMesh();
let pollNow = () => {};

/**
 * Polls until `signal` is aborted.
 * @param {AbortSignal} signal
 */
export function startMesh(signal) {
  mesh = emptyMesh();
  pollNow = poll(signal, interval, async () => {
    try {
      mesh = advance(mesh, await get('overview', { scope: 'mesh' }, signal));
      setMeshSize(mesh.nodes.length);
    } catch (error) {
      if (signal.aborted) return;
      mesh = { ...mesh, newHandovers: [], error: messageOf(error) };
    }
    for (const watcher of watchers) watcher.show(mesh);
  });
  onAskAll(signal, pollNow);
}

/** The time between polls while a page shows live figures. */
export function liveInterval() {
  return isLargeMesh() ? FRESH_MS.base + FRESH_MS.perNode * mesh.nodes.length : LIVE_MS;
}

/** The longest time between polls. */
export function backgroundInterval() {
  return paced(BACKGROUND_MS);
}

/** Polls at once, after a change to a node. */
export function refreshMesh() {
  pollNow();
}

/**
 * Calls `show` with what is known, and after every poll.
 * @param {AbortSignal} signal
 * @param {(mesh: Mesh) => void} show
 * @param {{ isLive?: boolean }} [options] A live watcher makes the polls frequent.
 */
export function watchMesh(signal, show, { isLive = false } = {}) {
  const watcher = { show, isLive };
  const isKnown = mesh.nodes.length > 0;
  if (isLive && isKnown && !isWatchedLive()) pollNow();
  watchers.add(watcher);
  signal.addEventListener('abort', () => watchers.delete(watcher));
  if (isKnown) show({ ...mesh, newHandovers: [] });
}

/**
 * A node's state in one word.
 * @param {MeshNode} node
 * @returns {{ label: string, tone: Tone }}
 */
export function healthOf(node) {
  if (node.state === 'down') return { label: 'down', tone: 'bad' };
  if (node.state === 'left') return { label: 'left', tone: 'muted' };
  if (node.state === 'suspect') return { label: 'suspect', tone: 'warn' };
  if (node.draining) return { label: 'draining', tone: 'warn' };
  if (node.error) return { label: 'no answer', tone: 'warn' };
  if (node.status?.warnings.length) return { label: 'warning', tone: 'warn' };
  return { label: 'alive', tone: 'good' };
}

/**
 * What an operator should know about a node, one line each.
 * @param {MeshNode} node
 * @param {Set<string>} absent Nodes that are not alive: they explain the broken links to them.
 */
export function problemsOf(node, absent) {
  if (node.isMissing && node.error) return [`This unit is no member: ${node.error}`];
  if (node.state === 'down') return ['The mesh has lost contact with this node.'];
  if (node.state === 'left') return ['This node was stopped.'];
  const broken = node.status?.links.filter((it) => it.state === 'down' && !absent.has(it.peer));
  return [
    node.state === 'suspect' && 'This node does not answer its peers.',
    node.draining && 'This node is draining and takes no clients.',
    node.error,
    broken?.length &&
      `${plural(broken.length, 'link')} down: ${broken.map((it) => it.peer).join(', ')}`,
    ...(node.status?.warnings ?? []),
  ].filter((line) => typeof line === 'string');
}

/** @param {MeshNode[]} nodes */
export function absentOf(nodes) {
  return new Set(nodes.filter((node) => node.state !== 'alive').map((node) => node.node_id));
}

/** @param {Arrival} move */
export function keyOfMove(move) {
  return JSON.stringify([move.client, move.to, move.began_at]);
}

function interval() {
  if (mesh.error) return isWatchedLive() ? LIVE_MS : BACKGROUND_MS;
  return isWatchedLive() ? liveInterval() : backgroundInterval();
}

function isWatchedLive() {
  return [...watchers].some((watcher) => watcher.isLive);
}

/** @returns {Mesh} */
export function emptyMesh() {
  return {
    self: '',
    nodes: [],
    links: [],
    handovers: [],
    newHandovers: [],
    history: [],
    nodeHistory: new Map(),
    error: null,
  };
}

/**
 * The state after one more answer.
 * @param {Mesh} old
 * @param {Overview} overview
 * @returns {Mesh}
 */
export function advance(old, { at_ms: at, node_id: self, nodes: unsorted }) {
  const rank = (/** @type {MeshNode} */ node) => ROLE_ORDER.indexOf(node.role);
  const nodes = unsorted.toSorted((a, b) => rank(a) - rank(b) || byName(a.node_id, b.node_id));
  const before = new Map(old.nodes.map((node) => [node.node_id, node.status]));
  const nodeHistory = new Map();
  const total = countsOf(at, null);
  for (const { node_id: id, status } of nodes) {
    const history = old.nodeHistory.get(id) ?? [];
    const sample = status && {
      ...countsOf(at, status),
      ...ratesOf(status, before.get(id), history),
    };
    nodeHistory.set(id, sample ? extend(history, sample) : history);
    total.backlog += sample?.backlog ?? 0;
    for (const key of [...COUNTS, ...TRAFFIC]) {
      if (sample?.[key] !== undefined) total[key] = (total[key] ?? 0) + sample[key];
    }
  }

  const known = new Set([...arrivalsOf(old.nodes), ...old.handovers].map(keyOfMove));
  const arrivals = arrivalsOf(nodes);
  const moves = new Map([...old.handovers, ...arrivals].map((move) => [keyOfMove(move), move]));
  const handovers = [...moves.values()]
    .sort((a, b) => Date.parse(b.began_at) - Date.parse(a.began_at))
    .slice(0, HANDOVERS_KEPT);
  return {
    self,
    nodes,
    links: linksOf(nodes),
    handovers,
    newHandovers: old.self ? arrivals.filter((move) => !known.has(keyOfMove(move))) : [],
    history: extend(old.history, total),
    nodeHistory,
    error: null,
  };
}

/**
 * @param {number} at
 * @param {Status | null} status
 */
function countsOf(at, status) {
  const counts = Object.fromEntries(COUNTS.map((key) => [key, status?.[key] ?? 0]));
  const outbound = counts.forward_pending + counts.uplink_pending + counts.outbox_rows;
  return /** @type {Sample} */ ({ ...counts, at, backlog: counts.queued + outbound });
}

/**
 * Rates by the node's own clock. There are none for its first status, or across a restart.
 * @param {Status} now
 * @param {Status | null | undefined} before
 * @param {Sample[]} history
 * @returns {Partial<Traffic>}
 */
function ratesOf(now, before, history) {
  if (!before || now.at_ms < before.at_ms) return {};
  if (TRAFFIC.some((key) => now[key] < before[key])) return {};
  const seconds = (now.at_ms - before.at_ms) / 1000;
  // A cached status repeats, and so does its rate.
  return Object.fromEntries(
    TRAFFIC.map((key) => [
      key,
      seconds ? (now[key] - before[key]) / seconds : history.at(-1)?.[key],
    ]),
  );
}

/**
 * @param {Sample[]} history
 * @param {Sample} sample
 */
function extend(history, sample) {
  return [...history.filter((it) => it.at < sample.at && it.at >= sample.at - HISTORY_MS), sample];
}

/**
 * Each arrival once. A session that moves quickly also collects logs from its earlier nodes, and
 * from the node that it returns to.
 * @param {MeshNode[]} nodes
 */
function arrivalsOf(nodes) {
  const all = nodes.flatMap((node) => node.status?.handovers ?? []);
  const moves = all.filter((move) => move.from !== move.to);
  return [...Map.groupBy(moves, keyOfMove).values()].map(([first]) => first);
}

/** @param {MeshNode[]} nodes */
function linksOf(nodes) {
  /** @type {Map<string, MeshLink>} */
  const links = new Map();
  for (const node of nodes) {
    for (const { peer, state, rtt_ms } of node.status?.links ?? []) {
      const [a, b] = [node.node_id, peer].sort(byName);
      const key = JSON.stringify([a, b]);
      const other = links.get(key);
      if (!other || LINK_STATES.indexOf(state) > LINK_STATES.indexOf(other.state)) {
        links.set(key, { a, b, state, rtt_ms });
      }
    }
  }
  return [...links.values()];
}
