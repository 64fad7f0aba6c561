//! SQL rules in EMQX's dialect. The crate does no I/O and reads no clock.
//!
//! A [`Query`] is parsed once and turns one [`Input`] into rows. A [`Rule`] adds actions, which
//! turn each row into [`Effect`]s for the broker to carry out.
//!
//! | what | module |
//! |---|---|
//! | data | [`value`], [`codec`], [`schema`], `room` |
//! | SQL | `parse`, `ast`, [`query`], `eval`, `operators`, `functions`, `window` |
//! | rules | [`rule`], [`action`], [`template`], [`event`] |
//! | retries and dead letters | [`delivery`] |

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "most operations take a few types of values, and refuse the rest"
)]

pub mod action;
mod ast;
pub mod codec;
pub mod delivery;
mod eval;
pub mod event;
mod functions;
mod operators;
mod parse;
pub mod query;
mod room;
pub mod rule;
pub mod schema;
pub mod template;
#[cfg(test)]
mod tests;
mod topic;
pub mod value;
mod window;

pub use self::action::{Destination, Effect, Planned};
pub use self::eval::Input;
pub use self::event::Event;
pub use self::query::Query;
pub use self::rule::ClosedWindow;
pub use self::rule::{Rule, RuleSet, RuleSpec};
pub use self::schema::Schemas;
pub use self::template::Template;
pub use self::value::{Map, Value};
pub use self::window::Closing;
pub use self::window::journal::{Entry, is_next_change, statement_in};

/// The result of parsing or evaluating. An error is one line for the operator.
pub type Result<T> = std::result::Result<T, String>;
