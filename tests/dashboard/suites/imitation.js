// Requests are intercepted here: these tests show the page, not the nodes.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  assertNoMarkup,
  button,
  card,
  field,
  go,
  link,
  open,
  pixelsOf,
  pollNow,
  screenshot,
  shows,
} from '../support/browser.js';
import { DOWN, imitateCity } from '../support/city.js';
import { HOSTILE, eventually } from '../support/common.js';
import { imitateLargeMesh } from '../support/large-mesh.js';
import { mesh } from '../support/mesh.js';

const METRICS = `verge_sessions 4
verge_sessions_parked_total 9
verge_custody_given_up_total{part="wills"} 5
verge_custody_held{part="forward_log_messages"} 1200
verge_custody_held{part="unrouted_messages"} 30
verge_custody_held{part="wills"} 0
`;

export function imitationSuite() {
  it('sums the mesh, puts its problems first, and pages its lists', async (t) => {
    const options = {
      prepare: imitateLargeMesh,
      colorScheme: 'dark',
      reducedMotion: 'no-preference',
    };
    const page = await open(t, mesh.west, '', options);
    // One node is down, and one restarts and so has no rate.
    await shows(
      page.locator('.stats'),
      'Nodes 200 1 not alive',
      'Clients 99,500',
      'Messages in 198,000',
      'Alarms 3 at 3 nodes',
      'Backlog 158,208',
    );
    await shows(card(page, 'Needs attention').locator('li').first(), 'rsu-77 down');
    await shows(
      card(page, 'Needs attention'),
      'the disk is nearly full',
      '1 link down: rsu-27',
      'draining',
    );
    await shows(card(page, 'Needs attention'), `rsu-${HOSTILE}`, `full ${HOSTILE}`);
    await shows(card(page, 'Needs attention'), 'rsu-9 alarm clock: its clock is -5 s');
    assert.equal(await page.getByText('the disk is nearly full').count(), 1);
    await shows(card(page, 'Backlog'), 'All 158,208', 'To cloud 137,000');
    const rates = card(page, 'Messages per second');
    await rates.locator('svg').hover({ position: { x: 60, y: 50 } });
    await shows(rates, 'In 150,000 Out 250,000');
    await assertNoMarkup(page);
    await shows(page.locator('.map-caption'), '1,990 of 99,500 vehicles');
    await eventually(async () => assert.ok((await pixelsOf(page, '--handover')).count > 0));
    assert.ok((await page.locator('*').count()) < 1500);
    await screenshot(page, 'large');

    await go(page, 'nodes');
    await shows(page.locator('.pager'), '1–50 of 200');
    await button(page, 'Backlog').click();
    await shows(page.locator('tbody tr').first(), /^rsu-5 .* 137,013/);
    await screenshot(page, 'large-nodes');
    await field(page, 'Filter').fill('down');
    await shows(page.locator('tbody'), /^rsu-77 down/);

    await go(page, 'clients?page=19');
    await shows(card(page, 'Clients'), '901–950 of 100,000', '1 node did not answer. rsu-77');
    await button(page, 'Next page').click();
    await shows(page.locator('.pager'), '951–1,000 of 100,000', 'narrow the search');
    assert.ok(await button(page, 'Next page').isDisabled());
    assert.equal(await page.locator('tbody tr').count(), 50);
    await screenshot(page, 'large-clients');
    await field(page, 'Client id').fill('car-99999');
    await button(page, 'Search').click();
    await shows(page.locator('tbody'), /^car-99999 rsu-199/);
  });

  it('sorts and filters the status of 500 nodes', async (t) => {
    const prepare = (page) => imitateLargeMesh(page, { size: 500 });
    const page = await open(t, mesh.west, 'nodes', { prepare });
    const first = page.locator('tbody tr').first();
    await shows(page.locator('.pager'), '1–50 of 500');
    await button(page, 'CPU').click();
    await shows(first, 'rsu-499', '5e1f77a2 7 applied 80 days left +3 ms 50 % 30.0 MiB 4.0 GiB');
    await button(page, 'Clock').click();
    await shows(first, 'rsu-9 alive clock', '−5 s');
    await field(page, 'Filter').fill('0badc0de');
    await shows(first, 'rsu-12');
    await go(page, 'node?id=rsu-9');
    await shows(page.locator('main'), `clock: its clock is -5 s from that of ${HOSTILE}`);
    await assertNoMarkup(page);
  });

  it('sums what a node holds, and names the nodes that it waits for', async (t) => {
    const page = await open(t, mesh.west, 'node?id=rsu-3', {
      async prepare(fresh) {
        await imitateLargeMesh(fresh);
        const answer = (path, json) =>
          fresh.route(`**/api/v1/${path}?*`, (route) => route.fulfill({ json }));
        const peer = { state: 'down', via: {}, links: [] };
        const items = [
          { ...peer, node_id: HOSTILE, forward_pending: 1200 },
          { ...peer, node_id: 'rsu-4', forward_pending: 0 },
        ];
        await answer('members', { items, total: items.length });
        await answer('node', { started_at: '2026-01-01T12:00:00Z', listeners: [] });
        await fresh.route('**/metrics?node=rsu-3&*', (route) => route.fulfill({ body: METRICS }));
      },
    });
    const held = card(page, 'Held for others');
    await shows(
      held,
      'Total 1,234 Sessions 4 Forward log messages 1,200 Unrouted messages 30 Waits for',
      HOSTILE,
    );
    assert.doesNotMatch(await held.innerText(), /Wills|rsu-4/);
    await assertNoMarkup(page);
  });

  it('finds a down unit among 2,000, reads all pages, and seldom asks the units', async (t) => {
    const asked = [];
    const page = await open(t, mesh.west, '', {
      async prepare(fresh) {
        await imitateCity(fresh);
        const node = { started_at: '2026-01-01T12:00:00Z', listeners: [] };
        await fresh.route('**/api/v1/node?*', (route) => route.fulfill({ json: node }));
        await fresh.route('**/metrics?*', (route) => route.fulfill({ body: METRICS }));
        fresh.on('request', (it) => it.url().includes('/fleet?') && asked.push(it.url()));
      },
    });
    const attention = card(page, 'Needs attention');
    await shows(attention, '60 roadside units down', 'rsu-7 warning');
    await screenshot(page, 'city');

    const [details, last] = [page.locator('.map-details'), DOWN.at(-1)];
    await field(page, 'Find a node').fill(last);
    await page.keyboard.press('Enter');
    await shows(details, `${last} down`);
    // The unit is now in the middle of the map, where a click goes.
    await page.locator('canvas').press('Escape');
    await details.waitFor({ state: 'hidden' });
    await page.locator('canvas').click();
    await shows(details, `${last} down`);
    await field(page, 'Find a node').fill('down');
    await page.keyboard.press('Enter');
    await shows(card(page, 'Mesh'), '1 of 60', `${DOWN[0]} down`);

    await link(attention, '60 roadside units').click();
    await shows(page.locator('main'), '1–50 of 60', 'unreachable');
    await go(page, 'node?id=regional-1');
    await shows(card(page, 'Peers'), '1–15 of 2,001');
    await shows(card(page, 'Held for others'), `Waits for ${last}`);
    await pollNow(page);
    await shows(card(page, 'Status'), '5e1f77a2');
    // Both pages showed the status from one reading of its three parts.
    assert.equal(asked.length, 3);
    await button(page, 'Ask all nodes now').click();
    await eventually(() => assert.equal(asked.length, 6));
  });

  it('draws a diagram of nodes without positions', async (t) => {
    const prepare = (page) => imitateLargeMesh(page, { hasPositions: false });
    const page = await open(t, mesh.west, '', { prepare });
    await shows(page.locator('.map-caption'), 'A diagram');
    // Marks that covered each other would leave fewer pixels.
    await eventually(async () => assert.ok((await pixelsOf(page, '--good-mark')).count > 196 * 12));
    await screenshot(page, 'large-diagram');
  });
}
