// Draws one frame of the map.

import { millis } from '../format.js';
import { healthOf } from '../mesh.js';
import { ORDINARY, linksInSight, namesOf, rankOf, signsOf } from './crowd.js';
import { between, distance } from './viewport.js';

/** @import { Box, Shelf } from './layout.js' */
/** @import { Palette } from './palette.js' */
/** @import { Frame, NodeMark, Scene, Target } from './scene.js' */
/** @import { Tiles } from './tiles.js' */
/** @import { Point, Viewport } from './viewport.js' */

/** @typedef {Box & { text: string, font: string }} Label */

const LINK_BEND = -0.12;
const HANDOVER_BEND = 0.35;
/** The control point of a curve is at most this far from its chord. */
const BEND_PX_MAX = 110;
const LABEL_CHARS = 18;
/** With more nodes or vehicles in sight, the ordinary ones are plain dots. */
const CROWD = 300;
const FEW_VEHICLES = 20;
const TIMED_LINKS_MAX = 24;

export class Painter {
  /** @type {Box[]} What labels must not cover. */
  #occupied = [];

  /**
   * @param {CanvasRenderingContext2D} pen
   * @param {Viewport} view
   * @param {Palette} palette
   */
  constructor(pen, view, palette) {
    this.pen = pen;
    this.view = view;
    this.palette = palette;
  }

  /**
   * @param {Scene} scene
   * @param {Frame} frame
   * @param {Tiles | null} tiles
   * @param {Target | null} focus
   */
  paint(scene, frame, tiles, focus) {
    const focusedNode = focus?.kind === 'node' ? focus.id : null;
    const rank = (/** @type {NodeMark} */ mark) => rankOf(mark.node, focusedNode);
    const inSight = [...frame.nodes.values()]
      .filter((mark) => this.#isInSight(mark))
      .sort((a, b) => rank(a) - rank(b));
    const { named, areBeneath } = namesOf(inSight, focusedNode);
    this.#occupied = named.map(({ x, y, radius }) => ({
      x: x - radius,
      y: y - radius,
      width: 2 * radius,
      height: 2 * radius,
    }));
    this.#background(scene.isGeographic ? tiles : null);
    this.#areas(frame);
    const times = this.#links(scene, frame, focusedNode);
    if (frame.shelf) this.#shelf(frame.shelf);
    const names = named
      .filter((mark) => mark.hasLabel || mark.node.node_id === focusedNode)
      .map((mark) => this.#placeName(mark));
    this.#vehicles(scene, frame, focus);
    // A label may cover one of many vehicles, but not one of few.
    if (frame.vehicles.length <= FEW_VEHICLES) {
      this.#occupied.push(
        ...frame.vehicles.map(({ x, y }) => ({ x: x - 4, y: y - 4, width: 8, height: 8 })),
      );
    }
    for (const { text, at } of times) {
      this.#write(this.#place(text, [at], '10px'), this.palette.muted);
    }
    const isDot = (/** @type {NodeMark} */ it) => inSight.length > CROWD && rank(it) === ORDINARY;
    this.pen.fillStyle = this.palette['good-mark'];
    for (const mark of inSight.filter(isDot)) this.#dot(mark, 0.8 * mark.radius);
    const warnings = frame.warnings.filter((it) => this.#isInSight(it));
    for (const warning of signsOf(warnings, this.view)) this.#warning(warning);
    for (const handover of frame.handovers) this.#handover(handover);
    if (areBeneath) for (const name of names) this.#write(name, this.palette.text);
    for (const mark of inSight.filter((it) => !isDot(it)).reverse()) {
      this.#node(mark, mark.node.node_id === focusedNode);
    }
    if (!areBeneath) for (const name of names) this.#write(name, this.palette.text);
  }

  /** @param {Point} point */
  #isInSight({ x, y }) {
    return x > -20 && y > -20 && x < this.view.width + 20 && y < this.view.height + 20;
  }

  /** @param {Tiles | null} tiles */
  #background(tiles) {
    const { pen, view, palette } = this;
    pen.fillStyle = palette.map;
    pen.fillRect(0, 0, view.width, view.height);
    if (tiles) {
      tiles.draw(pen, view);
      // A veil in the theme's colour keeps the marks legible on any tiles.
      pen.globalAlpha = document.documentElement.dataset.theme === 'dark' ? 0.75 : 0.35;
      pen.fillRect(0, 0, view.width, view.height);
      pen.globalAlpha = 1;
      return;
    }
    const step = 40 * 2 ** (view.zoom % 1);
    const origin = view.toScreen({ x: 0, y: 0 });
    pen.beginPath();
    for (let x = origin.x % step; x < view.width; x += step)
      pen.rect(Math.round(x), 0, 1, view.height);
    for (let y = origin.y % step; y < view.height; y += step)
      pen.rect(0, Math.round(y), view.width, 1);
    pen.fillStyle = palette['map-grid'];
    pen.fill();
  }

  /**
   * @param {Scene} scene
   * @param {Frame} frame
   * @param {string | null} focusedNode
   * @returns {{ text: string, at: Point }[]} The round trips to write on them.
   */
  #links(scene, frame, focusedNode) {
    const { pen, palette } = this;
    const styles = {
      up: { colour: palette.link, dash: [] },
      relayed: { colour: palette['warn-mark'], dash: [7, 4] },
      down: { colour: palette['bad-mark'], dash: [2, 4] },
    };
    const times = [];
    for (const { link, a, b, isFocused } of linksInSight(scene, frame, this.view, focusedNode)) {
      pen.globalAlpha = focusedNode && !isFocused ? 0.25 : 1;
      pen.lineWidth = isFocused || link.state !== 'up' ? 1.8 : 1.2;
      pen.strokeStyle = styles[link.state].colour;
      pen.setLineDash(styles[link.state].dash);
      const at = this.#arc(a, b, LINK_BEND, 1)(0.5);
      const isTimed = (isFocused || !focusedNode) && distance(a, b) > 60 && this.#isInSight(at);
      if (isTimed && link.rtt_ms !== null) times.push({ text: millis(link.rtt_ms), at });
    }
    pen.globalAlpha = 1;
    pen.setLineDash([]);
    return focusedNode || times.length <= TIMED_LINKS_MAX ? times : [];
  }

  /**
   * Strokes the first `share` of a curve. Curves keep the links of nodes along one road apart.
   * @param {Point} a
   * @param {Point} b
   * @param {number} bend
   * @param {number} share
   * @returns {(share: number) => Point} The points of the curve.
   */
  #arc(a, b, bend, share) {
    const middle = between(a, b, 0.5);
    // A positive bend is upwards, whichever end comes first.
    const capped = Math.min(1, BEND_PX_MAX / Math.abs(bend * distance(a, b)));
    const turn = bend * capped * (b.x < a.x ? -1 : 1);
    const control = { x: middle.x + (b.y - a.y) * turn, y: middle.y - (b.x - a.x) * turn };
    const along = (/** @type {number} */ t) =>
      between(between(a, control, t), between(control, b, t), t);
    const [pull, end] = [between(a, control, share), along(share)];
    this.pen.beginPath();
    this.pen.moveTo(a.x, a.y);
    this.pen.quadraticCurveTo(pull.x, pull.y, end.x, end.y);
    this.pen.stroke();
    return along;
  }

  /**
   * @param {Point} at
   * @param {number} radius
   */
  #circle({ x, y }, radius) {
    this.pen.beginPath();
    this.pen.arc(x, y, radius, 0, 2 * Math.PI);
  }

  /**
   * A tiny dot is a square, which looks alike and is drawn several times faster.
   * @param {Point} at
   * @param {number} radius
   */
  #dot(at, radius) {
    const side = 1.7 * radius;
    if (radius <= 2) return this.pen.fillRect(at.x - side / 2, at.y - side / 2, side, side);
    this.#circle(at, radius);
    this.pen.fill();
  }

  /**
   * @param {Scene} scene
   * @param {Frame} frame
   * @param {Target | null} focus
   */
  #vehicles(scene, frame, focus) {
    const { pen, palette } = this;
    const inSight = frame.vehicles.filter((it) => this.#isInSight(it));
    const isCrowded = inSight.length > CROWD;
    pen.fillStyle = palette.vehicle;
    pen.strokeStyle = palette.map;
    pen.lineWidth = 1;
    pen.globalAlpha = isCrowded ? 0.55 : 1;
    for (const vehicle of inSight) {
      this.#dot(vehicle, isCrowded ? 1.6 : 3.6);
      if (!isCrowded) pen.stroke();
    }
    pen.globalAlpha = 1;
    const picked = focus?.kind === 'vehicle' && inSight.find((it) => it.id === focus.id);
    if (!picked) return;
    pen.strokeStyle = palette.vehicle;
    pen.lineWidth = 2;
    this.#circle(picked, 8);
    pen.stroke();
    const node = frame.nodes.get(scene.vehicles.get(picked.id)?.node ?? '');
    if (node) this.#arc(picked, node, 0, 1);
  }

  /**
   * The areas of all warnings are one shape, so that many do not hide the map.
   * @param {Frame} frame
   */
  #areas({ warnings }) {
    const { pen, palette } = this;
    pen.beginPath();
    for (const { x, y, radius } of warnings) {
      pen.moveTo(x + radius, y);
      pen.arc(x, y, radius, 0, 2 * Math.PI);
    }
    pen.fillStyle = palette['bad-mark'];
    pen.globalAlpha = 0.1;
    pen.fill();
    pen.globalAlpha = 1;
  }

  /** @param {Point} at */
  #warning({ x, y }) {
    const { pen, palette } = this;
    pen.beginPath();
    pen.moveTo(x, y - 9);
    pen.lineTo(x + 8, y + 5);
    pen.lineTo(x - 8, y + 5);
    pen.closePath();
    pen.fillStyle = palette.surface;
    pen.strokeStyle = palette['bad-mark'];
    pen.lineWidth = 2.5;
    pen.fill();
    pen.stroke();
  }

  /** @param {Frame['handovers'][number]} handover */
  #handover({ from, to, progress }) {
    const { pen, palette } = this;
    const travelled = Math.min(1, progress / 0.6);
    const landed = Math.max(0, (progress - 0.6) / 0.4);
    pen.strokeStyle = pen.fillStyle = palette.handover;
    pen.lineWidth = 2.2;
    pen.globalAlpha = 1 - landed;
    const head = this.#arc(from, to, HANDOVER_BEND, travelled)(travelled);
    this.#circle(head, landed ? 10 + 14 * landed : 4);
    if (landed) pen.stroke();
    else pen.fill();
    pen.globalAlpha = 1;
  }

  /** @param {Shelf} shelf */
  #shelf({ x, y, width, height, title }) {
    const { pen, palette } = this;
    pen.beginPath();
    pen.roundRect(x, y, width, height, 8);
    pen.fillStyle = palette.surface;
    pen.strokeStyle = palette.border;
    pen.lineWidth = 1;
    pen.globalAlpha = 0.8;
    pen.fill();
    pen.globalAlpha = 1;
    pen.stroke();
    pen.font = `11px ${palette.font}`;
    pen.textAlign = 'left';
    pen.textBaseline = 'middle';
    pen.fillStyle = palette.muted;
    pen.fillText(title, x + 10, y + 13);
  }

  /**
   * A circle for a roadside unit, a square for a regional node, a diamond for the cloud tier.
   * @param {NodeMark} mark
   * @param {boolean} isFocused
   */
  #node(mark, isFocused) {
    const { pen, palette } = this;
    const { x, y, radius, node } = mark;
    const { tone } = healthOf(node);
    const colour =
      tone === 'good' || tone === 'warn' || tone === 'bad'
        ? palette[`${tone}-mark`]
        : palette.muted;
    pen.save();
    pen.translate(x, y);
    pen.fillStyle = colour;
    if (isFocused || tone === 'bad' || radius >= 8) {
      pen.globalAlpha = isFocused ? 0.35 : 0.16;
      this.#circle({ x: 0, y: 0 }, radius + 7);
      pen.fill();
      pen.globalAlpha = 1;
    }
    if (node.role === 'cloud') pen.rotate(Math.PI / 4);
    const half = node.role === 'rsu' ? radius : radius * 0.9;
    pen.beginPath();
    pen.roundRect(-half, -half, 2 * half, 2 * half, node.role === 'rsu' ? half : half / 3);
    // A node that is gone is hollow, so that colour is not the only sign.
    const isGone = node.state === 'down' || node.state === 'left';
    pen.fillStyle = isGone ? palette.surface : colour;
    pen.strokeStyle = isGone ? colour : palette.surface;
    pen.lineWidth = Math.min(2, radius / 3);
    pen.fill();
    pen.stroke();
    pen.restore();
  }

  /** @param {NodeMark} mark */
  #placeName({ x, y, radius, node: { node_id: id } }) {
    const text = id.length > LABEL_CHARS ? `…${id.slice(1 - LABEL_CHARS)}` : id;
    return this.#place(
      text,
      [
        { x, y: y + radius + 13 },
        { x, y: y - radius - 13 },
      ],
      '600 11px',
    );
  }

  /**
   * Reserves the first of `spots` that is free.
   * @param {string} text
   * @param {Point[]} spots
   * @param {string} size
   * @returns {Label | undefined}
   */
  #place(text, spots, size) {
    const font = (this.pen.font = `${size} ${this.palette.font}`);
    const width = this.pen.measureText(text).width + 8;
    const label = spots
      .map(({ x, y }) => ({ x: x - width / 2, y: y - 8, width, height: 16, text, font }))
      .find((it) => !this.#occupied.some((other) => overlap(it, other)));
    if (label) this.#occupied.push(label);
    return label;
  }

  /**
   * @param {Label | undefined} label
   * @param {string} colour
   */
  #write(label, colour) {
    if (!label) return;
    const { pen, palette } = this;
    pen.beginPath();
    pen.roundRect(label.x, label.y, label.width, label.height, 4);
    pen.fillStyle = palette.map;
    pen.globalAlpha = 0.85;
    pen.fill();
    pen.globalAlpha = 1;
    pen.font = label.font;
    pen.textAlign = 'center';
    pen.textBaseline = 'middle';
    pen.fillStyle = colour;
    pen.fillText(label.text, label.x + label.width / 2, label.y + 8.5);
  }
}

/**
 * @param {Box} a
 * @param {Box} b
 */
function overlap(a, b) {
  return a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;
}
