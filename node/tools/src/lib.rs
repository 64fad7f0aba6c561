//! Tools that ship in the `verge` program and are not part of a running node.
//!
//! | module | subcommand | purpose |
//! |---|---|---|
//! | [`command`] | `verge pub`, `verge sub` | an MQTT client for every transport |
//! | [`demo`] | `verge demo` | a mesh on loopback with simulated vehicles, and a report |
//! | [`mod@bench`] | `verge bench` | the same workloads against Verge and other brokers |

pub mod bench;
pub mod command;
pub mod demo;
pub mod program;
