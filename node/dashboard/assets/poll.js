// Repeats a task while its page is open and the tab is visible.

/**
 * Runs `task` now, and again `interval` milliseconds after each run ends. Runs never overlap.
 * @param {AbortSignal} signal
 * @param {number | (() => number)} interval A function is asked again when its time is over.
 * @param {() => Promise<void>} task Reports its own errors.
 * @returns {() => void} Starts the next run without waiting for its time.
 */
export function poll(signal, interval, task) {
  let timer = 0;
  let isRunning = false;
  let isWanted = false;

  /** @param {number} waited */
  function wait(waited) {
    const due = typeof interval === 'number' ? interval : interval();
    if (waited >= due) run();
    else timer = setTimeout(() => wait(due), due - waited);
  }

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
      if (isWanted) timer = setTimeout(run, 0);
      else wait(0);
    }
  }

  document.addEventListener('visibilitychange', run, { signal });
  run();
  return run;
}
