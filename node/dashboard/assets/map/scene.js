// What is on the map, and where it is at each moment.

import { emptyMesh, healthOf } from '../mesh.js';
import { rankOf } from './crowd.js';
import { diagram, shelf } from './layout.js';
import { between, boundsOf, distance, project } from './viewport.js';

/** @import { Mesh, MeshLink } from '../mesh.js' */
/** @import { MeshNode, Vehicle, Warning } from '../types.js' */
/** @import { Shelf } from './layout.js' */
/** @import { Point, Viewport } from './viewport.js' */

/** @typedef {{ kind: 'node' | 'vehicle' | 'warning', id: string }} Target */
/** @typedef {Point & { node: MeshNode, radius: number, hasLabel: boolean }} NodeMark */

/**
 * One picture, in pixels.
 * @typedef {object} Frame
 * @property {Map<string, NodeMark>} nodes
 * @property {(Point & { id: string })[]} vehicles
 * @property {(Point & { id: string, radius: number })[]} warnings
 * @property {{ from: Point, to: Point, progress: number }[]} handovers
 * @property {Shelf | null} shelf
 */

/** Vehicles glide to a new position until the next one is due. */
const GLIDE_MS = 2000;
const GLIDING_VEHICLES_MAX = 500;
const HANDOVER_MS = 1800;
const HANDOVERS_AT_ONCE = 40;
/** With more links, a node shows its shortest, those that are not up, and those between hubs. */
const ALL_LINKS_MAX = 24;
const SHORTEST_LINKS = 2;
/** A node with more links, such as the regional node of leaves, does not show them all. */
const NODE_LINKS_MAX = 50;
/** So many nodes stand for all, when their usual distance is measured. */
const SPACING_SAMPLES = 200;
/** The distance between neighbours around a node that was searched for. */
const FOUND_SPACING_PX = 60;
const PICK_PX = 14;
const RADIUS_MIN = 2.5;
const RADIUS_MAX = 8;

const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)');

export class Scene {
  mesh = emptyMesh();
  /** False while nothing has a position, and the map is a diagram. */
  isGeographic = false;
  /** @type {Set<MeshLink>} */
  mainLinks = new Set();
  /** @type {Set<string>} Those with too many links to draw. */
  busyNodes = new Set();
  /** @type {Map<string, { vehicle: Vehicle, node: string, from: Point, to: Point }>} */
  vehicles = new Map();
  /** @type {Map<string, Warning>} */
  warnings = new Map();
  /** @type {Map<string, Point>} */
  #places = new Map();
  /** @type {{ from: string, to: string, start: number }[]} */
  #handovers = [];
  #glideStart = -Infinity;
  /** The usual distance between neighbours, in the world. Marks shrink with it. */
  #spacing = 1;
  /** @type {Point[]} The corners of where vehicles have been. It only grows, so the view rests. */
  #traffic = [];

  /**
   * @param {Mesh} mesh
   * @param {number} now
   */
  update(mesh, now) {
    this.mesh = mesh;
    this.#moveVehicles(now);
    const warnings = mesh.nodes.flatMap((node) => node.status?.hazards ?? []);
    warnings.sort((a, b) => Date.parse(a.reference_time) - Date.parse(b.reference_time));
    this.warnings = new Map(warnings.map((it) => [it.id, it]));
    this.isGeographic ||=
      this.vehicles.size + warnings.length > 0 || mesh.nodes.some((node) => node.position);
    this.#places = this.isGeographic
      ? new Map(
          mesh.nodes.flatMap((it) => (it.position ? [[it.node_id, project(it.position)]] : [])),
        )
      : diagram(mesh.nodes);
    this.#spacing = spacingOf([...this.#places.values()]);
    this.#growTraffic();
    this.busyNodes = busyNodesOf(mesh.links);
    this.mainLinks = this.#chooseLinks();
    const fresh = mesh.newHandovers.slice(0, HANDOVERS_AT_ONCE);
    this.#handovers = [
      ...this.#handovers.filter((it) => now < it.start + HANDOVER_MS),
      ...fresh.map(({ from, to }, index) => ({
        from,
        to,
        start: now + (index * GLIDE_MS) / fresh.length,
      })),
    ];
  }

  /** @param {number} now */
  isMoving(now) {
    return (
      now < this.#glideStart + GLIDE_MS ||
      this.#handovers.some((it) => now < it.start + HANDOVER_MS)
    );
  }

  /**
   * Fits the view to the nodes and the traffic around them, clear of the shelf.
   * @param {Viewport} view
   */
  fit(view) {
    const { box } = this.#shelf(view);
    const points = [...this.#places.values(), ...this.#traffic];
    view.fit(points, 0);
    if (box && points.length > 0 && view.toScreen(boundsOf(points)[0]).x < box.x + box.width + 20) {
      view.fit(points, box.y + box.height);
    }
  }

  /**
   * Moves the view to a node, close enough to tell it from its neighbours.
   * @param {Viewport} view
   * @param {string} id
   * @returns {boolean} Whether it has a place on the map.
   */
  centre(view, id) {
    const place = this.#places.get(id);
    if (!place) return false;
    view.center = place;
    view.zoomBy(Math.max(0, Math.log2(FOUND_SPACING_PX / (this.#spacing * view.scale))));
    return true;
  }

  /**
   * @param {Viewport} view
   * @param {number} now
   * @returns {Frame}
   */
  frame(view, now) {
    const { box, places: shelved, isCompact } = this.#shelf(view);
    const size = Math.max(RADIUS_MIN, Math.min(RADIUS_MAX, (this.#spacing * view.scale) / 3));
    /** @type {Map<string, NodeMark>} */
    const nodes = new Map();
    /** @type {Map<string, number>} */
    const taken = new Map();
    for (const node of this.mesh.nodes) {
      const place = this.#places.get(node.node_id);
      const at = place ? view.toScreen(place) : shelved.get(node.node_id);
      if (!at) continue;
      const hasLabel = Boolean(place) || !isCompact;
      const own = this.busyNodes.has(node.node_id) && node.role !== 'rsu' ? RADIUS_MAX : size;
      const base = place ? own : isCompact ? 4 : RADIUS_MAX;
      const radius = Math.max(
        base + (node.role === 'rsu' ? 0 : 2),
        healthOf(node).tone === 'good' ? 0 : 5,
      );
      // Nodes at the same position stand side by side, since no zoom would part them.
      const spot = `${at.x},${at.y}`;
      const earlier = taken.get(spot) ?? 0;
      taken.set(spot, earlier + 1);
      const [x, y] = [at.x + (earlier % 6) * 3 * size, at.y - Math.floor(earlier / 6) * 3 * size];
      nodes.set(node.node_id, { x, y, node, radius, hasLabel });
    }
    const glide = this.#glide(now);
    const vehicles = [...this.vehicles].map(([id, it]) => ({
      id,
      ...view.toScreen(between(it.from, it.to, glide)),
    }));
    const handovers = this.#handovers.flatMap((it) => {
      const [from, to] = [nodes.get(it.from), nodes.get(it.to)];
      const progress = (now - it.start) / HANDOVER_MS;
      if (!from || !to || progress < 0 || progress >= 1) return [];
      return [{ from, to, progress: reducedMotion.matches ? 0.7 : progress }];
    });
    const warnings = [...this.warnings].map(([id, it]) => ({
      id,
      radius: it.radius_m / view.metresPerPixel,
      ...view.toScreen(project(it)),
    }));
    return { nodes, vehicles, warnings, handovers, shelf: box };
  }

  /** @param {Viewport} view */
  #shelf(view) {
    return shelf(
      this.mesh.nodes.filter((node) => !this.#places.has(node.node_id)),
      view.width,
    );
  }

  /** @param {number} now */
  #glide(now) {
    return Math.min(1, (now - this.#glideStart) / GLIDE_MS);
  }

  /** @param {number} now */
  #moveVehicles(now) {
    const [before, glide] = [this.vehicles, this.#glide(now)];
    let hasMoved = false;
    this.vehicles = new Map();
    for (const node of this.mesh.nodes) {
      for (const vehicle of node.status?.vehicles ?? []) {
        const [old, to] = [before.get(vehicle.client), project(vehicle)];
        const from = old ? between(old.from, old.to, glide) : to;
        hasMoved ||= distance(from, to) > 1e-12;
        this.vehicles.set(vehicle.client, { vehicle, node: node.node_id, from, to });
      }
    }
    const glides = hasMoved && this.vehicles.size <= GLIDING_VEHICLES_MAX && !reducedMotion.matches;
    this.#glideStart = glides ? now : -Infinity;
  }

  #growTraffic() {
    let points = [...this.vehicles.values()].map((it) => it.to);
    points.push(...[...this.warnings.values()].map(project));
    if (this.#places.size > 1) {
      // One vehicle with a wrong position must not shrink the mesh to a dot.
      const [low, high] = boundsOf([...this.#places.values()]);
      const [middle, reach] = [between(low, high, 0.5), 1.5 * distance(low, high)];
      if (reach > 0) points = points.filter((it) => distance(it, middle) <= reach);
    }
    if (points.length > 0) this.#traffic = boundsOf([...this.#traffic, ...points]);
  }

  #chooseLinks() {
    const { links, nodes } = this.mesh;
    if (links.length <= ALL_LINKS_MAX) return new Set(links);
    const alive = new Set(nodes.filter((it) => it.state === 'alive').map((it) => it.node_id));
    const hubs = new Set(nodes.filter((it) => it.role !== 'rsu').map((it) => it.node_id));
    const length = (/** @type {MeshLink} */ link) => {
      const [a, b] = [this.#places.get(link.a), this.#places.get(link.b)];
      return a && b ? distance(a, b) : 2;
    };
    /** @type {Map<string, number>} */
    const seen = new Map();
    return new Set(
      links
        .toSorted((a, b) => length(a) - length(b))
        .filter((link) => {
          const ends = [link.a, link.b];
          for (const id of ends) seen.set(id, (seen.get(id) ?? 0) + 1);
          // Every link of a node that is down is broken, which its own mark says already.
          const isNews = link.state !== 'up' && ends.every((id) => alive.has(id));
          const isBackbone = ends.every((id) => hubs.has(id));
          const isShort = ends.some((id) => (seen.get(id) ?? 0) <= SHORTEST_LINKS);
          return isNews || isBackbone || (isShort && !ends.some((id) => this.busyNodes.has(id)));
        }),
    );
  }
}

/** @param {MeshLink[]} links */
function busyNodesOf(links) {
  const ends = Map.groupBy(
    links.flatMap((link) => [link.a, link.b]),
    (id) => id,
  );
  return new Set([...ends].filter(([, all]) => all.length > NODE_LINKS_MAX).map(([id]) => id));
}

/**
 * The median distance from a point to the nearest other one.
 * @param {Point[]} points
 */
function spacingOf(points) {
  const step = Math.ceil(points.length / SPACING_SAMPLES);
  const samples = points.filter((_, index) => index % step === 0);
  const gaps = samples.map((point) =>
    points.reduce((least, other) => Math.min(least, distance(point, other) || 1), 1),
  );
  return gaps.sort((a, b) => a - b).at(gaps.length >> 1) ?? 1;
}

/**
 * The node at a point, or else the warning or the vehicle.
 * @param {Frame} frame
 * @param {Point} at
 * @returns {Target | null}
 */
export function targetAt(frame, at) {
  /**
   * @template {Point} T
   * @param {T[]} marks
   * @param {(mark: T) => number} reach
   */
  const nearest = (marks, reach) =>
    marks
      .filter((mark) => distance(mark, at) <= reach(mark))
      .sort((a, b) => distance(a, at) - distance(b, at))
      .at(0);
  const marks = [...frame.nodes.values()];
  // Where marks cover each other, the one on top is meant.
  const under = marks.filter((mark) => distance(mark, at) <= mark.radius);
  const top = Math.min(...under.map((mark) => rankOf(mark.node)));
  const candidates = under.length > 0 ? under.filter((it) => rankOf(it.node) === top) : marks;
  const node = nearest(candidates, (mark) => mark.radius + 6);
  if (node) return { kind: 'node', id: node.node.node_id };
  const warning = nearest(frame.warnings, () => PICK_PX);
  if (warning) return { kind: 'warning', id: warning.id };
  const vehicle = nearest(frame.vehicles, () => PICK_PX);
  return vehicle ? { kind: 'vehicle', id: vehicle.id } : null;
}
