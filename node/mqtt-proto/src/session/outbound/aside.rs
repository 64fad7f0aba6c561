//! Sets entries aside, so that later ones pass them. They keep their order, rows and packet ids, and
//! count as queued or in flight.

use super::{Entry, InflightState, Outbound};

impl Outbound {
    /// Sets aside the next message to be published, for the first time or again, if it `must_wait`.
    /// Returns whether it did.
    pub fn set_next_aside(&mut self, must_wait: impl FnOnce(&Entry) -> bool) -> bool {
        let held = self.held;
        if let Some((_, inflight)) = self.inflight.next_unsent() {
            inflight.aside = inflight.state == InflightState::Published
                && !held.holds_again(inflight)
                && must_wait(&inflight.entry);
            return inflight.aside;
        }
        let Some(at) = self.next_lane().filter(|_| self.front().is_some_and(must_wait)) else {
            return false;
        };
        let Some(entry) = self.lanes[at].pop_front() else { return false };
        self.lane_or_aside(entry.message.class, entry.order.lane, true).push(entry);
        true
    }

    /// Puts all that was set aside back in its place.
    pub fn return_aside(&mut self) {
        self.inflight.iter_mut().for_each(|(_, inflight)| inflight.aside = false);
        let aside: Vec<_> = self.lanes.extract_if(.., |lane| lane.aside).collect();
        // Most belong before all that is queued, where the last is the cheapest to insert first.
        for entry in aside.into_iter().flat_map(|lane| lane.near.into_iter().rev()) {
            self.lane_of(&entry).push(entry);
        }
    }

    /// What is set aside.
    pub fn aside(&self) -> impl Iterator<Item = &Entry> {
        let queued = self.lanes.iter().filter(|lane| lane.aside).flat_map(|lane| &lane.near);
        let sent = self.inflight.iter().filter(|(_, inflight)| inflight.aside);
        queued.chain(sent.map(|(_, inflight)| &inflight.entry))
    }

    /// Whether something is queued that is not set aside.
    #[inline]
    pub(super) fn has_queued_to_send(&self) -> bool {
        self.queued > 0 && self.lanes.iter().any(|lane| !lane.aside && !lane.is_empty())
    }
}
