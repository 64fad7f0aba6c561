//! Copies the packets of traced clients to their [`PacketTraces`].
//!
//! A tap sees the bytes that the core has consumed, and those that it has queued for a connection.
//! Both are whole packets. The data streams of QUIC connections are not tapped.

use std::io::IoSlice;
use std::sync::Arc;

use bytes::Buf;
use rustc_hash::FxHashMap;
use verge_broker_core::shard::Shard;
use verge_broker_core::shard::api::{ConnId, Pieces};
use verge_model::{ClientKey, Now};
use verge_mqtt_proto::ProtocolVersion;

use crate::packet_trace::{Direction, PacketTraces};

/// An output with more pieces than this is not recorded.
const PIECES_MAX: usize = 256;

/// The taps of one shard.
#[derive(Default)]
pub(super) struct Taps {
    traces: Arc<PacketTraces>,
    open: FxHashMap<ConnId, Tap>,
}

struct Tap {
    client: ClientKey,
    version: ProtocolVersion,
    /// Unwritten bytes that are recorded already. `None` until the output is known to begin with a
    /// whole packet.
    recorded: Option<usize>,
}

impl Taps {
    pub(super) fn new(traces: Arc<PacketTraces>) -> Self {
        Self { traces, open: FxHashMap::default() }
    }

    /// Whether the other methods have anything to do.
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.traces.is_any() || !self.open.is_empty()
    }

    /// Call it before the core reads, because the packet may end its connection.
    #[cold]
    pub(super) fn before_input(&mut self, core: &Shard, id: ConnId) {
        self.tap(core, id);
    }

    /// The core has consumed these bytes.
    #[cold]
    pub(super) fn input(&mut self, core: &Shard, id: ConnId, bytes: &[u8], now: Now) {
        self.tap(core, id);
        if let Some(tap) = self.open.get(&id) {
            self.traces.record(&tap.client, Direction::In, (bytes, tap.version), now.wall);
        }
    }

    /// Records what has been added to an output. `is_begun`: a part of it may be written.
    #[cold]
    pub(super) fn before_write(&mut self, core: &mut Shard, id: ConnId, is_begun: bool, now: Now) {
        self.tap(core, id);
        let (Some(tap), Some(out)) = (self.open.get_mut(&id), core.unwritten(id)) else { return };
        tap.recorded = tap.recorded.or((!is_begun).then_some(0));
        tap.record_output(&self.traces, &out, now);
    }

    /// So many bytes of an output are left after a write.
    #[cold]
    pub(super) fn after_write(&mut self, id: ConnId, left: usize) {
        if let Some(tap) = self.open.get_mut(&id) {
            tap.recorded = Some(left);
        }
    }

    /// A connection ends with this output.
    #[cold]
    pub(super) fn close(&mut self, id: ConnId, last: &mut Pieces, now: Now) {
        if let Some(mut tap) = self.open.remove(&id) {
            tap.recorded.get_or_insert(0);
            tap.record_output(&self.traces, &last.unwritten(), now);
            self.traces.record_end(&tap.client, now.wall);
        }
    }

    /// Opens a connection's tap if its client is traced.
    fn tap(&mut self, core: &Shard, id: ConnId) {
        if !self.traces.is_any() {
            return self.open.clear();
        }
        let Some((client, version)) = core.client_of(id) else { return };
        if !self.traces.wants(client) {
            self.open.remove(&id);
        } else if !self.open.contains_key(&id) {
            // Taps of connections that ended without a word.
            self.open.retain(|id, tap| tap.client != *client || core.client_of(*id).is_some());
            self.open.insert(id, Tap { client: client.clone(), version, recorded: None });
        }
    }
}

impl Tap {
    fn record_output(&self, traces: &PacketTraces, out: &impl Buf, now: Now) {
        let Some(mut skipped) = self.recorded else { return };
        let (mut pieces, mut bytes) = ([IoSlice::new(&[]); PIECES_MAX], Vec::new());
        let count = out.chunks_vectored(&mut pieces);
        for piece in &pieces[..count] {
            bytes.extend_from_slice(piece.get(skipped..).unwrap_or_default());
            skipped = skipped.saturating_sub(piece.len());
        }
        traces.record(&self.client, Direction::Out, (&bytes, self.version), now.wall);
    }
}
