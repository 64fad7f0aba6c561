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
  pollNow,
  rowWith,
  screenshot,
  shows,
  showsAfterRefresh,
  visit,
} from '../support/browser.js';
import { HOSTILE, eventually } from '../support/common.js';
import { USER, api, connect, mesh } from '../support/mesh.js';

export function clientsSuite() {
  it('finds a client with a hostile name at another node, traces it and kicks it', async (t) => {
    const id = `fleet/${HOSTILE}#1`;
    const car = await connect(t, mesh.west, id);
    await car.subscribeAsync(`cmd/${HOSTILE}`, { qos: 1 });
    const page = await visit(t, 'subscriptions');
    await field(page, 'Matches topic').fill(`cmd/${HOSTILE}`);
    await button(page, 'Search').click();
    await showsAfterRefresh(page, id, `cmd/${HOSTILE}`);
    await assertNoMarkup(page);

    await field(page, 'Find a vehicle').fill('onerror');
    await page.keyboard.press('Enter');
    await shows(page.locator('h1'), 'Clients');
    await showsAfterRefresh(page, id, 'MQTT 5.0');
    await screenshot(page, 'clients');
    await link(page, id).click();
    await shows(page.locator('h1'), id, 'connected');
    await shows(card(page, 'Subscriptions'), `cmd/${HOSTILE} 1`);

    await field(page, 'Length of the trace').selectOption('10 minutes');
    await button(page, 'Start trace').click();
    await button(page, 'Stop trace').waitFor();
    await car.publishAsync(`state/${HOSTILE}`, HOSTILE, { qos: 1 });
    await shows(
      card(page, 'Packet trace'),
      'from client PUBLISH',
      'to client PUBACK',
      '<img src=x',
    );
    await assertNoMarkup(page);
    await screenshot(page, 'client');
    await button(page, 'Stop trace').click();
    await button(page, 'Start trace').waitFor();

    await button(page, 'Ban').click();
    assert.equal(await field(page, 'Value').inputValue(), id);
    assert.equal(await field(page, 'Ban by').inputValue(), 'clientid');
    await page.keyboard.press('Escape');
    await button(page, 'Kick').click();
    await confirm(page, 'Kick');
    await eventually(() => assert.equal(car.connected, false));
    await pollNow(page);
    await shows(card(page, 'Connection'), 'Not connected');
  });

  it('shows the queue and the moves of an offline session, and the ledger', async (t) => {
    for (const node of [mesh.east, mesh.west]) {
      const car = await connect(t, node, 'car-parked', { isPersistent: true });
      await car.subscribeAsync('cmd/car-parked', { qos: 1 });
      await car.endAsync();
    }
    const office = await connect(t, mesh.west, 'office');
    for (const command of ['stop', 'turn', 'go'])
      await office.publishAsync('cmd/car-parked', command, { qos: 1 });

    const page = await visit(t, 'clients?search=car-parked');
    await showsAfterRefresh(page, 'Nothing matches');
    await link(page, 'car-parked').click();
    await shows(card(page, 'Session'), 'Owner rsu-west', 'offline', 'Queued 3');
    await shows(card(page, 'Subscriptions'), 'cmd/car-parked');
    await shows(card(page, 'Moves'), 'rsu-east rsu-west');

    await go(page, 'node?id=rsu-west');
    await shows(card(page, 'Held for others'), /Total \d+ Sessions \d+ Session messages 3\b/);
    await go(page, 'sessions');
    await field(page, 'Node').selectOption('rsu-west');
    await shows(card(page, 'Sessions'), 'car-parked rsu-west offline 1 3');
    assert.match(page.url(), /node=rsu-west/);
    await go(page, 'ledger');
    await shows(card(page, 'Largest queues'), 'car-parked rsu-west offline 3');
    await shows(page.locator('.stats'), 'Check Balanced');
    await screenshot(page, 'ledger');
    await go(page, 'ledger?node=rsu-west');
    await shows(page.locator('.stats'), 'Pending 3');
  });

  it('deletes subscriptions and sessions at other nodes', async (t) => {
    const parked = await connect(t, mesh.east, `old-${HOSTILE}`, { isPersistent: true });
    await parked.endAsync();
    const car = await connect(t, mesh.west, 'old-car', { user: USER, isPersistent: true });
    await car.subscribeAsync(['old/+/a', 'old/#'], { qos: 1 });

    const page = await visit(t, 'subscriptions?search=old-');
    await showsAfterRefresh(page, 'old/#');
    await button(rowWith(page, 'old/#'), 'Delete').click();
    await confirm(page, 'Delete');
    await rowWith(page, 'old/#').waitFor({ state: 'detached' });

    await go(page, 'sessions?search=old-');
    await showsAfterRefresh(page, HOSTILE, 'fleet/old-car', '1–2 of 2');
    await button(rowWith(page, HOSTILE), 'Delete').click();
    await assertNoMarkup(page);
    await confirm(page, 'Delete');
    await showsAfterRefresh(page, 'fleet/old-car', '1–1 of 1');

    await link(page, 'fleet/old-car').click();
    await button(rowWith(page, 'old/+/a'), 'Delete').click();
    await confirm(page, 'Delete');
    await shows(card(page, 'Subscriptions'), 'No subscriptions');
    await button(page, 'Delete session').click();
    await confirm(page, 'Delete');
    await eventually(() => assert.equal(car.connected, false));
  });

  it('removes the sessions that have been offline for some time', async (t) => {
    const parked = await connect(t, mesh.east, 'scrapped-car', { isPersistent: true });
    await parked.endAsync();
    const page = await visit(t, 'sessions?search=scrapped-');
    await showsAfterRefresh(page, 'scrapped-car', 'offline');
    await button(page, 'Remove old sessions').click();
    await field(page, 'Offline for at least').fill('0s');
    await confirm(page, 'Remove');
    await showsAfterRefresh(page, 'Nothing matches');
  });

  it('bans the client of a user, and lifts the ban', async (t) => {
    const car = await connect(t, mesh.east, 'car-stolen', { user: USER });
    const page = await visit(t, 'client?id=fleet/car-stolen');
    await button(page, 'Ban').click();
    assert.equal(await field(page, 'Value').inputValue(), 'fleet');
    await field(page, 'Ban by').selectOption('Client id');
    await field(page, 'Reason').fill(HOSTILE);
    await screenshot(page, 'ban-dialog');
    await confirm(page, 'Ban');
    await shows(page.locator('.toasts'), 'returns under another ClientId');
    await eventually(() => assert.equal(car.connected, false));

    await go(page, 'bans');
    await shows(rowWith(page, 'car-stolen'), 'Client id', HOSTILE, 'administrator-key');
    await assertNoMarkup(page);
    await button(page, 'Lift').click();
    await confirm(page, 'Lift');
    await shows(card(page, 'Bans'), 'Nobody is banned');
    assert.equal((await api(mesh.regional, 'GET', 'bans')).total, 0);
  });

  it('bans no session name, and shortens a ban only with consent', async (t) => {
    await api(mesh.regional, 'POST', 'bans', { as: 'username', who: 'car-9' });
    t.after(() => api(mesh.regional, 'DELETE', 'bans/username/car-9'));
    const until = async () => (await api(mesh.regional, 'GET', 'bans')).items.map((it) => it.until);
    const page = await visit(t, 'bans');
    const dialog = page.locator('dialog');
    const consent = field(dialog, 'Shorten the ban that is in force');
    await button(page, 'Add ban').click();
    await field(dialog, 'Value').fill('car-9');
    await button(dialog, 'Ban').click();
    await shows(dialog, 'is banned for ever');
    await consent.check();
    await field(dialog, 'Value').fill('car-9/car-9');
    await button(dialog, 'Ban').click();
    await shows(dialog, 'is how lists show a session');
    assert.deepEqual(await until(), [null]);

    await field(dialog, 'Value').fill('car-9');
    await button(dialog, 'Ban').click();
    await consent.check();
    await confirm(page, 'Ban');
    assert.match((await until()).join(), /^\d{4}-[^,]+$/);
  });

  it('shows the error of a node, and of a name that no URL can hold', async (t) => {
    const page = await visit(t, `clients?node=${encodeURIComponent(HOSTILE)}`);
    await page.locator('main .notice.bad').waitFor();
    await assertNoMarkup(page);
    await go(page, 'client?id=..');
    await shows(page.locator('main'), 'cannot put the name ".." in a URL');
  });
}
