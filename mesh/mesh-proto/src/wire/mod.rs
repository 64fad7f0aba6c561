//! Frames: one kind byte, then the body.
//!
//! Bodies are postcard, except where a body is another protocol's bytes or a message: those follow
//! raw, so that they are not copied twice. A frame of unknown kind is skipped and counted, and bytes
//! after a known body are ignored: a later version may add both. New kinds are variants of
//! `LinkFrame`, and new fields go into an `internal::trailer`.

mod departure;
mod frame;
mod hello;
mod leaves;
mod link_frame;
mod registry;
mod relayed;
mod service;
mod spare;
mod sweep;
mod trail;
mod wills;

pub use departure::Departure;
pub use frame::{
    FlushDone, Forward, ForwardAck, Frame, RouteAck, RouteChange, RouteChunk, RouteChunkAck,
    RouteOps, RouteResync, WireError,
};
pub(crate) use hello::{Features, Mode};
pub use hello::{Hello, Received, RouteHead};
pub use leaves::TUNNELLED_ADMIN;
pub(crate) use leaves::{
    HeldGrant, Listing, Neighbours, Reach, Routed, TopologyFrame, may_be_routed,
};
pub(crate) use link_frame::{LinkFrame, NewDiskStep};
pub(crate) use link_frame::{PACKED, PACKED_TRANSIENT, TEMPLATE};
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
