//! The `[files]` section.

use std::net::SocketAddr;

use crate::check::wrong;
use crate::keys::section;
use crate::sections::{ClientCertificate, ListenerSection};
use crate::{Config, ConfigError};

section! {
    /// Files for updates.
    FilesSection(profile) {
        /// IP address and port that serve GET /files/SHA256
        listen: Option<SocketAddr>,
        /// serve HTTPS, with the certificate and client CAs of [tls]
        tls: bool,
        /// URL of the listener whose authentication, permissions and mountpoint apply; required if listeners differ in those
        listener: Option<String> => reloaded,
        /// maximum connections, of which one address gets half; further ones wait
        connections_max: usize = profile.pick(256, 4_096),
        /// maximum size of cached chunks; it shrinks when the disk fills
        cache_bytes_max: u64 = profile.pick(4 << 30, 32 << 30),
    }
}

impl FilesSection {
    /// The listener whose access settings apply: the named one, or the first if all treat clients alike.
    #[must_use]
    pub fn listener_in<'a>(&self, config: &'a Config) -> Option<&'a ListenerSection> {
        let access = |it: &'a ListenerSection| {
            let anonymous = it.allow_anonymous.unwrap_or(config.auth.allow_anonymous);
            let needs_certificate =
                it.url.0.scheme.has_tls() && asks(it, config) == ClientCertificate::Required;
            (
                &it.auth,
                anonymous,
                &it.mountpoint,
                it.client_id,
                it.trust_username,
                it.proxy_protocol,
                &it.acl_file,
                needs_certificate,
            )
        };
        let mut all = config.listeners.iter();
        match &self.listener {
            Some(url) => all.find(|it| url.parse().is_ok_and(|url| it.url.0 == url)),
            None => all.next().filter(|first| all.all(|it| access(it) == access(first))),
        }
    }
}

impl Config {
    /// Whether anything uses the certificate of `[tls]`.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.files.listen.is_some() && self.files.tls
            || self.listeners.iter().any(|it| it.url.0.scheme.has_tls())
            || self.is_public_tls_of_listeners()
    }
}

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    let files = &config.files;
    if !(1..=100_000).contains(&files.connections_max) {
        return wrong(format!(
            "files.connections_max = {}: between 1 and 100000",
            files.connections_max
        ));
    }
    if files.listen.is_none() {
        return Ok(());
    }
    let needs_certificate = |it: &ListenerSection| {
        it.url.0.scheme.has_tls() && asks(it, config) == ClientCertificate::Required
    };
    let has_tls = |listener: &ListenerSection| listener.url.0.scheme.has_tls();
    let exposes_passwords = |listener: &ListenerSection| {
        config.checks_passwords()
            && has_tls(listener)
            && (files.listener.is_some() || config.listeners.iter().all(has_tls))
    };
    match (files.listener_in(config), &files.listener) {
        (None, Some(url)) => wrong(format!("files.listener = {url:?}: no listener has this URL")),
        (None, None) => wrong(
            "files.listen: the listeners admit clients differently, so name the vehicles' one in files.listener",
        ),
        (Some(it), _) if it.proxy_protocol => wrong(
            "files.listen: downloads would bypass the proxy, so name a listener without proxy_protocol in files.listener",
        ),
        (Some(it), _) if needs_certificate(it) && !files.tls => {
            wrong("files.listen: its listener requires client certificates, so set files.tls")
        }
        (Some(listener), _) if !files.tls && exposes_passwords(listener) => wrong(
            "files.listen: clients would send their MQTT passwords without TLS, so set files.tls",
        ),
        (Some(_), _) if files.tls && (config.tls.cert.is_none() || config.tls.key.is_none()) => {
            wrong("files.tls requires tls.cert and tls.key")
        }
        (Some(_), _) => Ok(()),
    }
}

fn asks(listener: &ListenerSection, config: &Config) -> ClientCertificate {
    listener.client_certificate.unwrap_or(config.tls.client_certificate)
}
