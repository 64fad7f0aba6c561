//! The sections that configure client listeners.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use verge_access::context::ClientIdBinding;
use verge_storage::Promise;

use super::sections::Anonymous;
use super::text::{ListenerUrl, Network, Text};

/// `[[listeners]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListenerSection {
    /// Scheme, host and port.
    pub url: Text<ListenerUrl>,
    /// Promise for what is published here; `None` takes the storage's.
    #[serde(default)]
    pub promise: Option<Text<Promise>>,
    /// Most connections at once.
    #[serde(default = "ListenerSection::default_connections_max")]
    pub connections_max: usize,
    /// Most connections at once that have not said CONNECT.
    #[serde(default = "ListenerSection::default_connecting_max")]
    pub connecting_max: usize,
    /// Most of them from one address; 0 for any.
    #[serde(default = "ListenerSection::default_connecting_per_address_max")]
    pub connecting_per_address_max: usize,
    /// Most CONNECTs in a second; 0 for any.
    #[serde(default)]
    pub connect_rate_max: u32,
    /// Clients are behind proxies, which say for whom they speak.
    #[serde(default)]
    pub proxy_protocol: bool,
    /// Proxies that are believed.
    #[serde(default = "ListenerSection::default_proxy_trusted")]
    pub proxy_trusted: Vec<Text<Network>>,
    /// The links of `auth.chain` that apply, by name and in this order; all if empty.
    #[serde(default)]
    pub auth: Vec<String>,
    /// Who may connect without credentials; `None` takes `auth.allow_anonymous`.
    #[serde(default)]
    pub allow_anonymous: Option<Anonymous>,
    /// The prefix of its clients' topics, with placeholders.
    #[serde(default)]
    pub mountpoint: Option<String>,
    /// The web pages that may connect; any if `None`.
    #[serde(default)]
    pub origins: Option<Vec<String>>,
    /// Takes a client's address from the `X-Forwarded-For` header of a trusted proxy.
    #[serde(default)]
    pub forwarded_for: bool,
    /// Which ClientIds its clients may use.
    #[serde(default)]
    pub client_id: ClientIdBinding,
    /// Checks no credentials: its clients are anonymous, and rules see their User Names.
    #[serde(default)]
    pub trust_username: bool,
    /// An ACL file for its clients only.
    #[serde(default)]
    pub acl_file: Option<PathBuf>,
    /// Whether its clients show a certificate; `None` takes `tls.client_certificate`.
    #[serde(default)]
    pub client_certificate: Option<ClientCertificate>,
    /// The largest payload that its clients may publish; 0 for any.
    #[serde(default)]
    pub payload_bytes_max: u32,
    /// Its clients are sent only to listeners of this name.
    #[serde(default)]
    pub name: Option<String>,
    /// Where clients reach it.
    #[serde(default)]
    pub advertise: Option<Text<crate::vehicles::Advertise>>,
    /// Those for terminals.
    #[serde(flatten)]
    pub terminals: crate::terminals::TerminalKeys,
}

impl ListenerSection {
    /// What the operating system's default of a million open files leaves room for, and far more
    /// than a roadside unit sees.
    fn default_connections_max() -> usize {
        100_000
    }

    /// All vehicles of a cell that comes back, or of a server that fails, at some kilobytes each. That they
    /// are no more than there is room for, `node.memory_bytes_max` sees to.
    fn default_connecting_max() -> usize {
        65_536
    }

    /// Half of all: one address alone keeps nobody else out. Thousands of vehicles may share the
    /// address of their network.
    fn default_connecting_per_address_max() -> usize {
        Self::default_connecting_max() / 2
    }

    /// Proxies of this machine.
    fn default_proxy_trusted() -> Vec<Text<Network>> {
        Network::loopback().map(Text).into()
    }

    /// A listener with nothing but its address given.
    #[must_use]
    pub fn of(url: ListenerUrl) -> Self {
        Self {
            url: Text(url),
            promise: None,
            connections_max: Self::default_connections_max(),
            connecting_max: Self::default_connecting_max(),
            connecting_per_address_max: Self::default_connecting_per_address_max(),
            connect_rate_max: 0,
            proxy_protocol: false,
            proxy_trusted: Self::default_proxy_trusted(),
            auth: Vec::new(),
            allow_anonymous: None,
            mountpoint: None,
            origins: None,
            forwarded_for: false,
            client_id: ClientIdBinding::Any,
            trust_username: false,
            acl_file: None,
            client_certificate: None,
            payload_bytes_max: 0,
            name: None,
            advertise: None,
            terminals: <_>::default(),
        }
    }
}

/// `[tls]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    /// The listeners' certificate chain, PEM.
    pub cert: Option<PathBuf>,
    /// Its private key, PEM.
    pub key: Option<PathBuf>,
    /// File whose first line is the passphrase of that key.
    pub key_passphrase_file: Option<PathBuf>,
    /// Authorities whose client certificates are accepted, PEM.
    pub client_ca: Option<PathBuf>,
    /// Revoked client certificates, PEM.
    pub client_crl: Option<PathBuf>,
    /// Whether clients show a certificate.
    pub client_certificate: ClientCertificate,
    /// Certificates for clients that ask for a server by name.
    pub certificates: Vec<CertificateSection>,
}

/// `[[tls.certificates]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateSection {
    /// Server names that get it; `*.` before a name stands for one label.
    pub names: Vec<String>,
    /// The certificate chain, PEM.
    pub cert: PathBuf,
    /// Its private key, PEM.
    pub key: PathBuf,
    /// File whose first line is the passphrase of that key.
    pub key_passphrase_file: Option<PathBuf>,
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
