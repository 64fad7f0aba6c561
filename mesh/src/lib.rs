//! Links between nodes, and the certificates that identify nodes.
//!
//! Each pair of nodes has two QUIC connections, so that bulk traffic never delays urgent traffic.
//! The *fast* link carries membership, replicated operations, handovers and the classes `safety`
//! and `control`. The *bulk* link carries the rest.
//!
//! A link carries *lanes*: ordered channels with one long-lived QUIC stream per direction, each
//! with its own bounded queue and QUIC priority. Frames that are queued when a link is lost may be
//! lost too; the protocol above decides where to resume.
//!
//! This crate does not interpret frames. [`Links`] takes non-blocking commands and yields
//! [`LinkEvent`]s, and the node's mesh thread runs the protocol between the two.
//!
//! Both sides identify their peer by its certificate alone. [`MeshIdentity`] holds what a node
//! presents and trusts, and [`pki`] issues such certificates.

mod clock;
mod close;
mod config;
mod congestion;
mod election;
pub mod enrol;
mod event;
mod frame;
mod handshake_checks;
mod identity;
mod key_exchange;
mod lanes;
mod links;
mod peer;
pub mod pem;
pub mod pki;
pub mod prover;
mod queue;
mod quic;
pub mod revocation;
mod signing;
mod socket;
mod stats;
mod tls;
mod verifier;

pub use config::{
    DATAGRAM_RECEIVE_BYTES_MAX, DATAGRAM_SEND_BYTES_MAX, DIALS_AT_ONCE, DIALS_AT_ONCE_NARROW,
    DIALS_MAX, FRAME_BYTES_MAX, HANDSHAKES_MAX, KEEP_ALIVE_MAX_BEHIND_NAT, LinksConfig, PEERS_MAX,
    Queues, SOCKET_BUFFER_BYTES, Timing, Windows,
};
pub use event::{BindError, DatagramError, LinkEvent, SendError};
pub use identity::{IdentityError, IdentityFiles, MeshIdentity};
pub use key_exchange::server_config_with;
pub use links::{IdentitySource, LaneInfo, LinkEvents, LinkInfo, Links};
pub use links::{LinkLoop, Wanted};
pub use peer::PeerCertError;
pub use quic::Traffic;
pub use signing::{Signer, valid_from};
pub use stats::{LaneCount, LinkStats};
pub use tls::provider;
