// These tests add a node to the mesh, so they run after all that count its nodes.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  assertNoMarkup,
  button,
  card,
  confirm,
  field,
  go,
  link,
  open,
  pollNow,
  rowWith,
  screenshot,
  shows,
  visit,
} from '../support/browser.js';
import { HOSTILE, eventually } from '../support/common.js';
import { api, mesh, startNode } from '../support/mesh.js';

export function fleetSuite() {
  it('sets, unsets and rolls back values and a file, each after a dry run', async (t) => {
    const page = await visit(t, 'config');
    const [dialog, values] = [page.locator('dialog'), card(page, 'Values')];
    await dryRun(page, 'no.such_key', '1');
    await shows(card(page, 'Set a value').locator('.notice.bad'), 'no.such_key');
    await field(page, 'For').selectOption('A role');
    await dryRun(page, 'queue.messages_max', '20000');
    await shows(dialog, 'for role rsu', 'rsu-east', 'rsu-west');
    assert.deepEqual((await api(mesh.regional, 'GET', 'config')).values, []);
    await screenshot(page, 'config-dry-run');
    await confirm(page, 'Apply');
    await shows(values, 'role rsu queue.messages_max 20000');

    await field(page, 'For').selectOption('A region');
    await field(page, 'Name').fill('hamburg');
    await dryRun(page, 'log.level', 'debug');
    await button(dialog, 'Apply').click();
    await shows(dialog, 'no member or grant has that name');
    await field(dialog, 'Set it in advance').check();
    await confirm(page, 'Apply');

    await field(page, 'For').selectOption('All nodes');
    const file = { name: 'note.txt', mimeType: 'text/plain', buffer: Buffer.from(`${HOSTILE}\n`) };
    await field(page, 'Or a text file').setInputFiles(file);
    await eventually(async () => assert.ok(await field(page, 'Key').inputValue()));
    await button(page, 'Dry run').click();
    await confirm(page, 'Apply');
    await eventually(async () => {
      await pollNow(page);
      assert.match(await page.locator('.stats').textContent(), /Revision3.*In force at4of 4/);
    });
    await screenshot(page, 'config');
    await button(rowWith(values, 'files/note.txt'), 'Edit').click();
    assert.equal(await field(page, 'Value').inputValue(), `${HOSTILE}\n`);

    await button(rowWith(values, 'queue.messages_max'), 'Unset').click();
    await confirm(page, 'Apply');
    await shows(card(page, 'History'), 'administrator-key Unset queue.messages_max for role rsu');
    await button(page, 'Roll back to this').last().click();
    await confirm(page, 'Apply');
    await shows(values.locator('tbody'), /^role rsu queue.messages_max 20000 Edit ?Unset$/);
    await button(page, 'Undo last revision').click();
    await confirm(page, 'Apply');
    await shows(values, 'region hamburg log.level debug');
  });

  it('warns of a restart and of a refusal, and retries a stopped rollout', async (t) => {
    // Only the stop is imitated.
    const rollout = { restarted: 2, restarting: [], stopped: HOSTILE };
    const json = { ...(await api(mesh.regional, 'GET', 'config')), rollout };
    const prepare = (fresh) =>
      fresh.route('**/api/v1/config', (route) =>
        route.request().method() === 'GET' ? route.fulfill({ json }) : route.continue(),
      );
    const page = await open(t, mesh.regional, 'config', { role: 'administrator', prepare });
    await field(page, 'For').selectOption('One node');
    await field(page, 'Name').fill('regional-1');
    await dryRun(page, 'log.level', 'debug');
    await shows(page.locator('dialog'), 'At once: log.level');
    await confirm(page, 'Cancel');
    await dryRun(page, 'node.shards', '2');
    await shows(page.locator('dialog'), '1 node: regional-1 After a restart: node.shards');
    await confirm(page, 'Cancel');
    await dryRun(page, 'auth.users_file', 'missing');
    await shows(page.locator('dialog'), 'Refused:', 'although nodes refuse it');
    await confirm(page, 'Cancel');

    await shows(page.locator('main'), `The rollout has stopped: ${HOSTILE}`, 'Restarted 2');
    await assertNoMarkup(page);
    await button(page, 'Retry rollout').click();
    await confirm(page, 'Retry');
    const { items } = await api(mesh.regional, 'GET', 'config/history');
    assert.deepEqual([items[0].revision, items[0].edits], [json.revision + 1, []]);
  });

  it('never writes a hidden value back, and shows the warnings of a change', async (t) => {
    // The value and the warning are imitated, since the API refuses most secrets.
    const values = [{ target: 'all', key: 'files/token', value: '(hidden)' }];
    const json = { ...(await api(mesh.regional, 'GET', 'config')), values };
    const outcome = { nodes: {}, unanswered: [], warnings: [HOSTILE] };
    const sent = [];
    const prepare = (fresh) =>
      fresh.route('**/api/v1/config', (route) => {
        const body = route.request().postDataJSON();
        if (body) sent.push(body.set['files/token']);
        return route.fulfill({ json: body ? outcome : json });
      });
    const page = await open(t, mesh.regional, 'config', { role: 'administrator', prepare });
    await button(rowWith(card(page, 'Values'), '(hidden)'), 'Edit').click();
    await button(page, 'Dry run').click();
    await shows(card(page, 'Set a value'), 'would overwrite a secret');
    await dryRun(page, 'files/token', 'other');
    await shows(page.locator('dialog'), HOSTILE);
    await confirm(page, 'Apply');
    await shows(page.locator('.toasts'), HOSTILE);
    await assertNoMarkup(page);
    assert.deepEqual(sent, ['other', 'other']);
  });

  it('sends the # of a grant only when the operator confirms it', async (t) => {
    await api(mesh.regional, 'PUT', 'grants/rsu-wide', { publish: ['#'] });
    t.after(() => api(mesh.regional, 'DELETE', 'grants/rsu-wide'));
    const page = await visit(t, 'enrolment');
    const row = rowWith(card(page, 'Grants'), 'rsu-wide');
    async function publishSentAfter(edit) {
      await button(row, 'Edit').click();
      await edit();
      const request = page.waitForRequest((it) => it.method() === 'PUT');
      await confirm(page, 'Save');
      return (await request).postDataJSON().publish;
    }
    const consent = field(page, 'Confirm that this unit may publish on all topics');
    assert.equal(await publishSentAfter(() => field(page, 'Hosts').fill('a.example')), undefined);
    assert.deepEqual(await publishSentAfter(() => consent.check()), ['#']);
    assert.deepEqual(await publishSentAfter(() => field(page, 'May publish on').fill('')), []);
    await shows(row, 'a.example what its clients may');
  });

  it('enrols a unit with the command shown, edits its grant, and reports its loss', async (t) => {
    const page = await visit(t, 'enrolment');
    const [tokens, grants] = [card(page, 'Join tokens'), card(page, 'Grants')];
    await button(page, 'Make join token').click();
    await field(page, 'Node name').fill('rsu-17');
    await field(page, 'Area').fill('here');
    await button(page, 'Make token').click();
    await shows(page.locator('dialog'), 'expected LAT,LON,METRES');
    await field(page, 'Area').fill('48.1,11.5,500');
    await button(page, 'Make token').click();
    await button(page, 'Close').waitFor();
    const [token, command] = await page.locator('dialog pre').allTextContents();
    const seed = mesh.regional.meshAddress;
    assert.equal(command, `verge run --join ${seed} --join-token-file token`);
    await screenshot(page, 'enrolment-token');
    await button(page, 'Close').click();
    await eventually(async () => assert.ok(!(await page.content()).includes(token)));
    await shows(tokens, 'rsu-17 unused');
    await shows(rowWith(grants, 'rsu-17'), 'any what its clients may Edit');

    const unit = await startNode('rsu-17', { seed, token });
    await pollNow(page);
    await shows(tokens, 'rsu-17 used');
    await screenshot(page, 'enrolment');
    await button(rowWith(grants, 'rsu-17'), 'Edit').click();
    await field(page, 'May publish on').fill(`road/#\n${HOSTILE}`);
    await confirm(page, 'Save');
    await shows(grants, 'rsu-17 Roadside munich 48.1,11.5,500 any', `any road/# ${HOSTILE}`);
    await assertNoMarkup(page);

    await button(page, 'Make join token').click();
    await field(page, 'Node name').fill('rsu-17');
    await shows(page.locator('dialog'), 'This name is in use. Nothing changes until the token');
    assert.equal(await field(page, 'May publish on').inputValue(), `road/#\n${HOSTILE}`);
    await confirm(page, 'Cancel');
    await button(tokens, 'Delete').click();
    await confirm(page, 'Delete');
    await shows(tokens, 'There are no join tokens');

    await link(page, 'Audit log').click();
    await shows(card(page, 'Audit log'), 'ENROL rsu-17', 'POST /api/v1/join-tokens rsu-17 200');
    await screenshot(page, 'audit');
    await api(mesh.east, 'PUT', 'traces/car-audited');
    await field(page, 'Node').selectOption('rsu-east');
    await shows(card(page, 'Audit log'), 'car-audited');

    await go(page, 'nodes');
    await rowWith(page, 'rsu-17').waitFor();
    await unit.kill();
    await go(page, '');
    await shows(card(page, 'Needs attention'), 'rsu-17');
    await page.locator('a.stat', { hasText: 'Alarms' }).click();
    await shows(page.locator('h1'), 'Nodes');
    await shows(rowWith(page, 'rsu-17'), 'unreachable');
  });
}

async function dryRun(page, key, value) {
  await field(page, 'Key').fill(key);
  await field(page, 'Value').fill(value);
  await button(page, 'Dry run').click();
}
