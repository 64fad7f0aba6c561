// Map tiles from the server that `admin.map_tiles` names.

import { TILE_PX } from './viewport.js';

/** @import { Viewport } from './viewport.js' */

const LEVEL_MAX = 19;
const CACHED_MAX = 256;
/** How many coarser levels may stand in for a tile that has not arrived. */
const FALLBACK_LEVELS = 4;

export class Tiles {
  /** @type {Map<string, HTMLImageElement>} Least recently used first. */
  #images = new Map();
  #template;
  #onLoad;

  /**
   * @param {string} template A URL with `{z}`, `{x}` and `{y}`.
   * @param {() => void} onLoad
   */
  constructor(template, onLoad) {
    this.#template = template;
    this.#onLoad = onLoad;
  }

  /**
   * @param {CanvasRenderingContext2D} pen
   * @param {Viewport} view
   */
  draw(pen, view) {
    const level = Math.min(LEVEL_MAX, Math.round(view.zoom));
    const side = 2 ** level;
    const index = (/** @type {number} */ at) =>
      Math.max(0, Math.min(side - 1, Math.floor(at * side)));
    const first = view.toWorld({ x: 0, y: 0 });
    const last = view.toWorld({ x: view.width, y: view.height });
    for (let x = index(first.x); x <= index(last.x); x++) {
      for (let y = index(first.y); y <= index(last.y); y++) {
        const from = view.toScreen({ x: x / side, y: y / side });
        const to = view.toScreen({ x: (x + 1) / side, y: (y + 1) / side });
        const [left, top] = [Math.round(from.x), Math.round(from.y)];
        const found = this.#best(level, x, y);
        if (!found) continue;
        const { image, parts } = found;
        const size = (image.naturalWidth || TILE_PX) / parts;
        pen.drawImage(
          image,
          (x % parts) * size,
          (y % parts) * size,
          size,
          size,
          left,
          top,
          Math.round(to.x) - left,
          Math.round(to.y) - top,
        );
      }
    }
  }

  /**
   * Requests a tile, and gives it or the nearest coarser one that is loaded.
   * @param {number} level
   * @param {number} x
   * @param {number} y
   */
  #best(level, x, y) {
    for (let up = 0; up <= Math.min(level, FALLBACK_LEVELS); up++) {
      const url = this.#template
        .replaceAll('{z}', String(level - up))
        .replaceAll('{x}', String(x >> up))
        .replaceAll('{y}', String(y >> up));
      const image = up === 0 ? this.#request(url) : this.#images.get(url);
      if (image?.complete && image.naturalWidth) return { image, parts: 2 ** up };
    }
    return null;
  }

  /** @param {string} url */
  #request(url) {
    const image =
      this.#images.get(url) ?? Object.assign(new Image(), { onload: this.#onLoad, src: url });
    this.#images.delete(url);
    this.#images.set(url, image);
    if (this.#images.size > CACHED_MAX) this.#images.delete([...this.#images.keys()][0]);
    return image;
  }
}
