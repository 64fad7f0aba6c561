//! Delay-based congestion control: keeps the path busy without building a queue on it.
//!
//! Both links of a pair share the path's bottleneck with each other and with links of other nodes.
//! Loss-based control fills the queue at that bottleneck and delays them all: 10,000 telemetry
//! messages can precede one safety message, whatever their priorities at the sender. The window
//! therefore follows queueing delay, as in LEDBAT (RFC 6817) and FAST (Jin, Wei and Low, 2004):
//!
//! | queueing delay | window |
//! |---|---|
//! | up to three quarters of the limit | grows: doubles at first, and later the faster the longer it finds no queue |
//! | up to the limit | unchanged |
//! | above the limit | shrinks to what the rate needs, by at most half |
//!
//! The limit is higher on a path that pauses by itself ([`delay`]).
//!
//! A loss without queueing delay is a radio loss and says nothing about the path's rate. Many
//! losses at once mean that the path's queue is shorter than the limit.
//!
//! Where other traffic fills the queue ([`cross_traffic`]), the link competes, like Copa (Arun and
//! Balakrishnan, 2018): its window grows until a loss, but never holds more of the queue than they do.
//!
//! quinn sends no acknowledgement while the window holds back data. Two ends with full windows
//! would wait for each other until a probe is due, and measure that wait as the round trip. So the
//! controller uses the shortest of several round trips, shrinks the window without pausing the
//! sender (as in RFC 6937), and lets an end that has long received nothing send one packet beyond
//! its window.

mod cross_traffic;
mod delay;

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn_proto::RttEstimator;
use quinn_proto::congestion::{Controller, ControllerFactory};

use self::cross_traffic::{CrossTraffic, Finding};
use self::delay::{Delay, WAIT_MAX};

/// So many packets may wait, if that takes longer than [`WAIT_MAX`]. On a narrow path the time that a packet
/// takes to be sent, and that its receiver waits for a second one, looks like a queue.
const WAITING_PACKETS: u64 = 4;

/// But for no longer than this.
const WAITING_PACKETS_FOR: Duration = Duration::from_millis(28);

/// Packets under way at first (RFC 9002, 7.2).
const WINDOW_FIRST: u64 = 10;

/// Packets that may always be under way: a receiver acknowledges every second one at once.
const WINDOW_MIN: u64 = 2;

/// Bytes under way at most: what flow control lets through.
const WINDOW_MAX: u64 = 64 << 20;

/// By how much a window grows in a round at most, once it has met its limit. The effect shows a round later.
const GROWTH_MAX: f64 = 1.5;

/// While competing, a longer round grows the window like several of this length, up to so many. Otherwise it would
/// take minutes to get a share of a queue that holds seconds.
const GROWTH_ROUND: Duration = Duration::from_millis(750);
const GROWTH_ROUNDS_MAX: f64 = 6.0;

/// A window that is not used halves in this time.
const UNUSED_HALF_LIFE: Duration = Duration::from_secs(2);

/// Acknowledgements of which the quickest says how long a round trip is. Others may have been held back.
const SAMPLES_MIN: u32 = 4;

/// A round that has lasted this long makes do with fewer.
const ROUND_MAX: Duration = Duration::from_secs(1);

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
    /// The time since 1970.
    wall_clock: fn() -> Duration,
}

impl Default for ShortQueues {
    fn default() -> Self {
        Self {
            clock: || tokio::time::Instant::now().into_std(),
            wall_clock: || (crate::clock::now() - time::OffsetDateTime::UNIX_EPOCH).unsigned_abs(),
        }
    }
}

impl ControllerFactory for ShortQueues {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let mtu = u64::from(current_mtu);
        Box::new(Window {
            bytes: WINDOW_FIRST * mtu,
            bytes_before: WINDOW_FIRST * mtu,
            open: WINDOW_FIRST * mtu,
            mtu,
            is_starting: true,
            was_full: false,
            empty_rounds: 0,
            round: Round::new(now),
            counts_from: now,
            cut_at: now,
            needed_at: now,
            delay: Delay::new(now),
            cross: CrossTraffic::new(self.wall_clock, now),
            ack: Ack::default(),
            round_took: Duration::ZERO,
            under_way: 0,
            sent_at: now,
            heard_at: now,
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
    /// What it was when the packets were sent that are acknowledged now.
    bytes_before: u64,
    /// What it is: more, while it shrinks.
    open: u64,
    mtu: u64,
    /// It has not met its limit yet.
    is_starting: bool,
    /// Whether it held more back in the round before this one.
    was_full: bool,
    /// Rounds in a row that found no queue.
    empty_rounds: u32,
    round: Round,
    /// Packets that were sent earlier found the queue as a check had left it.
    counts_from: Instant,
    /// When it last shrank for a loss. Earlier packets' losses belong to that.
    cut_at: Instant,
    /// When half of it was last in use, or it last shrank for want of that.
    needed_at: Instant,
    delay: Delay,
    cross: CrossTraffic,
    ack: Ack,
    /// The shortest round trip of the last round, which no stall has prolonged.
    round_took: Duration,
    /// No less than is in flight.
    under_way: u64,
    sent_at: Instant,
    /// When the last acknowledgement came.
    heard_at: Instant,
    /// How long after that a packet may go in any case.
    silence: Duration,
    clock: fn() -> Instant,
}

/// The acknowledgement that is being read.
#[derive(Debug, Clone, Copy, Default)]
struct Ack {
    bytes: u64,
    /// When its last packet was sent.
    sent: Option<Instant>,
}

/// What is measured between two decisions.
#[derive(Debug, Clone, Copy)]
struct Round {
    /// It lasts until a packet is acknowledged that was sent since.
    began: Instant,
    is_around: bool,
    /// Its shortest round trip.
    took: Duration,
    samples: u32,
    /// Whether the window was what held more back.
    is_full: bool,
    /// The most bytes that were in flight, and those that were lost.
    used: u64,
    lost: u64,
}

impl Round {
    fn new(began: Instant) -> Self {
        Self {
            began,
            is_around: false,
            took: Duration::MAX,
            samples: 0,
            is_full: false,
            used: 0,
            lost: 0,
        }
    }

    /// Adds a round trip, and says whether that ends the round.
    fn add(&mut self, sent: Instant, now: Instant) -> bool {
        self.took = self.took.min(now.saturating_duration_since(sent));
        self.is_around |= sent >= self.began;
        self.samples += 1;
        self.is_around && (self.samples >= SAMPLES_MIN || now > self.began + ROUND_MAX)
    }
}

impl Window {
    fn measure(&mut self, sent: Instant, now: Instant, acked: u64) {
        let took = now.saturating_duration_since(sent);
        let before = self.delay.last();
        self.delay.note(took, now);
        let is_alone = !self.cross.is_there() && !self.cross.is_checking();
        if self.was_full && is_alone && sent >= self.counts_from {
            let gap = now.saturating_duration_since(self.heard_at);
            let sending = took.min(before).mul_f64(acked as f64 / self.bytes as f64);
            self.delay
                .jitter
                .note(took.saturating_sub(before).min(gap.saturating_sub(sending)), gap);
        }
    }

    /// A round is over.
    fn decide(&mut self, now: Instant) {
        let Round { took, is_full, used, lost, .. } =
            std::mem::replace(&mut self.round, Round::new(now));
        let before = std::mem::replace(&mut self.bytes_before, self.bytes);
        (self.was_full, self.round_took) = (is_full, took);
        self.silence = (took * 2).clamp(SILENCE_MIN, SILENCE_MAX);
        let (floor, waited) = (self.delay.floor(), took.saturating_sub(self.delay.floor()));
        tracing::trace!(window_bytes = self.bytes, ?took, ?waited, is_full, lost, "a round");
        let packets = took.mul_f64((WAITING_PACKETS * self.mtu) as f64 / before as f64);
        let share = if self.cross.is_there() { floor * 5 / 4 } else { Duration::ZERO };
        let limit =
            packets.clamp(WAIT_MAX, WAITING_PACKETS_FOR) + self.delay.jitter.queue() + share;
        let gain = (floor + limit * 3 / 5).div_duration_f64(took);
        self.empty_rounds = if is_full && waited <= limit / 4 { self.empty_rounds + 1 } else { 0 };
        if self.cross.is_there() && before <= self.initial_window() && waited >= floor * 3 / 5 {
            // A few more packets have nearly doubled the round trip, so the floor was the time to send its own.
            self.delay.note_narrow(floor, now);
            self.cross.forget();
            self.cut(0, now);
        } else if lost >= LOSSES_MANY * self.mtu && lost >= self.bytes / 8 {
            self.cut(self.bytes / 4 * 3, now);
        } else if !is_full {
            // The application has little to say, and its acknowledgements are held back for more.
        } else if waited > limit {
            self.is_starting = false;
            // The half packet favours small windows, so that links on one path come to equal shares.
            let needed = (before as f64 * gain) as u64 + self.mtu / 2;
            self.set(needed.clamp(self.bytes / 2, self.bytes));
        } else if waited <= limit * 3 / 4 && !self.cross.is_there() {
            let search = (1.0 + f64::from(self.empty_rounds) / 12.0).min(GROWTH_MAX);
            let gain = if self.is_starting { 2.0 } else { gain.clamp(search, GROWTH_MAX) };
            self.set(
                self.bytes.max((before.min(self.bytes).min(used + self.mtu) as f64 * gain) as u64),
            );
        }
    }

    /// A window that is not used says nothing about the path, which may have become much slower (RFC 7661).
    fn decay(&mut self, used: u64, now: Instant) {
        let needed = (2 * used).max(2 * self.initial_window());
        let periods = (now - self.needed_at).div_duration_f64(UNUSED_HALF_LIFE);
        if needed >= self.bytes {
            self.needed_at = now;
        } else if periods >= 1.0 {
            self.set(needed.max((self.bytes as f64 / periods.exp2()) as u64));
            (self.open, self.bytes_before, self.needed_at) = (self.bytes, self.bytes, now);
        }
    }

    /// Grows with each acknowledgement, as the cross traffic does: in a full queue a round takes long.
    fn compete(&mut self, acked: u64) {
        let floor = self.delay.floor();
        let waited = self.delay.last().saturating_sub(floor);
        self.is_starting &= waited <= floor * 2 / 5;
        if waited < floor {
            let more = acked / 4 + self.mtu * acked / self.bytes;
            let more = if self.is_starting { acked } else { more };
            let rounds = floor.div_duration_f64(GROWTH_ROUND).clamp(1.0, GROWTH_ROUNDS_MAX);
            self.set(self.bytes + (more as f64 * rounds) as u64);
        }
    }

    /// Begins a check if the queue may not be this link's own.
    fn check_if_needed(&mut self, took: Duration, now: Instant) {
        let base = self.delay.base();
        let is_small = self.bytes <= 2 * WAITING_PACKETS * self.mtu;
        let is_pressed = self.delay.has_standing_queue(now)
            && (took > self.delay.floor_max(base) || is_small && took > base + 2 * WAIT_MAX);
        if !self.was_full {
            self.cross.forget();
            self.delay.set_floor(self.delay.floor().min(self.delay.floor_max(base)));
        } else if is_pressed || self.cross.is_there() || self.delay.floor() > base + WAIT_MAX {
            self.cross.begin_check(self.bytes, WINDOW_MIN * self.mtu, took);
        }
    }

    fn take(&mut self, finding: Finding, now: Instant) {
        tracing::trace!(window_bytes = self.bytes, ?finding, "a check");
        let base = self.delay.base();
        match finding {
            Finding::Floor(floor) if self.cross.is_there() => self.delay.set_floor(floor),
            // Most of the queue was its own. On a narrow path the rest is the time that a packet takes.
            Finding::Floor(floor)
                if floor * 2 < base + self.round_took && floor < base + 2 * WAIT_MAX =>
            {
                self.delay.set_floor(base);
            }
            Finding::Floor(floor)
                if floor <= self.delay.floor_max(base) || self.delay.is_narrow(floor, now) =>
            {
                self.delay.set_floor(floor)
            }
            Finding::Floor(floor) if self.delay.has_standing_queue(now) => {
                self.cross.compete(base, floor, now);
                self.delay.set_floor(floor);
                (self.is_starting, self.cut_at) = (true, now);
                self.set(self.bytes.max(2 * WINDOW_MIN * self.mtu));
            }
            Finding::LongerPath(floor) => {
                self.delay.set_base(floor, now);
                self.stop_competing();
            }
            Finding::Floor(_) | Finding::Nothing => {}
        }
        (self.round, self.needed_at) = (Round { is_full: true, ..Round::new(now) }, now);
        (self.counts_from, self.bytes_before) = (now + self.delay.floor() / 2, self.bytes);
    }

    fn stop_competing(&mut self) {
        self.cross.forget();
        self.is_starting = false;
        self.set(self.bytes / 2);
        self.open = self.bytes;
    }

    fn cut(&mut self, bytes: u64, now: Instant) {
        (self.is_starting, self.empty_rounds, self.cut_at) = (false, 0, now);
        self.set(bytes);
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

impl Controller for Window {
    fn on_sent(&mut self, now: Instant, bytes: u64, _last_packet_number: u64) {
        self.under_way += bytes;
        self.sent_at = now;
    }

    fn on_ack(
        &mut self,
        _now: Instant,
        sent: Instant,
        bytes: u64,
        _app_limited: bool,
        _rtt: &RttEstimator,
    ) {
        self.ack = Ack { bytes: self.ack.bytes + bytes, sent: self.ack.sent.max(Some(sent)) };
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        _largest_packet_num_acked: Option<u64>,
    ) {
        let Ack { bytes: acked, sent } = std::mem::take(&mut self.ack);
        sent.inspect(|sent| self.measure(*sent, now, acked));
        (self.under_way, self.heard_at) = (in_flight, now);
        let Some(sent) = sent else { return };
        if self.cross.is_checking() {
            self.cross.note_in_flight(in_flight, now);
            let finding = self.cross.note_ack(sent, now);
            return finding.into_iter().for_each(|finding| self.take(finding, now));
        }
        let is_used = in_flight + acked >= self.bytes / 2;
        self.decay(in_flight + acked, now);
        match self.cross.base_before() {
            // If a shorter round trip has been seen since, the cross traffic was there before the link.
            Some(base)
                if base <= self.delay.base() + WAIT_MAX
                    && self.delay.floor() <= self.delay.floor_max(base) =>
            {
                self.stop_competing();
            }
            Some(_) if is_used && sent > self.cut_at => self.compete(acked),
            Some(_) | None => {}
        }
        self.round.used = self.round.used.max(in_flight + acked);
        self.round.is_full |= is_used || !app_limited;
        if self.round.is_full && !std::mem::replace(&mut self.was_full, true) {
            // The first packets of a burst found no queue.
            self.round = Round { is_full: true, ..Round::new(now) };
        } else if sent >= self.counts_from && self.round.add(sent, now) {
            self.decide(now);
        }
        let took = self.delay.last().min(self.round_took);
        if self.cross.take_due(took, now) {
            self.check_if_needed(took, now);
            self.cross.note_in_flight(in_flight, now);
        }
        if self.open > self.bytes {
            // Half as much is sent as has arrived.
            let used = self.open.min(in_flight + acked + self.mtu);
            self.open = self.bytes.max(used.saturating_sub(acked / 2));
        }
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.under_way = self.under_way.saturating_sub(lost_bytes);
        self.delay.jitter.forget_last();
        if is_persistent_congestion {
            // The path was gone, and is tried like a new one.
            self.cross.forget();
            (self.is_starting, self.open, self.round) = (true, 0, Round::new(now));
            self.set(self.bytes.min(self.initial_window()));
            self.bytes_before = self.bytes;
            self.delay.set_floor(Duration::ZERO);
        } else if sent > self.cut_at && self.cross.is_there() {
            self.cut(self.bytes - self.bytes / 7, now);
        } else if sent > self.cut_at {
            self.round.lost += lost_bytes;
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = u64::from(new_mtu);
        self.set(self.bytes);
    }

    fn window(&self) -> u64 {
        let checked = self.cross.is_checking().then(|| self.cross.window_max((self.clock)()));
        let open = checked.flatten().unwrap_or(self.open);
        let one_more = self.under_way + self.mtu;
        let speaks_up = one_more > open && self.is_silent((self.clock)());
        // quinn stays below it.
        1 + if speaks_up { one_more } else { open }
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
