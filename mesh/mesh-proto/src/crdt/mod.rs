//! Replicated state: routes by operation log, the session registry by merging states.
//!
//! Both build on `crdts`: [`crdts::VClock`] and [`crdts::Dot`] track what is known of an origin,
//! and [`crdts::LWWReg`] and [`crdts::Orswot`] hold a registry entry. `crdts::Map` is not used,
//! because with nested values its replicas can diverge permanently.

pub mod retained;
pub mod routes;
pub mod sessions;
mod window;
