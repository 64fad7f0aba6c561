//! The kind of value that each type of key takes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use verge_access::Permission;
use verge_access::context::ClientIdBinding;
use verge_access::hash::{Algorithm, SaltPosition};
use verge_broker_types::options::{RealmQuota, TakeoverWill, Unreachable};
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::rewrite::RewriteAction;
use verge_broker_types::scope::Scope;
use verge_broker_types::strategy::{Redeliver, ShareStrategy};
use verge_model::{Class, LatLon, NodeId, Role};
use verge_rules::RuleSpec;
use verge_storage::Promise;
use verge_v2x::tile::Tile;

use self::Kind::Choice;
use super::{Declared, Key};
use crate::addresses::{AdminAddress, NodeAddress, Seeds};
use crate::dataflow::{RecordTime, Remap, SinkKind, WebhookMethod};
use crate::error::Source;
use crate::extensions::EventScope;
use crate::fleet::GrantMode;
use crate::listeners::ClientCertificate;
use crate::radios::{RadioTopic, SendSection};
use crate::sections::{Anonymous, CopiesPromise, DiskProfile, LogFormat};
use crate::security::{
    AdminRole, BackendKind, CertificateField, DenyAction, HttpMethod, OcspMode, OnFailure,
    TokenPlace, UserIdType,
};
use crate::subscribers::UnsupportedFilters;
use crate::terminals::ListenerProtocol;
use crate::text::{ListenerUrl, Network, Span, SpanOrNever, Text};
use crate::topology::Topology;
use crate::vehicles::{Advertise, Redirect};

/// The kind of value that a key takes. It selects the spellings that the loader accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `true` or `false`.
    Flag,
    /// A whole number.
    Count,
    /// A number of bytes.
    Size,
    /// A length of time.
    Duration,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Text that is used exactly as written: a name, a path, a topic filter.
    #[default]
    Text,
    /// `HOST:PORT`.
    Address,
    /// A listener URL.
    Url,
    /// An IP address or a CIDR block.
    Network,
    /// Latitude and longitude.
    Position,
    /// How far a message travels.
    Scope,
    /// A list of values.
    List(&'static Kind),
    /// A table of names and texts.
    Map,
    /// The actions of a rule.
    Actions,
    /// The tables of `[[radios.send]]`.
    Sends,
    /// A list of tables.
    Tables,
}

fn add(key: Key, of_type: Kind, all: &mut Vec<Key>) {
    let is_size = of_type == Kind::Count && key.short_name().contains("bytes");
    let of_type = if is_size { Kind::Size } else { of_type };
    all.push(if key.has_kind { key } else { key.like(of_type) });
}

macro_rules! kinds {
    ($($($type:ty)|+ => $kind:expr,)*) => {$($(
        impl Declared for $type {
            fn declare(key: Key, all: &mut Vec<Key>) {
                add(key, $kind, all);
            }

            fn declare_list(key: Key, all: &mut Vec<Key>) {
                add(key, Kind::List(&$kind), all);
            }
        }
    )+)*};
}

kinds! {
    NodeId | String | PathBuf | Text<Advertise> | Text<Tile> | Text<RadioTopic> => Kind::Text,
    Text<LatLon> => Kind::Position,
    u16 | u64 | usize | u32 | u8 => Kind::Count,
    Text<ListenerUrl> => Kind::Url,
    bool => Kind::Flag,
    Text<Network> => Kind::Network,
    Text<Span> | Text<SpanOrNever> => Kind::Duration,
    SocketAddr | NodeAddress | AdminAddress => Kind::Address,
    Seeds => Kind::List(&Kind::Address),
    Scope => Kind::Scope,
    BTreeMap<String, String> | Remap => Kind::Map,
    Role => Choice(&["rsu", "regional", "cloud"]),
    Text<Promise> => Choice(&["memory", "buffered", "synced"]),
    Anonymous => Choice(&["loopback", "always", "never"]),
    ClientIdBinding => Choice(&["any", "match", "replace"]),
    ClientCertificate => Choice(&["none", "optional", "required"]),
    Permission => Choice(&["allow", "deny"]),
    DenyAction => Choice(&["ignore", "disconnect"]),
    OcspMode => Choice(&["off", "soft", "hard"]),
    GrantMode => Choice(&["count", "enforce"]),
    CopiesPromise => Choice(&["available", "strict"]),
    UnsupportedFilters => Choice(&["warn", "refuse"]),
    Text<QueuePolicy> => Choice(&["drop-newest", "drop-oldest", "reject"]),
    Text<ShareStrategy> => Choice(&["local-first", "round-robin", "random", "sticky", "hash-client", "hash-topic"]),
    Redeliver => Choice(&["session-end", "connection-lost"]),
    EventScope => Choice(&["node", "mesh"]),
    RewriteAction => Choice(&["publish", "subscribe", "all"]),
    Unreachable => Choice(&["wait", "new_session", "refuse"]),
    TakeoverWill => Choice(&["suppress", "publish"]),
    Topology => Choice(&["auto", "full", "leaves"]),
    Text<DiskProfile> => Choice(&["auto", "flash", "ssd", "server"]),
    Class => Choice(&["safety", "control", "telemetry", "bulk"]),
    AdminRole => Choice(&["viewer", "operator", "administrator"]),
    LogFormat => Choice(&["text", "json"]),
    Redirect => Choice(&["auto", "steered", "all"]),
    WebhookMethod => Choice(&["post", "put"]),
    SinkKind => Choice(&["kafka", "postgres", "mysql", "clickhouse", "influxdb", "redis", "mongodb", "delta"]),
    RecordTime => Choice(&["rule", "sending"]),
    ListenerProtocol => Choice(&["mqtt", "gbt32960", "jt808", "teltonika"]),
    BackendKind => Choice(&["certificate", "password_file", "builtin", "jwt", "http", "postgres", "mysql", "redis", "ldap"]),
    CertificateField => Choice(&["cn", "o", "ou", "serial_number", "uid", "subject", "san_dns", "san_uri", "san_email"]),
    UserIdType => Choice(&["username", "clientid"]),
    TokenPlace => Choice(&["password", "username"]),
    HttpMethod => Choice(&["get", "post"]),
    Algorithm => Choice(&["plain", "md5", "sha", "sha224", "sha256", "sha384", "sha512", "pbkdf2", "bcrypt"]),
    SaltPosition => Choice(&["prefix", "suffix", "disable"]),
    OnFailure => Choice(&["deny", "pass"]),
}

impl<T: Declared> Declared for Option<T> {
    fn declare(key: Key, all: &mut Vec<Key>) {
        T::declare(key, all);
    }
}

impl<T: Declared> Declared for Vec<T> {
    fn declare(key: Key, all: &mut Vec<Key>) {
        T::declare_list(key, all);
    }
}

impl Declared for SendSection {
    fn declare(key: Key, all: &mut Vec<Key>) {
        add(key, Kind::Sends, all);
    }
}

/// `Config::origins` is no key.
impl Declared for BTreeMap<String, Source> {
    fn declare(_: Key, _: &mut Vec<Key>) {}
}

impl Declared for RuleSpec {
    #[rustfmt::skip]
    fn declare(list: Key, all: &mut Vec<Key>) {
        all.extend([
            list.of_tables::<Self>(),
            list.field("id", "name in metrics and in the API").like(Kind::Text).required(),
            list.field("sql", "SELECT or FOREACH statement").like(Kind::Text).required(),
            list.field("actions", "what to do with each row: republish, log, sink, webhook, bridge or function").like(Kind::Actions),
            list.field("enable", "whether the rule runs").like(Kind::Flag),
            list.field("description", "note for operators").like(Kind::Text),
            list.field("roles", "roles of the nodes that run it; all if empty").like(Kind::List(&Choice(&["rsu", "regional"]))),
            list.field("regions", "regions of the nodes that run it; all if empty").like(Kind::List(&Kind::Text)),
        ]);
    }
}

impl Declared for RealmQuota {
    #[rustfmt::skip]
    fn declare(list: Key, all: &mut Vec<Key>) {
        all.extend([
            list.of_tables::<Self>(),
            list.field("name", "a realm; with a trailing *, each realm that begins so").like(Kind::Text).required(),
            list.field("connections_max", "maximum connections; 0 is unlimited").like(Kind::Count),
            list.field("sessions_max", "maximum sessions, connected or not; 0 is unlimited").like(Kind::Count),
            list.field("queued_bytes_max", "maximum bytes in the queues of its sessions; 0 is unlimited").like(Kind::Size),
            list.field("retained_max", "maximum retained messages of its clients; 0 is unlimited").like(Kind::Count),
            list.field("publish_rate_max", "maximum messages a second that all its clients publish; 0 is unlimited").like(Kind::Count),
            list.field("publish_bytes_rate_max", "maximum bytes a second of their topics, payloads and properties; 0 is unlimited").like(Kind::Size),
        ]);
    }
}
