import assert from 'node:assert/strict';
import { it } from 'node:test';

import {
  PHONE,
  button,
  focusedText,
  go,
  link,
  open,
  pixelsOf,
  pollNow,
  screenshot,
  shows,
  tabTo,
  visit,
} from '../support/browser.js';
import { eventually } from '../support/common.js';
import { connect, mesh } from '../support/mesh.js';

/** Waits until the one vehicle on the map is where `isThere` wants it. */
function vehicleAt(page, isThere = () => true) {
  return eventually(async () => {
    const at = await pixelsOf(page, '--vehicle');
    assert.ok(at.count > 0 && isThere(at), `the vehicle is at ${at.x}, ${at.y}`);
    return at;
  });
}

const isNear = (x, y) => (at) => Math.hypot(at.x - x, at.y - y) < 3;

/** The width of a kilometre, by the scale bar. */
const kilometreOf = (page) =>
  page
    .locator('.map-scale')
    .evaluate(
      (bar) =>
        (bar.offsetWidth / parseFloat(bar.textContent)) *
        (bar.textContent.endsWith('km') ? 1 : 1000),
    );

export function usabilitySuite() {
  it('works by keyboard, and the map by mouse too', async (t) => {
    await connect(t, mesh.west, 'car-keys', { position: '48.15,11.55' });
    const page = await visit(t, '');
    await shows(page.locator('.map-caption'), /^1 vehicle/);
    const home = await vehicleAt(page);
    await tabTo(page, /^Map of the mesh/);
    await page.keyboard.press('ArrowRight');
    await vehicleAt(page, isNear(home.x - 80, home.y));
    const before = await kilometreOf(page);
    await page.keyboard.press('+');
    await eventually(async () => assert.ok((await kilometreOf(page)) > 1.8 * before));
    await page.keyboard.press('0');
    await vehicleAt(page, isNear(home.x, home.y));

    const box = await page.locator('canvas').boundingBox();
    await page.mouse.move(box.x + 300, box.y + 200);
    await page.mouse.down();
    await page.mouse.move(box.x + 350, box.y + 220);
    await page.mouse.up();
    await vehicleAt(page, isNear(home.x + 50, home.y + 20));
    await page.mouse.wheel(0, -200);
    await eventually(async () => assert.ok((await kilometreOf(page)) > 1.8 * before));

    await page.keyboard.press('/');
    await page.keyboard.type('car-keys\n');
    await link(page, 'car-keys').waitFor();
    await tabTo(page, /^Kick$/);
    await page.keyboard.press('Enter');
    await page.locator('dialog').waitFor();
    assert.equal(await focusedText(page), 'Cancel');
    await page.keyboard.press('Escape');
    await eventually(async () => assert.equal(await focusedText(page), 'Kick'));

    await go(page, 'nodes');
    await link(page, 'rsu-east').focus();
    await page.waitForResponse(/overview/);
    await Promise.all([page.waitForResponse(/overview/), pollNow(page)]);
    assert.equal(await focusedText(page), 'rsu-east');
  });

  it('fits a phone on every page, names every control, and has a dark theme', async (t) => {
    const id = `car-${'long'.repeat(30)}`;
    await connect(t, mesh.west, id, { position: '48.13,11.56' });
    const page = await open(t, mesh.regional, '', {
      ...PHONE,
      role: 'administrator',
      colorScheme: 'dark',
    });
    await shows(page.locator('.map-caption'), /^1 vehicle/);
    await vehicleAt(page);
    await screenshot(page, 'phone');

    const before = await kilometreOf(page);
    const { y } = await page.locator('canvas').boundingBox();
    const touch = await page.context().newCDPSession(page);
    const fingers = (spread) =>
      [-spread, spread].map((dx, n) => ({ id: n, x: 180 + dx, y: y + 150 }));
    await touch.send('Input.dispatchTouchEvent', { type: 'touchStart', touchPoints: fingers(30) });
    await touch.send('Input.dispatchTouchEvent', { type: 'touchMove', touchPoints: fingers(90) });
    await touch.send('Input.dispatchTouchEvent', { type: 'touchEnd', touchPoints: [] });
    await eventually(async () => assert.ok((await kilometreOf(page)) > 2 * before));

    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const dark = await background();
    await button(page, 'Switch between light and dark').click();
    assert.notEqual(await background(), dark);

    await button(page, 'Menu').click();
    const hashes = await page
      .locator('nav a')
      .evaluateAll((links) => links.map((it) => it.hash.slice(2)));
    await link(page, 'Ledger').click();
    await page.locator('nav').waitFor({ state: 'hidden' });
    for (const hash of [...hashes, 'node?id=rsu-west', `client?id=${id}`, 'rule', 'function']) {
      await go(page, hash);
      await page.waitForFunction(() => !document.querySelector('main .loading'));
      const found = await page.evaluate(() => ({
        width: document.documentElement.scrollWidth,
        errors: [...document.querySelectorAll('.notice.bad')].map((it) => it.textContent),
        unnamed: [...document.querySelectorAll('input, select, textarea, button')]
          .filter(
            (it) => !it.labels.length && !it.ariaLabel && !(it.matches('button') && it.textContent),
          )
          .map((it) => it.className),
      }));
      assert.deepEqual(found, { width: PHONE.viewport.width, errors: [], unnamed: [] }, hash);
      await screenshot(page, `phone-${hash.split('?')[0]}`);
    }
  });
}
