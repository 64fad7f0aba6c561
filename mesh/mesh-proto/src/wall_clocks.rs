//! Estimates the wall clocks of peers, so that times can be translated between nodes.
//!
//! A node sends a reading of both its clocks on each lane of a new link, on each lane when its wall
//! clock steps, and periodically. A message therefore never passes the reading that applies to it.
//!
//! The smallest difference so far between a reading's arrival and its monotonic time is the offset of
//! the monotonic clocks plus the shortest path delay. A peer's wall clock thus appears late by that
//! delay, and a reading that waited in a stalled link changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use verge_model::clock_skips::ClockSkips;
use verge_model::{Incarnation, Millis, NodeKey, Now};

use crate::wire::Frame;

/// A node tells of a change of its wall clock, against its monotonic one, beyond so many milliseconds.
const STEP_MIN: u64 = 250;

/// Two clocks part by no more than one in so many: quartzes are within 50 ppm.
const DRIFT_PART: u64 = 10_000;

/// Readings beyond this are no times: it is the range of a stamp, until the year 10889.
const READING_MAX: u64 = 1 << 48;

/// Both clocks of a node at one moment, and what its wall clock has skipped.
fn encode(now: Now, skips: &ClockSkips) -> Bytes {
    let body = postcard::to_stdvec(&(now.mono.0, now.wall.0, skips));
    Frame::WallClock(body.expect("numbers can be written into memory that grows").into()).encode()
}

/// The wall clocks of this node and of its peers, each as its distance from a monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct WallClocks {
    /// This node's, as peers were last told.
    told: i64,
    skips: ClockSkips,
    peers: BTreeMap<NodeKey, Peer>,
    changed: BTreeSet<NodeKey>,
}

#[derive(Debug)]
struct Peer {
    /// Incarnation and log id: a monotonic clock begins with its process.
    life: (Incarnation, u64),
    /// The monotonic time of its latest reading. Lanes pass each other.
    latest: i64,
    /// Its wall clock minus its monotonic clock, in that reading.
    base: i64,
    /// This node's monotonic clock minus the peer's, at the least.
    least: i64,
    heard_at: Millis,
    skips: ClockSkips,
}

impl WallClocks {
    /// This node's reading.
    pub(crate) fn reading(&mut self, now: Now) -> Bytes {
        self.skips.observe(now);
        encode(now, &self.skips)
    }

    /// Peers are told as of a step.
    pub(crate) fn set_skips(&mut self, skips: ClockSkips) {
        (self.skips, self.told) = (skips, 0);
    }

    /// What a peer's wall clock has skipped.
    pub(crate) fn skips_of(&self, node: NodeKey) -> Option<&ClockSkips> {
        self.peers.get(&node).map(|peer| &peer.skips)
    }

    /// Whether this node's wall clock has stepped since the last time that this was true.
    pub(crate) fn has_stepped(&mut self, now: Now) -> bool {
        self.skips.observe(now);
        let base = signed(now.wall.0) - signed(now.mono.0);
        if base.abs_diff(self.told) <= STEP_MIN {
            return false;
        }
        self.told = base;
        self.changed.extend(self.peers.keys());
        true
    }

    /// Takes a peer's reading. One that is malformed says nothing.
    pub(crate) fn take(
        &mut self,
        node: NodeKey,
        life: (Incarnation, u64),
        body: &[u8],
        now: Millis,
    ) {
        let Ok(((mono, wall, skips), _later_fields)) = postcard::take_from_bytes(body) else {
            return;
        };
        let (mono, wall) = (signed(mono), signed(wall));
        let least = signed(now.0) - mono;
        let mut peer = Peer { life, latest: mono, base: wall - mono, least, heard_at: now, skips };
        if let Some(known) = self.peers.get(&node).filter(|known| known.life == life) {
            let drift = signed(now.0.saturating_sub(known.heard_at.0) / DRIFT_PART);
            peer.least = least.min(known.least + drift);
            if known.latest > mono {
                (peer.latest, peer.base) = (known.latest, known.base);
                peer.skips = known.skips.clone();
            }
        }
        self.peers.insert(node, peer);
        self.changed.insert(node);
    }

    /// The next peer whose offset may have changed, and its wall clock minus this node's monotonic one.
    pub(crate) fn poll_changed(&mut self) -> Option<(NodeKey, i64)> {
        let node = self.changed.pop_first()?;
        self.peers.get(&node).map(|peer| (node, peer.base - peer.least))
    }

    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.peers.remove(&node);
        self.changed.remove(&node);
    }
}

fn signed(millis: u64) -> i64 {
    millis.min(READING_MAX).cast_signed()
}

#[cfg(test)]
mod tests {
    use verge_model::UnixMillis;

    use super::*;

    const PEER: NodeKey = NodeKey(2);

    fn at(mono: u64, wall: u64) -> Now {
        Now { mono: Millis(mono), wall: UnixMillis(wall) }
    }

    /// The peer's wall clock when this node's monotonic one read 0.
    fn hear(clocks: &mut WallClocks, life: u32, reading: Now, now: u64) -> i64 {
        clocks.take(PEER, (life, 7), &encode(reading, &ClockSkips::default())[1..], Millis(now));
        clocks.poll_changed().expect("a change").1
    }

    #[test]
    fn a_reading_that_waited_tells_a_step_and_not_its_delay() {
        let mut clocks = WallClocks::default();
        assert_eq!(hear(&mut clocks, 1, at(100, 50_100), 1_020), 49_080);
        assert_eq!(hear(&mut clocks, 1, at(200, 50_200), 6_120), 49_080);
        assert_eq!(hear(&mut clocks, 1, at(400, 170_400), 9_000), 169_080);
        assert_eq!(hear(&mut clocks, 1, at(300, 50_300), 9_001), 169_080, "from a slower lane");
        assert_eq!(hear(&mut clocks, 2, at(0, 60_000), 10_020), 49_980, "it has restarted");
    }

    #[test]
    fn a_step_of_this_node_is_found_once_and_changes_every_offset() {
        let mut clocks = WallClocks::default();
        assert!(clocks.has_stepped(at(0, 50_000)));
        hear(&mut clocks, 1, at(0, 0), 0);
        assert!(!clocks.has_stepped(at(9_000, 59_100)));
        assert!(clocks.has_stepped(at(9_000, 1_000)) && !clocks.has_stepped(at(9_500, 1_500)));
        assert_eq!(clocks.poll_changed(), Some((PEER, 0)));
    }

    #[test]
    fn security_readings_out_of_range_or_malformed_do_no_harm() {
        let mut clocks = WallClocks::default();
        assert_eq!(hear(&mut clocks, 1, at(u64::MAX, u64::MAX), 0), READING_MAX.cast_signed());
        clocks.take(PEER, (1, 7), &[], Millis(0));
        assert_eq!(clocks.poll_changed(), None);
    }
}
