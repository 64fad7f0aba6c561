//! The adaptive in-flight window of a client (MQTT 5.0, 4.9 flow control).
//!
//! The window times one message at a time. While acknowledgements are [prompt](PROMPT), it allows
//! twice as many messages as were in flight with the timed one. Otherwise it is [narrow](NARROW).
//!
//! A client on a slow link needs a small window: urgent messages cannot overtake those in flight,
//! and all of those are resent on the next connection. A fast client needs a large one, or it would
//! wait for round trips while messages queue needlessly.
//!
//! A distant or busy consumer is never prompt, and a narrow window would let its queue overflow.
//! With a [backlog](BACKLOG), the window therefore grows until it has doubled the round trip.

use verge_model::Millis;

use super::Outbound;
use crate::PacketId;
use crate::session::packet_id::BAND_IDS;

/// Most messages in flight to a client that was not seen to be quick.
const NARROW: u16 = 64;

/// Within how many milliseconds an acknowledgement is prompt. What is more urgent is held up about as long at most.
const PROMPT: u64 = 20;

/// From so many pending deliveries on, throughput matters more than that delay.
const BACKLOG: usize = 1_024;

/// The longest round trip that a window may cause then, in milliseconds.
const ROUND_TRIP_MAX: u64 = 250;

/// How much may be in flight now.
#[derive(Debug)]
pub(super) struct Window {
    /// What the client takes and the node allows; 0 without a connection.
    max: u16,
    /// Most messages in flight now.
    limit: u16,
    /// The message that is timed, and how many were in flight with it.
    timed: Option<(PacketId, u16)>,
    /// When it was sent.
    since: Millis,
    now: Millis,
    /// The round trip at which the window stops growing, in milliseconds.
    target: u64,
    /// When this connection last acknowledged a message.
    heard_at: Option<Millis>,
}

impl Window {
    /// Without a connection.
    pub(super) const fn new() -> Self {
        Self {
            max: 0,
            limit: 0,
            timed: None,
            since: Millis(0),
            now: Millis(0),
            target: PROMPT,
            heard_at: None,
        }
    }

    /// There is a new connection, which takes so many; 0: there is none.
    pub(super) fn open(&mut self, max: u16) {
        // More packet ids an owner has not.
        let max = max.min(BAND_IDS);
        (self.max, self.limit, self.timed) = (max, max.min(NARROW), None);
        self.heard_at = None;
        self.target = PROMPT;
    }

    /// Most messages in flight now; 0 without a connection.
    #[inline]
    pub(super) fn limit(&self) -> u16 {
        self.limit
    }

    /// What is sent and acknowledged next is at this time.
    #[inline]
    pub(super) fn tell_time(&mut self, now: Millis) {
        self.now = now;
        if self.timed.is_some() && self.limit > NARROW && self.waited() > self.target {
            self.limit = NARROW;
        }
    }

    /// A message was given this packet id, and is sent; `outstanding` are in flight with it.
    #[inline]
    pub(super) fn sent(&mut self, id: PacketId, outstanding: u16) {
        if self.timed.is_none() {
            (self.timed, self.since) = (Some((id, outstanding)), self.now);
        }
    }

    /// The client has acknowledged this one, or it is owed no more; with it `outstanding` were in flight.
    #[inline]
    pub(super) fn heard(&mut self, id: PacketId, outstanding: u16, queued: usize) {
        self.heard_at = Some(self.now);
        if let Some((timed, before)) = self.timed
            && timed == id
        {
            self.timed = None;
            let taken = before.max(outstanding);
            let limit = match self.waited() <= PROMPT && self.target == PROMPT {
                true => taken.saturating_mul(2),
                false => self.limit_if_late(taken, queued),
            };
            self.limit = limit.max(NARROW).min(self.max);
        }
    }

    #[cold]
    fn limit_if_late(&mut self, taken: u16, queued: usize) -> u16 {
        let least = if self.target > PROMPT { usize::from(NARROW) } else { BACKLOG };
        if queued + usize::from(taken) < least {
            self.target = PROMPT;
            return NARROW;
        }
        let (waited, is_narrow, taken) = (self.waited().max(1), taken <= NARROW, u64::from(taken));
        if is_narrow {
            self.target = (2 * waited).clamp(PROMPT, ROUND_TRIP_MAX);
        }
        u16::try_from((taken * self.target / waited).min(2 * taken)).unwrap_or(u16::MAX)
    }

    /// What was in flight is not owed any more.
    pub(super) fn forget(&mut self) {
        self.timed = None;
    }

    fn waited(&self) -> u64 {
        self.now.0.saturating_sub(self.since.0)
    }
}

impl Outbound {
    /// A connection serves the session from now on: everything in flight is to be sent again, and
    /// at most `receive_maximum` messages may be outstanding.
    pub fn connected(&mut self, receive_maximum: u16) {
        self.window.open(receive_maximum);
        self.outstanding = 0;
        self.inflight.forget_sent();
    }

    /// No connection serves the session from now on: nothing is sent.
    pub fn disconnected(&mut self) {
        self.window.open(0);
        self.outstanding = 0;
    }

    /// Says when what follows is sent or acknowledged: a client that is quick has more in flight.
    #[inline]
    pub fn tell_time(&mut self, now: Millis) {
        self.window.tell_time(now);
    }

    /// When a message was sent that the client has not acknowledged yet, if one is timed. Older ones may be owed too.
    #[must_use]
    pub fn unacknowledged_since(&self) -> Option<Millis> {
        self.window.timed.map(|_| self.window.since)
    }

    /// Since when an acknowledgement is awaited from a connection that has sent one before.
    #[must_use]
    pub fn last_progress(&self) -> Option<Millis> {
        self.window.heard_at.map(|at| at.max(self.window.since))
    }

    /// Counts a message that is sent.
    #[inline]
    pub(super) fn note_sent(&mut self, id: PacketId) {
        self.outstanding += 1;
        self.window.sent(id, self.outstanding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after many round trips, whose length depends on the messages in flight.
    fn settled(queued: usize, round_trip: impl Fn(u64) -> u64) -> u16 {
        let (mut window, id) = (Window::new(), PacketId::new(1).unwrap());
        window.open(4_096);
        for _ in 0..20 {
            let full = window.limit();
            window.sent(id, full);
            window.tell_time(Millis(window.now.0 + round_trip(full.into())));
            window.heard(id, full, queued);
        }
        window.limit()
    }

    #[test]
    fn a_backlog_widens_the_window_of_a_long_path_but_hardly_that_of_a_slow_one() {
        assert_eq!([100, BACKLOG].map(|queued| settled(queued, |_| 60)), [NARROW, 4_096]);
        assert_eq!([1, 10].map(|each| settled(BACKLOG, |count| count * each)), [128, NARROW]);
    }

    #[test]
    fn a_client_has_much_in_flight_while_it_is_quick() {
        let id = |number| PacketId::new(number).unwrap();
        let mut window = Window::new();
        assert_eq!(window.limit(), 0, "there is no connection");
        window.open(1_000);
        assert_eq!(window.limit(), NARROW);

        // At each time a full window is sent, and acknowledged so many milliseconds later.
        let mut time = 0;
        let mut turn = |window: &mut Window, wait: u64| {
            let full = window.limit();
            window.tell_time(Millis(time));
            (1..=full).for_each(|at| window.sent(id(at), at));
            time += wait;
            window.tell_time(Millis(time));
            let while_it_waited = window.limit();
            (1..=full).for_each(|at| window.heard(id(at), full + 1 - at, 0));
            (while_it_waited, window.limit())
        };
        assert_eq!(turn(&mut window, 1), (64, 128));
        assert_eq!(turn(&mut window, 20), (128, 256));
        assert_eq!(turn(&mut window, 0), (256, 512));
        assert_eq!(turn(&mut window, 0), (512, 1_000), "no more than it takes");
        assert_eq!(turn(&mut window, 21), (64, 64), "at once, and until it is quick again");
        assert_eq!(turn(&mut window, 5), (64, 128));

        // One message alone shows nothing about many.
        window.sent(id(1), 1);
        window.heard(id(1), 1, 0);
        assert_eq!(window.limit(), NARROW);

        window.open(10);
        assert_eq!(turn(&mut window, 1), (10, 10), "its Receive Maximum");
        window.open(0);
        assert_eq!(window.limit(), 0);
    }
}
