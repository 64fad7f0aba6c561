import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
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
import { api, mesh, startNode } from '../support/mesh.js';

export function filesSuite() {
  it('uploads a file, renames it, prefetches it, and deletes it', async (t) => {
    // Only a unit that serves files prefetches them.
    const admin = '[files]\nlisten = "127.0.0.1:0"';
    await startNode('rsu-files', { seed: mesh.regional.meshAddress, admin });
    const page = await visit(t, 'files');
    const sha256 = await choose(page, 'update.bin', 300 * 1024);
    await screenshot(page, 'file-dialog');
    await confirm(page, 'Upload');
    await shows(rowWith(page, 'update.bin'), sha256.slice(0, 12), '300.0 KiB regional-1 – 1 node');

    await button(page, 'Edit').click();
    await field(page, 'Name').fill(HOSTILE);
    await field(page, 'Prefetch regions').fill('munich, atlantis');
    await button(page, 'Save').click();
    await shows(page.locator('dialog'), 'no node is in the region "atlantis"');
    await field(page, 'Prefetch regions').fill('munich');
    await confirm(page, 'Save');
    await shows(rowWith(page, HOSTILE), 'munich');
    await assertNoMarkup(page);
    await screenshot(page, 'files');

    await link(page, HOSTILE).click();
    await shows(card(page, 'Details'), `/files/${sha256}`, `$files/${HOSTILE}`, '2 nodes');
    await shows(card(page, 'Nodes'), 'regional-1 100% 0 B', /rsu-files 100% [\d.]+ KiB/);
    await screenshot(page, 'file');
    await button(page, 'Delete').click();
    await assertNoMarkup(page);
    await confirm(page, 'Delete');
    await shows(card(page, 'Files'), 'There are no files');
    await go(page, `file?sha256=${sha256}`);
    await shows(page.locator('main'), 'No file has this SHA-256');
  });

  it('names the issuer at another node, and cancels an upload', async (t) => {
    const page = await open(t, mesh.west, 'files');
    await choose(page, 'refused.bin', 16);
    await button(page, 'Upload').click();
    await shows(page.locator('dialog .notice.bad'), 'use regional-1');

    const upload = /files\?name=/;
    await page.route(upload, () => {});
    await button(page, 'Upload').click();
    await shows(page.locator('dialog'), 'Uploading 16 B');
    await Promise.all([
      page.waitForEvent('requestfailed', (request) => upload.test(request.url())),
      button(page, 'Cancel').click(),
    ]);
  });

  it('offers an operator no change, and fits a phone', async (t) => {
    const { sha256 } = await api(mesh.regional, 'POST', 'files?name=map.json&prefetch=*', {});
    t.after(() => api(mesh.regional, 'DELETE', `files/${sha256}`));
    const page = await open(t, mesh.regional, 'files', { ...PHONE, role: 'operator' });
    for (const hash of ['files', `file?sha256=${sha256}`]) {
      await go(page, hash);
      await shows(page.locator('main'), 'map.json', 'all regions');
      assert.equal(await page.locator('main .button:visible').count(), 0);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.equal(width, PHONE.viewport.width);
    }
  });
}

/** Opens the upload dialog, chooses a file of random bytes, and gives its SHA-256. */
async function choose(page, name, size) {
  const buffer = randomBytes(size);
  await button(page, 'Upload file').click();
  await field(page, 'File').setInputFiles({ name, mimeType: 'application/octet-stream', buffer });
  return createHash('sha256').update(buffer).digest('hex');
}
