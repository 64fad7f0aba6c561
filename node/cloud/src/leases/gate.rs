//! Lets uplink frames pass while a lease is held, and remembers what nodes have offered.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tokio::sync::watch;
use verge_mesh_proto::uplink::{Frame, STREAMS_MAX};
use verge_model::NodeKey;
use verge_runtime::clock::instant;

use super::fitness::Health;

pub(crate) struct Gate {
    held: watch::Receiver<bool>,
    is_open: bool,
    health: Arc<Mutex<Health>>,
    /// The last offer for each stream of each node. A node that was sending to this process before does
    /// not repeat it for half a minute.
    offers: BTreeMap<(NodeKey, u16), Bytes>,
}

impl Gate {
    pub(super) fn new(mut held: watch::Receiver<bool>, health: Arc<Mutex<Health>>) -> Self {
        let is_open = *held.borrow_and_update();
        Self { held, is_open, health, offers: BTreeMap::new() }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Says whether the last attempt at the lease's work, or at a probe, has succeeded.
    pub(crate) fn note_health(&self, works: bool) {
        self.health.lock().unwrap_or_else(PoisonError::into_inner).note(
            works,
            self.is_open,
            instant(),
        );
    }

    /// Notes a frame, and returns it if it is an offer.
    pub(crate) fn note(&mut self, from: NodeKey, bytes: &Bytes) -> Option<Frame> {
        let frame = Frame::decode(bytes).ok().filter(|it| matches!(it, Frame::Offer { .. }))?;
        let (stream, has_room) = (frame.stream(), self.offers.len() < STREAMS_MAX);
        if stream.origin == from && (has_room || self.offers.contains_key(&(from, stream.stream))) {
            self.offers.insert((from, stream.stream), Bytes::copy_from_slice(bytes));
        }
        (stream.origin == from).then_some(frame)
    }

    /// Completes when the gate opens or closes. Dropping the future loses nothing.
    pub(crate) async fn changed(&mut self) {
        let was_open = self.is_open;
        if self.held.wait_for(|held| *held != was_open).await.is_err() {
            return std::future::pending().await;
        }
        self.is_open = !was_open;
    }

    /// The offers that a new receiver begins with; none while the gate is closed.
    pub(crate) fn offers(&self) -> Vec<(NodeKey, Bytes)> {
        let offers = self.offers.iter().filter(|_| self.is_open);
        offers.map(|((from, _), frame)| (*from, frame.clone())).collect()
    }
}
