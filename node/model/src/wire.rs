//! Names that nodes and their clients both use.

/// The user property (3.3.2.3.7) of CONNECT and PUBLISH that says where the client is: `LAT,LON` in
/// degrees.
pub const POSITION: &str = "verge-position";

/// The listener of the connections through which the admin API publishes. They raise no events.
pub const API_LISTENER: &str = "api";

/// The user property of CONNACK that a client may return in its next CONNECT.
pub const TOKEN: &str = "verge-token";

/// The User Property of a CONNACK that counts the messages which the session has lost since the last one.
pub const DROPPED: &str = "verge-dropped";

/// The listener through which a node's radios are its clients.
pub const RADIO_LISTENER: &str = "radio";

/// The user property of what a radio has received, with that radio's name.
pub const RADIO_PROPERTY: &str = "verge-radio";

/// The user property by which a radio's client, and no other, learns who has published a message.
pub const PUBLISHER_PROPERTY: &str = "verge-publisher";

/// How clients' bytes travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// Plain TCP.
    Tcp,
    /// TLS on TCP.
    Tls,
    /// QUIC on UDP.
    Quic,
    /// WebSocket on TCP (RFC 6455).
    Ws,
    /// WebSocket on TLS.
    Wss,
}

impl Scheme {
    /// Every scheme by each of its names; the first name is the one that is printed.
    const ALL: [(Self, &str); 10] = [
        (Self::Tcp, "tcp"),
        (Self::Tls, "tls"),
        (Self::Quic, "quic"),
        (Self::Ws, "ws"),
        (Self::Wss, "wss"),
        (Self::Tcp, "mqtt"),
        (Self::Tls, "mqtts"),
        (Self::Tls, "ssl"),
        (Self::Tls, "mqtt+ssl"),
        (Self::Tls, "tcps"),
    ];

    /// The scheme that is written as `name` before `://`, in any letter case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let known = Self::ALL.into_iter().find(|(_, known)| known.eq_ignore_ascii_case(name));
        known.map(|(scheme, _)| scheme)
    }

    /// The port of a URL that names none. WebSocket uses those of HTTP (RFC 6455, section 3).
    #[must_use]
    pub fn default_port(self) -> u16 {
        match self {
            Self::Tcp => 1_883,
            Self::Tls => 8_883,
            Self::Quic => crate::quic::PORT,
            Self::Ws => 80,
            Self::Wss => 443,
        }
    }

    /// As it is written before `://`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(scheme, _)| *scheme == self).map_or("", |(_, name)| name)
    }

    /// Whether a listener of it needs a certificate.
    #[must_use]
    pub fn has_tls(self) -> bool {
        match self {
            Self::Tls | Self::Wss | Self::Quic => true,
            Self::Tcp | Self::Ws => false,
        }
    }

    /// Whether clients speak WebSocket, and ask for a path.
    #[must_use]
    pub fn has_path(self) -> bool {
        match self {
            Self::Ws | Self::Wss => true,
            Self::Tcp | Self::Tls | Self::Quic => false,
        }
    }
}
