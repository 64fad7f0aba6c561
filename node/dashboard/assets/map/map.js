// The live map of the mesh.

import { tileUrl } from '../api.js';
import { causeOf } from '../causes.js';
import { h, patch } from '../dom.js';
import { clock, count, dateTime, nodeRole, plural, position, rate } from '../format.js';
import { clientLink, href, nodeLink } from '../links.js';
import { healthOf } from '../mesh.js';
import { isLargeMesh } from '../pace.js';
import { theme } from '../theme.js';
import { iconButton } from '../ui/forms.js';
import { badge, facts } from '../ui/widgets.js';
import { NAMED_NODES_MAX } from './crowd.js';
import { nodeFinder } from './finder.js';
import { listenForGestures } from './gestures.js';
import { Painter } from './painter.js';
import { paletteOf } from './palette.js';
import { Scene, targetAt } from './scene.js';
import { Tiles } from './tiles.js';
import { Viewport } from './viewport.js';

/** @import { Mesh } from '../mesh.js' */
/** @import { Target } from './scene.js' */
/** @import { Point } from './viewport.js' */

const FRAME_MS = 40;
const SCALE_BAR_PX = 90;
const LEGEND = [
  ['rsu', 'Roadside'],
  ['regional', 'Regional'],
  ['cloud', 'Cloud'],
  ['vehicle', 'Vehicle'],
  ['warning', 'Warning'],
  ['up', 'Link'],
  ['relayed', 'Relayed'],
  ['down', 'Down'],
  ['handover', 'Handover'],
];
const HELP =
  'Map of the mesh. Arrow keys pan, plus and minus zoom, and 0 shows all. ' +
  'The table view has the same data.';

/** @param {AbortSignal} signal */
export function meshMap(signal) {
  const canvas = h('canvas', { tabindex: 0, role: 'application', 'aria-label': HELP });
  const pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext('2d'));
  const details = h('div', { class: 'map-details' });
  const scaleBar = h('div', { class: 'map-scale' });
  const caption = h('span', { class: 'map-caption' });
  const [view, scene] = [new Viewport(), new Scene()];
  const template = tileUrl();
  const tiles = template ? new Tiles(template, redraw) : null;
  /** @type {Painter | null} */
  let painter = null;
  /** @type {Target | null} */
  let hovered = null;
  /** @type {Target | null} */
  let picked = null;
  let followsMesh = true;
  let isFrameDue = false;
  let animation = 0;

  function redraw() {
    if (isFrameDue) return;
    isFrameDue = true;
    requestAnimationFrame(draw);
  }

  function draw() {
    isFrameDue = false;
    if (signal.aborted || canvas.clientWidth === 0) return;
    [view.width, view.height] = [canvas.clientWidth, canvas.clientHeight];
    const [width, height] = [view.width, view.height].map((it) =>
      Math.round(it * devicePixelRatio),
    );
    if (canvas.width !== width || canvas.height !== height)
      Object.assign(canvas, { width, height });
    pen.setTransform(devicePixelRatio, 0, 0, devicePixelRatio, 0, 0);
    if (followsMesh) scene.fit(view);
    const now = performance.now();
    painter ??= new Painter(pen, view, paletteOf(canvas));
    painter.paint(scene, scene.frame(view, now), tiles, picked ?? hovered);
    showScale(scaleBar, scene.isGeographic ? view.metresPerPixel : null);
    clearTimeout(animation);
    if (scene.isMoving(now)) animation = setTimeout(redraw, FRAME_MS);
  }

  function refresh() {
    const target = picked ?? hovered;
    patch(details, target && describe(scene, target));
    details.classList.toggle('picked', picked !== null);
    canvas.classList.toggle('pointing', hovered !== null);
    redraw();
  }

  /**
   * Keeps the details away from what they describe.
   * @param {Point | null} at
   */
  function avoid(at) {
    if (at) details.classList.toggle('right', at.x < view.width / 2);
  }

  function moved() {
    followsMesh = false;
    redraw();
  }

  function fit() {
    followsMesh = true;
    redraw();
  }

  /** @param {number} steps */
  function zoom(steps) {
    view.zoomBy(steps);
    moved();
  }

  /** @param {string} id */
  function reveal(id) {
    picked = { kind: 'node', id };
    if (scene.centre(view, id)) followsMesh = false;
    refresh();
  }

  const finder = nodeFinder(() => scene.mesh.nodes, reveal);
  listenForGestures(canvas, view, {
    moved,
    fit,
    hover(at) {
      const before = hovered;
      hovered = at && targetAt(scene.frame(view, performance.now()), at);
      if (hovered?.id === before?.id) return;
      if (!picked) avoid(at);
      refresh();
    },
    pick(at) {
      picked = at && targetAt(scene.frame(view, performance.now()), at);
      avoid(at);
      refresh();
    },
  });
  theme.addEventListener(
    'change',
    () => {
      painter = null;
      redraw();
    },
    { signal },
  );
  const resizes = new ResizeObserver(redraw);
  resizes.observe(canvas);
  signal.addEventListener('abort', () => resizes.disconnect());

  /** @param {Mesh} mesh */
  function show(mesh) {
    const wasGeographic = scene.isGeographic;
    scene.update(mesh, performance.now());
    followsMesh ||= scene.isGeographic !== wasGeographic;
    if (picked && !describe(scene, picked)) picked = null;
    finder.hidden = mesh.nodes.length <= NAMED_NODES_MAX;
    patch(caption, captionOf(scene, template));
    refresh();
  }

  const element = h(
    'div',
    { class: 'map' },
    h(
      'div',
      { class: 'map-view' },
      canvas,
      h(
        'div',
        { class: 'map-buttons' },
        iconButton('plus', 'Zoom in', () => zoom(1)),
        iconButton('minus', 'Zoom out', () => zoom(-1)),
        iconButton('fit', 'Show the whole mesh', fit),
      ),
      scaleBar,
      details,
    ),
    h(
      'div',
      { class: 'legend' },
      LEGEND.map(([kind, label]) => h('span', {}, h('i', { class: `key-${kind}` }), label)),
      caption,
    ),
  );
  return { element, finder, show };
}

/**
 * @param {Scene} scene
 * @param {Target} target
 */
function describe({ mesh, vehicles, warnings }, { kind, id }) {
  if (kind === 'warning') {
    const found = warnings.get(id);
    return (
      found && [
        h('header', {}, h('a', { href: href('warnings') }, causeOf(found))),
        facts({
          Radius: `${count(found.radius_m)} m`,
          Until: dateTime(found.valid_until),
          Node: nodeLink(found.node),
        }),
      ]
    );
  }
  if (kind === 'vehicle') {
    const found = vehicles.get(id);
    return (
      found && [
        h('header', {}, clientLink(id)),
        facts({ Node: nodeLink(found.node), Position: position(found.vehicle) }),
      ]
    );
  }
  const node = mesh.nodes.find((it) => it.node_id === id);
  if (!node) return null;
  const { tone, label } = healthOf(node);
  const now = node.status ? mesh.nodeHistory.get(id)?.at(-1) : undefined;
  return [
    h('header', {}, nodeLink(id), badge(tone, label)),
    facts({
      Role: nodeRole(node.role),
      Region: node.region ?? undefined,
      Clients: now && count(now.clients),
      'In / out': now && `${rate(now.received)} / ${rate(now.sent)} per s`,
      Links: now && `${count(now.links_up)} up, ${count(now.links_down)} down`,
    }),
  ];
}

/**
 * @param {Scene} scene
 * @param {string | null} tiles
 */
function captionOf({ mesh, vehicles, warnings, mainLinks, isGeographic }, tiles) {
  const now = mesh.history.at(-1);
  const total = now?.vehicles_total ?? 0;
  return [
    now && isLargeMesh() && `As of ${clock(now.at)}`,
    !isGeographic && 'A diagram: no node has a position',
    total > vehicles.size && `${count(vehicles.size)} of ${plural(total, 'vehicle')}`,
    total > 0 && total <= vehicles.size && plural(total, 'vehicle'),
    warnings.size > 0 && `${plural(warnings.size, 'warning')} shown`,
    mainLinks.size < mesh.links.length && 'pick a node for more links',
    isGeographic && tiles && `tiles: ${new URL(tiles, location.href).host}`,
  ]
    .filter(Boolean)
    .join(' · ');
}

/**
 * @param {HTMLElement} bar
 * @param {number | null} metresPerPixel
 */
function showScale(bar, metresPerPixel) {
  bar.hidden = metresPerPixel === null;
  if (metresPerPixel === null) return;
  const most = metresPerPixel * SCALE_BAR_PX;
  const unit = 10 ** Math.floor(Math.log10(most));
  const metres = unit * ([5, 2].find((step) => step * unit <= most) ?? 1);
  patch(bar, metres >= 1000 ? `${count(metres / 1000)} km` : `${metres} m`);
  bar.style.width = `${Math.round(metres / metresPerPixel)}px`;
}
