import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  assertNoMarkup,
  button,
  card,
  confirm,
  field,
  link,
  rowWith,
  screenshot,
  shows,
  showsAfterRefresh,
  visit,
} from '../support/browser.js';
import { HOSTILE, eventually } from '../support/common.js';
import { api, connect, mesh } from '../support/mesh.js';

export function dataSuite() {
  it('filters, shows and deletes retained messages', async (t) => {
    const client = await connect(t, mesh.regional, 'road-office');
    await client.publishAsync(`road/${HOSTILE}`, HOSTILE, { qos: 1, retain: true });
    await client.publishAsync('sign/raw', Buffer.from([0xff, 0xfe]), { qos: 1, retain: true });
    const page = await visit(t, 'retained');
    await showsAfterRefresh(page, `road/${HOSTILE}`, '//4=');
    await screenshot(page, 'retained');
    await field(page, 'Topic filter').fill('road/#');
    await button(page, 'Search').click();
    await rowWith(page, 'sign/raw').waitFor({ state: 'detached' });
    await button(page, 'View').click();
    assert.equal(await page.locator('dialog pre').textContent(), HOSTILE);
    await assertNoMarkup(page);
    await button(page, 'Close').click();
    await button(page, 'Delete').click();
    await confirm(page, 'Delete');
    await showsAfterRefresh(page, 'Nothing matches');
  });

  it('tries, saves, disables and deletes a rule', async (t) => {
    const page = await visit(t, 'rules');
    await shows(rowWith(page, 'configured'), 'in the configuration', 'running');
    assert.equal(await button(page, 'Delete').count(), 0);
    await link(page, 'Add rule').click();
    const [definition, trial] = [card(page, 'Definition'), card(page, 'Try it')];
    const sql = field(definition, 'SQL');
    const example = await sql.inputValue();
    await sql.fill('SELECT FROM');
    await sql.press('Control+Enter');
    await trial.locator('.notice.bad').waitFor();
    await sql.fill(example);
    await field(trial, 'Payload').fill('{"speed": 3}');
    await button(trial, 'Test').click();
    await shows(trial, 'gives no row');
    await field(trial, 'Payload').fill('{"speed": 50}');
    await button(trial, 'Test').click();
    await shows(trial, '"speed": 50');

    await field(definition, 'Rule id').fill('speeding');
    await button(definition, 'Add action').click();
    await field(definition, 'Topic').fill('alerts/${clientid}');
    await screenshot(page, 'rule');
    await button(definition, 'Save').click();
    await shows(rowWith(page, 'speeding'), 'running republish');

    const car = await connect(t, mesh.regional, 'car-fast');
    const alerts = [];
    car.on('message', (topic, payload) => alerts.push([topic, JSON.parse(payload)]));
    await car.subscribeAsync('alerts/#');
    await car.publishAsync('car/9/state', '{"speed": 50}', { qos: 1 });
    await eventually(() =>
      assert.deepEqual(alerts, [['alerts/car-fast', { clientid: 'car-fast', speed: 50 }]]),
    );
    await eventually(() => api(mesh.west, 'GET', 'rules/speeding'));
    const slow = await connect(t, mesh.west, 'car-slow');
    await slow.publishAsync('car/8/state', '{"speed": 5}', { qos: 1 });
    await button(page, 'Refresh').click();
    await shows(rowWith(page, 'speeding'), 'republish 2 1 0');
    await screenshot(page, 'rules');

    const { actions } = await api(mesh.regional, 'GET', 'rules/speeding');
    await link(page, 'speeding').click();
    await field(definition, 'Description').fill('too fast');
    await button(definition, 'Save').click();
    await button(page, 'Disable').click();
    await shows(rowWith(page, 'speeding'), 'off');
    const saved = await api(mesh.regional, 'GET', 'rules/speeding');
    assert.deepEqual([saved.description, saved.actions], ['too fast', actions]);
    await button(page, 'Delete').click();
    await confirm(page, 'Delete');
    await rowWith(page, 'speeding').waitFor({ state: 'detached' });
  });

  it('lists, replays and discards a dead letter', async (t) => {
    // The row has no topic, so the bridge never connects.
    const client = await connect(t, mesh.regional, 'car-bridge');
    await client.publishAsync('to/bridge', HOSTILE, { qos: 1 });
    const page = await visit(t, 'sinks');
    await link(page, 'Dead letters').click();
    await showsAfterRefresh(page, 'bridge:city');
    await assertNoMarkup(page);
    await button(page, 'Replay').click();
    await confirm(page, 'Replay');
    await eventually(async () => {
      const { items } = await api(mesh.regional, 'GET', 'dead-letters');
      assert.equal(items[0]?.id, 2);
    });
    await page.reload();
    await button(page, 'Discard').click();
    await confirm(page, 'Discard');
    await showsAfterRefresh(page, 'no dead letters');
  });

  it('shows a failing sink with its lag, and queries the cloud tier', async (t) => {
    const client = await connect(t, mesh.regional, 'car-lake');
    await client.publishAsync('to/sink', '{}', { qos: 1 });
    await client.publishAsync(`v2x/${HOSTILE}`, '{"speed": 13.9}', { qos: 1 });
    await eventually(async () => {
      assert.equal(
        (await api(mesh.cloud, 'POST', 'query', { sql: 'SELECT seq FROM messages' })).rows.length,
        1,
      );
    });
    const page = await visit(t, 'sinks');
    await shows(
      rowWith(card(page, 'Sinks at the cloud tier'), 'warehouse'),
      'clickhouse failing',
      / 1 0 0 \d+/,
    );
    await shows(card(page, 'Outbox'), 'sink:warehouse');
    await screenshot(page, 'sinks');
    const discard = button(rowWith(card(page, 'Outbox'), 'sink:warehouse'), 'Discard rows');
    await discard.click();
    await confirm(page, 'Discard');
    await discard.waitFor({ state: 'detached' });

    await link(page, 'SQL').click();
    await button(page, 'Run').click();
    await shows(card(page, 'Result'), '1 row', 'car-lake', `v2x/${HOSTILE}`);
    await assertNoMarkup(page);
    await screenshot(page, 'sql');
    await field(page, 'Query').fill('SELECT 9007199254740993 AS exact');
    await page.keyboard.press('Control+Enter');
    await shows(card(page, 'Result'), '9007199254740993');
    await field(page, 'Query').fill('SELECT * FROM missing');
    await button(page, 'Run').click();
    await shows(page.locator('main .notice.bad'), 'missing');
  });

  it('publishes, subscribes and makes a request', async (t) => {
    const page = await visit(t, 'console');
    const [publish, received] = [card(page, 'Publish'), card(page, 'Received')];
    await button(publish, 'Publish').click();
    await shows(publish, 'Nobody subscribes');
    await button(page, 'Subscribe').click();
    await button(page, 'Unsubscribe from test/#').waitFor();
    await field(publish, 'Topic').fill(`test/${HOSTILE}`);
    await field(publish, 'Payload').fill(`${HOSTILE} ü`);
    await button(publish, 'Publish').click();
    await shows(received, `test/${HOSTILE} ${HOSTILE} ü`);
    await assertNoMarkup(page);

    const car = await connect(t, mesh.regional, 'car-echo');
    car.on('message', (_topic, _payload, { properties: { responseTopic, correlationData } }) => {
      car.publish(responseTopic, 'doors locked', {
        properties: { ...(correlationData && { correlationData }) },
      });
    });
    await car.subscribeAsync('ask/car-echo');
    await field(publish, 'Topic').fill('ask/car-echo');
    await button(publish, 'Send as request').click();
    await shows(publish, 'doors locked');
    await screenshot(page, 'test-client');

    await button(page, 'Unsubscribe from test/#').click();
    await eventually(async () => {
      assert.equal(
        (await api(mesh.regional, 'POST', 'publish', { topic: 'test/x', qos: 1 })).reason_code,
        16,
      );
    });
  });
}
