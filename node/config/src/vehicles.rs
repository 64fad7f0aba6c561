//! The keys that tell vehicles where to connect, and how a node that stops treats them.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use verge_model::Role;

use crate::check::wrong;
use crate::endpoint::is_host_name;
use crate::sections::ListenerSection;
use crate::text::Text;
use crate::{Config, ConfigError};

const LISTENER_NAME_BYTES_MAX: usize = 64;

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

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    check_listeners(config)?;
    if config.session.keep_alive_set_secs_max().is_none() {
        let Text(time) = config.session.keep_alive_set_max;
        return wrong(format!(
            "session.keep_alive_set_max = {time}: whole seconds, at most 65535s"
        ));
    }
    let admin = &config.admin;
    if admin.public_tls && admin.public_listen.is_none() {
        return wrong("admin.public_tls = true: set admin.public_listen");
    }
    if admin.public_tls && !config.is_public_tls_of_listeners() && admin.cert.is_none() {
        return wrong(
            "admin.public_tls = true: set tls.cert and tls.key, or admin.cert and admin.key",
        );
    }
    Ok(())
}

fn check_listeners(config: &Config) -> Result<(), ConfigError> {
    for (index, listener) in config.listeners.iter().enumerate() {
        listener.terminals.check(listener, config)?;
        let Some(name) = &listener.name else { continue };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=LISTENER_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
            return wrong(format!(
                "listeners[{index}].name = {name:?}: 1 to {LISTENER_NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"
            ));
        }
        let differs = |other: &ListenerSection| {
            other.name == listener.name && other.mountpoint != listener.mountpoint
        };
        if let Some(other) = config.listeners[..index].iter().position(differs) {
            return wrong(format!(
                "listeners[{index}].name = {name:?}: listeners[{other}] has that name and another mountpoint"
            ));
        }
    }
    Ok(())
}

impl Config {
    /// Whether `admin.public_listen` has the certificate of `[tls]`.
    #[must_use]
    pub fn is_public_tls_of_listeners(&self) -> bool {
        self.admin.public_tls && self.node.role != Role::Cloud && self.tls.cert.is_some()
    }

    /// Whether the node, when it stops, tells all clients so.
    #[must_use]
    pub fn redirects_all_at_shutdown(&self) -> bool {
        match self.shutdown.redirect {
            Redirect::Auto => self.shutdown.server_reference.is_some(),
            Redirect::Steered => false,
            Redirect::All => true,
        }
    }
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
    All,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Loader;

    fn load(settings: &[&str]) -> Result<Config, String> {
        let mut loader = Loader::new();
        settings.iter().for_each(|it| loader.set(it).unwrap());
        loader.resolve(Role::Rsu).and_then(Config::checked).map_err(|error| error.to_string())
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
    fn the_keys_of_a_list_are_loaded_explained_and_reloaded_with_their_entries() {
        let list =
            r#"listeners=["tcp://[::]:1", {url="tcp://[::]:2", name="cars", advertise="a:3"}]"#;
        let (wanted, mut running) = (load(&[list]).unwrap(), load(&[]).unwrap());
        assert!(wanted.explain().contains("advertise = \"a:3\""));
        assert_eq!(running.differences(&wanted), ["listeners"]);
        running.take_over(&wanted, "listeners");
        let names = running.listeners.into_iter().map(|listener| listener.name);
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
