//! Delay-based congestion control: keeps the path busy without building a queue on it.
//!
//! Both links of a pair share the path's bottleneck with each other and with links of other nodes.
//! Loss-based control fills the queue at that bottleneck and delays them all: 10,000 telemetry
//! messages can precede one safety message, whatever their priorities at the sender. The window
//! therefore follows queueing delay, as in LEDBAT (RFC 6817) and FAST (Jin, Wei and Low, 2004):
//!
//! | queueing delay | window |
//! |---|---|
//! | up to half the limit | grows: doubles at first, then by an eighth to a quarter |
//! | up to the limit | unchanged |
//! | above the limit | shrinks towards three quarters of the limit, by at most half |
//!
//! A loss without queueing delay is a radio loss and says nothing about the path's rate. Many
//! losses at once mean that the path's queue is shorter than the limit.
//!
//! If the delay stays the same when this link halves its rate, other traffic is filling the queue.
//! That delay then counts as part of the path; otherwise this link would never get a share.
//!
//! quinn sends no acknowledgement while the window holds back data. Two ends with full windows
//! would wait for each other until a probe is due, and measure that wait as the round trip. So the
//! controller uses the shortest of several round trips, shrinks the window without pausing the
//! sender (as in RFC 6937), and lets an end that has long received nothing send one packet beyond
//! its window.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// Packets may wait for so long on the path: a tenth of what a warning may take.
const WAIT_MAX: Duration = Duration::from_millis(12);

/// Or so many packets may. On a narrow path the time that a packet takes to be sent, and that its receiver
/// waits for a second one, looks like a queue.
const WAITING_PACKETS: u64 = 4;

/// But for no longer than this.
const WAITING_PACKETS_FOR: Duration = Duration::from_millis(32);

/// The shortest round trip is that of the last one to two of these: routes change.
const BASE_PERIOD: Duration = Duration::from_secs(60);

/// Packets under way at first (RFC 9002, 7.2).
const WINDOW_FIRST: u64 = 10;

/// Packets that may always be under way: a receiver acknowledges every second one at once.
const WINDOW_MIN: u64 = 2;

/// Bytes under way at most: what flow control lets through.
const WINDOW_MAX: u64 = 64 << 20;

/// After so many rounds of waiting it is tried whose the queue is. One's own is gone after one or two.
const LONG_ROUNDS: u32 = 4;

/// No more often than this.
const TRIAL_PERIOD: Duration = Duration::from_secs(3);

/// Acknowledgements of which the quickest says how long a round trip is. Others may have been held back.
const SAMPLES_MIN: u32 = 4;

/// An end has heard nothing for long after two round trips, but within these bounds.
const SILENCE_MIN: Duration = Duration::from_millis(100);
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// Losses in one round trip that are not the radio's: so many packets, and an eighth of the window.
const LOSSES_MANY: u64 = 4;

/// Makes a controller for each connection.
#[derive(Debug)]
pub(crate) struct ShortQueues {
    /// The clock that connections go by.
    clock: fn() -> Instant,
}

impl Default for ShortQueues {
    fn default() -> Self {
        Self { clock: || tokio::time::Instant::now().into_std() }
    }
}

impl ControllerFactory for ShortQueues {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let mtu = u64::from(current_mtu);
        Box::new(Window {
            bytes: WINDOW_FIRST * mtu,
            open: WINDOW_FIRST * mtu,
            mtu,
            starting: true,
            round: Round::new(now, now),
            base: Shortest::new(Duration::MAX, now),
            long_rounds: 0,
            trial: None,
            trial_from: now,
            acked: 0,
            under_way: 0,
            sent_at: now,
            heard_at: now,
            was_full: false,
            silence: SILENCE_MAX,
            clock: self.clock,
        })
    }
}

/// The window of one connection.
#[derive(Debug, Clone)]
struct Window {
    /// What it is to be.
    bytes: u64,
    /// What it is: more, while it shrinks.
    open: u64,
    mtu: u64,
    /// It has not met a queue yet.
    starting: bool,
    /// Whether it held more back in the round before this one.
    was_full: bool,
    round: Round,
    base: Shortest,
    /// Rounds in a row in which packets waited for longer than [`WAIT_MAX`].
    long_rounds: u32,
    trial: Option<Trial>,
    /// When there may be another.
    trial_from: Instant,
    /// Bytes of the acknowledgement that is being read.
    acked: u64,
    /// No less than is in flight.
    under_way: u64,
    sent_at: Instant,
    /// When the last acknowledgement came.
    heard_at: Instant,
    /// How long after that a packet may go in any case.
    silence: Duration,
    clock: fn() -> Instant,
}

/// What is measured between two decisions.
#[derive(Debug, Clone, Copy)]
struct Round {
    /// Packets that were sent earlier say nothing of the window as it is.
    counts_from: Instant,
    /// It lasts until one is acknowledged that was sent since.
    began: Instant,
    is_around: bool,
    /// Its shortest round trip.
    took: Option<Duration>,
    samples: u32,
    /// Whether the window was what held more back.
    full: bool,
    /// Bytes lost.
    lost: u64,
}

/// A round with half the window, to see whose the queue is: how it was before.
#[derive(Debug, Clone, Copy)]
struct Trial {
    bytes: u64,
    waited: Duration,
}

/// The shortest round trip of this period and the one before.
#[derive(Debug, Clone, Copy)]
struct Shortest {
    began: Instant,
    now: Duration,
    before: Duration,
}

impl Round {
    fn new(counts_from: Instant, began: Instant) -> Self {
        Self { counts_from, began, is_around: false, took: None, samples: 0, full: false, lost: 0 }
    }
}

impl Window {
    /// A round is over, whose shortest round trip took so long.
    fn decide(&mut self, took: Duration, now: Instant) {
        let Round { counts_from, full, lost, .. } = self.round;
        self.round = Round::new(counts_from, now);
        self.was_full = full;
        self.silence = (took * 2).clamp(SILENCE_MIN, SILENCE_MAX);
        let waited = took - self.base.with(took, now);
        tracing::trace!(window_bytes = self.bytes, ?took, ?waited, full, lost, "a round");
        if let Some(before) = self.trial.take() {
            // Of the smallest windows there is no half, and their packets may wait for each other.
            let is_half = before.bytes >= 2 * self.bytes;
            if waited >= before.waited / 4 * 3 && (is_half || waited > WAITING_PACKETS_FOR) {
                // What the path takes then is to be found out anew.
                (self.starting, self.base) = (true, Shortest::new(took, now));
            }
            (self.long_rounds, self.trial_from) = (0, now + TRIAL_PERIOD);
            return self.grow_to(before.bytes, took, now);
        }
        self.long_rounds = if full && waited > WAIT_MAX { self.long_rounds + 1 } else { 0 };
        let sent_in = |time: Duration| (self.bytes as f64 * time.div_duration_f64(took)) as u64;
        let waiting = sent_in(waited);
        let allowed =
            (WAITING_PACKETS * self.mtu).clamp(sent_in(WAIT_MAX), sent_in(WAITING_PACKETS_FOR));
        let wanted = allowed / 4 * 3;
        if lost >= LOSSES_MANY * self.mtu && lost >= self.bytes / 8 {
            self.starting = false;
            self.set(self.bytes / 4 * 3);
        } else if !full {
            // The application has little to say, and its acknowledgements are held back for more.
        } else if self.long_rounds >= LONG_ROUNDS && now >= self.trial_from {
            self.trial = Some(Trial { bytes: self.bytes, waited });
            self.set(self.bytes / 2);
        } else if waiting > allowed {
            self.starting = false;
            self.set((self.bytes - waiting + wanted).max(self.bytes / 2));
        } else if waiting <= allowed / 2 {
            let more = wanted.saturating_sub(waiting).clamp(self.bytes / 8, self.bytes / 4);
            self.grow_to(self.bytes + if self.starting { self.bytes } else { more }, took, now);
        }
    }

    fn grow_to(&mut self, bytes: u64, round_trip: Duration, now: Instant) {
        self.set(bytes);
        // The first packets of a larger window find the queue as it was.
        self.round.counts_from = now + round_trip / 2;
    }

    /// Whether nothing was acknowledged for long, and nothing was just sent. Probes of the two ends may cross:
    /// then one of them has not sent for half a round trip when the other's comes.
    fn is_silent(&self, now: Instant) -> bool {
        now >= self.heard_at + self.silence && now >= self.sent_at + self.silence / 6
    }

    fn set(&mut self, bytes: u64) {
        self.bytes = bytes.clamp(WINDOW_MIN * self.mtu, WINDOW_MAX);
        self.open = self.open.max(self.bytes);
    }
}

impl Shortest {
    fn new(took: Duration, now: Instant) -> Self {
        Self { began: now, now: took, before: Duration::MAX }
    }

    fn with(&mut self, took: Duration, now: Instant) -> Duration {
        if now.saturating_duration_since(self.began) > BASE_PERIOD {
            (self.began, self.before, self.now) = (now, self.now, took);
        }
        self.now = self.now.min(took);
        self.now.min(self.before)
    }
}

impl Controller for Window {
    fn on_sent(&mut self, now: Instant, bytes: u64, _last_packet_number: u64) {
        self.under_way += bytes;
        self.sent_at = now;
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        _app_limited: bool,
        _rtt: &RttEstimator,
    ) {
        self.acked += bytes;
        let took = now.saturating_duration_since(sent);
        if self.starting {
            // No round may ever find the path as empty as its first packets did.
            self.base.with(took, now);
        }
        let round = &mut self.round;
        if sent >= round.counts_from {
            round.took = Some(round.took.map_or(took, |known| known.min(took)));
            round.is_around |= sent >= round.began;
        }
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        _largest_packet_num_acked: Option<u64>,
    ) {
        let acked = std::mem::take(&mut self.acked);
        (self.under_way, self.heard_at) = (in_flight, now);
        self.round.full |= !app_limited || in_flight + acked >= self.bytes / 2;
        if self.round.full && !std::mem::replace(&mut self.was_full, true) {
            // The first packets of a burst found no queue.
            self.round = Round { full: true, ..Round::new(now, now) };
        }
        if let Some(took) = self.round.took {
            self.round.samples += 1;
            if self.round.is_around && self.round.samples >= SAMPLES_MIN {
                self.decide(took, now);
            }
        }
        if self.open > self.bytes {
            // Half as much is sent as has arrived.
            let used = self.open.min(in_flight + acked + self.mtu);
            self.open = self.bytes.max(used.saturating_sub(acked / 2));
            self.round = Round::new(now, now);
        }
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        _sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.round.lost += lost_bytes;
        self.under_way = self.under_way.saturating_sub(lost_bytes);
        if is_persistent_congestion {
            // The path was gone, and is tried like a new one.
            (self.starting, self.open, self.round) = (true, 0, Round::new(now, now));
            self.trial = None;
            self.set(self.bytes.min(self.initial_window()));
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = u64::from(new_mtu);
        self.set(self.bytes);
    }

    fn window(&self) -> u64 {
        let one_more = self.under_way + self.mtu;
        let speaks_up = one_more > self.open && self.is_silent((self.clock)());
        // quinn stays below it.
        1 + if speaks_up { one_more } else { self.open }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        WINDOW_FIRST * self.mtu
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod path;
#[cfg(test)]
mod tests;
