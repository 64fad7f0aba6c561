import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  PHONE,
  assertNoMarkup,
  button,
  card,
  confirm,
  field,
  focusedText,
  go,
  link,
  open,
  rowWith,
  screenshot,
  shows,
  tabTo,
  visit,
} from '../support/browser.js';
import { HOSTILE, eventually } from '../support/common.js';
import { api, connect, mesh } from '../support/mesh.js';
import { echoModule } from '../support/module.js';

export function functionsSuite() {
  it('tries a module, and shows why one is refused', async (t) => {
    const page = await visit(t, 'function');
    const [definition, trial] = [card(page, 'Definition'), card(page, 'Try it')];
    await button(trial, 'Test').click();
    await shows(trial, 'Choose a module first');
    await choose(page, 'tried.wasm', Buffer.alloc(1024 * 1024 + 1));
    await button(definition, 'Deploy').click();
    await shows(definition, 'larger than the limit');
    await choose(page, 'tried.wasm', Buffer.from('no module'));
    await button(definition, 'Deploy').click();
    await shows(definition.locator('.notice.bad'), /WebAssembly|magic/i);

    await choose(page, 'tried.wasm', echoModule('echo/out'));
    await field(trial, 'Payload').fill(HOSTILE);
    await button(trial, 'Test').click();
    await shows(trial, 'gives 0 outputs', HOSTILE);
    await assertNoMarkup(page);
    await field(trial, 'Encoding').selectOption('hex');
    await field(trial, 'Payload').fill('ff fe');
    await field(definition, 'May publish to').fill('echo/#');
    await page.keyboard.press('Control+Enter');
    await shows(trial, 'gives 1 output', '"topic": "echo/out"', '"payload_hex": "fffe"');
    await screenshot(page, 'function-new');
    await field(trial, 'Trigger').selectOption('timer');
    await button(trial, 'Test').click();
    await shows(trial, 'The call failed');
    assert.equal((await api(mesh.regional, 'GET', 'functions')).total, 0);
  });

  it('deploys, counts over the mesh, shows the log, rolls back and removes', async (t) => {
    const spec = {
      on: ['ask/a,b', `ask/${HOSTILE}`],
      every_ms: 3_600_500,
      publish: ['echo/#'],
      sinks: ['warehouse'],
      roles: ['rsu'],
      regions: ['munich'],
      config: HOSTILE,
    };
    const page = await visit(t, 'functions');
    await shows(page.locator('main'), 'There are no functions');
    await link(page, 'Deploy function').click();
    await choose(page, 'echo.wasm', echoModule('echo/first'));
    await field(page, 'Call on').fill(spec.on.join('\n'));
    await field(page, 'May publish to').fill('echo/#');
    await field(page, 'Timer (seconds)').fill('3600.5');
    await field(page, 'May write to sinks').fill('warehouse');
    await field(page, 'Node roles').fill('rsu');
    await field(page, 'Regions').fill('munich');
    await field(page, 'Configuration').fill(HOSTILE);
    await button(page, 'Deploy').click();
    const row = rowWith(card(page, 'Functions'), 'echo');
    await shows(row, HOSTILE, 'every 3600.5 s', 'idle at 2 nodes', 'off at 1 node');
    assert.equal(await button(page, 'Roll back').count(), 0);
    const first = await deployed();
    assert.deepEqual(first.spec, spec);

    const [west, east] = await Promise.all(
      [mesh.west, mesh.east].map((node) => connect(t, node, `car-of-${node.id}`)),
    );
    await west.publishAsync('ask/a,b', HOSTILE, { qos: 1 });
    await east.publishAsync('ask/a,b', '', { qos: 1 });
    await shows(row, 'rsu-east: ', / 1 2 1 1 0 0/);
    await assertNoMarkup(page);
    await screenshot(page, 'functions');

    await link(page, 'echo').click();
    const log = card(page, 'Log');
    await shows(rowWith(card(page, 'Nodes'), 'rsu-west'), 'running 1 1 1 0 0 0');
    await shows(log, `rsu-west info ${HOSTILE}`, /rsu-east error .* rsu-east info/);
    await assertNoMarkup(page);
    await screenshot(page, 'function');
    await field(log, 'Node of the log').selectOption('rsu-west');
    await rowWith(log, 'rsu-east').first().waitFor({ state: 'detached' });

    await choose(page, 'other.wasm', echoModule('echo/second'));
    await button(page, 'Deploy').click();
    await button(row, 'Roll back').waitFor();
    const second = await deployed();
    assert.deepEqual([second.name, second.spec], ['echo', spec]);
    assert.notEqual(second.hash, first.hash);
    await button(row, 'Roll back').click();
    await confirm(page, 'Roll back');
    assert.equal((await deployed()).hash, first.hash);
    await button(row, 'Remove').click();
    await confirm(page, 'Remove');
    await shows(page.locator('main'), 'There are no functions');
  });

  it('offers a function as the action of a rule', async (t) => {
    await deploy('called', {});
    const page = await visit(t, 'rule');
    await field(page, 'Rule id').fill('calling');
    await button(page, 'Add action').click();
    await field(page, 'Type').selectOption('function');
    await field(page, 'Name').fill('called');
    await button(page, 'Save').click();
    await shows(rowWith(page, 'calling'), 'running function');
    const car = await connect(t, mesh.regional, 'car-calling');
    await car.publishAsync('car/9/state', '{"speed": 50}', { qos: 1 });
    await go(page, 'function?name=called');
    await shows(card(page, 'Log'), '"speed":50');
    await api(mesh.regional, 'DELETE', 'rules/calling');
    await api(mesh.regional, 'DELETE', 'functions/called');
  });

  it('offers what the role allows, fits a phone, and works by keyboard', async (t) => {
    const name = 'a-function-with-a-rather-long-name';
    await deploy(name, { on: [`ask/${'long'.repeat(30)}`] });
    const offered = {};
    let page;
    for (const role of ['viewer', 'operator', 'administrator']) {
      page = await open(t, mesh.regional, 'functions', { ...PHONE, role });
      await link(page, name).waitFor();
      const inList = await page.locator('main .button').allInnerTexts();
      await assertFits(page, `phone-functions-${role}`);
      await link(page, name).click();
      await card(page, 'Definition').waitFor();
      await assertFits(page, `phone-function-${role}`);
      const inPage = await page.locator('main :is(h2, .button)').allInnerTexts();
      offered[role] = [...inList, ...inPage].filter(Boolean).join(', ');
    }
    assert.deepEqual(offered, {
      viewer: 'Nodes, Definition, Back',
      operator: 'Nodes, Log, Definition, Back',
      administrator:
        'Deploy function, Remove, Remove, Nodes, Log, Definition, Deploy, Cancel, Try it, Test',
    });

    await tabTo(page, /^Remove$/);
    await page.keyboard.press('Enter');
    await eventually(async () => assert.equal(await focusedText(page), 'Cancel'));
    await tabTo(page, /^Remove$/);
    await page.keyboard.press('Enter');
    await shows(page.locator('main'), 'There are no functions');
  });
}

function choose(page, name, buffer) {
  const file = { name, mimeType: 'application/wasm', buffer };
  return field(page, 'Module (.wasm)').setInputFiles(file);
}

function deploy(name, spec) {
  const module = echoModule('echo/out').toString('base64');
  return api(mesh.regional, 'PUT', `functions/${name}`, { module, ...spec });
}

/** The one function of the regional node. */
async function deployed() {
  const { items } = await api(mesh.regional, 'GET', 'functions');
  assert.equal(items.length, 1);
  return items[0];
}

async function assertFits(page, shot) {
  await page.waitForFunction(() => !document.querySelector('main .loading'));
  assert.equal(await page.locator('.notice.bad').count(), 0);
  const width = await page.evaluate(() => document.documentElement.scrollWidth);
  assert.equal(width, PHONE.viewport.width);
  await screenshot(page, shot);
}
