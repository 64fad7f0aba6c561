//! The admin HTTP server and its access control. Each program supplies its own routes.

pub mod audit;
pub mod guard;
pub mod metrics;
pub mod page;
pub mod remote;
pub mod server;
mod tunnel;
