//! The keys of `[[auth.chain]]` and `[[authz.sources]]`, and the types that each applies to.

use super::BackendKind::{
    self, Builtin, Certificate, File, Http, Jwt, Ldap, Mysql, PasswordFile, Postgres, Redis,
};
use crate::keys::Kind::{self, Choice, Count, Duration, Flag, List, Map, Text};

const CHAIN: &str = "auth.chain";
const SOURCES: &str = "authz.sources";

/// The lists whose entries are [`BackendSection`](super::BackendSection)s.
pub(crate) const BACKEND_LISTS: [&str; 2] = [CHAIN, SOURCES];

const BOTH: &[&str] = &BACKEND_LISTS;
const ANY: &[BackendKind] = &[];
const REMOTE: &[BackendKind] = &[Http, Postgres, Mysql, Redis, Ldap];
const WITH_SECRET: &[BackendKind] = &[Jwt, Http, Postgres, Mysql, Redis, Ldap];
const WITH_CA: &[BackendKind] = &[Certificate, Jwt, Http, Postgres, Mysql, Redis, Ldap];
const DATABASE: &[BackendKind] = &[Postgres, Mysql, Redis];

/// A key: its name, its lists, its types (none for all), its kind and its explanation.
pub(crate) type Key =
    (&'static str, &'static [&'static str], &'static [BackendKind], Kind, &'static str);

#[rustfmt::skip]
const KEYS: &[Key] = &[
    ("type", &[CHAIN], ANY, Choice(&["certificate", "password_file", "builtin", "jwt", "http", "postgres", "mysql", "redis", "ldap"]), "type of the link"),
    ("type", &[SOURCES], ANY, Choice(&["file", "builtin", "http", "postgres", "mysql", "redis"]), "type of the source"),
    ("name", BOTH, ANY, Text, "name in listeners, logs and metrics; defaults to the type"),
    ("roles", &[CHAIN], ANY, List(&Text), "roles of every client that this link allows"),
    ("realm", &[CHAIN], ANY, Text, "realm of every client that this link allows; defaults to the client's mountpoint"),
    ("path", &[CHAIN], &[PasswordFile], Text, "password file of Verge or Mosquitto; defaults to auth.users_file"),
    ("path", &[SOURCES], &[File], Text, "ACL file of Verge, Mosquitto or EMQX"),
    ("field", &[CHAIN], &[Certificate], Choice(&["cn", "o", "ou", "serial_number", "uid", "subject", "san_dns", "san_uri", "san_email"]), "part of the certificate that names the client"),
    ("user_id_type", &[CHAIN], &[Builtin], Choice(&["username", "clientid"]), "field of CONNECT that names the user"),
    ("secret_file", BOTH, WITH_SECRET, Text, "file whose first line is the HMAC secret, the server's password, or the value of ${secret}"),
    ("secret_env", BOTH, WITH_SECRET, Text, "environment variable that holds it instead"),
    ("secret_base64", &[CHAIN], &[Jwt], Flag, "the secret is in base64"),
    ("public_key_file", &[CHAIN], &[Jwt], Text, "public key or certificate of the issuer, in PEM"),
    ("jwks_url", &[CHAIN], &[Jwt], Text, "URL of the issuer's key set"),
    ("jwks_refresh", &[CHAIN], &[Jwt], Duration, "interval between downloads of the key set; an unknown key causes one too"),
    ("from", &[CHAIN], &[Jwt], Choice(&["password", "username"]), "field of CONNECT that holds the token"),
    ("identity_claim", &[CHAIN], &[Jwt], Text, "claim that names the client; if empty, the User Name is trusted"),
    ("acl_claim", &[CHAIN], &[Jwt], Text, "claim with the client's rules"),
    ("roles_claim", &[CHAIN], &[Jwt], Text, "claim with the client's roles"),
    ("verify_claims", &[CHAIN], &[Jwt], Map, "claims that must have these values, with placeholders"),
    ("audience", &[CHAIN], &[Jwt], List(&Text), "values of which a token's aud must have one, or * for any; if empty, a token with aud must name verge"),
    ("leeway", &[CHAIN], &[Jwt], Duration, "tolerance for nbf and exp; if not set, 60s for nbf and none for exp"),
    ("name_field", &[CHAIN], REMOTE, Text, "column, attribute or response field with the client's stored name"),
    ("url", BOTH, REMOTE, Text, "address of the server, without a password"),
    ("ca_file", BOTH, WITH_CA, Text, "CA certificates of the server, in place of the system's, which makes a database connection use TLS; certificate: those among tls.client_ca whose clients it allows"),
    ("method", BOTH, &[Http], Choice(&["get", "post"]), "request method"),
    ("headers", BOTH, &[Http], Map, "request headers, with placeholders"),
    ("body", BOTH, &[Http], Map, "fields of the request, with placeholders; by default the usual ones"),
    ("query", BOTH, DATABASE, Text, "SQL query, or HMGET or HGETALL command, with placeholders"),
    ("hash", &[CHAIN], DATABASE, Choice(&["plain", "md5", "sha", "sha224", "sha256", "sha384", "sha512", "pbkdf2", "bcrypt"]), "algorithm of the stored passwords"),
    ("salt_position", &[CHAIN], DATABASE, Choice(&["prefix", "suffix", "disable"]), "place of the salt"),
    ("mac_fun", &[CHAIN], DATABASE, Choice(&["md5", "sha", "sha224", "sha256", "sha384", "sha512"]), "digest of pbkdf2"),
    ("iterations", &[CHAIN], DATABASE, Count, "iterations of pbkdf2"),
    ("bind_dn", &[CHAIN], &[Ldap], Text, "account that searches the directory; anonymous if not set"),
    ("base_dn", &[CHAIN], &[Ldap], Text, "where the search starts, with placeholders"),
    ("filter", &[CHAIN], &[Ldap], Text, "search filter, with placeholders"),
    ("check_deliveries", &[SOURCES], &[Http], Flag, "also ask about each topic that a subscription delivers"),
    ("pool_size", BOTH, REMOTE, Count, "maximum concurrent requests"),
    ("timeout", BOTH, WITH_SECRET, Duration, "time for one request, including the wait for the pool"),
    ("cache_ttl", BOTH, REMOTE, Duration, "how long a successful login, or a source's answer, is reused"),
    ("cache_entries_max", BOTH, REMOTE, Count, "maximum answers kept for cache_ttl and offline_grace"),
    ("offline_grace", BOTH, REMOTE, Duration, "age up to which an answer is reused while the server fails"),
    ("on_failure", BOTH, WITH_SECRET, Choice(&["deny", "pass"]), "whether a failure denies, or lets the next entry decide"),
];

/// The keys of the entries of one of the [`BACKEND_LISTS`].
pub(crate) fn backend_keys(list: &str) -> impl Iterator<Item = &'static Key> {
    KEYS.iter().filter(move |(_, lists, ..)| lists.contains(&list))
}
