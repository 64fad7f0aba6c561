//! The facts about a client that rules, bans and placeholders use.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use verge_model::Principal;

use crate::context::{Context, NameSource};
use crate::mark::Mark;
use crate::rule_set::RuleSet;

/// The placeholders that [`Client::value`] fills, apart from `client_attrs.NAME`.
pub const PLACEHOLDERS: &[&str] = &[
    "clientid",
    "username",
    "realm",
    "peerhost",
    "peerport",
    "cert_subject",
    "cert_common_name",
    "zone",
    "listener",
];

/// The start of a placeholder that names an attribute of the login.
pub const ATTRIBUTE_PREFIX: &str = "client_attrs.";

/// A connected client.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    pub client_id: &'a str,
    /// The name that it authenticated as.
    pub username: Option<&'a str>,
    /// Its address, or its proxy's if [`Login::behind_proxy`] is set.
    pub peer: SocketAddr,
    /// The URL of its listener.
    pub listener: &'a str,
    /// What authentication established.
    pub login: &'a Login,
}

/// What authentication established about a client, beyond its name.
#[derive(Debug, Clone, Default)]
pub struct Login {
    /// A superuser skips authorisation.
    pub superuser: bool,
    /// Roles that the authenticator granted.
    pub roles: Vec<String>,
    /// Attributes that the authenticator supplied.
    pub attributes: BTreeMap<String, String>,
    /// Rules that came with the login. They are asked before all sources.
    pub rules: Option<Arc<RuleSet>>,
    /// When the token or certificate expires, in milliseconds since 1970.
    pub expires_at: Option<u64>,
    /// The client's verified certificate.
    pub certificate: Option<Certificate>,
    /// The client's own address is unknown, so no rule may grant anything by address.
    pub behind_proxy: bool,
    /// Credentials that can be withdrawn while the client is connected.
    pub credentials: Vec<Arc<dyn Credential>>,
}

/// A verified client certificate. Behind a proxy that ends TLS, only the common name is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's common name.
    pub common_name: Option<Arc<str>>,
    /// The whole subject, such as `O=Fleet, CN=car-7`.
    pub subject: Option<String>,
    /// The whole name of the issuer.
    pub issuer: Option<String>,
    /// SHA-256 of the certificate.
    pub fingerprint: Option<[u8; 32]>,
}

/// A credential that can be withdrawn. Shards check it after each change, so it must not block.
pub trait Credential: fmt::Debug + Send + Sync {
    /// Why the credential is no longer valid; `None` while it is.
    fn withdrawn(&self) -> Option<&'static str> {
        None
    }

    /// What identifies it after its connection has ended.
    fn marks(&self) -> Vec<Mark> {
        Vec::new()
    }

    /// The [context](Login::context) that it gives its login.
    fn context(&self) -> Option<&Context> {
        None
    }
}

impl Login {
    /// The login of a client about which nothing more is known.
    #[must_use]
    pub fn none() -> &'static Self {
        static NONE: Login = Login {
            superuser: false,
            roles: Vec::new(),
            attributes: BTreeMap::new(),
            rules: None,
            expires_at: None,
            certificate: None,
            behind_proxy: false,
            credentials: Vec::new(),
        };
        &NONE
    }

    /// Makes the login expire no later than `at`.
    pub fn expire_by(&mut self, at: u64) {
        self.expires_at = Some(self.expires_at.map_or(at, |known| known.min(at)));
    }
}

impl<'a> Client<'a> {
    /// The value of a placeholder; `None` if it is unknown or empty.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<Cow<'a, str>> {
        let certificate = self.login.certificate.as_ref();
        let address = (!self.login.behind_proxy).then_some(self.peer);
        let value = match name {
            "clientid" => self.client_id.into(),
            "username" => self.username?.into(),
            "realm" => self.login.context().realm.as_deref()?.into(),
            "peerhost" => address?.ip().to_string().into(),
            "peerport" => address?.port().to_string().into(),
            "cert_subject" => certificate?.subject.as_deref()?.into(),
            "cert_issuer" => certificate?.issuer.as_deref()?.into(),
            "cert_common_name" => certificate?.common_name.as_deref()?.into(),
            // Verge has no zones, and EMQX calls its only one so.
            "zone" => "default".into(),
            "listener" => self.listener.into(),
            _ => Cow::from(self.login.attributes.get(name.strip_prefix(ATTRIBUTE_PREFIX)?)?),
        };
        Some(value).filter(|value| !value.is_empty())
    }

    /// Whether tables of names that know no realms speak of this client.
    pub(crate) fn has_shared_name(&self) -> bool {
        let context = self.login.context();
        !context.is_realm_named && context.name != NameSource::Claimed
    }

    /// Calls `ask` with what the [author](verge_model::ClientKey::author) of a message tells of its client.
    pub(crate) fn of_author<T>(author: &str, ask: impl FnOnce(&Client<'_>) -> T) -> T {
        let (client_id, Principal { name, realm, .. }) = Principal::of_author(author);
        let certificate =
            Certificate { common_name: name.map(Arc::from), ..Certificate::default() };
        let mut login =
            Login { certificate: Some(certificate), behind_proxy: true, ..Login::default() };
        login.change_context(|context| context.realm = realm.map(Arc::from));
        let peer = ([0, 0, 0, 0], 0).into();
        ask(&Client { client_id, username: name, peer, listener: "", login: &login })
    }
}

#[cfg(test)]
impl<'a> Client<'a> {
    pub(crate) fn named(client_id: &'a str, username: &'a str) -> Self {
        Self {
            client_id,
            username: Some(username).filter(|name| !name.is_empty()),
            peer: ([192, 0, 2, 1], 1).into(),
            listener: "tcp://0.0.0.0:1883",
            login: Login::none(),
        }
    }
}
