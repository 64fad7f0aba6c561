// Repeats a task while its page is open and the tab is visible.

/**
 * Runs `task` now, and again `interval` milliseconds after each run ends. Runs never overlap.
 * @param {AbortSignal} signal
 * @param {number | (() => number)} interval
 * @param {() => Promise<void>} task Reports its own errors.
 * @returns {() => void} Starts the next run without waiting for its time.
 */
export function poll(signal, interval, task) {
  let timer = 0;
  let isRunning = false;
  let isWanted = false;

  async function run() {
    clearTimeout(timer);
    if (signal.aborted || document.hidden) return;
    isWanted = isRunning;
    if (isRunning) return;
    isRunning = true;
    try {
      await task();
    } finally {
      isRunning = false;
      const wait = typeof interval === 'number' ? interval : interval();
      timer = setTimeout(run, isWanted ? 0 : wait);
    }
  }

  document.addEventListener('visibilitychange', run, { signal });
  run();
  return run;
}
