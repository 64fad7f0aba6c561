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
import { HOSTILE, eventually } from '../support/common.js';
import { api, connect, mesh } from '../support/mesh.js';

const REFUSED = 0x80;

export function queuesSuite() {
  it('declares a queue, changes it, finds it in the ledger, and deletes it', async (t) => {
    const page = await visit(t, 'queues');
    await button(page, 'Declare queue').click();
    await field(page, 'Name').fill('claims');
    await field(page, 'Topic filter').fill(`${HOSTILE}/#`);
    await field(page, 'Size per node').fill('large');
    await button(page, 'Declare').click();
    await shows(page.locator('dialog'), 'expected a size');
    await screenshot(page, 'queue-dialog');
    await field(page, 'Size per node').fill('1500KiB');
    await confirm(page, 'Declare');
    const car = await connect(t, mesh.regional, 'car-claims');
    await car.publishAsync(`${HOSTILE}/7`, 'mirror', { qos: 1 });
    await counted('claims', 'waiting', 1);

    await button(page, 'Change limits').click();
    assert.equal(await field(page, 'Size per node').inputValue(), '1500KiB');
    await api(mesh.regional, 'PUT', 'queues/claims', { prefetch: 5 });
    await field(page, 'Attempts').fill('3');
    await field(page, 'When full').selectOption('drop-oldest');
    await confirm(page, 'Save');
    await shows(rowWith(page, 'claims'), HOSTILE, /# 1 0 \d+ s 0 0/);
    await assertNoMarkup(page);
    await screenshot(page, 'queues');

    await go(page, 'ledger');
    await link(rowWith(page, 'work queue'), '$queue/claims').click();
    await shows(card(page, 'Limits'), 'drop-oldest', 'Attempts 3', 'Prefetch 5');
    await shows(card(page, 'Nodes'), 'regional-1 1 0');
    await assertNoMarkup(page);
    await button(page, 'Delete').click();
    await shows(page.locator('dialog'), 'are lost', '1 message and');
    await confirm(page, 'Delete');
    await shows(card(page, 'Work queues'), 'There are no work queues');
    await go(page, 'queue?name=claims');
    await shows(page.locator('main'), 'No queue has this name');
  });

  it('lets an operator replay and discard dead letters', async (t) => {
    await declare(t, 'jobs');
    const worker = await connect(t, mesh.west, 'worker');
    // A roadside unit would pass its dead letters on, which changes their ids.
    const car = await connect(t, mesh.regional, `car ${HOSTILE}`);
    let reasonCode = REFUSED;
    worker.options.customHandleAcks = (topic, payload, packet, answer) => answer(reasonCode);
    await worker.subscribeAsync('$queue/jobs', { qos: 1 });
    for (const job of ['first', 'second', 'third'])
      await car.publishAsync(`jobs/${HOSTILE}`, `${job} ${HOSTILE}`, { qos: 1 });
    await counted('jobs', 'dead_letters', 3);
    reasonCode = 0;

    const page = await open(t, mesh.regional, 'queue?name=jobs', { role: 'operator' });
    const letters = card(page, 'Dead letters');
    await shows(letters, 'refused 1', `car ${HOSTILE}`, `jobs/${HOSTILE}`, `first ${HOSTILE}`);
    assert.equal(await page.locator('.heading button').count(), 0);
    await assertNoMarkup(page);
    await screenshot(page, 'queue');
    await button(rowWith(letters, 'first'), 'Discard').click();
    await confirm(page, 'Discard');
    await rowWith(letters, 'first').waitFor({ state: 'detached' });
    await button(letters, 'Replay all').click();
    await confirm(page, 'Replay');
    await shows(letters, 'There are no dead letters');
    await counted('jobs', 'delivered', 2);
  });

  it('names silent nodes, offers a viewer no change, and fits a phone', async (t) => {
    await declare(t, 'seen');
    const unanswered = [{ node_id: 'rsu-far', reason: 'no link' }];
    const prepare = async (page) => {
      for (const path of ['queues', 'queues/seen']) {
        const json = { ...(await api(mesh.regional, 'GET', path)), unanswered };
        const isPath = (url) => url.pathname === `/api/v1/${path}`;
        await page.route(isPath, (route) => route.fulfill({ json }));
      }
    };
    const page = await open(t, mesh.regional, 'queues', { ...PHONE, role: 'viewer', prepare });
    for (const [hash, text] of [
      ['queues', 'seen/#'],
      ['queue?name=seen', 'need the role operator'],
    ]) {
      await go(page, hash);
      await shows(page.locator('main'), text, '1 node did not answer. rsu-far (no link)');
      assert.equal(await page.locator('main .button:visible').count(), 0);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.equal(width, PHONE.viewport.width);
    }
  });
}

/** Declares a queue that makes one attempt, until the end of test `t`. */
async function declare(t, name) {
  await api(mesh.regional, 'POST', 'queues', { name, topic_filter: `${name}/#`, attempts_max: 1 });
  t.after(() => api(mesh.regional, 'DELETE', `queues/${name}`));
}

function counted(name, key, value) {
  return eventually(async () =>
    assert.equal((await api(mesh.regional, 'GET', `queues/${name}`))[key], value),
  );
}
