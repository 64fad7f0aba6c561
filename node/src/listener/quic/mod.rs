//! MQTT over QUIC: the listener `quic://host:port`, ALPN `mqtt`.
//!
//! ```text
//! UDP socket ─▶ endpoint (one task) ─▶ accept loop ─▶ short task: handshake, stream 0, CONNECT
//!                                                        │ hash(client)
//!                                                        ▼
//!                                              shard's arrivals: Transport::Quic
//! ```
//!
//! The endpoint and quinn's per-connection tasks run on one shard's thread. A connection's handles
//! can be polled from any thread, so the session's shard reads and writes the streams itself. Only
//! the packets in quinn's buffers are copied between threads.
//!
//! MQTT over QUIC has no standard; `docs/develop/quic.md` specifies the wire protocol.
//!
//! | file | purpose |
//! |---|---|
//! | [`endpoint`] | the socket and all QUIC parameters |
//! | [`accept`] | from the first datagram to CONNECT |
//! | [`transport`] | the shard's view of a connection |
//! | [`streams`] | streams other than the control stream |
//! | `kept` | estimates of the bytes that quinn buffers |
//! | `gather` | batching of socket reads |
//! | `runtime` | sharing the thread between quinn's tasks and the shard |
//! | [`keys`] | secrets that survive a restart |
//! | [`connection_id`] | connection ids that identify the node |
//! | [`tickets`] | TLS tickets for resumption and 0-RTT |
//! | [`close`] | connection close codes |

pub(super) mod accept;
pub(crate) mod close;
pub(crate) mod connection_id;
pub(crate) mod endpoint;
mod gather;
mod kept;
pub(crate) mod keys;
pub(crate) mod runtime;
pub(crate) mod streams;
pub(crate) mod tickets;
pub(crate) mod transport;

pub(crate) use self::transport::QuicTransport;
