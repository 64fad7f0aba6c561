//! The sections that configure client listeners.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use verge_access::context::ClientIdBinding;
use verge_storage::Promise;

use super::sections::Anonymous;
use super::text::{ListenerUrl, Network, Text};
use crate::keys::section;
use crate::terminals::TerminalKeys;

section! {
    /// `[[listeners]]`
    ListenerSection {
        /// scheme, host and port
        url: Text<ListenerUrl> = Text(loopback_url()) => required,
        /// its clients are redirected only to listeners of this name
        name: Option<String>,
        /// where clients reach it, for redirects and /api/v1/nearest: "HOST", "HOST:PORT" or "none"
        advertise: Option<Text<crate::vehicles::Advertise>>,
        /// durability level of acknowledgements; defaults to storage.promise
        promise: Option<Text<Promise>>,
        // The operating system's default of a million open files leaves room for so many.
        /// maximum concurrent connections
        connections_max: usize = 100_000,
        // All vehicles of a cell that returns, or of a server that fails.
        /// maximum connections that have not sent CONNECT yet
        connecting_max: usize = 65_536,
        // Half, so that one address keeps nobody out. Thousands of vehicles may share one.
        /// the same limit per IPv4 address or IPv6 /64, except behind proxies; 0 is unlimited
        connecting_per_address_max: usize = 32_768,
        /// maximum CONNECTs per second, 0 is unlimited; more get 0x9F (0x03 before MQTT 5.0)
        connect_rate_max: u32,
        /// require a PROXY protocol header on every connection
        proxy_protocol: bool,
        /// networks whose PROXY protocol and X-Forwarded-For headers are trusted
        proxy_trusted: Vec<Text<Network>> = Network::loopback().map(Text).into(),
        /// names of the authenticators of auth.chain that apply, in this order; all if empty
        auth: Vec<String>,
        /// overrides auth.allow_anonymous
        allow_anonymous: Option<Anonymous>,
        /// prefix of its clients' topics, with placeholders such as ${username}; ends with /
        mountpoint: Option<String>,
        /// origins of the web pages that may connect by WebSocket; any if not set
        origins: Option<Vec<String>>,
        /// take a WebSocket client's address from the X-Forwarded-For header of a trusted proxy
        forwarded_for: bool,
        /// whether the ClientId is free, must equal the client's name, or is replaced by that name
        client_id: ClientIdBinding = ClientIdBinding::Any,
        /// check no credentials: clients count as anonymous, and permissions apply to their User Names
        trust_username: bool,
        /// ACL file for its clients only, asked before authz.acl_file; it sees topics with the mountpoint
        acl_file: Option<PathBuf>,
        /// overrides tls.client_certificate on a tls:// or wss:// listener
        client_certificate: Option<ClientCertificate>,
        /// maximum payload of a PUBLISH or Will; 0 leaves only session.packet_bytes_max
        payload_bytes_max: u32,
        #[serde(flatten)]
        terminals: TerminalKeys => flat,
    }
}

section! {
    /// `[tls]`
    TlsSection {
        /// certificate chain of the tls://, wss:// and quic:// listeners
        cert: Option<PathBuf>,
        /// private key of tls.cert
        key: Option<PathBuf>,
        /// file whose first line is the passphrase of tls.key
        key_passphrase_file: Option<PathBuf>,
        /// CA certificates that client certificates are verified against; they also complete the chain of tls.cert
        client_ca: Option<PathBuf>,
        /// revocation lists for client certificates; a changed file is read again
        client_crl: Option<PathBuf>,
        /// whether clients must present a certificate
        client_certificate: ClientCertificate = ClientCertificate::None,
        /// further certificates, selected by server name (SNI)
        certificates: Vec<CertificateSection>,
    }
}

section! {
    /// `[[tls.certificates]]`
    CertificateSection {
        /// server names; a leading *. matches one label
        names: Vec<String> => required,
        /// certificate chain
        cert: PathBuf => required,
        /// private key
        key: PathBuf => required,
        /// file whose first line is the passphrase of the key
        key_passphrase_file: Option<PathBuf>,
    }
}

/// Whether clients show a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientCertificate {
    /// None is asked for.
    None,
    /// One that is shown is verified.
    Optional,
    /// Without one there is no connection.
    Required,
}

impl ListenerSection {
    /// Whether its handshake asks clients for a certificate.
    #[must_use]
    pub fn asks_for_certificates(&self, tls: &TlsSection) -> bool {
        use verge_model::wire::Scheme::{Quic, Tls, Wss};
        matches!(self.url.0.scheme, Tls | Wss | Quic)
            && self.client_certificate.unwrap_or(tls.client_certificate) != ClientCertificate::None
    }
}

fn loopback_url() -> ListenerUrl {
    let authority = format!("127.0.0.1:{}", crate::profile::MQTT_PORT);
    ListenerUrl { scheme: verge_model::wire::Scheme::Tcp, authority, path: String::new() }
}
