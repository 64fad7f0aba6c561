//! The sections that say who may do what: `[auth]`, `[authz]`, `[revocation]`, `[settings]`, and
//! the credentials of `[admin]`.

mod check;
mod keys;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_access::Permission;
use verge_access::hash::{Algorithm, SaltPosition, Scheme};
use verge_connect::Server;
use verge_model::NodeId;

pub(crate) use self::check::check;
pub(crate) use self::keys::{BACKEND_LISTS, backend_keys};
use super::text::{Span, Text};
use crate::sections::{Anonymous, ClientCertificate, Config, ListenerSection};

/// `[authz]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthzSection {
    /// An ACL file that is asked before `sources`.
    pub acl_file: Option<PathBuf>,
    /// The decision if no source has one.
    pub no_match: Option<Permission>,
    /// What a denied PUBLISH or SUBSCRIBE causes.
    pub deny_action: DenyAction,
    /// Whether a retained message is withheld once the ACL files deny its publisher.
    #[serde(default)]
    pub check_retain_source: bool,
    /// Further sources, in order.
    pub sources: Vec<BackendSection>,
}

/// What a denied PUBLISH or SUBSCRIBE causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DenyAction {
    /// Only the request is refused.
    Ignore,
    /// The connection ends.
    Disconnect,
}

/// An entry of `[[auth.chain]]` or `[[authz.sources]]`. Its type selects the keys that apply, and
/// the table of keys explains each.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackendSection {
    #[serde(rename = "type")]
    pub kind: BackendKind,
    pub name: Option<String>,
    pub roles: Vec<String>,
    pub realm: Option<String>,
    pub path: Option<PathBuf>,
    pub field: CertificateField,
    pub user_id_type: UserIdType,
    pub secret_file: Option<PathBuf>,
    pub secret_env: Option<String>,
    pub secret_base64: bool,
    pub public_key_file: Option<PathBuf>,
    pub jwks_url: Option<String>,
    pub jwks_refresh: Text<Span>,
    pub from: TokenPlace,
    pub identity_claim: String,
    pub acl_claim: String,
    pub roles_claim: String,
    pub verify_claims: BTreeMap<String, String>,
    pub audience: Vec<String>,
    pub leeway: Option<Text<Span>>,
    pub name_field: Option<String>,
    pub url: Option<String>,
    pub ca_file: Option<PathBuf>,
    pub method: HttpMethod,
    pub headers: BTreeMap<String, String>,
    pub body: BTreeMap<String, String>,
    pub query: Option<String>,
    pub hash: Algorithm,
    pub salt_position: SaltPosition,
    pub mac_fun: Algorithm,
    pub iterations: u32,
    pub bind_dn: Option<String>,
    pub base_dn: Option<String>,
    pub filter: String,
    pub check_deliveries: bool,
    pub pool_size: u16,
    pub timeout: Text<Span>,
    pub cache_ttl: Text<Span>,
    pub cache_entries_max: usize,
    pub offline_grace: Text<Span>,
    pub on_failure: OnFailure,
}

/// The type of an authenticator or of an authorisation source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackendKind {
    /// The client's certificate.
    Certificate,
    /// A password file.
    PasswordFile,
    /// An ACL file.
    File,
    /// The built-in database.
    Builtin,
    /// A JSON Web Token.
    Jwt,
    /// An HTTP service.
    Http,
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    Mysql,
    /// Redis.
    Redis,
    /// An LDAP directory.
    Ldap,
}

/// The part of a certificate that names its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateField {
    /// The subject's common name.
    Cn,
    /// The subject's organisation.
    O,
    /// The subject's organisational unit.
    Ou,
    /// The subject's `serialNumber` attribute.
    SerialNumber,
    /// The subject's `UID` attribute.
    Uid,
    /// The whole subject.
    Subject,
    /// The first DNS name of `subjectAltName`.
    SanDns,
    /// Its first URI.
    SanUri,
    /// Its first email address.
    SanEmail,
}

/// The field of CONNECT that names a built-in user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UserIdType {
    /// The User Name.
    Username,
    /// The ClientId.
    Clientid,
}

/// The field of CONNECT that holds a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenPlace {
    /// The Password.
    Password,
    /// The User Name.
    Username,
}

/// The method of requests to an HTTP service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpMethod {
    /// Sends the body as the query.
    Get,
    /// Sends the body as JSON or as a form.
    Post,
}

/// What the failure of a back end means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// The request is refused.
    Deny,
    /// The next link or source decides.
    Pass,
}

/// `[revocation]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevocationSection {
    /// Where lists for client certificates are downloaded.
    pub client_crl_urls: Vec<String>,
    /// Where lists for mesh certificates are downloaded.
    pub mesh_crl_urls: Vec<String>,
    /// How often lists are downloaded and OCSP answers are renewed.
    pub refresh: Text<Span>,
    /// Whether an issuer's certificates are accepted while its lists are out of date.
    pub stale_crl: Permission,
    /// Whether a client is accepted while the issuer of its certificate has no list.
    pub missing_crl: Permission,
    /// Whether client certificates are checked by OCSP.
    pub ocsp: OcspMode,
    /// The responder for client certificates, in place of the one that each names.
    pub ocsp_url: Option<String>,
    /// The responder for the certificates of linked nodes.
    pub mesh_ocsp_url: Option<String>,
}

/// Whether client certificates are checked by OCSP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OcspMode {
    /// They are not.
    Off,
    /// A client is refused if the responder calls it revoked.
    Soft,
    /// A client is refused unless the responder calls it good.
    Hard,
}

/// `[settings]`
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingsSection {
    /// The nodes that may change replicated settings.
    pub issuers: Vec<NodeId>,
}

/// What a caller of the admin API may do. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AdminRole {
    /// Reads.
    Viewer,
    /// Also kicks and bans clients, drains the node and counts topics.
    Operator,
    /// Also changes users, permissions, members and the configuration, and takes backups.
    Administrator,
}

/// `[[admin.api_keys]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiKeySection {
    /// Its name in the audit log.
    pub name: String,
    /// What it may do.
    pub role: AdminRole,
    /// A file whose first line is the secret.
    pub secret_file: Option<PathBuf>,
    /// An environment variable that holds the secret.
    pub secret_env: Option<String>,
}

/// `[[admin.operators]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorSection {
    /// A user of `admin.users_file`.
    pub name: String,
    /// What it may do.
    pub role: AdminRole,
}

impl Config {
    /// Whether any authentication or permission is configured, so that not every local client may do everything.
    #[must_use]
    pub fn restricts_clients(&self) -> bool {
        let Self { auth, authz, tls, listeners, .. } = self;
        let restricts = |listener: &ListenerSection| {
            listener.allow_anonymous.unwrap_or(auth.allow_anonymous) == Anonymous::Never
                || listener.acl_file.is_some()
                || listener.mountpoint.is_some()
        };
        auth.users_file.is_some()
            || !auth.chain.is_empty()
            || authz.acl_file.is_some()
            || !authz.sources.is_empty()
            || authz.no_match == Some(Permission::Deny)
            || tls.client_certificate != ClientCertificate::None
            || listeners.iter().any(restricts)
    }

    /// Whether clients can log in with a password or a token.
    pub(crate) fn checks_passwords(&self) -> bool {
        self.auth.users_file.is_some()
            || self.auth.chain.iter().any(|link| link.kind != BackendKind::Certificate)
    }
}

impl BackendSection {
    /// The database server that it names.
    #[must_use]
    pub fn server<'a>(&'a self, password: Option<&'a str>) -> Server<'a> {
        Server::new(self.url.as_deref().unwrap_or_default(), password, self.ca_file.as_deref())
    }

    /// Its name in listeners, logs and metrics: the configured one, or its type.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(self.kind.as_str())
    }

    /// How its database hashes passwords.
    #[must_use]
    pub fn scheme(&self) -> Scheme {
        let Self { hash, salt_position, mac_fun, iterations, .. } = *self;
        Scheme { algorithm: hash, salt_position, mac_fun, iterations }
    }
}

impl BackendKind {
    /// Its name in the configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::PasswordFile => "password_file",
            Self::File => "file",
            Self::Builtin => "builtin",
            Self::Jwt => "jwt",
            Self::Http => "http",
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Redis => "redis",
            Self::Ldap => "ldap",
        }
    }
}

impl Default for BackendSection {
    fn default() -> Self {
        let scheme = Scheme::default();
        Self {
            kind: BackendKind::Builtin,
            name: None,
            roles: Vec::new(),
            realm: None,
            path: None,
            field: CertificateField::Cn,
            user_id_type: UserIdType::Username,
            secret_file: None,
            secret_env: None,
            secret_base64: false,
            public_key_file: None,
            jwks_url: None,
            jwks_refresh: secs(300),
            from: TokenPlace::Password,
            identity_claim: "sub".to_owned(),
            acl_claim: "acl".to_owned(),
            roles_claim: "roles".to_owned(),
            verify_claims: BTreeMap::new(),
            audience: Vec::new(),
            leeway: None,
            name_field: None,
            url: None,
            ca_file: None,
            method: HttpMethod::Post,
            headers: BTreeMap::new(),
            body: BTreeMap::new(),
            query: None,
            hash: scheme.algorithm,
            salt_position: scheme.salt_position,
            mac_fun: scheme.mac_fun,
            iterations: scheme.iterations,
            bind_dn: None,
            base_dn: None,
            filter: "(uid=${username})".to_owned(),
            check_deliveries: true,
            pool_size: 8,
            timeout: secs(5),
            cache_ttl: secs(30),
            cache_entries_max: 10_000,
            offline_grace: secs(0),
            on_failure: OnFailure::Deny,
        }
    }
}

impl Default for AuthzSection {
    fn default() -> Self {
        Self {
            acl_file: None,
            no_match: None,
            deny_action: DenyAction::Ignore,
            check_retain_source: false,
            sources: Vec::new(),
        }
    }
}

impl Default for RevocationSection {
    fn default() -> Self {
        Self {
            client_crl_urls: Vec::new(),
            mesh_crl_urls: Vec::new(),
            refresh: secs(300),
            stale_crl: Permission::Allow,
            missing_crl: Permission::Allow,
            ocsp: OcspMode::Off,
            ocsp_url: None,
            mesh_ocsp_url: None,
        }
    }
}

fn secs(number: u64) -> Text<Span> {
    Text(Span(Duration::from_secs(number)))
}
