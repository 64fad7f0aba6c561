import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  PHONE,
  assertNoMarkup,
  button,
  card,
  confirm,
  field,
  go,
  link,
  open,
  rowWith,
  screenshot,
  shows,
  visit,
} from '../support/browser.js';
import { HOSTILE } from '../support/common.js';
import { api, connect, mesh } from '../support/mesh.js';

export function thingsSuite() {
  it('pages and filters shadows, and lets an operator update and delete one', async (t) => {
    const thing = `z/${HOSTILE}`;
    await Promise.all(Array.from({ length: 50 }, (_, n) => report(`car-${n}`, { n })));
    await report(thing, { doors: 4 });
    await report(thing, { heating: 18, note: HOSTILE }, 'cabin');
    const page = await open(t, mesh.regional, 'shadows', { role: 'operator' });
    await button(page, 'Next page').click();
    await shows(card(page, 'Shadows'), thing, 'Page 2');
    await screenshot(page, 'shadows');
    await button(page, 'Previous page').click();
    await link(page, 'car-0').waitFor();
    await field(page, 'Thing starts with').fill('z/<');
    await button(page, 'Search').click();
    await link(page, 'cabin').click();
    await shows(card(page, 'Reported'), '"heating": 18', '<img');

    await button(page, 'Update desired').click();
    await field(page, 'Changes').fill('{"serial": 9007199254740993}');
    await button(page, 'Update').click();
    await shows(page.locator('dialog'), 'would round');
    await field(page, 'Changes').fill('{"heating": 21}');
    await confirm(page, 'Update');
    await shows(card(page, 'Delta'), '"heating": 21');
    await screenshot(page, 'thing');
    await button(rowWith(page, 'cabin'), 'Delete').click();
    await assertNoMarkup(page);
    await confirm(page, 'Delete');
    await shows(card(page, 'Reported'), '"doors": 4');
  });

  it('creates a job, rolls it out, cancels it, and deletes it', async (t) => {
    const page = await visit(t, 'jobs');
    await button(page, 'Create job').click();
    await field(page, 'Id').fill('wipers');
    await field(page, 'Things').fill('van-1\nvan-2\nacme/van,3\n');
    await field(page, 'Document').fill(JSON.stringify({ operation: HOSTILE }));
    await field(page, 'Percent of the things').fill('0');
    await screenshot(page, 'job-dialog');
    await confirm(page, 'Create');
    await link(page, 'wipers').click();
    await shows(page.locator('main'), '3 things', 'Rollout 0%', '"operation": "<img');
    await button(page, 'Set percent').click();
    await field(page, 'Percent of the things').fill('100');
    await confirm(page, 'Save');

    for (const [id, status] of Object.entries({ 'van-1': 'FAILED', 'van-2': 'IN_PROGRESS' })) {
      const van = await connect(t, mesh.regional, id);
      const update = JSON.stringify({ status, statusDetails: { step: HOSTILE } });
      await van.publishAsync(`$aws/things/${id}/jobs/wipers/update`, update, { qos: 1 });
    }
    await go(page, 'jobs');
    await shows(rowWith(page, 'wipers'), 'in progress 1 of 3 1 100%');
    await screenshot(page, 'jobs');
    await link(page, 'wipers').click();
    await shows(
      page.locator('main'),
      'Not offered 1',
      'Failed 1',
      'van-2 in progress',
      'operation',
    );
    await assertNoMarkup(page);
    await screenshot(page, 'job');
    await field(page, 'Status').selectOption('FAILED');
    await link(page, 'van-2').waitFor({ state: 'detached' });
    await link(page, 'van-1').click();
    await shows(card(page, 'Executions'), 'wipers failed');
    await link(page, 'wipers').click();

    await button(page, 'Cancel job').click();
    await confirm(page, 'Cancel job');
    await shows(page.locator('h1'), 'cancelled');
    assert.ok(await button(page, 'Set percent').isDisabled());
    await button(page, 'Delete').click();
    await button(page.locator('dialog'), 'Delete').click();
    await shows(page.locator('dialog .notice.bad'), 'in progress');
    await page.getByLabel('Force').check();
    await confirm(page, 'Delete');
    await shows(card(page, 'Jobs'), 'There are no jobs');
    await go(page, 'job?id=wipers');
    await shows(page.locator('main'), 'No job has this id');
  });

  it('shows a viewer no documents and no changes, and fits a phone', async (t) => {
    await report('bus-1', { doors: 3 });
    await api(mesh.regional, 'POST', 'jobs', { id: 'maps', role: 'bus', document: {} });
    t.after(() => api(mesh.regional, 'DELETE', 'jobs/maps'));
    const page = await open(t, mesh.regional, 'jobs', { ...PHONE, role: 'viewer' });
    for (const hash of ['jobs', 'job?id=maps', 'thing?name=bus-1']) {
      await go(page, hash);
      await shows(page.locator('main'), hash === 'jobs' ? 'maps' : 'needs the role operator');
      assert.equal(await page.locator('main :is(.button, .notice):visible').count(), 0);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.equal(width, PHONE.viewport.width);
    }
  });

  it('gives a hint at a node without things.enabled', async (t) => {
    const page = await open(t, mesh.west, 'shadows');
    for (const hash of ['shadows', 'thing?name=bus-1', 'job?id=maps', 'jobs']) {
      await go(page, hash);
      await shows(page.locator('main .notice.info'), 'things.enabled');
      assert.equal(await page.locator('main :is(.bad, .loading, .primary):visible').count(), 0);
    }
    await screenshot(page, 'jobs-off');
  });
}

function report(thing, reported, name = '') {
  const path = `/things/${encodeURIComponent(thing)}/shadow?name=${name}`;
  return api(mesh.regional, 'POST', path, { state: { reported } });
}
