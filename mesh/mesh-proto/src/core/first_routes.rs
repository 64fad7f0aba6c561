//! Tells a node with an empty disk when it has its mesh's routes.
//!
//! Linked members send their own. The others may be off for days, so the node asks some peers for those
//! members and their routes, and then keeps messages for them as if it had met them.
//!
//! ```text
//! new node                                      a peer, regional if possible
//!   |--Ask: the members that I need not hear of-->|
//!   |<-Page: members, and chunks of their routes--|   until a page has no continuation
//! ```

use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeKey, Role};

use super::MeshCore;
use crate::crdt::routes::Position;
use crate::limits::ROUTE_FRAME_BYTES;
use crate::membership::Introduction;
use crate::wire::{Features, LinkFrame, RouteChunk};
use crate::{Lane, LinkKind, NodeInfo};

/// How many peers are asked. One may be new itself.
const SOURCES_MAX: usize = 3;

/// What a member counts towards the size of a page.
const MEMBER_BYTES: usize = 128;

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Ask { skip: Vec<NodeKey>, from: Option<Cursor> },
    Page { parts: Vec<Part>, next: Option<Cursor> },
}

#[derive(Debug, Serialize, Deserialize)]
struct Cursor {
    origin: NodeKey,
    position: Position,
}

#[derive(Debug, Serialize, Deserialize)]
struct Part {
    member: Introduction,
    chunk: RouteChunk,
}

/// The peers that have yet to answer in full. The last one is being asked. `None` before the first is.
#[derive(Debug, Default)]
pub(super) struct Sources(Option<Vec<NodeKey>>);

impl Sources {
    fn asked(&self) -> Option<NodeKey> {
        self.0.as_ref()?.last().copied()
    }
}

impl MeshCore {
    /// Whether the node knows the members, and has a link to one of them if there are any.
    #[doc(hidden)]
    #[must_use]
    pub fn has_met_mesh(&self) -> bool {
        let is_met = |info: &NodeInfo| self.membership.is_up(info.key());
        !self.is_joining() && (self.membership.others() == 0 || self.linked().any(is_met))
    }

    /// Goes on fetching routes. Returns whether the node has all that its peers can give.
    #[doc(hidden)]
    pub fn fetch_routes(&mut self) -> bool {
        if self.sources.0.is_none() {
            if !self.has_routes_of_linked() {
                return false;
            }
            self.sources = Sources(Some(self.choose_sources()));
            self.ask_source(None);
        }
        while self.sources.asked().is_some_and(|peer| !self.fx.established(peer, LinkKind::Fast)) {
            self.next_source();
        }
        self.settle();
        self.sources.asked().is_none() && self.has_routes_of_linked()
    }

    /// A frame of this exchange.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(super) fn take_absent_routes(
        &mut self,
        peer: NodeKey,
        body: &[u8],
        now: Millis,
    ) -> Result<(), postcard::Error> {
        match postcard::from_bytes(body)? {
            Message::Ask { skip, from } => self.answer_new_node(peer, skip, from),
            Message::Page { parts, next } if self.sources.asked() == Some(peer) => {
                parts.into_iter().for_each(|part| self.take_part(part, now));
                self.refresh_homes();
                self.flushes.touch();
                match next {
                    Some(_) => self.ask_source(next),
                    None => self.next_source(),
                }
            }
            Message::Page { .. } => self.counters.frames_stray += 1,
        }
        Ok(())
    }

    /// A fast link is established. A question or its answer may have been lost with the one before.
    pub(super) fn ask_source_again(&mut self, peer: NodeKey) {
        if self.sources.asked() == Some(peer) {
            self.ask_source(None);
        }
    }

    fn linked(&self) -> impl Iterator<Item = &NodeInfo> {
        self.greeted.values().filter(|info| self.fx.established(info.key(), LinkKind::Fast))
    }

    fn has_routes_of_linked(&self) -> bool {
        // A regional node says nothing of other regions while there are none.
        let has_regions =
            self.linked().any(|info| info.role == Role::Regional && info.region != self.own.region);
        self.linked().all(|info| {
            (!self.shares_sessions_with(info) || self.replicas.is_whole(info.key()))
                && self.regions.has_heard(info).unwrap_or(!has_regions)
        })
    }

    fn choose_sources(&self) -> Vec<NodeKey> {
        let answers = |info: &&NodeInfo| {
            self.shares_sessions_with(info)
                && self.may_relay(info.key())
                && self.peer_features.get(&info.key()).is_some_and(|it| it.has(Features::NEW_DISK))
        };
        let mut sources = Vec::from_iter(self.linked().filter(answers));
        sources.sort_by_key(|info| info.role != Role::Regional);
        sources.into_iter().take(SOURCES_MAX).rev().map(NodeInfo::key).collect()
    }

    fn next_source(&mut self) {
        self.sources.0.as_mut().and_then(Vec::pop);
        self.ask_source(None);
    }

    fn ask_source(&mut self, from: Option<Cursor>) {
        let Some(peer) = self.sources.asked() else { return };
        let known = self.membership.infos().map(NodeInfo::key);
        let skip = known.filter(|node| !self.lacks_routes_of(*node)).collect();
        self.send_absent_routes(peer, &Message::Ask { skip, from });
    }

    fn lacks_routes_of(&self, node: NodeKey) -> bool {
        !self.replicas.is_whole(node) && !self.fx.established(node, LinkKind::Fast)
    }

    fn answer_new_node(&mut self, peer: NodeKey, mut skip: Vec<NodeKey>, from: Option<Cursor>) {
        if !self.greeted.get(&peer).is_some_and(|info| self.shares_sessions_with(info)) {
            return;
        }
        skip.push(peer);
        skip.sort_unstable();
        let first = from.as_ref().map_or(NodeKey(0), |cursor| cursor.origin);
        let origins = self.replicas.heads().map(|(origin, _)| origin);
        let origins = origins.filter(|it| *it >= first && skip.binary_search(it).is_err());
        let (mut parts, mut next, mut room) = (Vec::new(), None, ROUTE_FRAME_BYTES);
        for origin in origins {
            let resumed = from.as_ref().filter(|cursor| cursor.origin == origin);
            let position = resumed.map(|cursor| cursor.position.clone()).unwrap_or_default();
            if room == 0 {
                next = Some(Cursor { origin, position });
                break;
            }
            let Some(member) = self.membership.introduce(origin) else { continue };
            let Some(chunk) = self.replicas.chunk(origin, &position, &mut room) else { continue };
            room = room.saturating_sub(MEMBER_BYTES);
            next = Position::after(&chunk).map(|position| Cursor { origin, position });
            parts.push(Part { member, chunk });
            if next.is_some() {
                break;
            }
        }
        self.send_absent_routes(peer, &Message::Page { parts, next });
    }

    fn take_part(&mut self, Part { member, chunk }: Part, now: Millis) {
        let origin = member.info.key();
        if !self.shares_sessions_with(&member.info)
            || !self.lacks_routes_of(origin)
            || !self.membership.learn_of(member, now, &mut self.fx)
        {
            return;
        }
        // Its routes have changed at the peer between two pages. The next peer is asked for them again.
        if let Err(reason) = self.replicas.handle_chunk(origin, chunk, &mut self.fx) {
            tracing::debug!(peer = %origin, reason, "an absent member's routes were not taken");
        }
    }

    fn send_absent_routes(&mut self, peer: NodeKey, message: &Message) {
        let body = postcard::to_stdvec(message).expect("members and routes can be encoded");
        self.fx.send_encoded(peer, Lane::Control, LinkFrame::AbsentRoutes(body).encode());
    }
}
