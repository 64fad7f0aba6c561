//! Connections to other systems, shared by access control, webhooks, sinks and sources.
//!
//! Each database client is a cargo feature.

#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
pub mod sql;
pub mod url;
pub mod web;

use std::path::Path;

/// A database server as the configuration names it.
#[derive(Clone, Copy)]
pub struct Server<'a> {
    /// Its URL, without a password.
    pub url: &'a str,
    /// The password of the URL's user.
    pub password: Option<&'a str>,
    /// The authorities to trust. Naming them requires TLS.
    pub ca_file: Option<&'a Path>,
}

impl<'a> Server<'a> {
    /// From the keys `url` and `ca_file`, and the entry's secret.
    #[must_use]
    pub fn new(url: &'a str, password: Option<&'a str>, ca_file: Option<&'a Path>) -> Self {
        Self { url, password, ca_file }
    }
}

/// Why a client cannot be set up. The message begins with the key.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The client library refuses the URL.
    #[error("url: {0}")]
    Url(String),
    /// The authorities cannot be read. The text names the key and the file.
    #[error("{0}")]
    CaFile(String),
}
