//! An MQTT client, for the commands `verge pub` and `verge sub` and for the vehicles of
//! `verge demo`.
//!
//! | module | purpose |
//! |---|---|
//! | [`event`] | the types that a session and its application exchange |
//! | [`session`] | the client protocol, without I/O: packets in, packets and events out |
//! | [`outgoing`] | a session's publications, until their last acknowledgement |
//! | [`net`] | the driver: one connection that serves a session |
//! | [`quic`] | streams of a QUIC connection |
//! | [`streams`] | a connection with additional streams |
//! | `web` | WebSocket as a stream of bytes |
//! | [`address`] | server addresses: `tcp://host:port`, `wss://host:port/path` |
//! | [`tls`] | trusted servers and the client's certificate |
//!
//! Unlike in other clients, the session is a separate value. It outlives its connections, and the
//! next connection may go to another server. Messages in flight are then resent with their original
//! packet identifiers, and a QoS 2 message is not received twice. A vehicle needs this when it
//! moves from node to node.

pub mod address;
pub mod event;
pub mod net;
pub mod outgoing;
pub mod quic;
pub mod session;
pub mod streams;
pub mod tls;
mod web;

pub use address::{Address, Scheme};
pub use event::{Event, Fault, Incoming, SessionOptions};
pub use net::{Connection, NetError};
pub use outgoing::{Publication, Ticket};
pub use session::ClientSession;
