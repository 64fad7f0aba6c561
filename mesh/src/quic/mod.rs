//! QUIC on one UDP socket, with `quinn-proto`.
//!
//! `quinn` has a task for the socket and one for each connection, with channels between them. Here one
//! [`Driver`] does all I/O, and whoever owns it decides when. A node's hub reads a frame in the poll that
//! received its packet, and its answer shares a packet with QUIC's acknowledgement.
//!
//! Locks are taken in this order: the endpoint, a connection, the [`Schedule`].

mod alarm;
mod connection;
mod connection_ids;
mod driver;
mod endpoint;
mod schedule;
mod socket;
mod stream;
mod timers;

pub(crate) use self::connection::{Connection, Fed, Feed};
pub(crate) use self::connection_ids::ShortIds;
pub(crate) use self::driver::Driver;
pub(crate) use self::endpoint::{Endpoint, Incoming};
pub(crate) use self::schedule::Schedule;
pub use self::socket::Traffic;
pub(crate) use self::socket::header_bytes;
pub(crate) use self::stream::{ReadError, RecvStream, SendStream};

#[cfg(test)]
mod tests;
