//! Estimates, on this node's clock, since when another node has wanted a filter.
//!
//! Wall clocks may differ by minutes, and an age written into a frame does not grow while the frame
//! waits in a link. A route therefore carries a reading of its origin's monotonic clock. A frame is
//! never sent before the reading it carries, so the smallest difference between arrival and reading
//! is the clock offset plus the minimum path delay, like the base delay of LEDBAT (RFC 6817).
//! Adding it to a route's reading gives the time the route *would have arrived* without delays.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Incarnation, Millis, NodeKey};

/// A route that is no later than this is on time: both clocks count whole milliseconds.
const ON_TIME: Duration = Duration::from_millis(2);

/// A route that is so late was behind a cut. Less is what a busy node or a lost packet costs every day.
const CUT_OFF: Duration = Duration::from_secs(1);

/// From a SUBACK to the moment that its route names, on a busy node.
const WITHIN_NODE: Duration = Duration::from_millis(10);

/// Two clocks part by no more than one in so many: quartzes are within 50 ppm.
const DRIFT_PART: u32 = 10_000;

/// The clocks of peers: one for each member of the region at most.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    now: Millis,
    round_trip: Duration,
    /// How long before the clock's zero the times of late routes begin.
    pub(crate) history: Duration,
    peers: BTreeMap<NodeKey, Clock>,
}

#[derive(Debug)]
struct Clock {
    /// Incarnation and log id: a clock begins with its process.
    life: (Incarnation, u64),
    /// The least difference in milliseconds, since the peer last told its clock and in the time before. Older
    /// ones are forgotten, since clocks drift, and stop with a machine that is suspended.
    least: [i128; 2],
}

impl Clocks {
    /// It is so late, for what arrives next.
    pub(crate) fn tell_time(&mut self, now: Millis) {
        self.now = now;
    }

    /// The longest round trip of any link.
    pub(crate) fn note_round_trip(&mut self, longest: Duration) {
        self.round_trip = longest;
    }

    /// A peer tells its clock: before its routes on each link, and from time to time.
    pub(crate) fn handle_clock(&mut self, peer: NodeKey, life: (Incarnation, u64), theirs: u64) {
        let difference = i128::from(self.now.0) - i128::from(theirs);
        let known = self.peers.get(&peer).filter(|clock| clock.life == life);
        let least = [difference, known.map_or(difference, |clock| clock.least[0])];
        self.peers.insert(peer, Clock { life, least });
    }

    /// When a frame would have arrived without delays that the peer sent at this reading. `None` if that
    /// was in another incarnation of either node.
    pub(crate) fn arrival(
        &self,
        peer: NodeKey,
        incarnation: Incarnation,
        theirs: Millis,
    ) -> Option<Millis> {
        let Clock { life: (known, _), least: [least, before] } = self.peers.get(&peer)?;
        let arrival = u64::try_from(i128::from(theirs.0) + least.min(before)).ok()?;
        (*known == incarnation).then_some(Millis(arrival))
    }

    pub(super) fn forget(&mut self, peer: NodeKey) {
        self.peers.remove(&peer);
    }

    /// Since when a route that arrives now is wanted; `None` if it is on time.
    ///
    /// That moment is known to within a round trip. Behind a cut the answer is rather too early, so that nothing
    /// is lost. Otherwise it is that of a route on time, which gets nothing from before its subscription.
    pub(super) fn late_since(&mut self, peer: NodeKey, theirs: u64) -> Option<Millis> {
        let [least, before] = &mut self.peers.get_mut(&peer)?.least;
        let difference = i128::from(self.now.0) - i128::from(theirs);
        *least = difference.min(*least);
        let late = u64::try_from(difference - (*least).min(*before)).unwrap_or(u64::MAX);
        let late = Duration::from_millis(late);
        let now = self.now + self.history;
        if late < CUT_OFF {
            return (late > ON_TIME).then(|| now - (late - ON_TIME));
        }
        let doubt = late.min(self.round_trip + WITHIN_NODE + late / DRIFT_PART);
        Some(now - late - doubt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeKey = NodeKey(2);

    /// The peer's clock is 500 s ahead, and the way from there takes 20 ms.
    fn linked() -> Clocks {
        let mut clocks = Clocks::default();
        clocks.note_round_trip(Duration::from_millis(40));
        told(&mut clocks, 1_020, 1, 501_000);
        clocks
    }

    fn told(clocks: &mut Clocks, now: u64, life: Incarnation, theirs: u64) {
        clocks.tell_time(Millis(now));
        clocks.handle_clock(PEER, (life, 7), theirs);
    }

    fn since(clocks: &mut Clocks, now: u64, theirs: u64) -> Option<u64> {
        clocks.tell_time(Millis(now));
        clocks.late_since(PEER, theirs).map(|since| since.0)
    }

    #[test]
    fn a_route_that_was_held_up_is_wanted_since_a_little_before_it_was_made() {
        let mut clocks = linked();
        assert_eq!(since(&mut clocks, 2_021, 502_000), None, "on time");
        assert_eq!(since(&mut clocks, 8_000, 503_000), Some(2_970), "its link stood still");
        told(&mut clocks, 60_900, 1, 560_000);
        assert_eq!(since(&mut clocks, 60_900, 510_000), Some(9_965), "a new link began slowly");
        assert_eq!(since(&mut clocks, 60_900, 0), Some(0), "before this node began");
        clocks.history = Duration::from_secs(1_000);
        assert_eq!(since(&mut clocks, 60_900, 0), Some(499_914), "500 s before this node began");
        assert_eq!(since(&mut clocks, 60_900, u64::MAX), None);
    }

    #[test]
    fn a_route_of_a_busy_node_is_not_wanted_before_it_was_made() {
        // It was made at 2,000 by this node's clock, and is on time until 2,022.
        for arrival in [2_023, 2_030, 2_100, 3_019] {
            assert_eq!(since(&mut linked(), arrival, 502_000), Some(2_022), "at {arrival}");
        }
        assert_eq!(since(&mut linked(), 3_020, 502_000), Some(1_970), "a second late");
    }

    #[test]
    fn a_clock_that_began_again_or_stood_still_is_learnt_anew() {
        let mut clocks = linked();
        told(&mut clocks, 9_020, 2, 100);
        assert_eq!(since(&mut clocks, 9_120, 200), None);
        told(&mut clocks, 20_020, 2, 6_100);
        told(&mut clocks, 30_020, 2, 16_100);
        assert_eq!(since(&mut clocks, 30_120, 16_200), None);
        clocks.forget(PEER);
        assert_eq!(since(&mut clocks, 90_000, 0), None, "it does not tell its clock");
    }
}
