// These tests add a unit to the mesh and kill it, so they run after all others.

import assert from 'node:assert/strict';
import { before, it } from 'node:test';

import {
  button,
  card,
  confirm,
  field,
  go,
  open,
  pollNow,
  rowWith,
  screenshot,
  shows,
  showsAfterRefresh,
  visit,
} from '../support/browser.js';
import { eventually } from '../support/common.js';
import { api, certificate, connect, mesh, startNode } from '../support/mesh.js';

/** Certificates log in to the realm `north`, and passwords to none. */
const ACCESS = `
[[listeners]]
url = "tls://127.0.0.1:0"
[[listeners]]
url = "tcp://127.0.0.1:0"
auth = ["builtin"]
[tls]
cert = "certs/localhost.pem"
key = "certs/localhost.key"
client_ca = "client-ca/ca.pem"
client_certificate = "optional"
[[auth.chain]]
type = "builtin"
roles = ["office"]
[[auth.chain]]
type = "certificate"
realm = "north"
[authz]
no_match = "deny"
[[authz.sources]]
type = "builtin"
`;

export function certificatesSuite() {
  let unit;
  before(async () => {
    certificate('localhost', 'server');
    unit = await startNode('rsu-north', { seed: mesh.regional.meshAddress, broker: ACCESS });
    await eventually(() => api(mesh.regional, 'GET', 'status?node=rsu-north'));
  });

  it('says where the automatic key is, and signs in with it', async (t) => {
    const page = await open(t, unit, 'nodes', { key: null });
    await shows(page.locator('main'), 'admin.secret in the node’s data directory');
    await button(page, 'API key').click();
    await field(page, 'API key').fill(unit.key);
    await button(page, 'Sign in').click();
    await shows(page.locator('.caller'), 'local administrator');
  });

  it('tests a decision at the unit of a vehicle, by certificate and by password', async (t) => {
    const rules = [{ permission: 'allow', action: 'publish', topics: ['orders/#'] }];
    await api(mesh.regional, 'PUT', 'acl/roles/office', rules);
    await api(mesh.regional, 'PUT', 'users/car-5', { password: 'of-car-5' });
    await eventually(async () => {
      const test = { username: 'car-5', password: 'of-car-5', topic: 'orders/1' };
      assert.equal((await api(unit, 'POST', 'auth/test', test)).authorization.result, 'allow');
    });
    await connect(t, unit, 'obu', { tls: certificate('car-5') });
    const page = await visit(t, 'client?id=car-5/obu');
    await button(page, 'Test a decision').click();
    const decision = card(page, 'Test a decision');
    const values = ['User name', 'Client id', 'Node'].map((it) => field(decision, it).inputValue());
    assert.deepEqual(await Promise.all(values), ['car-5', 'obu', 'rsu-north']);
    await field(decision, 'Topic').fill('orders/1');
    await button(decision, 'Test').click();
    await shows(decision.locator('.notice'), 'Note: another client of this name gets');
    await screenshot(page, 'decision');

    await field(decision, 'Logs in with').selectOption('Certificate');
    assert.equal(await decision.locator('.notice').count(), 0);
    await button(decision, 'Test').click();
    await shows(decision, 'Denied by', 'Login: link certificate');
    await field(decision, 'Logs in with').selectOption('Password');
    for (const [password, verdict] of [
      ['wrong', 'Refused at login'],
      ['of-car-5', 'Allowed by'],
    ]) {
      await field(decision, 'Password').fill(password);
      await button(decision, 'Test').click();
      await shows(decision, verdict);
    }
  });

  it('says that a certificate stays connected when its user is deleted', async (t) => {
    await api(mesh.regional, 'PUT', 'users/car-6', { roles: ['vehicle'] });
    const car = await connect(t, unit, 'obu', { tls: certificate('car-6') });
    const page = await visit(t, 'users');
    await button(rowWith(page, 'car-6'), 'Delete').click();
    await shows(page.locator('dialog'), 'with a certificate or token stays connected');
    await confirm(page, 'Delete');
    await shows(page.locator('.toasts'), 'deleted', 'ban the username to keep it out');
    assert.ok(car.connected);
  });

  it('bans a certificate under any client id in its realm only, and lifts the ban', async (t) => {
    const [tls, user] = [certificate('car-7'), { name: 'car-7', password: 'of-car-7' }];
    await api(mesh.regional, 'PUT', 'users/car-7', { password: user.password });
    const namesake = await eventually(() => connect(t, unit, 'car-7', { user }));
    const car = await connect(t, unit, 'car-7', { tls });
    const page = await visit(t, 'clients?search=car-7');
    await showsAfterRefresh(page, 'in north', '1–2 of 2');
    await rowWith(page, 'in north').getByRole('link', { name: 'car-7/car-7' }).click();
    await button(page, 'Ban').click();
    await screenshot(page, 'ban-realm');
    await confirm(page, 'Ban');
    await eventually(() => assert.equal(car.connected, false));
    await assert.rejects(connect(t, unit, 'another-id', { tls }), /Banned/);
    assert.ok(namesake.connected);

    await go(page, 'bans');
    await shows(rowWith(page, 'car-7'), 'car-7 User name north');
    await button(rowWith(page, 'car-7'), 'Lift').click();
    await confirm(page, 'Lift');
    await eventually(() => connect(t, unit, 'another-id', { tls }));
  });

  it('bans a vehicle while its unit is down', async (t) => {
    await connect(t, unit, 'obu', { tls: certificate('car-8'), isPersistent: true });
    const hash = 'client?id=car-8/obu&realm=north';
    const page = await visit(t, hash);
    await shows(page.locator('h1'), 'connected');
    await unit.kill();
    await go(page, 'nowhere');
    await go(page, hash);
    await pollNow(page);
    await button(page, 'Ban').click();
    await shows(page.locator('dialog'), 'did not confirm its name and realm');
    await confirm(page, 'Ban');
    const [ban] = (await api(mesh.regional, 'GET', 'bans')).items;
    assert.deepEqual([ban.as, ban.who, ban.realm], ['username', 'car-8', 'north']);
  });
}
