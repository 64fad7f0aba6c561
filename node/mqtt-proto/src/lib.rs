//! MQTT 3.1, 3.1.1 and 5.0 without I/O.
//!
//! The caller passes in bytes and the time, and gets back packets and deadlines. Nothing here opens
//! a socket, reads a clock or blocks. Each layer is usable without those that build on it:
//!
//! | module | turns | into |
//! |---|---|---|
//! | [`codec`] | bytes | fields: integers, strings, properties, reason codes |
//! | [`packet`] | fields | the fifteen Control Packets, borrowed from the input buffer |
//! | [`topic`] | text | Topic Names and Topic Filters that are valid by construction |
//! | [`connection`] | packets of one Network Connection | events for a Server, and reasons to close |
//! | [`session`] | outbound and inbound messages | delivery steps, independent of any connection |
//!
//! Decoding is strict and zero-copy: a [`Publish`] borrows from the input buffer, and its user
//! properties are iterated in place. A violation of the standard is a [`DecodeError`] that names
//! the rule and the reason code to reply with. Rules are cited by their MQTT 5.0 number; a rule
//! that only the older standard has is prefixed with "3.1.1".
//!
//! The same structs encode packets for both Server and Client, so tests can check that each side
//! reads what the other writes.

pub mod codec;
pub mod connection;
pub mod message;
pub mod packet;
pub mod session;
pub mod topic;

pub use codec::error::{DecodeError, EncodeError};
pub use codec::property::UserProperties;
pub use codec::reason_code::ReasonCode;
pub use codec::{DecodeLimits, Encode, ProtocolVersion, decode, packet_size};
pub use connection::burst::{BURST_PACKETS_MAX, Burst, BurstPacket};
pub use connection::close::{CloseCause, CloseReason, Farewell, FarewellWords};
pub use connection::event::{Event, InboundPublish, ResolvedTopic};
pub use connection::stream::{Stream, StreamKind};
pub use connection::{BareAck, Connection, ConnectionConfig, Granted};
pub use packet::ack::{Ack, AckKind, ResponseProperties};
pub use packet::auth::Auth;
pub use packet::connack::{Connack, ConnackProperties};
pub use packet::connect::{Connect, ConnectProperties, Will, WillProperties};
pub use packet::disconnect::Disconnect;
pub use packet::fields::{PacketId, QoS, RetainHandling};
pub use packet::publish::{
    KeptProperties, OwnedPublishProperties, Publish, PublishParts, PublishProperties,
    encode_publish,
};
pub use packet::suback::{ReasonCodes, Suback};
pub use packet::subscribe::{
    Subscribe, SubscribeFilters, SubscriptionOptions, SubscriptionRequest,
};
pub use packet::unsuback::Unsuback;
pub use packet::unsubscribe::{Unsubscribe, UnsubscribeFilters};
pub use packet::{Packet, PacketType};
pub use topic::filter::TopicFilter;
pub use topic::matching::matches;
pub use topic::name::TopicName;
pub use topic::{TOPIC_LEVELS_MAX, TopicError};
