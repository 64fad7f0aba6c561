//! A session's delivery state, independent of any connection (MQTT 5.0, 4.1 and 4.3).
//!
//! [`Outbound`] holds the pending deliveries to the client: queued, or in flight with a packet id.
//! [`Inbound`] holds the packet ids of QoS 2 messages received and not yet released. Both outlive
//! connections, move between nodes and do no I/O: their owner stores each decision before it acts
//! on it.

mod ids;
pub mod inbound;
mod inflight;
pub mod outbound;
pub mod packet_id;
pub mod stream_tag;
pub mod subscription;
pub mod will;

pub use inbound::{Inbound, Receipt};
pub use outbound::{
    Entry, Held, Hold, Inflight, InflightState, Lent, Loan, Oldest, OrderKey, Outbound,
    OutboundLimits, Place, Received, Refusal, Step, Stored, Waiting, Wanted, is_below,
    name_in_session,
};
pub use packet_id::PacketIds;
pub use stream_tag::StreamTag;
pub use subscription::Subscription;
pub use will::Will;
