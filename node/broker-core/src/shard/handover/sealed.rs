//! The segments that this node has sealed, and their index.

use std::collections::BTreeMap;

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, ClientKey, Millis, UnixMillis};
use verge_mqtt_proto::session::OrderKey;

use super::machine::{SealedEvent, SealedState};
use crate::shard::session::{Ownership, Session};

/// A client, and the ownership epoch under which its log segment was written.
type Segment = (ClientKey, Claim);

/// Sealed sessions by log segment. A client that moves often can have several.
#[derive(Debug, Default)]
pub(in crate::shard) struct SealedLogs(BTreeMap<Segment, SessionNo>);

impl SealedLogs {
    pub(in crate::shard) fn insert(&mut self, segment: Segment, no: SessionNo) {
        self.0.insert(segment, no);
    }

    pub(in crate::shard) fn remove(&mut self, segment: &Segment) {
        self.0.remove(segment);
    }

    pub(in crate::shard) fn get(&self, segment: &Segment) -> Option<SessionNo> {
        self.0.get(segment).copied()
    }

    pub(in crate::shard) fn contains(&self, segment: &Segment) -> bool {
        self.0.contains_key(segment)
    }

    /// The sealed sessions of a client from epoch `from` on, oldest first.
    pub(in crate::shard) fn of_client<'a>(
        &'a self,
        client: &'a ClientKey,
        from: Claim,
    ) -> impl Iterator<Item = SessionNo> + 'a {
        let later = self.0.range((client.clone(), from)..);
        later.take_while(move |((of, _), _)| of == client).map(|(_, no)| *no)
    }

    pub(in crate::shard) fn iter(&self) -> impl Iterator<Item = (&Segment, &SessionNo)> {
        self.0.iter()
    }

    /// The subscriptions that the router still has for these sessions.
    pub(in crate::shard) fn subscriptions<'a>(
        &self,
        session_of: impl Fn(SessionNo) -> Option<&'a Session>,
    ) -> usize {
        let routed = |it: &&Session| matches!(&it.ownership, Ownership::Sealed(sealed) if sealed.has_routes());
        self.0
            .values()
            .filter_map(|no| session_of(*no))
            .filter(routed)
            .map(Session::subscription_count)
            .sum()
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.0.len()
    }
}

/// A log on its way out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sealed {
    /// The claim it was sealed for.
    pub(crate) to: Claim,
    /// Another node's claim that it was sealed for before. That node may have served the client from it.
    pub(crate) earlier: Option<Claim>,
    /// When, for the session's expiry.
    pub(crate) at: UnixMillis,
    pub(super) state: SealedState,
    /// When this node's routes may go, at the earliest.
    pub(super) linger_until: Millis,
    /// Whether the new owner was told of what came since its last pull.
    pub(crate) nudged: bool,
    /// Whether its packet ids stand for messages that this node has alone, under `strict`.
    pub(crate) unvouched: bool,
    /// Up to where a new owner was given it; unknown in a node's next incarnation until it asks.
    pub(crate) given: Option<OrderKey>,
}

impl Sealed {
    pub(in crate::shard) fn new(to: Claim, at: UnixMillis, linger_until: Millis) -> Self {
        Self {
            to,
            earlier: None,
            at,
            state: SealedState::NEW,
            linger_until,
            nudged: false,
            unvouched: false,
            given: None,
        }
    }

    /// What was recovered for a silent node has no routes, and is complete.
    pub(in crate::shard) fn recovered(mut self) -> Self {
        self.state.apply(SealedEvent::Closed);
        Self { given: Some(OrderKey::default()), ..self }
    }

    pub(in crate::shard) fn has_routes(&self) -> bool {
        self.state.has_routes()
    }

    pub(in crate::shard) fn is_closed(&self) -> bool {
        self.state.is_closed()
    }

    pub(in crate::shard) fn poll_timeout(&self) -> Option<Millis> {
        self.state.poll_timeout(self.linger_until)
    }
}
