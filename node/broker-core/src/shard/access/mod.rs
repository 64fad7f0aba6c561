//! Decides who a client is and what it may do.
//!
//! Owns no `Shard` fields. Called by `session` for CONNECT, `publish` and `handover` for PUBLISH,
//! `subscribe` for filters, `connection` for the authentication timeout, and `dispatch` for AUTH,
//! password results and failed writes. Authorisation by topic does not exist yet.
//!
//! | file | responsibility |
//! |---|---|
//! | `authenticate` | certificates, passwords and SCRAM |
//! | `capabilities` | limits and features granted to clients |
//! | `publish_limits` | checks a PUBLISH against them, and refuses it |
//! | `resolve_topic` | prefixes and rewrites of topics and filters |

pub(super) mod authenticate;
pub mod capabilities;
pub(super) mod publish_limits;
pub(super) mod resolve_topic;
