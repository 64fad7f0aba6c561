// The first page: the whole mesh at a glance.

import { get } from '../api.js';
import { fill, h, patch } from '../dom.js';
import { missingNode, troublesOf, watchAlarms } from '../fleet.js';
import { clock, count, millis, plural } from '../format.js';
import { clientLink, href, nodeLink } from '../links.js';
import { meshMap } from '../map/map.js';
import { meshTables } from '../map/tables.js';
import { absentOf, healthOf, watchMesh } from '../mesh.js';
import { trafficCharts } from '../ui/chart.js';
import { segmented } from '../ui/forms.js';
import { trafficStats } from '../ui/stats.js';
import { badge, block, card, empty, stat } from '../ui/widgets.js';

/** @import { NodeAlarm } from '../fleet-types.js' */
/** @import { Mesh } from '../mesh.js' */
/** @import { NodeInfo, Page } from '../types.js' */

const PROBLEMS_SHOWN = 20;
const DOWN_UNITS_SHOWN = 5;
const HANDOVERS_SHOWN = 15;
const ALARMED = /** @type {const} */ ({ tone: 'warn', label: 'alarm' });

/** @param {Page} page */
export function overviewPage({ root, signal }) {
  const stats = h('div', { class: 'stats' });
  const map = meshMap(signal);
  const finder = h('div', {}, map.finder);
  const tables = meshTables();
  const charts = trafficCharts(signal);
  const problems = h('ul', { class: 'feed', tabindex: 0 });
  const moves = h('div', { class: 'feed', tabindex: 0 }, empty('Loading…'));
  const attention = card('Needs attention', problems, h('a', { href: href('nodes') }, 'All nodes'));
  const handovers = card('Handovers', moves, h('a', { href: href('handovers') }, 'All handovers'));
  const start = firstSteps(signal);
  const views = segmented('View', ['Map', 'Table'], (choice) => {
    map.element.hidden = finder.hidden = choice !== 'Map';
    tables.element.hidden = choice !== 'Table';
  });
  attention.hidden = start.element.hidden = tables.element.hidden = true;
  /** @type {Mesh | undefined} */
  let latest;
  /** @type {NodeAlarm[] | undefined} */
  let alarms;
  const errors = watchAlarms(signal, (answer) => {
    alarms = answer;
    showHealth();
  });

  function showHealth() {
    const now = latest?.history.at(-1);
    if (!latest || !now) return;
    patch(stats, nodeStat(latest), alarmStat(alarms), trafficStats(now));
    patch(problems, problemItems(latest, alarms ?? []));
    attention.hidden = problems.childElementCount === 0;
  }

  fill(
    root,
    h('h1', { class: 'unseen' }, 'Overview'),
    errors,
    stats,
    h(
      'div',
      { class: 'overview' },
      card('Mesh', [map.element, tables.element], finder, views),
      h('div', { class: 'side' }, attention, start.element, handovers),
    ),
    charts.element,
  );

  watchMesh(
    signal,
    (mesh) => {
      const now = mesh.history.at(-1);
      if (!now) return;
      latest = mesh;
      showHealth();
      patch(moves, handoverFeed(mesh));
      start.setShown(now.clients === 0 && now.sessions === 0 && mesh.handovers.length === 0);
      handovers.hidden = !start.element.hidden;
      map.show(mesh);
      tables.show(mesh);
      charts.show(mesh.history);
    },
    { isLive: true },
  );
}

/** @param {Mesh} mesh */
function nodeStat({ nodes }) {
  const absent = absentOf(nodes).size;
  const detail = absent ? `${count(absent)} not alive` : nodes.length > 1 ? 'all alive' : 'alive';
  return stat('Nodes', count(nodes.length), detail, {
    link: href('nodes'),
    tone: absent ? 'bad' : 'good',
  });
}

/** @param {NodeAlarm[] | undefined} alarms */
function alarmStat(alarms) {
  if (!alarms) return stat('Alarms', count(null), 'not known');
  if (alarms.length === 0) return stat('Alarms', '0', 'none', { tone: 'good' });
  const nodes = new Set(alarms.map((it) => it.node_id)).size;
  return stat('Alarms', count(alarms.length), `at ${plural(nodes, 'node')}`, {
    link: href('nodes', { search: 'alarm' }),
    tone: 'bad',
  });
}

/**
 * @param {Mesh} mesh
 * @param {NodeAlarm[]} alarms
 */
function problemItems({ nodes }, alarms) {
  const raised = Map.groupBy(alarms, (it) => it.node_id);
  const absent = absentOf(nodes);
  const rank = (/** @type {string} */ tone) => ['bad', 'warn', 'good', 'muted'].indexOf(tone);
  const members = new Set(nodes.map((it) => it.node_id));
  const missing = alarms
    .filter((it) => it.alarm === 'unreachable' && !members.has(it.node_id))
    .map((it) => missingNode({ node_id: it.node_id, error: it.message }));
  const unwell = [...nodes, ...missing]
    .map((node) => {
      const own = raised.get(node.node_id) ?? [];
      const health = own.length > 0 && healthOf(node).tone === 'good' ? ALARMED : healthOf(node);
      const isDownUnit = node.isMissing || (node.role === 'rsu' && node.state === 'down');
      return { id: node.node_id, ...health, isDownUnit, lines: troublesOf(node, absent, own) };
    })
    .filter((it) => it.lines.length > 0)
    .sort((a, b) => rank(a.tone) - rank(b.tone));
  // Among many units some are always down, and they must not hide all other problems.
  const down = unwell.filter((it) => it.isDownUnit).length;
  const isFolded = unwell.length > PROBLEMS_SHOWN && down > DOWN_UNITS_SHOWN;
  const listed = isFolded ? unwell.filter((it) => !it.isDownUnit) : unwell;
  const items = listed.slice(0, PROBLEMS_SHOWN).map(({ id, tone, label, lines }) =>
    h(
      'li',
      {},
      h('div', {}, nodeLink(id), tone === 'good' ? badge('warn', 'link down') : badge(tone, label)),
      lines.map((line) => h('small', {}, line)),
    ),
  );
  const more = listed.length - items.length;
  const units = h('a', { href: href('nodes', { search: 'down' }) }, plural(down, 'roadside unit'));
  return [
    isFolded && h('li', {}, h('div', {}, units, badge('bad', 'down'))),
    ...items,
    more > 0 && h('li', { class: 'muted' }, `and ${count(more)} more`),
  ];
}

/** @param {Mesh} mesh */
function handoverFeed({ handovers, nodes }) {
  if (handovers.length === 0) {
    return empty(
      nodes.length > 1
        ? 'None yet. A session appears here when it follows its vehicle to another node.'
        : 'Sessions move between nodes. Start a second node with --join to form a mesh.',
    );
  }
  return h(
    'ul',
    {},
    handovers
      .slice(0, HANDOVERS_SHOWN)
      .map((move) =>
        h(
          'li',
          {},
          h('div', {}, clientLink(move.client), h('small', {}, clock(move.began_at))),
          h(
            'div',
            {},
            h('small', {}, h('bdi', {}, move.from), ' → ', h('bdi', {}, move.to)),
            move.served_after_ms !== null &&
              h('small', {}, `served in ${millis(move.served_after_ms)}`),
          ),
        ),
      ),
  );
}

/**
 * What to do next, while the mesh has no clients.
 * @param {AbortSignal} signal
 */
function firstSteps(signal) {
  const command = h('div');
  const element = card(
    'No clients yet',
    h(
      'div',
      { class: 'body stack' },
      command,
      h(
        'p',
        {},
        'The ',
        h('a', { href: href('console') }, 'test client'),
        ' publishes and subscribes from this page.',
      ),
      h(
        'p',
        {},
        'A vehicle appears on the map when it sends the MQTT 5.0 user property ',
        h('code', {}, 'verge-position'),
        ' with its latitude and longitude.',
      ),
    ),
  );
  let isAsked = false;

  /** @param {NodeInfo} node */
  function showCommand({ listeners }) {
    const url = listeners.at(0)?.replace(/0\.0\.0\.0|\[::\]/, location.hostname);
    fill(
      command,
      url && [h('p', {}, 'Connect any MQTT client:'), block(`verge sub --url ${url} -t '#'`)],
    );
  }

  /** @param {boolean} isShown */
  function setShown(isShown) {
    element.hidden = !isShown;
    if (!isShown || isAsked) return;
    isAsked = true;
    get('node', {}, signal).then(showCommand, () => (isAsked = false));
  }

  return { element, setShown };
}
