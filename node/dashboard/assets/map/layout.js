// Places for nodes that have no position.

import { count } from '../format.js';
import { rankOf } from './crowd.js';

/** @import { MeshNode } from '../types.js' */
/** @import { Point } from './viewport.js' */
/** @typedef {{ x: number, y: number, width: number, height: number }} Box */
/** @typedef {Box & { title: string }} Shelf */

/** The distance of neighbours in a diagram: about 100 pixels at the closest zoom that a fit takes. */
const STEP = 3e-6;
const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));
const RING_NODES_MAX = 16;
const SHELF_ROWS_MAX = 5;

/**
 * A diagram, for a mesh in which nothing has a position: one cluster for each region, with its
 * regional nodes in the middle, and the cloud tier above.
 * @param {MeshNode[]} nodes
 * @returns {Map<string, Point>} Points in the world.
 */
export function diagram(nodes) {
  const clouds = nodes.filter((node) => node.role === 'cloud');
  const regions = Map.groupBy(
    nodes.filter((node) => node.role !== 'cloud'),
    (node) => node.region,
  );
  const clusters = [...regions.values()].map(cluster);
  const reach = Math.max(0, ...clusters.flat().map((it) => Math.hypot(it.x, it.y)));
  const cell = 2 * reach + 2;
  const columns = Math.min(clusters.length, Math.ceil(Math.sqrt(clusters.length * 3)));
  /** @type {Map<string, Point>} */
  const places = new Map();
  /** @type {(id: string, x: number, y: number) => unknown} */
  const place = (id, x, y) => places.set(id, { x: 0.5 + x * STEP, y: 0.5 + y * STEP });

  clusters.forEach((members, index) => {
    const left = ((index % columns) - (columns - 1) / 2) * cell;
    const top = Math.floor(index / columns) * cell;
    for (const { id, x, y } of members) place(id, left + x, top + y);
  });
  const ceiling = Math.min(0, ...clusters.flat().map((it) => it.y)) - 1.2;
  clouds.forEach((node, index) =>
    place(node.node_id, (index - (clouds.length - 1) / 2) * 2, ceiling),
  );
  return places;
}

/**
 * Few roadside units form a ring around the regional nodes, and many a spiral.
 * @param {MeshNode[]} nodes Regional nodes first.
 */
function cluster(nodes) {
  /** @type {(node: MeshNode, radius: number, angle: number) => Point & { id: string }} */
  const polar = (node, radius, angle) => ({
    id: node.node_id,
    x: radius * Math.cos(angle),
    y: radius * Math.sin(angle),
  });
  /** @type {(members: MeshNode[], radius: number) => (Point & { id: string })[]} */
  const ring = (members, radius) =>
    members.map((node, index) => polar(node, radius, Math.PI * (1 + (2 * index) / members.length)));

  if (nodes.length > RING_NODES_MAX || nodes.length === 1) {
    return nodes.map((node, index) => polar(node, 0.7 * Math.sqrt(index), index * GOLDEN_ANGLE));
  }
  const hubs = nodes.filter((node) => node.role === 'regional');
  const others = nodes.filter((node) => node.role !== 'regional');
  const inner = hubs.length > 1 ? Math.max(0.8, hubs.length / 4) : 0;
  return [...ring(hubs, inner), ...ring(others, Math.max(inner + 1.6, others.length / 4))];
}

/**
 * A shelf at the top of a real map. It does not move with the map, so it suggests no location.
 * Of more nodes than it holds, it has those that need attention first.
 * @param {MeshNode[]} all
 * @param {number} mapWidth
 * @returns {{ box: Shelf | null, places: Map<string, Point>, isCompact: boolean }} In pixels.
 */
export function shelf(all, mapWidth) {
  const room = Math.max(100, mapWidth - 84);
  const isCompact = all.length * 96 > room;
  const [cellWidth, cellHeight] = isCompact ? [16, 16] : [96, 44];
  const columns = Math.min(all.length, Math.floor(room / cellWidth));
  const most = columns * SHELF_ROWS_MAX;
  const isCut = all.length > most;
  const nodes = isCut ? all.toSorted((a, b) => rankOf(a) - rankOf(b)).slice(0, most) : all;
  const title = `No position${isCut ? `: ${count(most)} of ${count(all.length)} shown` : ''}`;
  const places = new Map(
    nodes.map((node, index) => [
      node.node_id,
      {
        x: 20 + ((index % columns) + 0.5) * cellWidth,
        y: (isCompact ? 44 : 50) + Math.floor(index / columns) * cellHeight,
      },
    ]),
  );
  const width = Math.max(96, columns * cellWidth) + 16;
  const height = 30 + Math.ceil(nodes.length / columns) * cellHeight;
  return { box: nodes.length ? { x: 12, y: 12, width, height, title } : null, places, isCompact };
}
