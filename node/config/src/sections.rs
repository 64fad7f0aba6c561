//! The sections of a configuration file and their types. Defaults by role are in `profile`, what
//! each key means is in `keys`.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_broker_types::options::{Copying, TakeoverWill, Unreachable};
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::scope::Scope;
use verge_model::wire::Scheme;
use verge_model::{Class, LatLon, NodeId, Role};
use verge_mqtt_proto::TopicFilter;
use verge_rules::RuleSpec;
use verge_storage::Promise;
use verge_storage_rocksdb::Profile;
use verge_v2x::tile::Tile;

pub use super::addresses::{AdminAccess, AdminSection, MeshSection};
use super::dataflow::{
    BridgeSection, SchemaSection, SinkSection, SourceSection, ValidationSection, WebhookSection,
};
pub use super::extensions::{
    AutoSubscribeSection, DelayedSection, EventsSection, RetainedSection, RewriteSection,
    SessionRuleSection, ShareGroupSection, SharedSection, SysSection, TopicMetricsSection,
};
pub use super::listeners::{CertificateSection, ClientCertificate, ListenerSection, TlsSection};
use super::security::{AuthzSection, BackendSection, RevocationSection, SettingsSection};
use super::text::{Span, SpanOrNever, Text};

/// All settings of a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Who the node is.
    pub node: NodeSection,
    /// Where clients connect.
    pub listeners: Vec<ListenerSection>,
    /// Certificates of `tls://` and `wss://` listeners.
    pub tls: TlsSection,
    /// Who may connect.
    pub auth: AuthSection,
    /// What clients may publish and receive.
    pub authz: AuthzSection,
    /// The quotas of realms; the first that matches decides.
    pub realms: Vec<verge_broker_types::options::RealmQuota>,
    /// How revoked certificates are found.
    pub revocation: RevocationSection,
    /// Who may change replicated settings.
    pub settings: SettingsSection,
    /// Enrolment, grants and configuration through the mesh.
    pub fleet: super::fleet::FleetSection,
    /// Files for updates.
    pub files: super::files::FilesSection,
    /// Shadows and jobs.
    pub things: super::things::ThingsSection,
    /// What sessions are granted.
    pub session: SessionSection,
    /// What waits for a session.
    pub queue: QueueSection,
    /// Retained messages.
    pub retained: RetainedSection,
    /// Shared subscriptions.
    pub shared: SharedSection,
    /// What is promised to sessions by whose they are; the first that matches decides.
    pub sessions: Vec<SessionRuleSection>,
    /// Groups of shared subscriptions that choose otherwise; the first that names one decides.
    pub share_groups: Vec<ShareGroupSection>,
    /// Messages that are published later.
    pub delayed: DelayedSection,
    /// The node's state as topics.
    pub sys: SysSection,
    /// What clients do as messages.
    pub events: EventsSection,
    /// Counts of single topics.
    pub topic_metrics: TopicMetricsSection,
    /// Topics and filters that become others; the first whose filter matches decides.
    pub rewrite: Vec<RewriteSection>,
    /// What every client is subscribed to at CONNECT.
    pub auto_subscribe: Vec<AutoSubscribeSection>,
    /// How sessions move between nodes.
    pub handover: HandoverSection,
    /// Which clients are sent to a nearer node.
    pub steering: SteeringSection,
    /// Links to other nodes.
    pub mesh: MeshSection,
    /// What the disk promises.
    pub storage: StorageSection,
    /// Rules by topic; the first that matches decides.
    pub topics: Vec<TopicSection>,
    /// SQL rules.
    pub rules: Vec<RuleSpec>,
    /// Protobuf schemas.
    pub schemas: Vec<SchemaSection>,
    /// Payload types that topics require.
    pub validations: Vec<ValidationSection>,
    /// HTTP services that rules send rows to.
    pub webhooks: Vec<WebhookSection>,
    /// Connections to other brokers.
    pub bridges: Vec<BridgeSection>,
    /// Where the rows of rules go; read by `verge-cloud` only.
    pub sinks: Vec<SinkSection>,
    /// Kafka topics whose records become messages; read by `verge-cloud` only.
    pub sources: Vec<SourceSection>,
    /// What goes to the cloud tier.
    pub uplink: UplinkSection,
    /// The cloud tier's tables; read by `verge-cloud` only.
    pub lake: LakeSection,
    /// The admin API.
    pub admin: AdminSection,
    pub log: LogSection,
    /// Where spans go.
    pub traces: TracesSection,
    /// ETSI messages.
    pub v2x: super::v2x::V2xSection,
    /// Who raises warnings.
    pub warnings: super::v2x::WarningsSection,
    /// Signatures of ETSI messages.
    pub signatures: super::v2x::SignaturesSection,
    /// How the node goes down.
    pub shutdown: ShutdownSection,
    /// The node's V2X radios.
    pub radios: Vec<super::radios::RadioSection>,
    /// How often usage is reported.
    pub usage: super::usage::UsageSection,
    /// Where each key was set, unless it has its default.
    #[serde(skip)]
    pub origins: std::collections::BTreeMap<String, crate::Source>,
}

/// `[node]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// The node's name in the mesh.
    pub id: NodeId,
    /// Its profile of defaults.
    pub role: Role,
    pub region: String,
    /// Where it stands.
    pub position: Option<Text<LatLon>>,
    /// Where it keeps what it keeps.
    pub data_dir: PathBuf,
    /// Shard threads; 0 is one per core.
    pub shards: u16,
    /// The ceiling of resident memory, in bytes; 0 is three quarters of the machine's.
    pub memory_bytes_max: u64,
}

/// `[auth]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthSection {
    /// Who may connect without credentials.
    pub allow_anonymous: Anonymous,
    /// Users with passwords, made by `verge passwd`.
    pub users_file: Option<PathBuf>,
    /// Authenticators, in order.
    pub chain: Vec<BackendSection>,
    /// Most connections of one client within `flapping_window`; 0 for any.
    pub flapping_connects_max: u32,
    /// The time within which connections are counted.
    pub flapping_window: Text<Span>,
    /// How long a client that connects more often is banned.
    pub flapping_ban: Text<Span>,
    /// The longest delay of a login after failed ones from its address.
    pub failure_delay_max: Text<Span>,
    /// A leaf keeps their built-in users although none of them has connected there.
    pub pinned_roles: Vec<String>,
}

/// Who may connect without credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Anonymous {
    /// Clients of this machine.
    Loopback,
    /// Everyone.
    Always,
    /// No one.
    Never,
}

impl Anonymous {
    /// Whether a client from `peer` may.
    #[must_use]
    pub fn allows(self, peer: SocketAddr) -> bool {
        match self {
            Self::Loopback => peer.ip().to_canonical().is_loopback(),
            Self::Always => true,
            Self::Never => false,
        }
    }
}

/// `[session]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionSection {
    /// Longest Session Expiry Interval granted.
    pub expiry_max: Text<SpanOrNever>,
    /// How long a 3.1.1 session with Clean Session 0 outlives its connection.
    pub v3_expiry: Text<SpanOrNever>,
    /// How long a session without a connection stays in memory.
    pub park_after: Text<Span>,
    /// How many nodes have each session.
    pub copies: u8,
    /// When what is in a second copy counts as kept.
    pub copies_promise: CopiesPromise,
    /// Receive Maximum granted.
    pub receive_maximum: u16,
    /// Most messages in flight to a client. One that is slow to acknowledge has fewer.
    pub inflight_max: u16,
    /// Topic Alias Maximum granted.
    pub topic_alias_maximum: u16,
    /// Most topic aliases set towards a client.
    pub topic_alias_maximum_out: u16,
    /// Longest keep alive granted.
    pub keep_alive_max: Text<Span>,
    /// Largest packet taken.
    pub packet_bytes_max: usize,
    /// How long a connection may take for its CONNECT.
    pub connect_timeout: Text<Span>,
    /// Longest ClientId taken.
    pub client_id_bytes_max: usize,
    /// Most subscriptions of a session.
    pub subscriptions_max: usize,
    /// Highest QoS granted.
    pub qos_max: u8,
    /// Whether messages may be retained.
    pub retain_available: bool,
    /// Whether filters may have wildcards.
    pub wildcard_subscription_available: bool,
    /// Whether subscriptions may have identifiers.
    pub subscription_identifier_available: bool,
    /// Whether subscriptions may be shared.
    pub shared_subscription_available: bool,
    /// Basis of response topics.
    pub response_information: Option<String>,
    /// Whether a payload that says it is UTF-8 must be.
    pub payload_format_checked: bool,
    /// Most messages a client may publish in a second.
    pub publish_rate_max: u32,
    /// Most bytes a client may publish in a second.
    pub publish_bytes_rate_max: u64,
    /// The most to which the Keep Alive of an open connection can be set. It cannot be if this is zero.
    pub keep_alive_set_max: Text<Span>,
    /// Whether a `?` in a filter begins an expression.
    pub subscription_filters: bool,
    /// What becomes of a filter for something that Verge does not have.
    pub unsupported_filters: crate::subscribers::UnsupportedFilters,
    /// Messages a second to a session; 0 is unlimited.
    pub deliver_rate_max: u32,
    /// The same for their bytes.
    pub deliver_bytes_rate_max: u64,
}

/// What acknowledgements say of second copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopiesPromise {
    /// Nothing: they follow.
    Available,
    /// That they are there.
    Strict,
}

impl SessionSection {
    /// `keep_alive_set_max`, unless MQTT cannot express it.
    #[must_use]
    pub fn keep_alive_set_secs_max(&self) -> Option<u16> {
        let Text(Span(time)) = self.keep_alive_set_max;
        u16::try_from(time.as_secs()).ok().filter(|_| time.subsec_nanos() == 0)
    }

    /// How well sessions are kept.
    #[must_use]
    pub fn copying(&self) -> Copying {
        match (self.copies, self.copies_promise) {
            (0 | 1, _) => Copying::Alone,
            (_, CopiesPromise::Available) => Copying::Available,
            (_, CopiesPromise::Strict) => Copying::Strict,
        }
    }
}

/// `[queue]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueSection {
    /// Most messages owed to a session; 0 is unlimited.
    pub messages_max: usize,
    /// Most bytes owed to a session; 0 is unlimited.
    pub bytes_max: usize,
    /// What is done when a bound is reached.
    pub policy: Text<QueuePolicy>,
    /// How long a message may wait.
    pub age_max: Text<SpanOrNever>,
    /// Bytes in a connection's output above which its queue waits.
    pub output_bytes_high: usize,
    /// How long publishers wait for a subscriber whose queue is half full.
    pub publisher_hold_max: Text<Span>,
    /// Bytes in the outputs of all connections together; from half of it on, each may hold little.
    pub output_bytes_total: usize,
}

/// `[handover]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HandoverSection {
    /// How long homes are asked who owns a session.
    pub lookup: Text<Span>,
    /// How long new messages wait for older ones.
    pub hold: Text<Span>,
    /// How long a CONNECT waits for an old owner.
    pub unreachable_wait: Text<Span>,
    /// What becomes of it then.
    pub unreachable: Unreachable,
    /// How long an old owner keeps its routes.
    pub linger: Text<Span>,
    /// Most imports at once.
    pub imports_max: usize,
    /// Whether the Will of a connection that another node takes over is published.
    pub will: TakeoverWill,
    /// How long QoS 2 messages that are in doubt wait for a silent node.
    pub doubt_max: Text<Span>,
}

/// `[steering]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SteeringSection {
    /// Whether clients that ask for it are sent to the node they are nearest to.
    pub enabled: bool,
    /// By how many metres that node must be nearer.
    pub margin_m: u32,
    /// For how long it must have been.
    pub dwell: Text<Span>,
    /// How long a client that came back is left alone.
    pub rest: Text<Span>,
}

/// `[storage]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StorageSection {
    /// What an acknowledgement promises, unless a listener says otherwise.
    pub promise: Text<Promise>,
    /// What kind of disk the data directory is on.
    pub profile: Text<DiskProfile>,
    /// How long a write for `telemetry` or `bulk` may wait for others; `None` is not at all.
    pub gather: Option<Text<Span>>,
    /// Memory for reading.
    pub cache_bytes: usize,
    /// Memory for writing.
    pub write_buffer_bytes: usize,
    /// Free bytes below which messages that must be stored are refused; 0 is never.
    pub reserve_bytes: u64,
}

/// What kind of disk the data directory is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskProfile {
    /// What Linux says of it; [`Profile::Flash`] if it does not say.
    Auto,
    /// This.
    Is(Profile),
}

impl fmt::Display for DiskProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Is(profile) => profile.fmt(f),
        }
    }
}

impl FromStr for DiskProfile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            text => text.parse().map(Self::Is).map_err(|error: String| format!("{error}, or auto")),
        }
    }
}

impl Config {
    /// All keys by section, as a file has them.
    pub(crate) fn tree(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("a configuration has text keys only")
    }

    /// The filters of `[[topics]]` that have a tile.
    #[must_use]
    pub fn tiles(&self) -> Vec<(TopicFilter, Tile)> {
        let tile_of = |topic: &TopicSection| {
            Some((TopicFilter::parse(&topic.filter).ok()?, topic.tile.as_ref()?.0))
        };
        self.topics.iter().filter_map(tile_of).collect()
    }

    /// What kind of disk the data directory is on.
    #[must_use]
    pub fn disk_profile(&self) -> Profile {
        match self.storage.profile.0 {
            DiskProfile::Auto => Profile::of_disk(&self.node.data_dir).unwrap_or(Profile::Flash),
            DiskProfile::Is(profile) => profile,
        }
    }

    /// Most clients with a socket of their own, which those of QUIC have not.
    #[must_use]
    pub fn sockets_max(&self) -> usize {
        let own = self.listeners.iter().filter(|listener| listener.url.0.scheme != Scheme::Quic);
        own.map(|listener| listener.connections_max).fold(0, usize::saturating_add)
    }
}

impl StorageSection {
    /// How long a write for `telemetry` or `bulk` may wait for others.
    #[must_use]
    pub fn gather(&self) -> Duration {
        self.gather.map_or(Duration::ZERO, |span| span.0.0)
    }
}

/// `[[topics]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSection {
    /// Which topics.
    pub filter: String,
    /// Priority of their messages.
    #[serde(default)]
    pub class: Option<Class>,
    /// How far their messages go.
    #[serde(default)]
    pub scope: Option<Scope>,
    /// What an acknowledgement of theirs promises; `None` takes the listener's.
    #[serde(default)]
    pub promise: Option<Text<Promise>>,
    /// What is done with them when a queue is full; `None` takes the session's.
    #[serde(default)]
    pub queue_policy: Option<Text<QueuePolicy>>,
    /// The levels that give its messages their place.
    #[serde(default)]
    pub tile: Option<Text<Tile>>,
}

/// `[uplink]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UplinkSection {
    /// Filters of publications that go to the cloud tier.
    pub select: Vec<String>,
    /// Most rows of one batch.
    pub batch_rows_max: usize,
    /// Most bytes of one batch, before compression.
    pub batch_bytes_max: usize,
    /// How long rows wait for a fuller batch.
    pub linger: Text<Span>,
    /// Most bytes of rows that wait for one sink, webhook or bridge.
    pub backlog_bytes_max: usize,
    /// Whether all processes of the cloud tier write one lake, so that one acknowledgement is enough.
    pub shared_lake: bool,
    /// How long a node keeps the rows that it has sent to the lake or a sink.
    pub keep_sent: Text<Span>,
}

/// `[lake]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LakeSection {
    /// Directory of the tables.
    pub dir: String,
    /// How long batches are gathered for one commit.
    pub commit_interval: Text<Span>,
    /// Rows with which a commit does not wait longer.
    pub commit_rows_max: usize,
    /// Age after which rows are deleted.
    pub retention: Text<SpanOrNever>,
    /// How long a replaced data file stays for readers.
    pub vacuum_after: Text<Span>,
    /// How long old Delta log entries stay.
    pub log_retention: Text<Span>,
    /// How often compaction, vacuum and log trimming are considered.
    pub upkeep_interval: Text<Span>,
    /// `[[lake.tables]]`
    pub tables: Vec<crate::dataflow::TableSection>,
}

/// `[log]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogSection {
    /// How lines look.
    pub format: LogFormat,
    /// A level, or directives such as `info,verge=debug`.
    pub level: String,
}

/// `[traces]`
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TracesSection {
    /// The OTLP/HTTP collector. Without one no spans are recorded.
    pub otlp_url: Option<String>,
    /// Its authorities.
    pub ca_file: Option<PathBuf>,
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    Text,
    /// For collectors: one JSON object a line.
    Json,
}

/// `[shutdown]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShutdownSection {
    /// Longest time from the signal to the end.
    pub deadline: Text<Span>,
    /// Where clients are sent.
    pub server_reference: Option<String>,
    /// Which clients are told that the node stops.
    pub redirect: crate::vehicles::Redirect,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_clients_of_this_machine_are_known_by_address() {
        let local = ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"];
        for peer in local {
            assert!(Anonymous::Loopback.allows(peer.parse().unwrap()), "{peer}");
        }
        let other = "192.0.2.1:1".parse().unwrap();
        assert!(!Anonymous::Loopback.allows(other) && Anonymous::Always.allows(other));
        assert!(!Anonymous::Never.allows("127.0.0.1:1".parse().unwrap()));
    }
}
