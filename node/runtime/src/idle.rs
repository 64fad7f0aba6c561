//! Lets periodic checks sleep while nothing happens. Internal: it can change in any release.
//!
//! Most checks find something new only after *input*: a packet of a client or a peer, an admin request, a
//! stored row or a changed file. Whoever takes input calls [`note_input`]. Without any, a check runs once in
//! [`HEARTBEAT`], for what no event announces, such as another program filling the disk.

use std::pin::pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How often a check runs without input.
pub const HEARTBEAT: Duration = Duration::from_secs(10);

/// Checks after the last input. The second comes a whole period later, when the input has had its effects.
const CHECKS_AFTER_INPUT: u8 = 2;

static INPUTS: Inputs = Inputs::new();

/// Heartbeats are counted from here, so that the tasks of a thread share one wake-up.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Debug)]
struct Inputs {
    /// Whether some task wants to know of the next input. Others cost one read.
    is_awaited: AtomicBool,
    count: AtomicU64,
    came: Notify,
}

impl Inputs {
    const fn new() -> Self {
        let (is_awaited, count) = (AtomicBool::new(false), AtomicU64::new(0));
        Self { is_awaited, count, came: Notify::const_new() }
    }

    #[inline]
    fn note(&self) {
        if self.is_awaited.load(Ordering::Relaxed) {
            self.announce();
        }
    }

    #[cold]
    fn announce(&self) {
        self.is_awaited.store(false, Ordering::SeqCst);
        self.count.fetch_add(1, Ordering::SeqCst);
        self.came.notify_waiters();
    }

    /// The count, which the next input changes.
    fn await_next(&self) -> u64 {
        let count = self.count.load(Ordering::SeqCst);
        self.is_awaited.store(true, Ordering::SeqCst);
        count
    }
}

/// The process has taken input.
#[inline]
pub fn note_input() {
    INPUTS.note();
}

/// Like an interval whose ticks pause while the process has no input.
#[derive(Debug)]
pub struct Pace {
    inputs: &'static Inputs,
    seen: u64,
    period: Duration,
    heartbeat: Duration,
    /// The earliest time of the next tick.
    next: Instant,
    checks_left: u8,
}

impl Pace {
    /// Its first tick is at once.
    #[must_use]
    pub fn new(period: Duration) -> Self {
        Self::of(&INPUTS, period)
    }

    fn of(inputs: &'static Inputs, period: Duration) -> Self {
        let (seen, next) = (inputs.await_next(), Instant::now());
        Self { inputs, seen, period, heartbeat: HEARTBEAT, next, checks_left: CHECKS_AFTER_INPUT }
    }

    /// Changes the time from the last tick to the next, and between later ones.
    pub fn set_period(&mut self, period: Duration) {
        self.next = (self.next + period).checked_sub(self.period).unwrap_or(self.next);
        self.period = period;
    }

    /// The next tick does not wait for input, because the check has unfinished work.
    pub fn stay_awake_if(&mut self, has_work: bool) {
        self.checks_left = self.checks_left.max(has_work.into());
    }

    /// Waits until the check is due. Cancelling it loses no tick.
    pub async fn tick(&mut self) {
        loop {
            let mut input = pin!(self.inputs.came.notified());
            input.as_mut().enable();
            let count = self.inputs.await_next();
            if std::mem::replace(&mut self.seen, count) != count {
                self.checks_left = CHECKS_AFTER_INPUT;
            }
            if self.checks_left > 0 || timeout_at(self.next_heartbeat(), input).await.is_err() {
                break;
            }
        }
        if self.next > Instant::now() {
            sleep_until(self.next).await;
        }
        self.checks_left = self.checks_left.saturating_sub(1);
        self.next = Instant::now() + self.period;
    }

    fn next_heartbeat(&self) -> Instant {
        let secs = self.heartbeat.as_secs();
        let beats = self.next.saturating_duration_since(*START).as_secs() / secs + 1;
        *START + Duration::from_secs(beats * secs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ticks until it pauses.
    async fn count(pace: &mut Pace) -> usize {
        let mut ticks = 0;
        // A tick that is due is polled before the timeout.
        while tokio::time::timeout(Duration::from_millis(20), pace.tick()).await.is_ok() {
            ticks += 1;
        }
        ticks
    }

    #[tokio::test]
    async fn it_ticks_twice_after_input_and_once_for_unfinished_work() {
        static OWN: Inputs = Inputs::new();
        let mut pace = Pace { heartbeat: 1_000 * HEARTBEAT, ..Pace::of(&OWN, Duration::ZERO) };
        assert_eq!([count(&mut pace).await, count(&mut pace).await], [2, 0]);
        (0..5).for_each(|_| OWN.note());
        assert_eq!(count(&mut pace).await, 2);
        [true, false].into_iter().for_each(|has_work| pace.stay_awake_if(has_work));
        assert_eq!(count(&mut pace).await, 1);
        tokio::spawn(async { OWN.note() });
        assert_eq!(count(&mut pace).await, 2);
    }

    #[test]
    fn tasks_share_their_heartbeats() {
        let mut pace = Pace::new(Duration::ZERO);
        let beats = [1, 9, 11].map(|secs| {
            pace.next = *START + Duration::from_secs(secs);
            (pace.next_heartbeat() - *START).as_secs()
        });
        assert_eq!(beats, [10, 10, 20]);
    }
}
