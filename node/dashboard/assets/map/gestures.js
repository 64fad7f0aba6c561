// Pans and zooms the map by mouse, touch and keyboard.

import { between, distance } from './viewport.js';

/** @import { Point, Viewport } from './viewport.js' */

/**
 * @typedef {object} Handlers
 * @property {() => void} moved The viewport was changed.
 * @property {() => void} fit
 * @property {(at: Point | null) => void} hover
 * @property {(at: Point | null) => void} pick
 */

const KEY_PAN_PX = 80;
/** A press that moves less than this is a click. */
const CLICK_PX = 5;

/**
 * @param {HTMLCanvasElement} canvas
 * @param {Viewport} view
 * @param {Handlers} on
 */
export function listenForGestures(canvas, view, on) {
  /** @type {Map<number, Point>} */
  const pointers = new Map();
  let travelled = 0;
  const pointOf = (/** @type {MouseEvent} */ event) => ({ x: event.offsetX, y: event.offsetY });

  canvas.addEventListener('pointerdown', (event) => {
    if (event.button !== 0) return;
    canvas.setPointerCapture(event.pointerId);
    travelled = pointers.size > 0 ? Infinity : 0;
    pointers.set(event.pointerId, pointOf(event));
  });

  canvas.addEventListener('pointermove', (event) => {
    const [from, to] = [pointers.get(event.pointerId), pointOf(event)];
    if (!from) return on.hover(to);
    const other = [...pointers.values()].find((it) => it !== from);
    pointers.set(event.pointerId, to);
    travelled += distance(from, to);
    if (travelled < CLICK_PX) return;
    view.pan((to.x - from.x) / pointers.size, (to.y - from.y) / pointers.size);
    if (other) {
      const spread = Math.max(1, distance(to, other)) / Math.max(1, distance(from, other));
      view.zoomBy(Math.log2(spread), between(to, other, 0.5));
    }
    on.moved();
  });

  canvas.addEventListener('pointerup', (event) => {
    if (pointers.delete(event.pointerId) && travelled < CLICK_PX) on.pick(pointOf(event));
  });
  canvas.addEventListener('pointercancel', (event) => pointers.delete(event.pointerId));
  canvas.addEventListener('pointerleave', () => on.hover(null));

  canvas.addEventListener('dblclick', (event) => {
    view.zoomBy(1, pointOf(event));
    on.moved();
  });

  canvas.addEventListener(
    'wheel',
    (event) => {
      // Until the map is clicked, the wheel scrolls the page past it.
      if (document.activeElement !== canvas && !event.ctrlKey && !event.metaKey) return;
      event.preventDefault();
      const pixels = event.deltaY * (event.deltaMode === WheelEvent.DOM_DELTA_PIXEL ? 1 : 30);
      view.zoomBy(Math.max(-1, Math.min(1, -pixels / 200)), pointOf(event));
      on.moved();
    },
    { passive: false },
  );

  /** @type {Record<string, (() => void) | undefined>} */
  const moves = {
    ArrowLeft: () => view.pan(KEY_PAN_PX, 0),
    ArrowRight: () => view.pan(-KEY_PAN_PX, 0),
    ArrowUp: () => view.pan(0, KEY_PAN_PX),
    ArrowDown: () => view.pan(0, -KEY_PAN_PX),
    '+': () => view.zoomBy(1),
    '=': () => view.zoomBy(1),
    '-': () => view.zoomBy(-1),
  };
  canvas.addEventListener('keydown', (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.key === '0') on.fit();
    if (event.key === 'Escape') on.pick(null);
    const move = moves[event.key];
    if (!move) return;
    event.preventDefault();
    move();
    on.moved();
  });
}
