//! Frames: one kind byte, then the body.
//!
//! Bodies are postcard, except where a body is another protocol's bytes or a message: those follow
//! raw, so that they are not copied twice. A frame of unknown kind is skipped and counted, and bytes
//! after a known body are ignored: a later version may add both. New fields go into a [`trailer`].

mod departure;
mod frame;
mod hello;
mod leaves;
mod registry;
mod relayed;
mod service;
mod spare;
mod sweep;
mod trail;
pub mod trailer;
mod wills;

pub use departure::Departure;
pub use frame::{
    FlushDone, Forward, ForwardAck, Frame, NewDiskStep, RouteAck, RouteChange, RouteChunk,
    RouteChunkAck, RouteOps, RouteResync, WireError,
};
pub(crate) use frame::{PACKED, PACKED_TRANSIENT, TEMPLATE};
pub(crate) use hello::{Features, Mode};
pub use hello::{Hello, Received, RouteHead};
pub use leaves::{HeldGrant, Listing, Neighbours, Routed, TUNNELLED_ADMIN, TopologyFrame};
pub(crate) use leaves::{Reach, may_be_routed};
pub use registry::{
    Beginning, BucketDigests, BucketKeys, BucketTags, GroupDigests, LookupAsk, LookupReply,
    RegistryAck, RegistryForget, RegistryItem, RegistryPut, RepairEntries, RepairWants,
    SessionName, Superseded,
};
pub use relayed::{Relayed, Word};
pub use service::Service;
pub(crate) use spare::is_message;
pub use spare::{is_of_a_connect, is_of_a_leaf, is_transient, is_unordered_admin, may_be_left_out};
pub use sweep::{Sweep, SweepFrame, SweepStep};
pub use trail::{TrailFrame, TrailWord};
pub use wills::{KeptWill, WillsFrame};
