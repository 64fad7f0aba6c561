// What the map puts first, and what it leaves out, where there is no room for everything.

import { healthOf } from '../mesh.js';
import { distance } from './viewport.js';

/** @import { MeshNode } from '../types.js' */
/** @import { Frame, NodeMark, Scene } from './scene.js' */
/** @import { Point, Viewport } from './viewport.js' */

export const ORDINARY = 4;
/** With more nodes in sight, only those that are large, unwell or picked are named. */
export const NAMED_NODES_MAX = 40;
/** With more links in sight, those that are up are drawn for the picked node only. */
const LINKS_MAX = 400;
/** With more warnings in sight, those that would cover each other share a sign. */
const SIGNS_MAX = 50;
const SIGN_CELL_PX = 40;

/**
 * Lower ranks are drawn on top, and named first.
 * @param {MeshNode} node
 * @param {string | null} [focusedNode]
 */
export function rankOf(node, focusedNode) {
  if (node.node_id === focusedNode) return 0;
  const { tone } = healthOf(node);
  if (tone !== 'good') return tone === 'bad' ? 1 : 2;
  return node.role === 'rsu' ? ORDINARY : 3;
}

/**
 * The nodes to name. Where even the unwell are too many, names go beneath the marks and hide none.
 * @param {NodeMark[]} inSight
 * @param {string | null} focusedNode
 */
export function namesOf(inSight, focusedNode) {
  if (inSight.length <= NAMED_NODES_MAX) return { named: inSight, areBeneath: false };
  const notable = inSight.filter((it) => rankOf(it.node, focusedNode) < ORDINARY);
  if (notable.length <= NAMED_NODES_MAX) return { named: notable, areBeneath: false };
  const named = notable.filter(({ node }) => node.role !== 'rsu' || node.node_id === focusedNode);
  return { named, areBeneath: true };
}

/**
 * The links to draw, with their ends.
 * @param {Scene} scene
 * @param {Frame} frame
 * @param {Viewport} view
 * @param {string | null} focusedNode
 */
export function linksInSight(scene, frame, { width, height }, focusedNode) {
  const showsAll = focusedNode !== null && !scene.busyNodes.has(focusedNode);
  const links = [];
  for (const link of scene.mesh.links) {
    const isFocused = link.a === focusedNode || link.b === focusedNode;
    if (!(isFocused && showsAll) && !scene.mainLinks.has(link)) continue;
    const [a, b] = [frame.nodes.get(link.a), frame.nodes.get(link.b)];
    if (!a || !b) continue;
    const length = distance(a, b);
    // A curve strays from its chord by less than this.
    const margin = length / 10;
    const isOutside =
      Math.max(a.x, b.x) < -margin ||
      Math.max(a.y, b.y) < -margin ||
      Math.min(a.x, b.x) > width + margin ||
      Math.min(a.y, b.y) > height + margin;
    if (!isOutside && length > a.radius + b.radius) links.push({ link, a, b, isFocused });
  }
  if (links.length <= LINKS_MAX) return links;
  const faulty = links.filter((it) => !it.isFocused && it.link.state !== 'up');
  return [...links.filter((it) => it.isFocused), ...faulty].slice(0, LINKS_MAX);
}

/**
 * The warnings that get a sign.
 * @param {Point[]} inSight
 * @param {Viewport} view
 */
export function signsOf(inSight, view) {
  if (inSight.length <= SIGNS_MAX) return inSight;
  // The cells are fixed to the world, so that a pan keeps the same signs.
  const origin = view.toScreen({ x: 0, y: 0 });
  const cellOf = (/** @type {Point} */ { x, y }) =>
    [x - origin.x, y - origin.y].map((it) => Math.floor(it / SIGN_CELL_PX)).join();
  return [...new Map(inSight.map((it) => [cellOf(it), it])).values()];
}
