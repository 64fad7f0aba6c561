//! Finds the visits of clients to a node that the injected faults kept from being heard by anybody, from
//! its CONNACK until the client had gone on. No other node can know that it served the client.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use verge_mesh_proto::LinkKind;

use super::{SECOND, World};
use crate::oracle::MessageNo;

/// The node of a client, the time of its CONNACK, and what the client had received by then.
pub(super) type Unheard = (usize, u64, BTreeSet<MessageNo>);

#[derive(Debug)]
pub(crate) struct HiddenVisit {
    pub(crate) client: String,
    pub(crate) node: usize,
    pub(crate) time: RangeInclusive<u64>,
    /// What the client received for the first time meanwhile.
    pub(crate) received: BTreeSet<MessageNo>,
}

impl World {
    /// A node has just accepted the client.
    pub(super) fn note_accepted(&mut self, index: usize) {
        let client = &self.clients[index];
        let is_unheard = |node: usize, since: u64| {
            let hears = |other: usize| {
                self.network.link(node, other, LinkKind::Fast).is_some()
                    && self.network.is_linked_since(node, other, since)
                    && !self.network.is_deaf(node, other, self.now)
            };
            !(0..self.nodes.len()).any(hears)
        };
        let received = || -> BTreeSet<MessageNo> {
            let receiver = self.oracle.receivers.get(&client.name);
            receiver.iter().flat_map(|it| it.counts.keys().copied()).collect()
        };
        // A link that has only just returned has not carried the claim yet.
        let since = client.connecting_since.saturating_sub(SECOND);
        // A client that always returns its token names that node.
        let is_named = client.keeps_token_of == 1 && client.version.is_v5();
        let before = self.unheard_visits.get(&index);
        let hidden = before.filter(|(node, ..)| !is_named && is_unheard(*node, since));
        let hidden = hidden.map(|(node, from, earlier)| HiddenVisit {
            client: client.name.clone(),
            node: *node,
            time: *from..=self.now,
            received: &received() - earlier,
        });
        let begins = is_unheard(client.node, self.now).then(|| (client.node, self.now, received()));
        self.hidden_visits.extend(hidden);
        match begins {
            Some(visit) => self.unheard_visits.insert(index, visit),
            None => self.unheard_visits.remove(&index),
        };
    }
}
