// What the other helpers share.

import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

/** How long anything may take before a test gives up. It is no expectation of speed. */
export const PATIENCE_MS = 90_000;

/** Text that would run or change the page if it were read as markup. It is a valid topic, too. */
export const HOSTILE = '<img src=x onerror="document.title=1"><b>&amp;%2F?a=\'';

/** Loads a package that `packages.sh` installed. */
export const require = createRequire(`${process.env.VERGE_NPM_DIR}/`);

/** Repeats `check` until it stops throwing, and gives its result. */
export async function eventually(check) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(100);
    }
  }
}
