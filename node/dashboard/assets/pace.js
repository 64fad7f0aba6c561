// Slows down what makes the node ask all others, as the mesh grows: units pay for their traffic.

import { poll } from './poll.js';

/** For each so many nodes, an interval is taken once. */
const NODES_PER_INTERVAL = 100;

const requests = new EventTarget();
let stretch = 1;

/** @param {number} nodes */
export function setMeshSize(nodes) {
  stretch = Math.max(1, Math.floor(nodes / NODES_PER_INTERVAL));
}

export function isLargeMesh() {
  return stretch > 1;
}

/**
 * What an interval of a small mesh is in this one.
 * @param {number} ms
 */
export function paced(ms) {
  return ms * stretch;
}

/** Runs the slowed polls of the open page at once. */
export function askAllNow() {
  requests.dispatchEvent(new Event('ask'));
}

/**
 * @param {AbortSignal} signal
 * @param {() => void} listener Called by `askAllNow`.
 */
export function onAskAll(signal, listener) {
  requests.addEventListener('ask', listener, { signal });
}

/**
 * Like `poll`, for a task that makes the node ask all others.
 * @param {AbortSignal} signal
 * @param {number} ms The interval in a small mesh.
 * @param {() => Promise<void>} task
 * @param {() => boolean} [asksAll] Whether it does so at present.
 */
export function pacedPoll(signal, ms, task, asksAll = () => true) {
  const run = poll(signal, () => (asksAll() ? paced(ms) : ms), task);
  onAskAll(signal, run);
  return run;
}
