//! Configuration: role profile < file < environment < command line.
//!
//! A file is TOML with the sections of [`sections`]. `VERGE__SECTION__KEY` in the environment
//! overrides it, `--set section.key=VALUE` and the other options override both. An unknown key is
//! an error that names the nearest known one; every error is one line.
//!
//! To add a key, give it a field and a default in `added`, and a row in `keys`.
//! The row selects the spellings that `typed` accepts, and supplies the explanation for
//! `verge check` and for the reference in the manual.

mod added;
mod addresses;
pub mod catalog;
pub mod check;
pub mod compare;
mod configuration;
pub mod dataflow;
pub mod endpoint;
pub mod error;
pub mod explain;
pub mod extensions;
pub mod files;
pub mod fleet;
mod keys;
mod listeners;
pub mod load;
pub mod memory;
pub mod profile;
mod radios;
#[cfg(test)]
mod reference;
mod released;
pub mod secrets;
pub mod sections;
pub mod security;
mod subscribers;
mod tables;
mod terminals;
pub mod text;
pub mod things;
mod topology;
mod typed;
mod usage;
pub mod v2x;
mod vehicles;

/// What only Verge's own crates use. It can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::added::Added;
    pub use crate::configuration::Configuration;
    pub use crate::dataflow::added::{
        AddedBridge, AddedLake, AddedSink, AddedUplink, AddedWebhook, RecordTime, TableSection,
    };
    pub use crate::radios::{
        AddedTopic, RadioSection, RadioTopic, RadioTopicError, SendFormat, SendSection, TopicPart,
        TxMode,
    };
    pub use crate::subscribers::UnsupportedFilters;
    pub use crate::terminals::{ListenerProtocol, TerminalKeys};
    pub use crate::topology::{AddedAuth, AddedMesh, AddedRetained, Topology};
    pub use crate::usage::UsageSection;
    pub use crate::vehicles::{
        AddedAdmin, AddedListener, AddedSession, AddedShutdown, AddedWarnings, Advertise,
        AdvertiseError, Redirect,
    };
}

pub use check::check;
pub use compare::{differences, take_over};
pub use error::{ConfigError, Source};
pub use explain::explain;
pub use keys::is_reloaded;
pub use load::{CommandLine, Loaded, Loader};
pub use sections::Config;
