//! Records the packets of the clients that an operator traces.

pub(crate) mod summary;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::shard::api::ClientFilter;
use verge_model::{ClientKey, UnixMillis};
use verge_mqtt_proto::{DecodeLimits, ProtocolVersion, decode};
use verge_runtime::clock::wall;

/// Clients that are traced at once.
const TRACES_MAX: usize = 16;

/// The latest packets that a trace keeps.
pub(crate) const PACKETS_MAX: usize = 200;

/// The traces of a node. Shards record into them.
#[derive(Default)]
pub(crate) struct PacketTraces {
    /// Whether one may be running. It spares shards the lock.
    is_any: AtomicBool,
    /// By the name that the operator gave. One that has ended stays until its place is needed.
    traces: RwLock<BTreeMap<String, Recording>>,
    next_seq: AtomicU64,
}

impl PacketTraces {
    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Relaxed)
    }

    /// Whether a running trace names this client.
    pub(crate) fn wants(&self, client: &ClientKey) -> bool {
        let (traces, now) = (self.traces.read(), wall());
        let mut running = traces.iter().filter(|(_, trace)| now < trace.until).peekable();
        // Under the lock, so that a trace that starts sets it afterwards.
        if running.peek().is_none() {
            self.is_any.store(false, Ordering::Relaxed);
        }
        running.any(|(name, _)| ClientFilter::is_name_of(name, client))
    }

    /// Records the whole packets at the start of `bytes`.
    pub(crate) fn record(
        &self,
        client: &ClientKey,
        direction: Direction,
        (mut bytes, version): (&[u8], ProtocolVersion),
        now: UnixMillis,
    ) {
        let limits = DecodeLimits { packet_bytes_max: usize::MAX, topic_levels_max: usize::MAX };
        while let Ok(Some((packet, used))) = decode(bytes, version, &limits) {
            let name = format!("{:?}", packet.packet_type()).to_uppercase();
            self.push(client, direction, (&name, &summary::of(&packet)), now);
            bytes = &bytes[used..];
        }
    }

    pub(crate) fn record_end(&self, client: &ClientKey, now: UnixMillis) {
        self.push(client, Direction::Out, ("CLOSE", "the connection ended"), now);
    }

    fn push(
        &self,
        client: &ClientKey,
        direction: Direction,
        (packet, summary): (&str, &str),
        now: UnixMillis,
    ) {
        let traces = self.traces.read();
        let running = traces.iter().filter(|(_, trace)| now < trace.until);
        for (_, trace) in running.filter(|(name, _)| ClientFilter::is_name_of(name, client)) {
            let mut packets = trace.packets.lock();
            if packets.len() == PACKETS_MAX {
                packets.pop_front();
            }
            let (seq, node) = (self.next_seq.fetch_add(1, Ordering::Relaxed), String::new());
            let (packet, summary) = (packet.to_owned(), summary.to_owned());
            packets.push_back(TracedPacket { node, seq, at_ms: now.0, direction, packet, summary });
        }
    }

    /// Whether a trace is running, and its packets, marked as those of `node`.
    pub(crate) fn read(&self, name: &str, node: &str) -> (bool, Vec<TracedPacket>) {
        let traces = self.traces.read();
        let Some(trace) = traces.get(name) else { return (false, Vec::new()) };
        let here = |packet: &TracedPacket| TracedPacket { node: node.to_owned(), ..packet.clone() };
        (wall() < trace.until, trace.packets.lock().iter().map(here).collect())
    }

    pub(crate) fn stop(&self, name: &str) {
        self.traces.write().remove(name);
    }

    pub(crate) fn start(&self, name: &str, span: Duration) -> Result<(), TooManyTraces> {
        let (mut traces, now) = (self.traces.write(), wall());
        traces.remove(name);
        if traces.len() >= TRACES_MAX {
            traces.retain(|_, trace| now < trace.until);
        }
        if traces.len() >= TRACES_MAX {
            return Err(TooManyTraces);
        }
        traces.insert(name.to_owned(), Recording { until: now + span, packets: Mutex::default() });
        self.is_any.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Every place is taken by a running trace.
#[derive(Debug, thiserror::Error)]
#[error("{TRACES_MAX} clients are traced already")]
pub(crate) struct TooManyTraces;

struct Recording {
    until: UnixMillis,
    packets: Mutex<VecDeque<TracedPacket>>,
}

/// Which way a packet went.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Direction {
    /// From the client.
    In,
    /// To the client.
    Out,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct TracedPacket {
    node: String,
    /// Unique at that node.
    seq: u64,
    pub(crate) at_ms: u64,
    direction: Direction,
    /// The packet's type, or `CLOSE` for the end of the connection.
    packet: String,
    /// Its main fields. It never has a password or authentication data.
    summary: String,
}
