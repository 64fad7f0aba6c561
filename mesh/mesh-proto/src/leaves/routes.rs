//! The routes that a server tells each of its leaves: only those that concern the leaf's own clients.
//!
//! A leaf asks for them and stores them as a unit does the routes of [other regions](crate::regions).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_model::{Incarnation, Millis, NodeKey};

use crate::crdt::routes::{OwnRoutes, Speaks};
use crate::effects::Effects;
use crate::wire::{Frame, RouteHead};

#[derive(Debug)]
pub(crate) struct LeafRoutes {
    incarnation: Incarnation,
    logs: BTreeMap<NodeKey, OwnRoutes>,
    /// The logs that may have something to send.
    touched: BTreeSet<NodeKey>,
    /// Until the server can route, the leaves that have asked. A leaf gives its messages only to a server
    /// that has answered.
    waiting: Option<BTreeMap<NodeKey, Option<RouteHead>>>,
}

impl LeafRoutes {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        let (logs, touched) = Default::default();
        Self { incarnation, logs, touched, waiting: Some(BTreeMap::new()) }
    }

    /// The server has its region's routes.
    pub(crate) fn open(&mut self) {
        for (leaf, head) in self.waiting.take().into_iter().flatten() {
            self.log(leaf).peer_up(leaf, head);
        }
    }

    pub(crate) fn set(&mut self, leaf: NodeKey, filter: Arc<str>, is_wanted: bool) {
        match is_wanted {
            true => self.log(leaf).add(filter, Millis(0)),
            false => self.log(leaf).remove(&filter),
        };
    }

    /// A leaf's request or acknowledgement.
    pub(crate) fn handle_frame(&mut self, leaf: NodeKey, frame: &Frame) {
        match (frame, &mut self.waiting) {
            (Frame::RouteResync(resync), Some(waiting)) => _ = waiting.insert(leaf, resync.head),
            (Frame::RouteResync(resync), None) => self.log(leaf).peer_up(leaf, resync.head),
            (Frame::RouteAck(ack), None) => self.log(leaf).handle_ack(leaf, ack.head),
            (Frame::RouteChunkAck(ack), None) => {
                self.log(leaf).handle_chunk_ack(leaf, ack.head, ack.index);
            }
            _ => {}
        }
    }

    pub(crate) fn link_down(&mut self, leaf: NodeKey) {
        self.waiting.iter_mut().for_each(|waiting| _ = waiting.remove(&leaf));
        self.logs.get_mut(&leaf).into_iter().for_each(|log| log.peer_down(leaf));
    }

    pub(crate) fn forget(&mut self, leaf: NodeKey) {
        self.logs.remove(&leaf);
    }

    pub(crate) fn truncate(&mut self) {
        self.logs.values_mut().for_each(OwnRoutes::truncate);
    }

    pub(crate) fn push(&mut self, fx: &mut Effects) {
        while let Some(leaf) = self.touched.pop_first() {
            self.logs.get_mut(&leaf).into_iter().for_each(|log| log.push(fx));
        }
    }

    fn log(&mut self, leaf: NodeKey) -> &mut OwnRoutes {
        self.touched.insert(leaf);
        self.logs.entry(leaf).or_insert_with(|| OwnRoutes::new(self.incarnation, Speaks::Region))
    }
}
