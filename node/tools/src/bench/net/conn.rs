//! One connection of the load generator or the null broker: its transport and pending output.

use bytes::BytesMut;
use verge_mqtt_proto::ProtocolVersion;

use super::wire::Wire;

/// How far a connection has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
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
pub(crate) struct Conn {
    /// None when closed.
    pub(crate) wire: Option<Wire>,
    pub(crate) state: State,
    pub(crate) version: ProtocolVersion,
    /// Which client this is, to the workload.
    pub(crate) tag: u32,
    /// The broker's Receive Maximum.
    pub(crate) receive_maximum: u16,
    /// A subscription to make after CONNACK.
    pub(crate) wants: Option<Box<(String, u8)>>,
    /// When it was due to begin.
    pub(crate) started: u64,
    pub(crate) out: BytesMut,
    /// The beginning of a packet.
    pub(crate) partial: Vec<u8>,
    /// The socket was full.
    pub(crate) blocked: bool,
    /// Listed to be written.
    pub(crate) dirty: bool,
    /// Which use of its slot.
    pub(crate) generation: u32,
}
