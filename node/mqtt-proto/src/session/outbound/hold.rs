//! Holds back deliveries while older log segments of the session may still bring earlier messages.

use verge_model::Class;

use super::lane::Lane;
use super::{Inflight, InflightState, Outbound};
use crate::QoS;

/// What waits for older logs of the session to be imported. What is in flight goes on at once, but for
/// what is told again to who may have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Hold {
    /// Nothing.
    #[default]
    None,
    /// What was enqueued here and is of no urgent class: a long import goes before it, and warnings do
    /// not wait so long.
    Routine,
    /// What was enqueued here: an import that comes before it is under way.
    Own,
    /// What was imported too: it comes from several logs, and is in order when all are there.
    All,
}

impl Hold {
    /// Whether what an earlier connection was told of is not told again yet: of several logs a later one
    /// may know that the client has a message of QoS 2, which would be a new one to it.
    #[inline]
    pub(super) fn holds_again(self, inflight: &Inflight) -> bool {
        self == Self::All
            && inflight.state == InflightState::Published
            && inflight.entry.qos == QoS::ExactlyOnce
    }
}

impl Outbound {
    /// Holds back, or lets go, what is not in flight.
    pub fn hold(&mut self, held: Hold) {
        (self.held, self.held_from) = (held, 0);
    }

    /// Of what was enqueued here and is [held back](Self::hold), lets go what has a place before `seq`.
    pub fn hold_from(&mut self, seq: u64) {
        self.held_from = seq;
    }

    /// Whether the next of a lane is held back.
    pub(super) fn is_held(&self, lane: &Lane) -> bool {
        lane.aside
            || self.is_held_at(lane, lane.near.front().map_or(u64::MAX, |next| next.order.seq))
    }

    /// Whether a place in a lane is.
    pub(super) fn is_held_at(&self, lane: &Lane, seq: u64) -> bool {
        let own = lane.lane != 0 && seq >= self.held_from;
        match self.held {
            Hold::None => false,
            Hold::Routine => own && lane.class != Class::Safety,
            Hold::Own => own,
            Hold::All => true,
        }
    }
}
