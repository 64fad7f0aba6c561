// The hour that the charts show: what the nodes have recorded, continued by the page's own samples.

import { get, scopeOf } from './api.js';

/** @import { Sample } from './mesh.js' */
/** @typedef {Partial<Sample> & { at: number }} Point Nodes record only some of the figures. */

/**
 * @typedef {Record<'clients' | 'backlog' | 'received' | 'sent' | 'dropped', number[]> & {
 *   end_ms: number, step_ms: number,
 * }} Recorded
 */

const SPAN_MS = 60 * 60_000;

/**
 * @param {AbortSignal} signal
 * @param {string | undefined} node The whole mesh without it.
 * @param {(points: Point[]) => void} show
 * @returns {(samples: Sample[]) => void} Adds those that are new.
 */
export function timeline(signal, node, show) {
  /** @type {Point[]} */
  let points = [];

  async function load() {
    /** @type {Recorded | null} Nodes of earlier releases record nothing. */
    const recorded = await get('history', scopeOf(node), signal).catch(() => null);
    if (!recorded) return;
    const now = points[points.length - 1].at;
    const past = pointsOf(recorded, now).filter((it) => it.at < now);
    points = [...past, ...points.filter((it) => it.at > (past.at(-1)?.at ?? 0))];
    show(points);
  }

  return (samples) => {
    const now = samples.at(-1)?.at;
    if (now === undefined) return;
    const isFirst = points.length === 0;
    const kept = points.filter((it) => it.at < now && it.at >= now - SPAN_MS);
    points = [...kept, ...samples.filter((it) => it.at > (kept.at(-1)?.at ?? 0))];
    show(points);
    if (isFirst) load();
  };
}

/**
 * @param {Recorded} recorded
 * @param {number} now By the clock of the node that serves the dashboard.
 * @returns {Point[]}
 */
function pointsOf({ end_ms: theirEnd, step_ms: step, ...series }, now) {
  // Another node's clock may be wrong.
  const end = Math.abs(now - theirEnd) > step ? now - (now % step) : theirEnd;
  const seconds = step / 1000;
  return series.clients.map((clients, index) => ({
    at: end - (series.clients.length - 1 - index) * step,
    clients,
    backlog: series.backlog[index],
    received: series.received[index] / seconds,
    sent: series.sent[index] / seconds,
    dropped: series.dropped[index] / seconds,
  }));
}
