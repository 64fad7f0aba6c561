// An imitation of the API of a mesh of 200 nodes and 100,000 clients. No node runs behind it.

import { HOSTILE } from './common.js';

const NODES = 200;
const CLIENTS_PER_NODE = 500;
const CITIES = {
  munich: [48.14, 11.57],
  augsburg: [48.37, 10.9],
  ingolstadt: [48.76, 11.42],
  landshut: [48.54, 12.15],
};
const START_MS = Date.UTC(2026, 0, 1, 12);

function nameOf(index) {
  if (index === 33) return `rsu-${HOSTILE}`;
  return index % 50 === 0 ? `regional-${index / 50}` : `rsu-${index}`;
}

/** Roadside units stand along seven roads out of each city. */
function positionOf(index) {
  const [lat, lon] = Object.values(CITIES)[Math.floor(index / 50) % 4];
  const reach = Math.ceil((index % 50) / 7) * 0.028;
  const angle = (index % 7) * 0.9 + reach * 2 + lat;
  return { lat: lat + reach * Math.sin(angle), lon: lon + 1.5 * reach * Math.cos(angle) };
}

function statusOf(index, tick) {
  const { lat, lon } = positionOf(index);
  const first = index - (index % 50);
  const peers = [1, 2, 3, 4, 5, 6, 7, 8, 42, 43, 49].map((step) => first + ((index + step) % 50));
  return {
    at_ms: START_MS + tick * 2000,
    clients: CLIENTS_PER_NODE,
    sessions: 600,
    subscriptions: 1500,
    // Every node counts 1,000 a second, and `rsu-1` restarts again and again.
    received: index === 1 ? 1e9 - tick : tick * 2000,
    sent: tick * 3000,
    dropped: 0,
    queued: index,
    forward_pending: 3,
    outbox_rows: index % 9,
    uplink_pending: index === 5 ? 137_000 : 0,
    links_up: 49,
    links_down: index === 20 ? 1 : 0,
    links: [...peers, (first + 50) % NODES].map((peer, rank) => ({
      peer: nameOf(peer),
      state: rank === 6 && index === 20 ? 'down' : rank === 6 && index === 120 ? 'relayed' : 'up',
      rtt_ms: 2 + rank * 1.5,
    })),
    vehicles_total: CLIENTS_PER_NODE,
    vehicles: Array.from({ length: 10 }, (_, n) => ({
      client: `car-${index * CLIENTS_PER_NODE + n}`,
      lat: lat + 0.012 * Math.sin(n * 7 + index + tick / 9),
      lon: lon + 0.018 * Math.cos(n * 3 + index),
    })),
    handovers: Array.from({ length: 20 }, (_, n) => ({
      client: `car-${index * CLIENTS_PER_NODE + tick + n}`,
      from: nameOf(peers[6]),
      to: nameOf(index),
      began_at: new Date(START_MS + (tick + n - 20) * 2000 + index).toISOString(),
      served_after_ms: 12,
    })),
    warnings: index === 33 ? [`the disk is nearly full ${HOSTILE}`] : [],
  };
}

function overview(tick, hasPositions, length) {
  const nodes = Array.from({ length }, (_, index) => ({
    node_id: nameOf(index),
    role: index % 50 === 0 ? 'regional' : 'rsu',
    region: Object.keys(CITIES)[Math.floor(index / 50) % 4],
    position: hasPositions ? positionOf(index) : null,
    state: index === 77 ? 'down' : 'alive',
    draining: index === 160,
    error: index === 77 ? 'it is down' : null,
    status:
      index === 77
        ? null
        : { ...statusOf(index, tick), ...(!hasPositions && { vehicles: [], vehicles_total: 0 }) },
  }));
  return { at_ms: START_MS + tick * 2000, node_id: nameOf(0), nodes };
}

function fleetNode(index) {
  const alarms = {
    9: [{ alarm: 'clock', message: `its clock is -5 s from that of ${HOSTILE}` }],
    33: [{ alarm: 'warning', message: statusOf(33, 0).warnings[0] }],
  };
  const status = {
    version: '0.2.0',
    at_ms: START_MS,
    config_hash: index === 12 ? '0badc0de' : '5e1f77a2',
    config_revision: 7,
    config_state: 'applied',
    certificate_expires_at: new Date(START_MS + 80 * 86_400_000).toISOString(),
    cpu_percent: index / 10,
    memory_bytes: 30 * 2 ** 20,
    disk_free_bytes: 2 ** 32,
    alarms: alarms[index] ?? [],
  };
  return {
    node_id: nameOf(index),
    clock_offset_ms: index === 9 ? -5000 : 3,
    ...(index === 77 ? { status: null, error: 'it is down' } : { status, error: null }),
  };
}

function alarmsOf({ node_id, status, error }) {
  const raised = status?.alarms ?? [{ alarm: 'unreachable', message: error }];
  return raised.map((it) => ({ node_id, ...it }));
}

function history() {
  const flat = (value) => Array(180).fill(value);
  return {
    end_ms: START_MS,
    step_ms: 20_000,
    clients: flat(90_000),
    backlog: flat(120_000),
    received: flat(3_000_000),
    sent: flat(5_000_000),
    dropped: flat(0),
  };
}

function clients(query) {
  const [page, limit] = [Number(query.get('page')), Number(query.get('limit'))];
  const all = Array.from({ length: NODES * CLIENTS_PER_NODE }, (_, index) => index).filter(
    (index) => `car-${index}`.includes(query.get('search') ?? ''),
  );
  const items = all.slice((page - 1) * limit, page * limit).map((index) => ({
    client: `car-${index}`,
    node: nameOf(Math.floor(index / CLIENTS_PER_NODE)),
    peer: `192.0.2.${index % 250}:50000`,
    listener: 'quic://0.0.0.0:14567',
    protocol_version: 5,
    connected_at: new Date(START_MS).toISOString(),
  }));
  return {
    items,
    page,
    limit,
    total: all.length,
    unanswered: [{ node_id: 'rsu-77', reason: 'it is down' }],
  };
}

/** Answers a page's requests for the overview, the fleet, the history and the clients. */
export async function imitateLargeMesh(page, { hasPositions = true, size = NODES } = {}) {
  let tick = 0;
  const fleet = Array.from({ length: size }, (_, index) => fleetNode(index));
  const list = (items) => ({ items, total: items.length });
  const answers = { fleet: list(fleet), alarms: list(fleet.flatMap(alarmsOf)), history: history() };
  for (const [path, json] of Object.entries(answers))
    await page.route(`**/api/v1/${path}?*`, (route) => route.fulfill({ json }));
  await page.route('**/api/v1/overview?*', (route) =>
    route.fulfill({ json: overview(++tick, hasPositions, size) }),
  );
  await page.route('**/api/v1/clients?*', (route) =>
    route.fulfill({ json: clients(new URL(route.request().url()).searchParams) }),
  );
}
