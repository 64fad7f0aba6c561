//! Decides when the mesh thread wakes next, and what counts as input for it.

use verge_broker_core::mail::HubMail;
use verge_model::Millis;

use super::{Driver, RETRY, Woken};
use crate::mailbox::hub::HubItem;

impl Driver {
    /// Periodic mail from other threads is not input, or the threads would keep each other awake.
    pub(super) fn is_input(&self, woken: &Woken) -> bool {
        let is_routine = |item: &HubItem| {
            matches!(item, HubItem::Mail(HubMail::Inspect(_)))
                || matches!(item, HubItem::Serve(service) if *service == self.hub.core().service())
        };
        match woken {
            Woken::Time => false,
            Woken::Mail => !self.done.is_empty() || !self.mail.iter().all(is_routine),
            Woken::Addresses(_) | Woken::Link(_) | Woken::Rows(_) => true,
        }
    }

    pub(super) fn next_due(&self) -> Millis {
        let blocked = !self.commits.is_empty() || self.to_shards.waiting() > 0;
        let retry = blocked.then(|| self.clock.now().mono + RETRY);
        let silence = self.silence.poll_timeout();
        let (core, own) = (self.hub.core(), self.view_due.min(self.tidy_due));
        let mut timers = self.hub.poll_timeout().min(own);
        // SWIM needs exact timers, and never leaves a node without input anyway.
        if self.links.is_none() || core.is_leaf(core.own().key()) {
            timers = self.slack.defer(timers);
        }
        [self.uplink.poll_timeout(), silence, retry].into_iter().flatten().fold(timers, Millis::min)
    }
}
