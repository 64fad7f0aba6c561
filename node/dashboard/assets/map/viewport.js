// Web Mercator, and the part of the world that the map shows.

/** @import { LatLon } from '../types.js' */
/** @typedef {{ x: number, y: number }} Point On the screen in pixels, or in the world from 0 to 1. */

export const TILE_PX = 256;
const ZOOM_MIN = 0;
const ZOOM_MAX = 20;
const FIT_ZOOM_MAX = 17;
const LAT_MAX = 85.0511;
const EQUATOR_M = 40_075_017;

/**
 * @param {LatLon} position
 * @returns {Point}
 */
export function project({ lat, lon }) {
  const radians = (Math.max(-LAT_MAX, Math.min(LAT_MAX, lat)) * Math.PI) / 180;
  return { x: lon / 360 + 0.5, y: 0.5 - Math.asinh(Math.tan(radians)) / (2 * Math.PI) };
}

/**
 * @param {Point} a
 * @param {Point} b
 */
export function distance(a, b) {
  return Math.hypot(a.x - b.x, a.y - b.y);
}

/**
 * @param {Point} a
 * @param {Point} b
 * @param {number} share From 0 at `a` to 1 at `b`.
 */
export function between(a, b, share) {
  return { x: a.x + (b.x - a.x) * share, y: a.y + (b.y - a.y) * share };
}

/**
 * The top left and bottom right corners of the box around `points`.
 * @param {Point[]} points
 */
export function boundsOf(points) {
  const [xs, ys] = [points.map((it) => it.x), points.map((it) => it.y)];
  return [Math.min, Math.max].map((pick) => ({ x: pick(...xs), y: pick(...ys) }));
}

export class Viewport {
  center = { x: 0.5, y: 0.5 };
  zoom = 1;
  width = 0;
  height = 0;

  /** The width of the world in pixels. */
  get scale() {
    return TILE_PX * 2 ** this.zoom;
  }

  get metresPerPixel() {
    return EQUATOR_M / Math.cosh((0.5 - this.center.y) * 2 * Math.PI) / this.scale;
  }

  /** @param {Point} world */
  toScreen({ x, y }) {
    const { center, scale } = this;
    return {
      x: (x - center.x) * scale + this.width / 2,
      y: (y - center.y) * scale + this.height / 2,
    };
  }

  /** @param {Point} screen */
  toWorld({ x, y }) {
    const { center, scale } = this;
    return {
      x: (x - this.width / 2) / scale + center.x,
      y: (y - this.height / 2) / scale + center.y,
    };
  }

  /**
   * Moves the picture by this many pixels.
   * @param {number} dx
   * @param {number} dy
   */
  pan(dx, dy) {
    const clamp = (/** @type {number} */ value) => Math.max(0, Math.min(1, value));
    const { center, scale } = this;
    this.center = { x: clamp(center.x - dx / scale), y: clamp(center.y - dy / scale) };
  }

  /**
   * @param {number} steps
   * @param {Point} [anchor] The point of the screen that stays where it is.
   */
  zoomBy(steps, anchor = { x: this.width / 2, y: this.height / 2 }) {
    const held = this.toWorld(anchor);
    this.zoom = Math.max(ZOOM_MIN, Math.min(ZOOM_MAX, this.zoom + steps));
    const moved = this.toScreen(held);
    this.pan(anchor.x - moved.x, anchor.y - moved.y);
  }

  /**
   * Shows all of `points`, below the `reserved` pixels at the top.
   * @param {Point[]} points
   * @param {number} reserved
   */
  fit(points, reserved) {
    if (points.length === 0) return;
    const [low, high] = boundsOf(points);
    const scale = Math.min(
      Math.max(40, this.width - 120) / (high.x - low.x),
      Math.max(40, this.height - reserved - 70) / (high.y - low.y),
    );
    this.zoom = Math.max(ZOOM_MIN, Math.min(FIT_ZOOM_MAX, Math.log2(scale / TILE_PX)));
    this.center = between(low, high, 0.5);
    this.pan(0, reserved / 2 - 8);
  }
}
