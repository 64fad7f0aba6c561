// These tests add nodes to the mesh and retire them, so they run after all that count its nodes.

import assert from 'node:assert/strict';
import { describe, it } from 'node:test';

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

/** Its three parts run side by side, since drains and retirements mostly wait for the mesh. */
export function unitsSuite() {
  it('shows the program of another node, and retires it', async (t) => {
    const node = await enrol('rsu-old');
    const page = await open(t, mesh.regional, 'node?id=rsu-old', { role: 'administrator' });
    const { program, ca } = await api(node, 'GET', 'status');
    await shows(
      card(page, 'Status'),
      `Commit ${program.commit} Features ${program.features.join(', ')}`,
      `Architecture ${program.architecture} Program as installed Program update off`,
      `Certificate authority ${ca}`,
    );
    await button(page, 'Retire').waitFor();
    await screenshot(page, 'node-program');

    await button(page, 'Retire').click();
    await confirm(page, 'Retire');
    await shows(card(page, 'Units'), 'rsu-old retired');
    const { items } = await api(mesh.regional, 'GET', 'members');
    assert.ok(!items.some((it) => it.node_id === 'rsu-old' && it.state === 'alive'));
  });

  it('drains another node, and returns it to service', async (t) => {
    const node = mesh.west;
    const page = await open(t, mesh.regional, 'node?id=rsu-west', { role: 'operator' });
    const isDraining = async (at) => (await api(at, 'GET', 'drain')).draining;
    await button(page, 'Drain').click();
    await confirm(page, 'Drain');
    assert.deepEqual([await isDraining(node), await isDraining(mesh.regional)], [true, false]);
    await button(page, 'Accept clients').click();
    await confirm(page, 'Accept clients');
    assert.equal(await isDraining(node), false);
    assert.equal(await button(page, 'Retire').count(), 0);
  });

  describe('in the shared tab', { concurrency: 1 }, sharedTabTests);
}

function sharedTabTests() {
  // This comes first: while a retired node is leaving, each request to all nodes waits for it.
  it('keeps a unit that is no member in sight, and warns of a token for its name', async (t) => {
    await api(mesh.regional, 'PUT', 'grants/rsu-unseen', {});
    const page = await visit(t, '');
    await shows(card(page, 'Needs attention'), 'rsu-unseen');
    await go(page, 'nodes');
    await shows(rowWith(page, 'rsu-unseen'), 'down unreachable');
    await screenshot(page, 'nodes-missing');
    await link(page, 'rsu-unseen').click();
    await shows(page.locator('main'), 'no member: it has a grant, and has no link', 'Retire');
    assert.equal(await button(page, 'Drain').count(), 0);
    await screenshot(page, 'node-missing');

    await go(page, 'enrolment?search=rsu-unseen');
    await shows(card(page, 'Units'), 'rsu-unseen enrolled');
    await button(page, 'Make join token').click();
    await field(page, 'Node name').fill('rsu-unseen');
    await button(page, 'Make token').click();
    await shows(page.locator('dialog[open]').last(), "the name 'rsu-unseen' is in use");
    await screenshot(page, 'token-in-use');
    await confirm(page, 'Close');
  });

  it('makes a batch token, approves one of its units, and rejects another', async (t) => {
    const page = await visit(t, 'enrolment?search=lot');
    const [dialog, units] = [page.locator('dialog'), card(page, 'Units')];
    await button(page, 'Make join token').click();
    await field(page, 'Node name').fill('lot');
    await field(page, 'Units in a batch').fill('50');
    await field(page, 'Each unit waits for approval').check();
    await screenshot(page, 'token-batch');
    await button(page, 'Make token').click();
    await shows(dialog, 'Join token of lot-…', 'enrols up to 50 units');
    const token = await dialog.locator('pre').first().textContent();
    await confirm(page, 'Close');
    await shows(card(page, 'Join tokens'), 'lot-… unused 0 of 50');

    const start = (name) => startNode(name, { seed: mesh.regional.meshAddress, token });
    const outcomes = Promise.all([start('lot-1'), assert.rejects(start('lot-2'), /not approved/)]);
    await showsAfterPoll(page, units, /lot-1 pending .* from 127\.0\.0\.1 .*lot-2 pending/);
    await screenshot(page, 'units-pending');
    await button(rowWith(units, 'lot-1'), 'Approve').click();
    await shows(dialog, (await unit('lot-1')).key);
    await screenshot(page, 'unit-approve');
    await confirm(page, 'Approve');
    await button(rowWith(units, 'lot-2'), 'Retire').click();
    await shows(dialog, 'Its application is rejected');
    await confirm(page, 'Retire');
    await outcomes;
    await showsAfterPoll(page, units, /lot-1 active Roadside munich – \d{4}-.* lot-2 retired/);
    await shows(card(page, 'Join tokens'), 'lot-… partly used 1 of 50');
    assert.equal(await rowWith(units, 'lot-2').getByRole('button').count(), 0);
    await field(page, 'Filter by node or state').fill('');
    await screenshot(page, 'units');
  });

  it('retires by force only after a failure and a consent of its own', async (t) => {
    // A unit whose drain gets nowhere is imitated.
    const holds = { waiting_for_it: 1200, [HOSTILE]: 1 };
    const stuck = { node_id: 'rsu-9', state: 'active', region: HOSTILE, token: 'invalid', holds };
    const drain = { connected: 1, sessions: 3, alone: true, stranded: true, held: { total: 7 } };
    const forced = [];
    const page = await visit(t, 'nowhere');
    const path = /v1\/units/;
    await page.route(path, (route) => {
      const force = new URL(route.request().url()).searchParams.get('force');
      if (!force) return route.fulfill({ json: { items: [stuck], total: 1 } });
      forced.push(force);
      const json = force === 'true' ? { step: 'retired' } : { step: 'draining', drain };
      return route.fulfill({ json });
    });
    t.after(() => page.unroute(path));
    await go(page, 'enrolment');
    const [dialog, units] = [page.locator('dialog[open]'), card(page, 'Units')];
    await shows(units.locator('.badge.bad'), 'invalid');
    await button(units, 'Retire').click();
    assert.equal(await button(dialog, 'Retire by force…').count(), 0);
    await button(dialog, 'Retire').click();
    await shows(dialog, '1 client and 3 sessions left, 7 held in all, and no other node accepts');
    await screenshot(page, 'retire-stalled');
    await button(dialog, 'Retire by force…').click();
    await shows(dialog, 'by force?', 'are lost', 'Waiting for it: 1,200', HOSTILE);
    await assertNoMarkup(page);
    await screenshot(page, 'retire-force');
    await button(dialog, 'Retire by force').click();
    await field(dialog, 'Give these up for good').check();
    assert.deepEqual(forced, ['false']);
    await confirm(page, 'Retire by force');
    assert.deepEqual(forced, ['false', 'true']);
  });

  it('lists the alarms that last and those that have ended', async (t) => {
    // Once any node has a grant, those without one raise an alarm.
    await api(mesh.regional, 'PUT', 'grants/rsu-granted', {});
    const page = await visit(t, 'alarms?node=rsu-east');
    const history = card(page, 'Alarm history');
    await showsAfterPoll(page, history, /active – rsu-east grant exceeded by rsu-west/);
    assert.equal(await link(history, 'regional-1').count(), 0);
    await screenshot(page, 'alarm-history');

    // A node takes seconds to record an end, so that one is imitated.
    const [latest] = (await api(mesh.east, 'GET', 'alarm-history')).items;
    const times = { began_at: '2026-01-15T12:00:00Z', ended_at: '2026-01-15T12:05:00Z' };
    const json = { items: [{ ...latest, message: HOSTILE, ...times }], total: 1 };
    const path = /alarm-history\?.*scope=mesh/;
    await page.route(path, (route) => route.fulfill({ json }));
    t.after(() => page.unroute(path));
    await field(page, 'Node').selectOption('Whole mesh');
    await shows(rowWith(history, HOSTILE), /^2026-01-1\d \S+ 2026-01-1\d \S+ 5 min /);
    await assertNoMarkup(page);
  });
}

/** Starts a unit with a token, and returns when the issuer has a link to it. */
async function enrol(name) {
  const { token } = await api(mesh.regional, 'POST', 'join-tokens', { node_id: name });
  const node = await startNode(name, { seed: mesh.regional.meshAddress, token });
  await eventually(() => api(mesh.regional, 'GET', `status?node=${name}`));
  return node;
}

async function unit(name) {
  const { items } = await api(mesh.regional, 'GET', 'units');
  return items.find((it) => it.node_id === name);
}

function showsAfterPoll(page, locator, pattern) {
  return eventually(async () => {
    await pollNow(page);
    assert.match((await locator.innerText()).replace(/\s+/g, ' '), pattern);
  });
}
