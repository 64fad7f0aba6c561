// Chromium, and pages that fail their test on a script error or a request to another origin.

import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';
import { fileURLToPath } from 'node:url';

import { PATIENCE_MS, eventually, require } from './common.js';
import { KEYS, mesh } from './mesh.js';

const FILES = fileURLToPath(new URL('../../../node/dashboard', import.meta.url));
const DESKTOP = { width: 1440, height: 900 };
export const PHONE = { viewport: { width: 360, height: 740 }, hasTouch: true, isMobile: true };

let browser;
let home;
let shared;

export async function startBrowser() {
  const executablePath = ['chromium', 'chromium-browser']
    .flatMap((name) => process.env.PATH.split(delimiter).map((dir) => join(dir, name)))
    .find(existsSync);
  assert.ok(executablePath, 'chromium is missing: run make test-deps');
  const args = [
    '--disable-gpu',
    '--disable-quic',
    '--disable-background-networking',
    '--disable-component-update',
  ];
  // Whatever its profile, Chromium keeps crash reports and a certificate store in the home folder.
  home = mkdtempSync(join(tmpdir(), 'verge-chromium-'));
  browser = await require('playwright-core').chromium.launch({
    executablePath,
    args,
    env: { ...process.env, HOME: home, XDG_CONFIG_HOME: home, XDG_DATA_HOME: home },
    timeout: PATIENCE_MS,
  });
}

export async function stopBrowser() {
  await browser?.close();
  if (home) rmSync(home, { recursive: true, force: true, maxRetries: 5 });
}

/**
 * Opens the dashboard in a browser profile of its own, until the end of test `t`.
 * `role` signs in with that key, and `key` with another than the node's automatic one.
 * `prepare` runs before the page loads, and other options are Playwright's.
 */
export async function open(t, node, hash, options = {}) {
  const { page, faults } = await newPage(node, options);
  t.after(async () => {
    await page.context().close();
    assert.deepEqual(faults, []);
  });
  await page.goto(`${node.url}#/${hash}`);
  return page;
}

/** Shows a page of the regional node to an administrator, in a tab that tests share to save time. */
export async function visit(t, hash) {
  shared ??= await newPage(mesh.regional, { role: 'administrator' });
  const { page, faults } = shared;
  t.after(async () => {
    // No page has this address, so the next test's page is always built anew.
    await go(page, 'nowhere');
    assert.deepEqual(faults.splice(0), []);
  });
  if (page.url() === 'about:blank') await page.goto(`${mesh.regional.url}#/${hash}`);
  else await go(page, hash);
  return page;
}

/** Goes to another page, and returns when it has replaced the last. */
export async function go(page, hash) {
  await page.locator('.content main').waitFor();
  await page.evaluate(
    (to) =>
      new Promise((resolve) => {
        if (location.hash === to) resolve();
        addEventListener('hashchange', () => resolve(), { once: true });
        location.hash = to;
      }),
    `#/${hash}`,
  );
}

async function newPage(node, { role, key = KEYS[role] ?? node.key, prepare, ...options }) {
  const context = await browser.newContext({
    viewport: DESKTOP,
    reducedMotion: 'reduce',
    ...options,
  });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  const faults = [];
  const tiles = node === mesh.east ? mesh.outside : '';
  page.on('pageerror', (error) => faults.push(error.stack));
  page.on('console', (message) => {
    if (/Content.Security.Policy|^Error: </.test(message.text())) faults.push(message.text());
  });
  page.on('request', (request) => {
    const { origin } = new URL(request.url());
    if (origin !== new URL(node.url).origin && origin !== tiles)
      faults.push(`requested ${request.url()}`);
  });
  if (key) {
    await page.addInitScript(
      (secret) => sessionStorage.setItem('verge.authorization', `Bearer ${secret}`),
      key,
    );
  }
  if (process.env.VERGE_DASHBOARD_FROM_DISK) await serveFromDisk(page, node.url, tiles);
  await prepare?.(page);
  return { page, faults };
}

async function serveFromDisk(page, base, tiles) {
  // Chromium does not count an intercepted page as local, and so keeps it from tiles on loopback.
  await page.context().grantPermissions(['local-network-access']);
  const policy = `default-src 'self'; img-src 'self' data: ${tiles}; frame-ancestors 'none'`;
  const isFile = (url) => url.href.startsWith(base) && /^\/($|assets\/)/.test(url.pathname);
  await page.route(isFile, (route) => {
    const { pathname } = new URL(route.request().url());
    const path = join(FILES, pathname === '/' ? 'index.html' : pathname);
    return route.fulfill({ path, headers: { 'Content-Security-Policy': policy } });
  });
}

/** Waits until the text of `locator` has every one of `parts`, which are strings or patterns. */
export function shows(locator, ...parts) {
  return eventually(async () => {
    const text = (await locator.innerText()).replace(/\s+/g, ' ');
    for (const part of parts) {
      assert.ok(
        part instanceof RegExp ? part.test(text) : text.includes(part),
        `no ${part} in: ${text}`,
      );
    }
  });
}

/** Like `shows`, for a list that loads on request only. */
export function showsAfterRefresh(page, ...texts) {
  return eventually(async () => {
    await button(page, 'Refresh').click();
    await page.locator('[aria-busy]').waitFor({ state: 'detached' });
    const text = await page.locator('main').innerText();
    for (const part of texts) assert.ok(text.includes(part), `no ${part} in: ${text}`);
  });
}

/** Makes the page poll without waiting for its timer, as it does when its tab is shown again. */
export function pollNow(page) {
  return page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
}

export const button = (scope, name) => scope.getByRole('button', { name, exact: true });
export const link = (scope, name) => scope.getByRole('link', { name, exact: true });
export const field = (scope, name) => scope.getByLabel(name, { exact: true });
export const card = (page, name) => page.locator(`section[aria-label="${name}"]`);
export const rowWith = (scope, text) => scope.locator('tbody tr', { hasText: text });

export const focusedText = (page) =>
  page.evaluate(
    () => document.activeElement.getAttribute('aria-label') ?? document.activeElement.textContent,
  );

export async function tabTo(page, pattern) {
  for (let presses = 0; presses < 40; presses++) {
    await page.keyboard.press('Tab');
    if (pattern.test(await focusedText(page))) return;
  }
  assert.fail(`Tab does not reach ${pattern}`);
}

/** Presses a button of the open dialog, and waits until the change is made. */
export async function confirm(page, verb) {
  await button(page.locator('dialog'), verb).click();
  await page.locator('dialog').waitFor({ state: 'detached' });
}

/** Checks that `HOSTILE` made no elements. */
export async function assertNoMarkup(page) {
  assert.equal(await page.locator('img[src="x"], [onerror]').count(), 0);
  assert.match(await page.title(), /Verge$/);
}

/** How many pixels of the map have the colour of this CSS variable, and their middle on the canvas. */
export function pixelsOf(page, variable) {
  return page.locator('canvas').evaluate((canvas, name) => {
    const hex = getComputedStyle(canvas).getPropertyValue(name);
    const colour = [1, 3, 5].map((at) => parseInt(hex.slice(at, at + 2), 16));
    const { data, width } = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
    let [count, x, y] = [0, 0, 0];
    for (let at = 0; at < data.length; at += 4) {
      if (data[at] !== colour[0] || data[at + 1] !== colour[1] || data[at + 2] !== colour[2])
        continue;
      count += 1;
      x += (at / 4) % width;
      y += Math.floor(at / 4 / width);
    }
    return { count, x: x / count / devicePixelRatio, y: y / count / devicePixelRatio };
  }, variable);
}

export async function screenshot(page, name) {
  const dir = process.env.VERGE_DASHBOARD_SHOTS;
  if (dir) await page.screenshot({ path: join(dir, `${name}.png`) });
}
