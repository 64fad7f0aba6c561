//! Access control without I/O: who a client is, and what it may do.
//!
//! | module | holds |
//! |---|---|
//! | [`client`], [`context`] | the facts about a client that rules use |
//! | [`template`], [`pattern`] | text and topic filters with placeholders |
//! | [`rule`], [`rule_set`] | one rule, and an ordered list of rules |
//! | [`data`] | rules as JSON, TOML or database rows |
//! | [`file`](mod@file) | ACL files of Verge, Mosquitto and EMQX |
//! | [`policy`] | the ordered sources that decide a request |
//! | [`readable`] | the most that a client of some name could read |
//! | [`directory`], [`ban`], [`flapping`] | built-in users, their rules, and bans |
//! | [`failures`], [`redact`] | delays after failed logins; tokens in logs |
//! | [`hash`] | the password hashes of Mosquitto and EMQX |
//!
//! A shard calls [`Policy::decide`] and caches the result per connection. The node reads the
//! files and queries the back ends.

pub mod ban;
pub mod client;
pub mod context;
pub mod data;
pub mod directory;
pub mod failures;
pub mod file;
pub mod flapping;
pub mod hash;
pub mod mark;
pub mod password;
pub mod pattern;
pub mod permit;
pub mod policy;
pub mod readable;
pub mod redact;
pub mod rule;
pub mod rule_set;
pub mod template;

pub use self::client::{Certificate, Client, Credential, Login};
pub use self::policy::{Decision, Policy};
pub use self::rule::{Action, Permission, Request};
pub use self::rule_set::RuleSet;
pub use self::template::Template;
