//! Types shared by every layer of Verge: node and message identifiers, timestamps, positions and
//! limits.
//!
//! Nothing here does I/O, reads a clock or draws a random number.

pub mod claim;
pub mod class;
pub mod client;
pub mod clock_skips;
pub mod clock_steps;
pub mod component;
pub mod feature;
pub mod geo;
pub mod hash;
pub mod hlc;
pub mod limits;
pub mod message_id;
pub mod mutation;
pub mod node_id;
pub mod personal;
pub mod principal;
pub mod quic;
pub mod scope;
pub mod template;
pub mod text;
pub mod time;
pub mod wire;
pub mod writer;

pub use claim::{Claim, Epoch};
pub use class::Class;
pub use client::{ClientId, ClientKey, client_id_of};
pub use geo::LatLon;
pub use hlc::{Hlc, HlcClock};
pub use message_id::{Incarnation, MessageId};
pub use mutation::Mutation;
pub use node_id::{NodeId, NodeKey, Role};
pub use principal::Principal;
pub use scope::{Circle, Extent, Point, Reach};
pub use time::{Millis, Now, UnixMillis};
