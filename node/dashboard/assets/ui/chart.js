// Line charts of the last hour.

import { fill, h, patch, svg } from '../dom.js';
import { clock, compact, count, rate } from '../format.js';
import { liveInterval } from '../mesh.js';
import { timeline } from '../timeline.js';
import { card } from './widgets.js';

/** @import { Point } from '../timeline.js' */
/** @typedef {{ key: keyof Point, label: string, tone: string }} Series */

const HEIGHT = 124;
const MARGIN = { left: 40, right: 4, top: 8, bottom: 20 };
const SPAN_MIN_MS = 30_000;
/** Samples further apart are not joined: the tab was hidden, or the node did not answer. */
const GAP_MS = 35_000;

/**
 * The charts of a node or of the mesh.
 * @param {AbortSignal} signal
 * @param {string} [node]
 */
export function trafficCharts(signal, node) {
  const charts = [
    chart(signal, 'Messages per second', rate, [
      { key: 'received', label: 'In', tone: 'first' },
      { key: 'sent', label: 'Out', tone: 'second' },
      { key: 'dropped', label: 'Dropped', tone: 'loss' },
    ]),
    chart(signal, 'Backlog', count, [
      { key: 'backlog', label: 'All', tone: 'first' },
      { key: 'queued', label: 'Queued', tone: 'fifth' },
      { key: 'forward_pending', label: 'To forward', tone: 'second' },
      { key: 'uplink_pending', label: 'To cloud', tone: 'fourth' },
      { key: 'outbox_rows', label: 'Outbox', tone: 'third' },
    ]),
    chart(signal, 'Clients and sessions', count, [
      { key: 'clients', label: 'Connected', tone: 'first' },
      { key: 'sessions', label: 'Sessions', tone: 'second' },
    ]),
  ];
  return {
    element: h(
      'div',
      { class: 'charts' },
      charts.map((it) => it.element),
    ),
    show: timeline(signal, node, (points) => charts.forEach((it) => it.show(points))),
  };
}

/**
 * @param {AbortSignal} signal
 * @param {string} title
 * @param {(value: number | undefined) => string} format
 * @param {Series[]} series
 */
function chart(signal, title, format, series) {
  // The legend has the numbers, so the drawing is hidden from screen readers.
  const plot = svg('svg', { height: HEIGHT, 'aria-hidden': 'true' });
  const legend = h('div', { class: 'legend' });
  const when = h('small', { class: 'muted' });
  const body = h('div', { class: 'chart' }, legend, plot);
  /** @type {Point[]} */
  let samples = [];
  /** @type {number | null} */
  let pointerX = null;

  function draw() {
    const last = samples.at(-1);
    const right = plot.clientWidth - MARGIN.right;
    if (!last || right <= MARGIN.left) return;
    const span = Math.max(SPAN_MIN_MS, last.at - samples[0].at);
    const top = roundUp(
      Math.max(...samples.flatMap((it) => series.map(({ key }) => it[key] ?? 0))),
    );
    const floor = HEIGHT - MARGIN.bottom;
    const x = (/** @type {number} */ at) => right - ((last.at - at) / span) * (right - MARGIN.left);
    const y = (/** @type {number} */ value) => floor - (value / top) * (floor - MARGIN.top);
    const away = (/** @type {Point} */ it) => Math.abs(x(it.at) - (pointerX ?? right));
    const picked = samples.reduce((best, it) => (away(it) < away(best) ? it : best));

    const levels = [0, top / 2, top].flatMap((value) => [
      svg('line', { x1: MARGIN.left, x2: right, y1: y(value), y2: y(value) }),
      svg('text', { x: MARGIN.left - 8, y: y(value) + 4, 'text-anchor': 'end' }, compact(value)),
    ]);
    const times = ['end', 'middle', 'start'].map((anchor, index) => {
      const at = last.at - (span * index) / 2;
      return svg('text', { x: x(at), y: HEIGHT - 3, 'text-anchor': anchor }, clock(at));
    });
    const lines = series.toReversed().map(({ key, tone }) => {
      const shapes = runsOf(samples, key).flatMap((run) => {
        const line = `M${run.map((it) => `${x(it.at)},${y(it[key] ?? 0)}`).join('L')}`;
        const area = `${line}V${floor}H${x(run[0].at)}Z`;
        return [svg('path', { class: 'area', d: area }), svg('path', { class: 'line', d: line })];
      });
      const value = picked[key];
      const dot = value !== undefined && svg('circle', { cx: x(picked.at), cy: y(value), r: 2.5 });
      return svg('g', { class: tone }, shapes, dot);
    });
    const cursor =
      pointerX !== null &&
      svg('line', { x1: x(picked.at), x2: x(picked.at), y1: MARGIN.top, y2: floor });
    fill(plot, levels, times, cursor, lines);
    patch(when, pointerX !== null && clock(picked.at));
    patch(
      legend,
      series.map(({ key, label, tone }) =>
        h('span', {}, h('i', { class: tone }), `${label} `, h('b', {}, format(picked[key]))),
      ),
    );
  }

  plot.addEventListener('pointermove', (event) => {
    pointerX = event.clientX - plot.getBoundingClientRect().left;
    draw();
  });
  plot.addEventListener('pointerleave', () => {
    pointerX = null;
    draw();
  });
  const resizes = new ResizeObserver(() => requestAnimationFrame(draw));
  resizes.observe(body);
  signal.addEventListener('abort', () => resizes.disconnect());

  /** @param {Point[]} history */
  function show(history) {
    samples = history;
    draw();
  }

  return { element: card(title, body, when), show };
}

/**
 * The stretches of samples that have a value and follow each other closely.
 * @param {Point[]} samples
 * @param {keyof Point} key
 */
function runsOf(samples, key) {
  /** @type {Point[][]} */
  const runs = [];
  const gap = Math.max(GAP_MS, 3 * liveInterval());
  for (const sample of samples.filter((it) => it[key] !== undefined)) {
    const run = runs.at(-1);
    if (run && sample.at - run[run.length - 1].at <= gap) run.push(sample);
    else runs.push([sample]);
  }
  return runs;
}

/**
 * The top of an axis: a round number whose half is whole.
 * @param {number} value
 */
function roundUp(value) {
  const wanted = Math.max(2, value * 1.05);
  const unit = 10 ** Math.floor(Math.log10(wanted));
  const steps = unit === 1 ? [2, 4, 6, 8] : [1.2, 1.6, 2, 3, 4, 5, 6, 8];
  return unit * (steps.find((step) => step * unit >= wanted) ?? 10);
}
