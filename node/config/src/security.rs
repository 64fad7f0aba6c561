//! The sections that say who may do what: `[auth]`, `[authz]`, `[revocation]`, `[settings]`, and
//! the credentials of `[admin]`.

mod check;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_access::Permission;
use verge_access::hash::{Algorithm, SaltPosition, Scheme};
use verge_connect::Server;
use verge_model::NodeId;

use self::BackendKind::{
    Builtin, Certificate, File, Http, Jwt, Ldap, Mysql, PasswordFile, Postgres, Redis,
};
pub(crate) use self::check::check;
use super::text::{Span, Text};
use crate::keys::{Kind, section};
use crate::text::secs;

const REMOTE: &[BackendKind] = &[Http, Postgres, Mysql, Redis, Ldap];
const WITH_SECRET: &[BackendKind] = &[Jwt, Http, Postgres, Mysql, Redis, Ldap];
const WITH_CA: &[BackendKind] = &[Certificate, Jwt, Http, Postgres, Mysql, Redis, Ldap];
const DATABASE: &[BackendKind] = &[Postgres, Mysql, Redis];
use crate::sections::{Anonymous, ClientCertificate, Config, ListenerSection};

section! {
    /// `[authz]`
    AuthzSection {
        /// ACL file of Verge, Mosquitto or EMQX; asked before authz.sources
        acl_file: Option<PathBuf>,
        /// decision if no rule applies; if not set, deny once any source exists
        no_match: Option<Permission>,
        /// whether a denied PUBLISH or SUBSCRIBE also ends the connection
        deny_action: DenyAction = DenyAction::Ignore,
        /// withhold a retained message once the ACL files deny its publisher
        check_retain_source: bool,
        /// authorisation sources; the first rule that applies decides
        sources: Vec<BackendSection>,
    }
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

section! {
    /// An entry of `[[auth.chain]]` or `[[authz.sources]]`. Its type selects the keys that apply, and
    /// the table of keys explains each.
    BackendSection {
        /// type of the link
        #[serde(rename = "type")]
        kind: BackendKind = BackendKind::Builtin => required named("type") in_sources(&[], "type of the source") like_in_sources(Kind::Choice(&["file", "builtin", "http", "postgres", "mysql", "redis"])),
        /// name in listeners, logs and metrics; defaults to the type
        name: Option<String>,
        /// roles of every client that this link allows
        roles: Vec<String> => of_chain,
        /// realm of every client that this link allows; defaults to the client's mountpoint
        realm: Option<String> => of_chain,
        /// password file of Verge or Mosquitto; defaults to auth.users_file
        path: Option<PathBuf> => of_types(&[PasswordFile]) in_sources(&[File], "ACL file of Verge, Mosquitto or EMQX"),
        /// part of the certificate that names the client
        field: CertificateField = CertificateField::Cn => of_chain of_types(&[Certificate]),
        /// field of CONNECT that names the user
        user_id_type: UserIdType = UserIdType::Username => of_chain of_types(&[Builtin]),
        /// file whose first line is the HMAC secret, the server's password, or the value of ${secret}
        secret_file: Option<PathBuf> => of_types(WITH_SECRET),
        /// environment variable that holds it instead
        secret_env: Option<String> => of_types(WITH_SECRET),
        /// the secret is in base64
        secret_base64: bool => of_chain of_types(&[Jwt]),
        /// public key or certificate of the issuer, in PEM
        public_key_file: Option<PathBuf> => of_chain of_types(&[Jwt]),
        /// URL of the issuer's key set
        jwks_url: Option<String> => of_chain of_types(&[Jwt]),
        /// interval between downloads of the key set; an unknown key causes one too
        jwks_refresh: Text<Span> = secs(300) => of_chain of_types(&[Jwt]),
        /// field of CONNECT that holds the token
        from: TokenPlace = TokenPlace::Password => of_chain of_types(&[Jwt]),
        /// claim that names the client; if empty, the User Name is trusted
        identity_claim: String = "sub".into() => of_chain of_types(&[Jwt]),
        /// claim with the client's rules
        acl_claim: String = "acl".into() => of_chain of_types(&[Jwt]),
        /// claim with the client's roles
        roles_claim: String = "roles".into() => of_chain of_types(&[Jwt]),
        /// claims that must have these values, with placeholders
        verify_claims: BTreeMap<String, String> => of_chain of_types(&[Jwt]),
        /// values of which a token's aud must have one, or * for any; if empty, a token with aud must name verge
        audience: Vec<String> => of_chain of_types(&[Jwt]),
        /// tolerance for nbf and exp; if not set, 60s for nbf and none for exp
        leeway: Option<Text<Span>> => of_chain of_types(&[Jwt]),
        /// column, attribute or response field with the client's stored name
        name_field: Option<String> => of_chain of_types(REMOTE),
        /// address of the server, without a password
        url: Option<String> => of_types(REMOTE),
        /// CA certificates of the server, in place of the system's, which makes a database connection use TLS; certificate: those among tls.client_ca whose clients it allows
        ca_file: Option<PathBuf> => of_types(WITH_CA),
        /// request method
        method: HttpMethod = HttpMethod::Post => of_types(&[Http]),
        /// request headers, with placeholders
        headers: BTreeMap<String, String> => of_types(&[Http]),
        /// fields of the request, with placeholders; by default the usual ones
        body: BTreeMap<String, String> => of_types(&[Http]),
        /// SQL query, or HMGET or HGETALL command, with placeholders
        query: Option<String> => of_types(DATABASE),
        /// algorithm of the stored passwords
        hash: Algorithm = Scheme::default().algorithm => of_chain of_types(DATABASE),
        /// place of the salt
        salt_position: SaltPosition = Scheme::default().salt_position => of_chain of_types(DATABASE),
        /// digest of pbkdf2
        mac_fun: Algorithm = Scheme::default().mac_fun => of_chain of_types(DATABASE) like(Kind::Choice(&["md5", "sha", "sha224", "sha256", "sha384", "sha512"])),
        /// iterations of pbkdf2
        iterations: u32 = Scheme::default().iterations => of_chain of_types(DATABASE),
        /// account that searches the directory; anonymous if not set
        bind_dn: Option<String> => of_chain of_types(&[Ldap]),
        /// where the search starts, with placeholders
        base_dn: Option<String> => of_chain of_types(&[Ldap]),
        /// search filter, with placeholders
        filter: String = "(uid=${username})".into() => of_chain of_types(&[Ldap]),
        /// also ask about each topic that a subscription delivers
        check_deliveries: bool = true => of_sources of_types(&[Http]),
        /// maximum concurrent requests
        pool_size: u16 = 8 => of_types(REMOTE),
        /// time for one request, including the wait for the pool
        timeout: Text<Span> = secs(5) => of_types(WITH_SECRET),
        /// how long a successful login, or a source's answer, is reused
        cache_ttl: Text<Span> = secs(30) => of_types(REMOTE),
        /// maximum answers kept for cache_ttl and offline_grace
        cache_entries_max: usize = 10_000 => of_types(REMOTE),
        /// age up to which an answer is reused while the server fails
        offline_grace: Text<Span> = secs(0) => of_types(REMOTE),
        /// whether a failure denies, or lets the next entry decide
        on_failure: OnFailure = OnFailure::Deny => of_types(WITH_SECRET),
    }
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

section! {
    /// `[revocation]`
    RevocationSection {
        /// URLs of revocation lists for client certificates
        client_crl_urls: Vec<String>,
        /// URLs of revocation lists for mesh certificates
        mesh_crl_urls: Vec<String>,
        /// interval between downloads of each list, and between OCSP requests for one certificate
        refresh: Text<Span> = secs(300),
        /// whether a client is accepted while the issuer of its certificate has no list
        missing_crl: Permission = Permission::Allow,
        /// whether an issuer's other certificates are accepted while its lists are out of date
        stale_crl: Permission = Permission::Allow,
        /// OCSP for client certificates; hard also refuses those whose status is unknown
        ocsp: OcspMode = OcspMode::Off,
        /// OCSP responder for client certificates, in place of the one that each names
        ocsp_url: Option<String>,
        /// OCSP responder for the certificates of linked nodes
        mesh_ocsp_url: Option<String>,
    }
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

section! {
    /// `[settings]`
    SettingsSection {
        /// nodes that may sign settings, grants and configuration; must match on all nodes
        issuers: Vec<NodeId>,
    }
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

section! {
    /// `[[admin.api_keys]]`
    ApiKeySection {
        /// name in the audit log
        name: String => required,
        /// what the key may do
        role: AdminRole = AdminRole::Viewer => required,
        /// file whose first line is the secret, of at least 16 bytes
        secret_file: Option<PathBuf>,
        /// environment variable that holds it instead
        secret_env: Option<String>,
    }
}

section! {
    /// `[[admin.operators]]`
    OperatorSection {
        /// user in admin.users_file
        name: String => required,
        /// what the operator may do
        role: AdminRole = AdminRole::Viewer => required,
    }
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
