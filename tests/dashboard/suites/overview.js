import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  button,
  card,
  confirm,
  field,
  go,
  link,
  open,
  pixelsOf,
  pollNow,
  rowWith,
  screenshot,
  shows,
  visit,
} from '../support/browser.js';
import { eventually } from '../support/common.js';
import { api, connect, mesh, startNode } from '../support/mesh.js';

export function overviewSuite() {
  it('guides the operator of one node without clients, drains it, and notices its end', async (t) => {
    const node = await startNode('alone', { broker: '[[listeners]]\nurl = "tcp://127.0.0.1:0"' });
    const page = await open(t, node, '');
    await shows(
      card(page, 'No clients yet'),
      `verge sub --url ${node.mqtt.replace('mqtt', 'tcp')}`,
    );
    await shows(page.locator('body'), '1 node alive', 'no node has a position', 'anonymous');
    await eventually(async () => assert.ok((await pixelsOf(page, '--good-mark')).count > 50));
    assert.equal(await button(page, 'Sign out').count(), 0);
    await screenshot(page, 'one-node');

    await go(page, 'sinks');
    await shows(page.locator('main'), 'This mesh has no cloud tier');
    await go(page, 'node?id=alone');
    await button(page, 'Drain').click();
    await confirm(page, 'Drain');
    await button(page, 'Accept clients').waitFor();

    await node.kill();
    await pollNow(page);
    await shows(page.locator('.outage'), 'The node does not answer');
  });

  it('shows nodes, links, a vehicle and its handover from another node', async (t) => {
    const page = await visit(t, '');
    await shows(page.locator('.topbar'), '4 nodes alive');
    const first = await connect(t, mesh.west, 'car-map', {
      position: '48.15,11.54',
      isPersistent: true,
    });
    await first.subscribeAsync('cmd/car-map', { qos: 1 });
    await first.endAsync();
    await connect(t, mesh.east, 'car-map', { position: '48.15,11.58', isPersistent: true });
    await shows(card(page, 'Handovers'), 'car-map', 'rsu-west → rsu-east');
    await shows(card(page, 'Clients and sessions'), 'Connected 1');
    await shows(card(page, 'Messages per second'), /In \d/);

    await eventually(async () => {
      const { count, x, y } = await pixelsOf(page, '--vehicle');
      assert.ok(count > 0);
      await page.locator('canvas').click({ position: { x, y } });
      assert.match(
        await page.locator('.map-details').textContent(),
        /car-map.*rsu-east.*48\.15000, 11\.58000/,
      );
    });
    await screenshot(page, 'overview');

    const view = card(page, 'Mesh');
    await button(view, 'Table').click();
    await shows(rowWith(view, 'cloud-1'), 'alive', 'Cloud');
    await button(view, 'Links').click();
    await shows(rowWith(view, /rsu-east.*rsu-west/), /up [\d.,]+ ms/);
    await button(view, 'Vehicles').click();
    await shows(rowWith(view, 'car-map'), 'rsu-east', '48.15000, 11.58000');
    await screenshot(page, 'overview-table');

    await link(page, 'All handovers').click();
    await shows(rowWith(card(page, 'Handovers'), 'car-map').first(), 'rsu-west rsu-east');
    assert.equal(await rowWith(page, 'car-map').count(), 1);
    await screenshot(page, 'handovers');
  });

  it('draws a warning on the map, and withdraws it', async (t) => {
    const topic = 'road/denm/<b>';
    await api(mesh.west, 'POST', 'warnings', { topic, lat: 48.15, lon: 11.52, cause: 3 });
    const page = await visit(t, '');
    await eventually(async () => {
      const { count, x, y } = await pixelsOf(page, '--bad-mark');
      assert.ok(count > 0);
      await page.locator('canvas').click({ position: { x, y } });
      assert.match(await page.locator('.map-details').textContent(), /Roadworks.*rsu-west/);
    });
    await screenshot(page, 'overview-warning');
    await link(page, 'Roadworks').click();
    await shows(rowWith(page, topic), '48.15000, 11.52000');
    await screenshot(page, 'warnings');
    await button(rowWith(page, topic), 'Withdraw').click();
    await confirm(page, 'Withdraw');
    await eventually(async () => assert.equal((await api(mesh.west, 'GET', 'warnings')).total, 0));
  });

  it('lists the nodes, and shows the status, log and peers of another node', async (t) => {
    const page = await visit(t, 'nodes');
    await shows(rowWith(page, 'rsu-west'), '0 applied', /\d % [\d.]+ MiB/);
    await screenshot(page, 'nodes');
    await button(page, 'Traffic').click();
    await shows(rowWith(page, 'rsu-west'), 'alive Roadside munich');
    await link(page, 'rsu-west').click();
    await shows(card(page, 'Details'), mesh.west.mqtt.replace('mqtt', 'tcp'), '48.14000, 11.50000');
    await shows(rowWith(card(page, 'Peers'), 'regional-1'), /up [\d.,]+ ms/);
    assert.equal(await button(page, 'Drain').count(), 1);
    const status = await api(mesh.west, 'GET', 'status');
    await shows(card(page, 'Status'), status.version, status.config_hash);
    await shows(card(page, 'Log, latest first'), 'INFO');
    await screenshot(page, 'node');
    await field(page, 'Filter the log').fill('no line says this');
    await shows(card(page, 'Log, latest first'), 'No lines');
    await go(page, 'node?id=nobody');
    await shows(page.locator('main'), 'no node of this name');
  });

  it('loads the tiles that the operator names, and stops polling in a hidden tab', async (t) => {
    const tiles = [];
    const page = await open(t, mesh.east, '', {
      async prepare(fresh) {
        fresh.on('response', (it) => it.url().startsWith(mesh.outside) && tiles.push(it.url()));
        await fresh.clock.install();
      },
    });
    // One tile holds rsu-west, by the formula of slippy maps.
    await eventually(() =>
      assert.ok(
        tiles.some((url) => {
          const [z, x, y] = url
            .match(/(\d+)\/(\d+)\/(\d+)\.svg$/)
            .slice(1)
            .map(Number);
          const lat = (48.14 * Math.PI) / 180;
          const row = (1 - Math.log(Math.tan(lat) + 1 / Math.cos(lat)) / Math.PI) / 2;
          return (
            z > 8 &&
            x === Math.floor(((11.5 + 180) / 360) * 2 ** z) &&
            y === Math.floor(row * 2 ** z)
          );
        }),
      ),
    );

    const setHidden = (value) =>
      page.evaluate((hidden) => {
        Object.defineProperty(document, 'hidden', { value: hidden, configurable: true });
        document.dispatchEvent(new Event('visibilitychange'));
      }, value);
    const requests = () => page.evaluate(() => window.requests);
    await setHidden(true);
    await page.evaluate(() => {
      const real = window.fetch;
      window.requests = 0;
      window.fetch = (...args) => {
        window.requests += 1;
        return real(...args);
      };
    });
    for (let round = 0; round < 5; round++) await page.clock.fastForward(15_000);
    assert.equal(await requests(), 0);
    await setHidden(false);
    await eventually(async () => assert.ok((await requests()) > 0));
  });
}
