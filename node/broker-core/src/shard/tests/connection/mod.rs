//! Tests of the `connection` subsystem.

pub(super) mod connack;
pub(super) mod reason_strings;
pub(super) mod streams;
pub(super) mod streams_data;
pub(super) mod streams_ends;
pub(super) mod streams_lost;
pub(super) mod streams_moves;
pub(super) mod streams_qos;
pub(super) mod streams_random;
pub(super) mod streams_subscribe;
pub(super) mod vectored_output;
