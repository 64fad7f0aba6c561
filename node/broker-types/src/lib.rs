//! The types that the broker shares with the configuration and the cloud tier, so that those do not
//! depend on `verge-broker-core`.
//!
//! This crate is internal: its paths can change in any release. `verge-broker-core` re-exports
//! what is public.

pub mod auto_subscribe;
pub mod events;
pub mod filter;
pub mod histogram;
pub mod ids;
pub mod memory;
pub mod message;
pub mod options;
pub mod queue;
pub mod report;
pub mod rewrite;
pub mod row_marks;
pub mod rules;
pub mod scope;
pub mod session_rule;
pub mod spans;
pub mod strategy;
pub mod template;
pub mod topic_metrics;
