//! Configuration: role profile < file < environment < command line.
//!
//! A file is TOML with the sections of [`sections`]. `VERGE__SECTION__KEY` in the environment
//! overrides it, `--set section.key=VALUE` and the other options override both. An unknown key is
//! an error that names the nearest known one; every error is one line.
//!
//! To add a key, declare it in its `section!`, as `keys` describes.

pub mod addresses;
pub mod catalog;
pub mod check;
pub mod compare;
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
pub mod radios;
#[cfg(test)]
mod reference;
pub mod secrets;
pub mod sections;
pub mod security;
pub mod subscribers;
mod tables;
pub mod terminals;
pub mod text;
pub mod things;
pub mod topology;
mod typed;
pub mod usage;
pub mod v2x;
pub mod vehicles;

pub use error::{ConfigError, Source};
pub use keys::is_reloaded;
pub use load::{CommandLine, Loader};
pub use sections::Config;
