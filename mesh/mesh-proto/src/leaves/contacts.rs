//! What servers say of nodes to which this one has no link.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use crate::config::NodeInfo;
use crate::limits::{CONTACT_KEPT, CONTACTS_MAX};
use crate::wire::{Listing, Reach};

/// How a node without a link is reached now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContactEvent {
    /// Frames reach it, and earlier ones may have been lost.
    Reached(NodeKey),
    /// It has acknowledged nothing for this long.
    Silent(NodeKey, Duration),
    /// It acknowledges packets again.
    Heard(NodeKey),
    /// No frame has reached it for this long.
    Unreached(NodeKey, Duration),
    /// Nothing is known of it any more.
    Dropped(NodeKey),
    /// This member has become a leaf, or has ceased to be one.
    Changed(NodeKey),
}

/// How well a node is reached, and since when not well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) reach: Reach,
    pub(crate) since: Since,
}

/// A time on this node's monotonic clock that may lie before its start.
pub(crate) type Since = i64;

impl Report {
    pub(crate) fn new(reach: Reach, silent_ms: u64, now: Millis) -> Self {
        Self { reach, since: now.0.cast_signed().saturating_sub_unsigned(silent_ms) }
    }

    pub(crate) fn silent_ms(self, now: Millis) -> u64 {
        match self.reach {
            Reach::Linked => 0,
            Reach::Silent | Reach::Unlinked => {
                u64::try_from(now.0.cast_signed().saturating_sub(self.since)).unwrap_or(0)
            }
        }
    }

    /// The same node's next state. Its silence lasts until it is linked again.
    pub(crate) fn then(self, next: Self) -> Self {
        match self.reach {
            Reach::Linked => next,
            Reach::Silent | Reach::Unlinked => Self { since: self.since.min(next.since), ..next },
        }
    }
}

#[derive(Debug, Default)]
struct Contact {
    /// By the server that has made it.
    reports: BTreeMap<NodeKey, Report>,
    /// What the last event said.
    told: Option<Reach>,
}

/// A node that a leaf deals with for a while, and that is none of its members.
#[derive(Debug)]
struct Guest {
    info: Option<NodeInfo>,
    has_departed: bool,
    listed_at: Millis,
}

#[derive(Debug, Default)]
pub(crate) struct Contacts {
    contacts: BTreeMap<NodeKey, Contact>,
    guests: BTreeMap<NodeKey, Guest>,
    events: VecDeque<ContactEvent>,
}

impl Contacts {
    pub(crate) fn note_report(&mut self, node: NodeKey, server: NodeKey, report: Report) {
        self.contacts.entry(node).or_default().reports.insert(server, report);
    }

    /// Keeps a node that is no member. Returns the one that must make room for it.
    pub(crate) fn note_guest(&mut self, listing: Listing, now: Millis) -> Option<NodeKey> {
        let Listing { node, info, has_departed, .. } = listing;
        let info = info.or_else(|| self.guests.remove(&node)?.info);
        self.guests.insert(node, Guest { info, has_departed, listed_at: now });
        let oldest = || self.guests.iter().min_by_key(|(_, guest)| guest.listed_at);
        (self.guests.len() > CONTACTS_MAX).then(oldest).flatten().map(|(node, _)| *node)
    }

    /// The guests on which servers have stopped reporting.
    pub(crate) fn outdated_guests(&self, now: Millis) -> Vec<NodeKey> {
        let is_outdated = |guest: &Guest| now.since(guest.listed_at) >= CONTACT_KEPT;
        self.guests.iter().filter(|(_, guest)| is_outdated(guest)).map(|(node, _)| *node).collect()
    }

    /// A guest has become a member.
    pub(crate) fn adopt(&mut self, node: NodeKey) {
        self.guests.remove(&node);
    }

    pub(crate) fn guest(&self, node: NodeKey) -> Option<&NodeInfo> {
        self.guests.get(&node)?.info.as_ref()
    }

    pub(crate) fn guests(&self) -> impl Iterator<Item = &NodeInfo> {
        self.guests.values().filter_map(|guest| guest.info.as_ref())
    }

    pub(crate) fn departed_guests(&self) -> impl Iterator<Item = NodeKey> {
        self.guests.iter().filter(|(_, guest)| guest.has_departed).map(|(node, _)| *node)
    }

    pub(crate) fn nodes(&self) -> Vec<NodeKey> {
        self.contacts.keys().copied().collect()
    }

    /// A server's link has ended. Returns the nodes on which it had reported.
    pub(crate) fn withdraw_reports(&mut self, server: NodeKey) -> Vec<NodeKey> {
        let reported = self.contacts.iter_mut();
        reported
            .filter_map(|(node, contact)| contact.reports.remove(&server).map(|_| *node))
            .collect()
    }

    pub(crate) fn report_of(&self, node: NodeKey, server: NodeKey) -> Option<Report> {
        self.contacts.get(&node)?.reports.get(&server).copied()
    }

    /// The server that reaches a node best, and its report.
    pub(crate) fn best(&self, node: NodeKey) -> Option<(NodeKey, Report)> {
        let reports = self.contacts.get(&node)?.reports.iter();
        let best = reports.max_by_key(|(_, report)| (report.reach, report.since));
        best.map(|(server, report)| (*server, *report))
    }

    /// Whether the last event said that the node answers.
    pub(crate) fn was_reached(&self, node: NodeKey) -> bool {
        self.contacts.get(&node).is_some_and(|contact| contact.told == Some(Reach::Linked))
    }

    /// Records how a node is reached. Returns the event if that is news.
    pub(crate) fn tell(
        &mut self,
        node: NodeKey,
        report: Report,
        now: Millis,
    ) -> Option<ContactEvent> {
        let before = self.contacts.entry(node).or_default().told.replace(report.reach);
        let silence = Duration::from_millis(report.silent_ms(now));
        let event = match (before, report.reach) {
            (Some(before), reach) if before == reach => return None,
            (Some(Reach::Silent), Reach::Linked) => ContactEvent::Heard(node),
            (_, Reach::Linked) => ContactEvent::Reached(node),
            (_, Reach::Unlinked) => ContactEvent::Unreached(node, silence),
            (Some(Reach::Linked), Reach::Silent) => ContactEvent::Silent(node, silence),
            (_, Reach::Silent) => {
                self.events
                    .extend([ContactEvent::Reached(node), ContactEvent::Silent(node, silence)]);
                return Some(ContactEvent::Reached(node));
            }
        };
        self.events.push_back(event);
        Some(event)
    }

    /// A link leads to the node, whose own events say how it is reached.
    pub(crate) fn note_linked(&mut self, node: NodeKey) {
        if let Some(contact) = self.contacts.get_mut(&node) {
            contact.told = None;
        }
    }

    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.guests.remove(&node);
        if self.contacts.remove(&node).is_some_and(|contact| contact.told.is_some()) {
            self.events.push_back(ContactEvent::Dropped(node));
        }
    }

    /// A member is none any more, without having been decommissioned.
    pub(crate) fn drop_member(&mut self, node: NodeKey) {
        self.contacts.remove(&node);
        self.events.push_back(ContactEvent::Dropped(node));
    }

    /// A member has become a leaf, or has ceased to be one.
    pub(crate) fn note_changed(&mut self, node: NodeKey) {
        self.events.push_back(ContactEvent::Changed(node));
    }

    /// Servers report on a node no more.
    pub(crate) fn clear_reports(&mut self, node: NodeKey) {
        self.contacts.get_mut(&node).into_iter().for_each(|contact| contact.reports.clear());
    }

    pub(crate) fn poll_event(&mut self) -> Option<ContactEvent> {
        self.events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeKey = NodeKey(1);
    const NOW: Millis = Millis(1_000);

    #[test]
    fn only_changes_are_events_and_a_silence_may_be_older_than_the_process() {
        let mut contacts = Contacts::default();
        for reach in [Reach::Silent, Reach::Silent, Reach::Linked, Reach::Unlinked, Reach::Linked] {
            contacts.tell(NODE, Report::new(reach, 60_000, NOW), NOW);
        }
        contacts.forget(NODE);
        let minute = Duration::from_secs(60);
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| contacts.poll_event())),
            [
                ContactEvent::Reached(NODE),
                ContactEvent::Silent(NODE, minute),
                ContactEvent::Heard(NODE),
                ContactEvent::Unreached(NODE, minute),
                ContactEvent::Reached(NODE),
                ContactEvent::Dropped(NODE),
            ]
        );
    }

    #[test]
    fn the_best_report_of_a_linked_server_counts() {
        let (mut contacts, [one, other]) = (Contacts::default(), [2, 3].map(NodeKey));
        contacts.note_report(NODE, one, Report::new(Reach::Linked, 0, NOW));
        contacts.note_report(NODE, other, Report::new(Reach::Silent, 5, NOW));
        assert_eq!(contacts.best(NODE).map(|(server, _)| server), Some(one));
        assert_eq!(contacts.withdraw_reports(one), [NODE]);
        assert_eq!(contacts.best(NODE).map(|(server, _)| server), Some(other));
    }

    #[test]
    fn guests_are_bounded_in_time_and_number() {
        let mut contacts = Contacts::default();
        let count = CONTACTS_MAX as u64;
        let listing = |node| Listing {
            node: NodeKey(node),
            info: None,
            is_leaf: true,
            version: 0,
            neighbours_max: None,
            has_departed: false,
            is_changing: false,
            reach: Reach::Linked,
            silent_ms: 0,
        };
        let evicted = (0..=count).filter_map(|at| contacts.note_guest(listing(at), Millis(at)));
        assert_eq!(Vec::from_iter(evicted), [NodeKey(0)]);
        assert_eq!(contacts.outdated_guests(Millis(1) + CONTACT_KEPT), [NodeKey(0), NodeKey(1)]);
    }
}
