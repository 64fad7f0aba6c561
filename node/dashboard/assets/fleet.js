// The status and the alarms of all nodes. Each request asks every node, so polls are rare.

import { getAll } from './api.js';
import { problemsOf } from './mesh.js';
import { isLargeMesh, onAskAll, paced } from './pace.js';
import { poll } from './poll.js';
import { errorSlot } from './ui/widgets.js';

/** @import { Alarm, FleetNode, NodeAlarm } from './fleet-types.js' */
/** @import { MeshNode } from './types.js' */

const POLL_MS = 10_000;

/** @type {Map<string, { at: number, items: unknown[] }>} In a large mesh, pages share answers. */
const answers = new Map();

/**
 * Calls `show` after every poll, and returns the place where errors appear.
 * @param {AbortSignal} signal
 * @param {(fleet: Map<string, FleetNode>) => void} show
 */
export function watchFleet(signal, show) {
  return watch(signal, 'fleet', (/** @type {FleetNode[]} */ nodes) =>
    show(new Map(nodes.map((it) => [it.node_id, it]))),
  );
}

/**
 * Like `watchFleet`, for the alarms alone.
 * @param {AbortSignal} signal
 * @param {(alarms: NodeAlarm[]) => void} show
 */
export function watchAlarms(signal, show) {
  return watch(signal, 'alarms', show);
}

/**
 * The members, and after them the units that the mesh owns and misses.
 * @param {MeshNode[]} members
 * @param {Map<string, FleetNode> | undefined} fleet
 */
export function withMissing(members, fleet) {
  const known = new Set(members.map((it) => it.node_id));
  const missing = [...(fleet?.values() ?? [])].filter(
    (it) => !known.has(it.node_id) && (it.unit?.state === 'down' || it.unit?.state === 'enrolled'),
  );
  return [...members, ...missing.map(missingNode)];
}

/**
 * What stands for a unit that is no member.
 * @param {Pick<FleetNode, 'node_id' | 'error'> & Partial<FleetNode>} unit
 * @returns {MeshNode}
 */
export function missingNode({ node_id, role = null, region = null, error }) {
  const unknown = { position: null, draining: false, status: null };
  return { node_id, role, region, error, state: 'down', isMissing: true, ...unknown };
}

/**
 * @param {FleetNode | undefined} node
 * @returns {Alarm[]}
 */
export function alarmsOf(node) {
  if (node?.error) return [{ alarm: 'unreachable', message: node.error }];
  return node?.status?.alarms ?? [];
}

/**
 * A node's alarms and its other problems, one line each and none twice.
 * @param {MeshNode} node
 * @param {Set<string>} absent
 * @param {Alarm[]} alarms
 */
export function troublesOf(node, absent, alarms) {
  const told = alarms.filter((it) => it.alarm !== 'unreachable' || node.state === 'alive');
  return [
    ...told.map((it) => `${it.alarm}: ${it.message}`),
    ...problemsOf(node, absent).filter((line) => !told.some((it) => line.endsWith(it.message))),
  ];
}

/**
 * @template T
 * @param {AbortSignal} signal
 * @param {string} path
 * @param {(items: T[]) => void} show
 */
function watch(signal, path, show) {
  const errors = errorSlot(signal);

  async function load() {
    let answer = answers.get(path);
    if (!answer || !isLargeMesh() || Math.abs(Date.now() - answer.at) >= paced(POLL_MS)) {
      answer = { items: await getAll(path, signal), at: Date.now() };
      answers.set(path, answer);
    }
    show(/** @type {T[]} */ (answer.items));
  }

  const reload = poll(signal, POLL_MS, () => errors.attempt(load));
  onAskAll(signal, () => {
    answers.clear();
    reload();
  });
  return errors.element;
}
