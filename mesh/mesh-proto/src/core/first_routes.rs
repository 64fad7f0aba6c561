//! Tells a node with an empty disk when it has its mesh's routes.
//!
//! Linked members send their own. The others may be off for days, so the node asks some peers for those
//! members and their routes, and then keeps messages for them as if it had met them. It asks twice: for
//! the routes of its region's nodes, and for what regional nodes have said of other regions.
//!
//! ```text
//! new node                                      a peer, regional if possible
//!   |--Ask: the members that I need not hear of-->|
//!   |<-Page: members, and chunks of their routes--|   until a page has no continuation
//! ```

use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeKey, Role};

use super::MeshCore;
use crate::crdt::routes::{Position, Replicas};
use crate::limits::ROUTE_FRAME_BYTES;
use crate::membership::Introduction;
use crate::wire::{Features, Frame, RouteChunk};
use crate::{Lane, LinkKind, NodeInfo};

/// How many peers are asked. One may be new itself.
const SOURCES_MAX: usize = 3;

/// What a member counts towards the size of a page.
const MEMBER_BYTES: usize = 128;

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Ask { table: Table, skip: Vec<NodeKey>, from: Option<Cursor> },
    Page { table: Table, parts: Vec<Part>, next: Option<Cursor>, has_regions: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Table {
    Nodes,
    Regions,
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

#[derive(Debug, Default)]
pub(super) struct Sources {
    /// The peers that have yet to answer in full. The last one is being asked. `None` before the first is.
    left: Option<Vec<NodeKey>>,
    /// One of them knows of another region.
    has_regions: bool,
}

impl Sources {
    /// The next call of [`MeshCore::fetch_routes`] asks all of them again.
    pub(super) fn begin_again(&mut self) {
        self.left = None;
    }

    fn asked(&self) -> Option<NodeKey> {
        self.left.as_ref()?.last().copied()
    }
}

impl MeshCore {
    /// Whether the node knows the members, and has a link to one of them if there are any.
    #[must_use]
    pub fn has_met_mesh(&self) -> bool {
        let is_met = |info: &NodeInfo| self.membership.is_up(info.key());
        !self.is_joining() && (self.membership.others() == 0 || self.linked().any(is_met))
    }

    /// Goes on fetching routes. Returns whether the node has all that its peers can give.
    pub fn fetch_routes(&mut self) -> bool {
        if self.sources.left.is_none() {
            if !self.has_routes_of_linked() {
                return false;
            }
            self.sources.left = Some(self.choose_sources());
            self.ask_source(Table::Nodes, None);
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
            Message::Ask { table, skip, from } => self.answer_new_node(peer, table, skip, from),
            Message::Page { table, parts, next, has_regions }
                if self.sources.asked() == Some(peer) =>
            {
                parts.into_iter().for_each(|part| self.take_part(table, part, now));
                self.sources.has_regions |= has_regions;
                self.refresh_homes();
                self.flushes.touch();
                match (table, &next) {
                    (_, Some(_)) => self.ask_source(table, next),
                    (Table::Nodes, None) => self.ask_source(Table::Regions, None),
                    (Table::Regions, None) => self.next_source(),
                }
            }
            Message::Page { .. } => self.counters.frames_stray += 1,
        }
        Ok(())
    }

    /// A fast link is established. A question or its answer may have been lost with the one before.
    pub(super) fn ask_source_again(&mut self, peer: NodeKey) {
        if self.sources.asked() == Some(peer) {
            self.ask_source(Table::Nodes, None);
        }
    }

    fn linked(&self) -> impl Iterator<Item = &NodeInfo> {
        self.greeted.values().filter(|info| self.fx.established(info.key(), LinkKind::Fast))
    }

    fn has_routes_of_linked(&self) -> bool {
        // A regional node says nothing of other regions while there are none.
        let has_regions = self.sources.has_regions
            || self
                .linked()
                .any(|info| info.role == Role::Regional && info.region != self.own.region);
        self.linked().all(|info| {
            (!self.shares_sessions_with(info) || self.replicas.is_whole(info.key()))
                && self.regions.has_heard(info).unwrap_or(!has_regions)
        })
    }

    fn choose_sources(&self) -> Vec<NodeKey> {
        let answers = |info: &&NodeInfo| {
            (self.shares_sessions_with(info) || self.are_regional(info))
                && self.may_relay(info.key())
                && !self.membership.is_leaf(info.key())
                && self.peer_features.get(&info.key()).is_some_and(|it| it.has(Features::NEW_DISK))
        };
        let mut sources = Vec::from_iter(self.linked().filter(answers));
        sources.sort_by_key(|info| (info.region != self.own.region, info.role != Role::Regional));
        // Only regional nodes know what other regions want of a regional one.
        let abroad = sources.iter().skip(SOURCES_MAX).find(|info| self.are_regional(info));
        sources.iter().take(SOURCES_MAX).chain(abroad).rev().map(|info| info.key()).collect()
    }

    /// Whether both this node and a peer are regional.
    fn are_regional(&self, peer: &NodeInfo) -> bool {
        self.own.role == Role::Regional && peer.role == Role::Regional
    }

    fn table(&self, table: Table) -> &Replicas {
        match table {
            Table::Nodes => &self.replicas,
            Table::Regions => self.regions.replicas(),
        }
    }

    fn next_source(&mut self) {
        self.sources.left.as_mut().and_then(Vec::pop);
        self.ask_source(Table::Nodes, None);
    }

    fn ask_source(&mut self, table: Table, from: Option<Cursor>) {
        let Some(peer) = self.sources.asked() else { return };
        let known = self.membership.infos().map(NodeInfo::key);
        let skip = known.filter(|node| !self.lacks_routes_of(table, *node)).collect();
        self.send_absent_routes(peer, &Message::Ask { table, skip, from });
    }

    fn lacks_routes_of(&self, table: Table, node: NodeKey) -> bool {
        !self.table(table).is_whole(node) && !self.fx.established(node, LinkKind::Fast)
    }

    fn answer_new_node(
        &mut self,
        peer: NodeKey,
        table: Table,
        mut skip: Vec<NodeKey>,
        from: Option<Cursor>,
    ) {
        let Some(asker) = self.greeted.get(&peer).filter(|it| it.serves_clients()) else { return };
        let is_for_asker = |origin: &NodeInfo| match table {
            Table::Nodes => self.shares_sessions_with(asker),
            Table::Regions => self.regions.tells_alike(origin, asker),
        };
        skip.push(peer);
        skip.sort_unstable();
        let first = from.as_ref().map_or(NodeKey(0), |cursor| cursor.origin);
        let origins = self.table(table).heads().map(|(origin, _)| origin);
        let origins = origins.filter(|it| *it >= first && skip.binary_search(it).is_err());
        let (mut parts, mut next, mut room) = (Vec::new(), None, ROUTE_FRAME_BYTES);
        for origin in origins {
            let resumed = from.as_ref().filter(|cursor| cursor.origin == origin);
            let position = resumed.map(|cursor| cursor.position.clone()).unwrap_or_default();
            if room == 0 {
                next = Some(Cursor { origin, position });
                break;
            }
            let member = self.membership.introduce(origin).filter(|it| is_for_asker(&it.info));
            let Some(member) = member else { continue };
            let Some(chunk) = self.table(table).chunk(origin, &position, &mut room) else {
                continue;
            };
            room = room.saturating_sub(MEMBER_BYTES);
            next = Position::after(&chunk).map(|position| Cursor { origin, position });
            parts.push(Part { member, chunk });
            if next.is_some() {
                break;
            }
        }
        let has_regions = self.regions.replicas().heads().next().is_some();
        self.send_absent_routes(peer, &Message::Page { table, parts, next, has_regions });
    }

    fn take_part(&mut self, table: Table, Part { member, chunk }: Part, now: Millis) {
        let (origin, info) = (member.info.key(), member.info.clone());
        let is_for_here = match table {
            Table::Nodes => self.shares_sessions_with(&info),
            Table::Regions => self.regions.tells_alike(&info, &self.own),
        };
        if !is_for_here
            || !self.lacks_routes_of(table, origin)
            || !self.membership.learn_of(member, now, &mut self.fx)
        {
            return;
        }
        let taken = match table {
            Table::Nodes => self.replicas.handle_chunk(origin, chunk, &mut self.fx),
            Table::Regions => self.regions.take_absent(&info, chunk, &mut self.fx),
        };
        // Its routes have changed at the peer between two pages. The next peer is asked for them again.
        if let Err(reason) = taken {
            tracing::debug!(peer = %origin, reason, "an absent member's routes were not taken");
        }
    }

    fn send_absent_routes(&mut self, peer: NodeKey, message: &Message) {
        let body = postcard::to_stdvec(message).expect("members and routes can be encoded");
        self.fx.send(peer, Lane::Control, &Frame::AbsentRoutes(body.into()));
    }
}
