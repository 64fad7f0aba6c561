import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  assertNoMarkup,
  button,
  card,
  confirm,
  field,
  go,
  open,
  rowWith,
  screenshot,
  shows,
  visit,
} from '../support/browser.js';
import { HOSTILE } from '../support/common.js';
import { KEYS, OPERATOR, api, connect, mesh } from '../support/mesh.js';

/** Which of the controls that change something a page offers. */
async function controlsOf(page) {
  const offered = [];
  for (const [hash, text, name] of [
    ['clients?search=car-roles', 'car-roles', 'Kick'],
    ['client?id=car-roles', 'Keep alive', 'Start trace'],
    ['bans', 'Bans', 'Add ban'],
    ['console', 'Test client', 'Publish'],
    ['sessions?search=car-roles', 'car-roles', 'Delete'],
    ['enrolment', 'No node has a grant', 'Make join token'],
    ['config', 'needs the role administrator', 'Dry run'],
    ['users', 'Users', 'Add user'],
    ['permissions', 'Permissions', 'Add permissions'],
    ['rule', 'Try it', 'Save'],
  ]) {
    await go(page, hash);
    await shows(page.locator('main'), text);
    if ((await page.locator('main button', { hasText: name }).count()) > 0) offered.push(name);
  }
  await go(page, 'node?id=rsu-west');
  if ((await field(page, 'Filter the log').count()) > 0) offered.push('Log');
  assert.doesNotMatch(await page.locator('nav').innerText(), /Configuration|Audit/);
  return offered;
}

export function accessSuite() {
  it('shows what realms have used', async (t) => {
    await connect(t, mesh.west, 'car-usage');
    const page = await visit(t, 'usage');
    await shows(rowWith(page, 'No realm'), /\d (B|kB|KiB|MB|MiB)/);
    await screenshot(page, 'usage');
  });

  it('signs in by password and by key, offers what the role allows, and signs out', async (t) => {
    await connect(t, mesh.west, 'car-roles');
    const page = await open(t, mesh.regional, 'nodes');
    await field(page, 'Name').fill(OPERATOR.name);
    await field(page, 'Password').fill('wrong');
    await button(page, 'Sign in').click();
    await shows(page.locator('main'), 'The name or password is wrong');
    await screenshot(page, 'login');
    await field(page, 'Password').fill(OPERATOR.password);
    await page.keyboard.press('Enter');
    await shows(page.locator('.caller'), 'alice operator');
    await page.reload();
    await shows(page.locator('h1'), 'Nodes');
    const ofOperator = ['Kick', 'Start trace', 'Add ban', 'Publish', 'Delete', 'Log'];
    assert.deepEqual(await controlsOf(page), ofOperator);

    await button(page, 'Sign out').click();
    assert.deepEqual(
      await page.evaluate(() => [sessionStorage.length, localStorage.length]),
      [0, 0],
    );
    await button(page, 'API key').click();
    await field(page, 'API key').fill(KEYS.viewer);
    await button(page, 'Sign in').click();
    await shows(page.locator('.caller'), 'viewer-key viewer');
    assert.deepEqual(await controlsOf(page), []);
    await go(page, 'sql');
    await shows(page.locator('main'), 'This page needs the role operator');
    await go(page, 'rule');
    await button(page, 'Test').click();
    await shows(card(page, 'Try it'), 'The rule gives 1 row');

    await page.evaluate(() => {
      sessionStorage.setItem('verge.authorization', 'Bearer a-key-that-was-withdrawn');
      location.hash = '#/bans';
    });
    await shows(page.locator('main'), 'no longer accepts your credentials');
  });

  it('adds, edits, finds and deletes a user', async (t) => {
    const page = await visit(t, 'users');
    await button(page, 'Add user').click();
    await field(page, 'User name').fill(HOSTILE);
    await field(page, 'Password').fill('secret');
    await confirm(page, 'Save');
    await shows(page.locator('.toasts'), 'saved', 'no builtin link');
    await button(rowWith(page, HOSTILE), 'Edit').click();
    await field(page, 'Roles').fill('dispatch, fleet');
    await confirm(page, 'Save');
    await shows(rowWith(page, HOSTILE), 'dispatch, fleet set');
    await assertNoMarkup(page);
    await screenshot(page, 'users');
    await field(page, 'Name').fill('nobody');
    await button(page, 'Search').click();
    await shows(card(page, 'Users'), 'Nothing matches');
    await go(page, 'users?search=onerror');
    await shows(card(page, 'Users'), HOSTILE);
    await go(page, 'users');

    await button(page, 'Add user').click();
    await field(page, 'User name').fill(HOSTILE);
    await button(page, 'Save').click();
    await shows(page.locator('dialog'), 'exists');
    await assertNoMarkup(page);
    await button(page, 'Cancel').click();

    await button(page, 'Delete').click();
    await confirm(page, 'Delete');
    await shows(card(page, 'Users'), 'There are no built-in users');
  });

  it('adds permissions to those that a subject has', async (t) => {
    const denial = { permission: 'deny', action: 'all', topics: ['keys/#'] };
    await api(mesh.regional, 'PUT', 'acl/users/carol', [denial]);
    t.after(() => api(mesh.regional, 'DELETE', 'acl/users/carol'));
    const page = await visit(t, 'permissions');
    const dialog = page.locator('dialog');
    await button(page, 'Add permissions').click();
    await field(dialog, 'Name').fill('carol ');
    await field(dialog, 'Topics, one a line').fill('#');
    await button(dialog, 'Add').click();
    await shows(dialog, 'white space at an end');
    await field(dialog, 'Name').fill('carol');
    await confirm(page, 'Add');
    await shows(page.locator('.toasts'), 'earlier deny rules come first');
    const { items } = await api(mesh.regional, 'GET', 'acl');
    const added = { permission: 'allow', action: 'all', topics: ['#'] };
    assert.deepEqual(items[0].rules, [denial, added]);
  });

  it('edits permissions without losing their conditions, and tests a decision', async (t) => {
    const kept = { permission: 'allow', action: 'publish', topics: ['car/7/state'], qos: [0, 1] };
    await api(mesh.regional, 'PUT', 'acl/users/bob', [kept]);
    const page = await visit(t, 'permissions');
    await button(rowWith(page, 'users/bob'), 'Edit').click();
    await button(page, 'Add rule').click();
    const added = page.locator('dialog li').last();
    await field(added, 'Permission').selectOption('deny');
    await field(added, 'Topics, one a line').fill('keys/#\nsecrets/#');
    await button(added, 'Move rule up').click();
    await screenshot(page, 'permissions-dialog');
    await confirm(page, 'Replace');
    const { items } = await api(mesh.regional, 'GET', 'acl');
    assert.deepEqual(items[0].rules, [
      { permission: 'deny', action: 'all', topics: ['keys/#', 'secrets/#'] },
      kept,
    ]);

    const decision = card(page, 'Test a decision');
    await field(decision, 'User name').fill('bob');
    await field(decision, 'Topic').fill('keys/door');
    await button(decision, 'Test').click();
    await shows(decision, 'Denied by');
    await screenshot(page, 'permissions');
    await button(page, 'Delete').click();
    await confirm(page, 'Delete');
    await button(decision, 'Test').click();
    await shows(decision, 'Allowed by');
  });
}
