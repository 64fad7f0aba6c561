//! The admin HTTP server and its access control. Each program supplies its own routes.

pub mod audit;
pub mod credentials;
pub mod guard;
pub mod metrics;
pub mod page;
pub mod remote;
mod roles;
pub mod server;
mod tunnel;
