//! The keys that tell vehicles where to connect, and how a node that stops treats them.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::Role;

use crate::check::wrong;
use crate::endpoint::is_host_name;
use crate::text::{Span, Text};
use crate::{Config, ConfigError};

const LISTENER_NAME_BYTES_MAX: usize = 64;

/// The added keys of `[[listeners]]`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddedListener {
    /// Its clients are sent only to listeners of this name.
    #[serde(default)]
    pub name: Option<String>,
    /// Where clients reach it.
    #[serde(default)]
    pub advertise: Option<Text<Advertise>>,
    /// Those for terminals.
    #[serde(flatten)]
    pub terminals: crate::terminals::TerminalKeys,
}

/// `listeners.advertise`
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advertise {
    /// No client is sent to the listener.
    None,
    /// Clients are sent there.
    At {
        /// A name in lower case, or an address as it stands in a URL.
        host: String,
        /// The listener's own, if `None`.
        port: Option<u16>,
    },
}

/// Why a text is no [`Advertise`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdvertiseError {
    /// It is a URL.
    #[error("it has a scheme; write HOST or HOST:PORT")]
    Scheme,
    /// It is `0.0.0.0` or `::`.
    #[error("no client can connect to a wildcard address; write the address that clients use")]
    Wildcard,
    /// Its port is 0, or no number.
    #[error("the port must be between 1 and 65535")]
    Port,
    /// It is neither a name nor an address.
    #[error("write HOST, HOST:PORT, [IPV6]:PORT or \"none\"")]
    Host,
}

impl FromStr for Advertise {
    type Err = AdvertiseError;

    fn from_str(text: &str) -> Result<Self, AdvertiseError> {
        let text = text.trim().to_ascii_lowercase();
        if text == "none" {
            return Ok(Self::None);
        }
        if text.contains("://") {
            return Err(AdvertiseError::Scheme);
        }
        let is_only_host = text.ends_with(']') || text.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match text.rsplit_once(':').filter(|_| !is_only_host) {
            Some((host, port)) => {
                (host, Some(port.parse().ok().filter(|it| *it > 0).ok_or(AdvertiseError::Port)?))
            }
            None => (text.as_str(), None),
        };
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
        let host = match bare.parse::<IpAddr>() {
            Ok(address) if address.to_canonical().is_unspecified() => {
                return Err(AdvertiseError::Wildcard);
            }
            Ok(IpAddr::V4(address)) => address.to_string(),
            Ok(IpAddr::V6(address)) => format!("[{address}]"),
            Err(_) if is_host_name(host) => host.to_owned(),
            Err(_) => return Err(AdvertiseError::Host),
        };
        Ok(Self::At { host, port })
    }
}

impl fmt::Display for Advertise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::At { host, port: None } => f.write_str(host),
            Self::At { host, port: Some(port) } => write!(f, "{host}:{port}"),
        }
    }
}

pub(crate) fn check_listeners(added: &[AddedListener], config: &Config) -> Result<(), ConfigError> {
    for (listener, section) in added.iter().zip(&config.listeners) {
        listener.terminals.check(section, config)?;
    }
    for (index, listener) in added.iter().enumerate() {
        let Some(name) = &listener.name else { continue };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=LISTENER_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
            return wrong(format!(
                "listeners[{index}].name = {name:?}: 1 to {LISTENER_NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"
            ));
        }
        let mountpoint = |at: usize| config.listeners.get(at).map(|it| &it.mountpoint);
        let differs =
            |at: &usize| added[*at].name == listener.name && mountpoint(*at) != mountpoint(index);
        if let Some(other) = (0..index).find(differs) {
            return wrong(format!(
                "listeners[{index}].name = {name:?}: listeners[{other}] has that name and another mountpoint"
            ));
        }
    }
    Ok(())
}

/// The added keys of `[admin]`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddedAdmin {
    /// Whether `public_listen` has TLS.
    pub public_tls: bool,
}

impl AddedAdmin {
    pub(crate) fn check(&self, config: &Config) -> Result<(), ConfigError> {
        if !self.public_tls {
            return Ok(());
        }
        if config.admin.access.public_listen.is_none() {
            return wrong("admin.public_tls = true: set admin.public_listen");
        }
        if !has_listener_certificate(config) && config.admin.access.cert.is_none() {
            return wrong(
                "admin.public_tls = true: set tls.cert and tls.key, or admin.cert and admin.key",
            );
        }
        Ok(())
    }
}

pub(crate) fn has_listener_certificate(config: &Config) -> bool {
    config.node.role != Role::Cloud && config.tls.cert.is_some()
}

/// The added keys of `[session]`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddedSession {
    /// The most to which the Keep Alive of an open connection can be set. It cannot be if this is zero.
    pub keep_alive_set_max: Text<Span>,
    /// Whether a `?` in a filter begins an expression.
    pub subscription_filters: bool,
    /// What becomes of a filter for something that Verge does not have.
    pub unsupported_filters: crate::subscribers::UnsupportedFilters,
    /// Messages a second to a session; 0 is unlimited.
    pub deliver_rate_max: u32,
    /// The same for their bytes.
    pub deliver_bytes_rate_max: u64,
}

impl Default for AddedSession {
    fn default() -> Self {
        Self {
            keep_alive_set_max: Text(Span(Duration::ZERO)),
            subscription_filters: false,
            unsupported_filters: <_>::default(),
            deliver_rate_max: 0,
            deliver_bytes_rate_max: 0,
        }
    }
}

impl AddedSession {
    /// `keep_alive_set_max`, unless MQTT cannot express it.
    #[must_use]
    pub fn keep_alive_set_secs_max(&self) -> Option<u16> {
        let Text(Span(time)) = self.keep_alive_set_max;
        u16::try_from(time.as_secs()).ok().filter(|_| time.subsec_nanos() == 0)
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let Text(time) = self.keep_alive_set_max;
        match self.keep_alive_set_secs_max() {
            Some(_) => Ok(()),
            None => {
                wrong(format!("session.keep_alive_set_max = {time}: whole seconds, at most 65535s"))
            }
        }
    }
}

/// The added keys of `[warnings]`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddedWarnings {
    /// The roles of clients that relay the signed messages of other stations.
    pub gateway_roles: Vec<String>,
}

/// The added keys of `[shutdown]`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddedShutdown {
    /// Which clients are told that the node stops.
    pub redirect: Redirect,
}

/// `shutdown.redirect`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Redirect {
    /// All if `shutdown.server_reference` is set.
    #[default]
    Auto,
    /// Those that have asked to be steered.
    Steered,
    /// All.
    All,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Loader;
    use crate::configuration::Configuration;

    fn load(settings: &[&str]) -> Result<Configuration, String> {
        let mut loader = Loader::new();
        settings.iter().for_each(|it| loader.set(it).unwrap());
        loader
            .resolve(Role::Rsu)
            .and_then(crate::internal::Configuration::with_added_checked)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn an_address_is_read_as_people_write_it() {
        let read = |text: &str| text.parse::<Advertise>().map(|it| it.to_string());
        let good =
            [" RSU-1.Example ", "rsu:1", "192.0.2.1", "2001:db8::1", "[2001:db8::1]:8883", "None"];
        let shown =
            ["rsu-1.example", "rsu:1", "192.0.2.1", "[2001:db8::1]", "[2001:db8::1]:8883", "none"];
        assert_eq!(good.map(|it| read(it).unwrap()), shown);
        use AdvertiseError::*;
        let bad =
            ["tls://a:1", "0.0.0.0", "[::]:1", "a:0", "a:65536", "", "*.example", "a/b", "1.2.3"];
        assert_eq!(
            bad.map(|it| read(it).unwrap_err()),
            [Scheme, Wildcard, Wildcard, Port, Port, Host, Host, Host, Host]
        );
    }

    #[test]
    fn added_keys_of_a_list_are_loaded_explained_and_reloaded_with_their_entries() {
        let list =
            r#"listeners=["tcp://[::]:1", {url="tcp://[::]:2", name="cars", advertise="a:3"}]"#;
        let (wanted, mut running) = (load(&[list]).unwrap(), load(&[]).unwrap());
        assert!(wanted.explain().contains("advertise = \"a:3\""));
        assert_eq!(running.differences(&wanted), ["listeners"]);
        running.take_over(&wanted, "listeners");
        let names = running.client_listeners().map(|(_, added)| added.name);
        assert_eq!(Vec::from_iter(names), [None, Some("cars".to_owned())]);
    }

    #[test]
    fn what_cannot_work_is_refused_with_its_key() {
        for (setting, words) in [
            (r#"listeners=[{url="tcp://a:1", advertise="a:0"}]"#, "listeners[0].advertise"),
            (r#"listeners=[{url="tcp://a:1", name="a b"}]"#, "listeners[0].name"),
            (
                r#"listeners=[{url="tcp://a:1", name="a"}, {url="tcp://a:2", name="a", mountpoint="b/"}]"#,
                "another mountpoint",
            ),
            ("session.keep_alive_set_max=19h", "at most 65535s"),
            ("admin.public_tls=true", "admin.public_listen"),
        ] {
            let error = load(&[setting]).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
