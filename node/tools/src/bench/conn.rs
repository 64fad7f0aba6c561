//! One connection of the load generator or the null broker: its transport and pending output.

use bytes::BytesMut;
use verge_mqtt_proto::ProtocolVersion;

use super::wire::Wire;

/// How far a connection has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// CONNECT was sent.
    Connecting,
    /// CONNACK came, SUBSCRIBE was sent.
    Subscribing,
    /// It does what the workload asks.
    Ready,
    /// DISCONNECT was sent.
    Leaving,
    /// Gone.
    Closed,
}

/// A connection.
pub(super) struct Conn {
    /// None when closed.
    pub(super) wire: Option<Wire>,
    pub(super) state: State,
    pub(super) version: ProtocolVersion,
    /// Which client this is, to the workload.
    pub(super) tag: u32,
    /// The broker's Receive Maximum.
    pub(super) receive_maximum: u16,
    /// A subscription to make after CONNACK.
    pub(super) wants: Option<Box<(String, u8)>>,
    /// When it was due to begin.
    pub(super) started: u64,
    pub(super) out: BytesMut,
    /// The beginning of a packet.
    pub(super) partial: Vec<u8>,
    /// The socket was full.
    pub(super) blocked: bool,
    /// Listed to be written.
    pub(super) dirty: bool,
    /// Which use of its slot.
    pub(super) generation: u32,
}
