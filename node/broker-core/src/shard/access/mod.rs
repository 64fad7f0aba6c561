//! Decides who a client is and what it may do.
//!
//! Owns the `Shard` fields `authz` and `tenants`. Called by `session` for CONNECT, `publish` and `handover` for
//! PUBLISH, `subscribe` for filters, `delivery` for every outbound message, `connection` for
//! timeouts, and `dispatch` for AUTH, policies, answers of back ends and failed writes.
//!
//! | file | responsibility |
//! |---|---|
//! | `applicant` | what [admission](crate::admission) asks about a client |
//! | `authenticate` | certificates, passwords and SCRAM |
//! | `authorize` | decides requests under the policy |
//! | `capabilities` | limits and features granted to clients |
//! | `common_logins` | one login for connections of which it says the same |
//! | `enforce` | admits, refuses, pauses and disconnects clients |
//! | `guard` | the login and cached decisions of one connection |
//! | `leases` | a unit's leases for its connections |
//! | `provenance` | what bans and withdrawals can name of the author of a Will or a delayed message |
//! | `publish_limits` | checks a PUBLISH against them, and refuses it |
//! | `quota` | the quotas of realms |
//! | `realm_rate` | the rates at which a realm may publish |
//! | `metering` | counts and reports what realms use |
//! | `resolve_topic` | prefixes and rewrites of topics and filters |
//! | `session_key` | the realm and the ClientId of a CONNECT |

pub(super) mod applicant;
pub(super) mod authenticate;
pub(super) mod authorize;
pub(super) mod capabilities;
mod common_logins;
pub(super) mod consent;
mod enforce;
pub(super) mod guard;
pub(super) mod leases;
pub(super) mod metering;
pub(super) mod provenance;
pub(super) mod publish_limits;
pub(super) mod quota;
pub(super) mod realm_rate;
pub(super) mod resolve_topic;
pub(super) mod session_key;
