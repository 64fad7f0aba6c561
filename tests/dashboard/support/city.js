// An imitation of the API of a city: 2,000 leaves along its roads, and two regional nodes.

const UNITS = 2000;
const ROADS = 20;
const HUBS = ['regional-1', 'regional-2'];
const START_MS = Date.UTC(2026, 0, 1, 12);
/** How long a node serves the same overview of so many members. */
const FRESH_MS = 31_000;

const INDEXES = Array.from({ length: UNITS }, (_, index) => index);
const nameOf = (index) => `rsu-${index}`;
const isDown = (index) => (index * 37) % 101 < 3;
export const DOWN = INDEXES.filter(isDown).map(nameOf);

/** Winding roads of 20 km, half of them from west to east, and closer together near the centre. */
function positionOf(index) {
  const road = Math.floor(index / (UNITS / ROADS));
  const along = ((index * ROADS) % UNITS) / (UNITS / 20) - 10;
  const offset = ((road >> 1) - 4.5) / 4.5;
  const across = 4 * offset + 5 * offset ** 3 + 0.6 * Math.sin(along / 2 + road);
  const [east, north] = road % 2 ? [along, across] : [across, along];
  return { lat: 48.14 + north / 111.2, lon: 11.57 + east / 74.2 };
}

function statusOf(at, links, more) {
  const down = links.filter((it) => it.state === 'down').length;
  return {
    at_ms: at,
    clients: 10,
    sessions: 12,
    subscriptions: 50,
    received: (at - START_MS) / 100,
    sent: (at - START_MS) / 50,
    dropped: 0,
    queued: 0,
    forward_pending: 0,
    outbox_rows: 0,
    uplink_pending: 0,
    links_up: links.length - down,
    links_down: down,
    links: links.toSorted((a, b) => (a.rtt_ms ?? -1) - (b.rtt_ms ?? -1)).slice(0, 12),
    vehicles_total: 0,
    vehicles: [],
    handovers: [],
    warnings: [],
    ...more,
  };
}

function linkTo(index, rtt_ms) {
  const peer = nameOf(index);
  return isDown(index) ? { peer, state: 'down', rtt_ms: null } : { peer, state: 'up', rtt_ms };
}

function unit(index, at) {
  const position = positionOf(index);
  const node = { node_id: nameOf(index), role: 'rsu', region: 'city', position, draining: false };
  if (isDown(index)) return { ...node, state: 'down', error: 'it is down', status: null };
  const neighbours = [-4, -3, -2, -1, 1, 2, 3, 4]
    .map((step) => index + step)
    .filter((it) => Math.floor((it * ROADS) / UNITS) === Math.floor((index * ROADS) / UNITS));
  const links = [
    ...HUBS.map((peer) => ({ peer, state: 'up', rtt_ms: 40 })),
    ...neighbours.map((it) => linkTo(it, 3)),
  ];
  const client = `car-${index}`;
  const began_at = new Date(at - index).toISOString();
  const status = statusOf(at, links, {
    vehicles_total: 10,
    vehicles: [{ client, lat: position.lat + 0.0005, lon: position.lon + 0.0005 }],
    handovers: [
      { client, from: nameOf(neighbours[0]), to: node.node_id, began_at, served_after_ms: 12 },
    ],
    warnings: index % 250 === 7 ? ['storage: the disk is nearly full'] : [],
  });
  return { ...node, state: 'alive', error: null, status };
}

function hub(node_id, index, at) {
  const links = INDEXES.map((it) => linkTo(it, 40));
  links.push({ peer: HUBS[1 - index], state: 'up', rtt_ms: 1 });
  return {
    node_id,
    role: 'regional',
    region: 'city',
    position: { lat: 48.125 + 0.04 * index, lon: 11.53 + 0.07 * index },
    state: 'alive',
    draining: false,
    error: null,
    status: statusOf(at, links),
  };
}

/** The answer to a request, `elapsed` milliseconds after the start, if the city imitates its path. */
export function cityAnswer({ pathname, searchParams }, elapsed = 0) {
  const at = START_MS + elapsed - (elapsed % FRESH_MS);
  const nodes = () => [
    ...HUBS.map((name, index) => hub(name, index, at)),
    ...INDEXES.map((index) => unit(index, at)),
  ];
  function pageOf(all) {
    const page = Number(searchParams.get('page') ?? 1);
    const limit = Math.min(1000, Number(searchParams.get('limit') ?? 100));
    return { items: all.slice((page - 1) * limit, page * limit), page, limit, total: all.length };
  }
  const answers = {
    overview: () => ({ at_ms: at, node_id: HUBS[0], nodes: nodes() }),
    alarms: () =>
      pageOf(DOWN.map((node_id) => ({ node_id, alarm: 'unreachable', message: 'it is down' }))),
    fleet: () =>
      pageOf(
        nodes().map(({ node_id, error, status }) => ({
          node_id,
          error,
          clock_offset_ms: 3,
          status: status && {
            version: '0.2.0',
            at_ms: at,
            config_hash: '5e1f77a2',
            config_revision: 7,
            config_state: 'applied',
            cpu_percent: 2,
            memory_bytes: 30 * 2 ** 20,
            disk_free_bytes: 2 ** 32,
            alarms: [],
          },
        })),
      ),
    members: () =>
      pageOf(
        nodes().map(({ node_id, state }) => ({
          node_id,
          state,
          is_self: node_id === HUBS[0],
          linked: state === 'alive',
          links: [],
          via: {},
          forward_pending: node_id === DOWN.at(-1) ? 5 : 0,
        })),
      ),
  };
  return answers[pathname.replace('/api/v1/', '')]?.();
}

/** Answers a page's requests for the overview, the alarms, the fleet and the members. */
export function imitateCity(page) {
  return page.route(/\/api\/v1\/(overview|alarms|fleet|members)\?/, (route) =>
    route.fulfill({ json: cityAnswer(new URL(route.request().url())) }),
  );
}
