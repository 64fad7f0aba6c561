//! Tests of the `handover` subsystem.

mod abandoned;
pub(super) mod history;
pub(super) mod moves;
pub(super) mod offer;
pub(super) mod peer_events;
pub(super) mod publish_barrier;
pub(super) mod pull_window;
pub(super) mod steer;
pub(super) mod takeover_will;
