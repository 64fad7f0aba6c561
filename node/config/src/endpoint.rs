//! `HOST:PORT`, where the host is an IP address or a name.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// Longest host name, without a final dot (RFC 1035, 2.3.4).
const NAME_BYTES_MAX: usize = 253;

/// Longest label of a host name (RFC 1035, 2.3.4).
const LABEL_BYTES_MAX: usize = 63;

/// An address as the operator wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// An IP address and port.
    Addr(SocketAddr),
    /// A host name and port.
    Name(HostName),
}

/// A host name and port. The name is not resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostName {
    /// The name, in lower case.
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// The IP address and port, unless this is a name.
    #[must_use]
    pub fn addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Addr(addr) => Some(*addr),
            Self::Name(_) => None,
        }
    }

    /// The host name and port, unless this is an IP address.
    #[must_use]
    pub fn name(&self) -> Option<HostName> {
        match self {
            Self::Addr(_) => None,
            Self::Name(name) => Some(name.clone()),
        }
    }

    /// Parses the address of an HTTP server: `HOST:PORT` or `http://HOST:PORT/`.
    ///
    /// # Errors
    /// The text is neither.
    pub fn of_http(text: &str) -> Result<Self, String> {
        text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/').parse()
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(addr) = text.parse() {
            return Ok(Self::Addr(addr));
        }
        let name = text.rsplit_once(':').filter(|(host, _)| is_host_name(host));
        let name = name.and_then(|(host, port)| {
            Some(HostName { host: host.to_ascii_lowercase(), port: port.parse().ok()? })
        });
        name.map(Self::Name).ok_or_else(|| {
            format!(
                "'{text}' is not an address; write HOST:PORT, such as 127.0.0.1:7883, [::1]:7883 \
                 or node.example:7883"
            )
        })
    }
}

/// Underscores are allowed because Compose puts them in container names. A numeric last label
/// marks a mistyped IP address.
pub(crate) fn is_host_name(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = host.rsplit_once('.').map_or(host, |(_, last)| last);
    host.len() <= NAME_BYTES_MAX
        && host.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Addr(addr) => write!(f, "{addr}"),
            Self::Name(name) => write!(f, "{name}"),
        }
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_read_back_as_written() {
        for text in ["127.0.0.1:1", "[::1]:1"] {
            assert_eq!(text.parse(), Ok(Endpoint::Addr(text.parse().unwrap())));
        }
        for text in ["localhost:1", "verge-0.verge.default.svc.:7883", "app_verge_1:1", "3f2a:1"] {
            assert_eq!(text.parse::<Endpoint>().unwrap().name().unwrap().to_string(), text);
        }
        assert_eq!(Endpoint::of_http("http://Edge:1/").unwrap().to_string(), "edge:1");
    }

    #[test]
    fn a_mistyped_address_is_not_taken_for_a_name() {
        for text in ["", "h", ":1", "h:", "h:65536", "10.0.1:1", "256.0.0.1:1", "::1:1", "a..b:1"] {
            assert!(text.parse::<Endpoint>().unwrap_err().contains("HOST:PORT"), "{text}");
        }
    }
}
