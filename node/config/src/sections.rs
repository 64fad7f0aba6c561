//! The sections of a configuration file and their types. `keys` explains the declarations.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_broker_types::options::{Copying, TakeoverWill, Unreachable};
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::scope::Scope;
use verge_model::limits::MQTT_STRING_BYTES_MAX;
use verge_model::wire::Scheme;
use verge_model::{Class, LatLon, NodeId, Role};
use verge_mqtt_proto::TopicFilter;
use verge_rules::RuleSpec;
use verge_storage::Promise;
use verge_storage_rocksdb::Profile;
use verge_v2x::tile::Tile;

pub use super::addresses::{AdminSection, MeshSection};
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
use crate::keys::{Kind, section};
use crate::profile::MIB;
use crate::text::{millis, never, secs};

section! {
    /// All settings of a node.
    Config(profile) {
        node: NodeSection = NodeSection::of(profile),
        /// client listeners
        listeners: Vec<ListenerSection> = profile.listeners() => reloaded,
        tls: TlsSection => reloaded,
        auth: AuthSection,
        authz: AuthzSection => reloaded,
        /// quotas of realms at this node; the first match applies
        realms: Vec<verge_broker_types::options::RealmQuota> => reloaded,
        usage: super::usage::UsageSection,
        revocation: RevocationSection,
        settings: SettingsSection,
        fleet: super::fleet::FleetSection,
        files: super::files::FilesSection = super::files::FilesSection::of(profile),
        things: super::things::ThingsSection,
        session: SessionSection = SessionSection::of(profile),
        queue: QueueSection = QueueSection::of(profile),
        retained: RetainedSection = RetainedSection::of(profile),
        shared: SharedSection,
        delayed: DelayedSection = DelayedSection::of(profile),
        sys: SysSection,
        events: EventsSection,
        topic_metrics: TopicMetricsSection,
        /// topic rewrite rules; the first matching filter applies
        rewrite: Vec<RewriteSection>,
        /// subscriptions added to every client at CONNECT
        auto_subscribe: Vec<AutoSubscribeSection>,
        /// per-client overrides; the first match applies, and topic rules take precedence
        sessions: Vec<SessionRuleSection>,
        /// per-group strategies for shared subscriptions; the first match applies
        share_groups: Vec<ShareGroupSection>,
        handover: HandoverSection = HandoverSection::of(profile),
        steering: SteeringSection,
        mesh: MeshSection = MeshSection::of(profile),
        storage: StorageSection = StorageSection::of(profile),
        /// per-topic rules; the first match applies
        topics: Vec<TopicSection> => reloaded,
        uplink: UplinkSection,
        lake: LakeSection,
        admin: AdminSection,
        log: LogSection,
        traces: TracesSection,
        v2x: super::v2x::V2xSection,
        /// roadside radios, which exchange V2X messages with this node over UDP
        radios: Vec<super::radios::RadioSection>,
        warnings: super::v2x::WarningsSection,
        signatures: super::v2x::SignaturesSection,
        shutdown: ShutdownSection,
        /// SQL rules
        rules: Vec<RuleSpec> => reloaded,
        /// schemas of payloads
        schemas: Vec<SchemaSection>,
        /// payload types that topics require
        validations: Vec<ValidationSection>,
        /// HTTP services that rules send rows to
        webhooks: Vec<WebhookSection>,
        /// connections to other MQTT brokers
        bridges: Vec<BridgeSection>,
        /// systems that verge-cloud writes the rows of rules to
        sinks: Vec<SinkSection>,
        /// Kafka topics whose records verge-cloud publishes as messages
        sources: Vec<SourceSection>,
        /// Where each key was set, unless it has its default.
        #[serde(skip)]
        origins: std::collections::BTreeMap<String, crate::Source>,
    }
}

section! {
    /// `[node]`
    NodeSection(profile) {
        /// node name in the mesh and in its certificate
        id: NodeId = profile.id.clone(),
        /// profile that supplies the defaults
        role: Role = profile.role,
        /// nodes of one region share routes and sessions
        region: String = "default".into(),
        /// node location as "LAT,LON", for steering and radius scopes
        position: Option<Text<LatLon>>,
        /// directory for all persistent state
        data_dir: PathBuf = "./verge-data".into(),
        /// threads that serve clients; 0 uses all cores but one
        shards: u16,
        /// resident memory limit, near which clients are refused; 0 is 3/4 of the machine's memory
        memory_bytes_max: u64,
    }
}

section! {
    /// `[auth]`
    AuthSection {
        /// which clients may connect without credentials
        allow_anonymous: Anonymous = Anonymous::Loopback => reloaded,
        /// password file, written by `verge passwd FILE USER` or by Mosquitto
        users_file: Option<PathBuf>,
        /// maximum connections of one client within flapping_window before it is banned; 0 is unlimited
        flapping_connects_max: u32 => reloaded,
        /// time within which those connections are counted
        flapping_window: Text<Span> = secs(60) => reloaded,
        /// how long such a client is banned at this node
        flapping_ban: Text<Span> = secs(300) => reloaded,
        /// longest delay of a login after failed ones from its address; 0s turns delays off
        failure_delay_max: Text<Span> = secs(1),
        /// roles whose built-in users a leaf keeps for use behind a cut
        pinned_roles: Vec<String>,
        /// authenticators; each allows, denies or passes to the next
        chain: Vec<BackendSection> => reloaded,
    }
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

section! {
    /// `[session]`
    SessionSection(profile) {
        /// maximum Session Expiry Interval granted, or never
        expiry_max: Text<SpanOrNever> = never() => reloaded,
        /// expiry of a persistent MQTT 3.1.1 session, or never
        v3_expiry: Text<SpanOrNever> = never() => reloaded,
        /// how long an offline session stays in memory
        park_after: Text<Span> = secs(5),
        /// nodes that store each session: 1, or 2 for a replica in the region; must match on all nodes
        copies: u8 = 1,
        /// available replicates in the background; strict acknowledges after the replica is written
        copies_promise: CopiesPromise = CopiesPromise::Available,
        /// maximum unacknowledged publishes from a client
        receive_maximum: u16 = 256 => reloaded,
        /// maximum unacknowledged messages to a client; 64 if it takes over 20 ms to acknowledge
        inflight_max: u16 = 4_096 => reloaded,
        /// maximum topic aliases from a client
        topic_alias_maximum: u16 = 32 => reloaded,
        /// maximum topic aliases to a client that accepts them; 0 disables them
        topic_alias_maximum_out: u16 = 32 => reloaded,
        /// maximum Keep Alive granted
        keep_alive_max: Text<Span> = secs(1_200) => reloaded,
        /// maximum Keep Alive that $SETOPTS/ or the API sets on an open connection; 0s disables both
        keep_alive_set_max: Text<Span> = secs(0),
        /// maximum packet size from a client
        packet_bytes_max: usize = MIB => reloaded,
        /// time a new connection has to send CONNECT
        connect_timeout: Text<Span> = secs(10),
        /// maximum ClientId length; a longer one gets 0x85
        client_id_bytes_max: usize = MQTT_STRING_BYTES_MAX => reloaded,
        /// maximum subscriptions per session; more get 0x97
        subscriptions_max: usize = profile.pick(10_000, 100_000) => reloaded,
        /// maximum QoS granted
        qos_max: u8 = 2,
        /// allow retained messages
        retain_available: bool = true,
        /// allow + and # in filters
        wildcard_subscription_available: bool = true,
        /// allow Subscription Identifiers
        subscription_identifier_available: bool = true,
        /// allow shared subscriptions
        shared_subscription_available: bool = true,
        /// response topic prefix, sent to clients that request it
        response_information: Option<String>,
        /// validate payloads that are marked as UTF-8
        payload_format_checked: bool,
        /// maximum messages per second from a client; 0 is unlimited
        publish_rate_max: u32 => reloaded,
        /// maximum bytes per second from a client; 0 is unlimited
        publish_bytes_rate_max: u64 => reloaded,
        /// maximum messages per second to a session; beyond it QoS 0 is dropped and the rest waits; 0 is unlimited
        deliver_rate_max: u32 => reloaded,
        /// the same for the bytes of their topics, payloads and properties
        deliver_bytes_rate_max: u64 => reloaded,
        /// read ?KEY=VALUE after a topic filter as a test of user properties
        subscription_filters: bool => reloaded,
        /// what to do with EMQX's $stream/, $s/, $q/ and $file-response/
        unsupported_filters: crate::subscribers::UnsupportedFilters => reloaded,
    }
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

section! {
    /// `[queue]`
    QueueSection(profile) {
        /// maximum messages queued for a session that is absent or stuck; 0 is unlimited
        messages_max: usize => reloaded,
        /// maximum bytes queued for such a session; 0 is as many as the disk has room for
        bytes_max: usize => reloaded,
        /// a full queue drops the new message, drops the oldest of the lowest class, or rejects with 0x97
        policy: Text<QueuePolicy> = Text(QueuePolicy::DropNewest) => reloaded,
        /// maximum age of a queued message since it was accepted, or never
        age_max: Text<SpanOrNever> = never() => reloaded,
        /// unsent bytes per connection at which delivery from its queue pauses
        output_bytes_high: usize = profile.pick(MIB, 4 * MIB) => reloaded,
        /// how long publishers wait for a subscriber that makes no room in a half-full queue; 0s disables backpressure
        publisher_hold_max: Text<Span> = secs(1) => reloaded,
        /// unsent bytes of all connections; the per-connection limit shrinks near it
        output_bytes_total: usize = profile.pick(32 * MIB, 512 * MIB) => reloaded,
    }
}

section! {
    /// `[handover]`
    HandoverSection(profile) {
        /// timeout for finding the node that owns a session
        lookup: Text<Span> = millis(300),
        /// how long new messages of a client that moved wait for earlier ones
        hold: Text<Span> = secs(2),
        /// how long a CONNECT waits for its previous owner; for a silent one only if above 2s
        unreachable_wait: Text<Span> = secs(2),
        /// after that wait: serve with the known subscriptions, start a new session, or refuse
        unreachable: Unreachable = Unreachable::Wait,
        /// how long QoS 2 messages that may have been completed at a silent node wait for it
        doubt_max: Text<Span> = Text(Span(verge_broker_types::options::DOUBT_MAX)),
        /// minimum time the previous owner accepts late messages
        linger: Text<Span> = secs(30),
        /// maximum concurrent incoming handovers
        imports_max: usize = profile.pick(1_024, 4_096),
        /// whether a takeover by another node publishes the old connection's Will
        will: TakeoverWill = TakeoverWill::Suppress,
    }
}

section! {
    /// `[steering]`
    SteeringSection {
        /// redirect clients that opt in to the nearest node
        enabled: bool,
        /// metres by which the other node must be nearer
        margin_m: u32 = 50,
        /// how long the other node must stay nearer
        dwell: Text<Span> = secs(2),
        /// how long a client that returns is not redirected again
        rest: Text<Span> = secs(60),
    }
}

section! {
    /// `[storage]`
    StorageSection(profile) {
        /// durability level of acknowledgements: buffered survives a process crash, synced a power loss
        promise: Text<Promise> = Text(Promise::Synced),
        /// disk type to tune for; flash limits wear on eMMC and SD cards
        profile: Text<DiskProfile> = Text(profile.disk()),
        /// longest wait of telemetry and bulk messages for a shared commit
        gather: Option<Text<Span>> = Some(millis(10)),
        /// read cache size
        cache_bytes: usize = profile.pick(16 * MIB, 256 * MIB),
        // A message that is completed while it is in memory is never written to a file.
        /// write buffer size
        write_buffer_bytes: usize = profile.pick(48 * MIB, 128 * MIB),
        // What is in memory becomes files once more, and compactions need as much again.
        /// free disk space below which messages that need storing are refused; 0 disables the check
        reserve_bytes: u64 = profile.pick(64 * MIB, 512 * MIB) as u64,
    }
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

section! {
    /// `[[topics]]`
    TopicSection {
        /// topics that the rule applies to
        filter: String => required,
        /// priority class
        class: Option<Class>,
        /// how far messages travel: node, region, mesh or radius:METRES
        scope: Option<Scope>,
        /// levels that give a message its place, as in "geohash:3-9" or "quadkey:6-"
        tile: Option<Text<Tile>> => restart,
        /// overrides the listener's durability level
        promise: Option<Text<Promise>>,
        /// overrides the session's queue policy
        queue_policy: Option<Text<QueuePolicy>>,
    }
}

section! {
    /// `[uplink]`
    UplinkSection {
        /// topic filters whose messages go to the cloud tier
        select: Vec<String>,
        /// maximum rows per batch
        batch_rows_max: usize = 4_096,
        /// maximum bytes per batch, before compression
        batch_bytes_max: usize = MIB,
        /// maximum bytes that wait for one sink, webhook or bridge; beyond it the oldest rows are dropped; 0 is unlimited
        backlog_bytes_max: usize,
        /// how long rows that were sent to the lake or a sink are kept, for a store that loses them
        keep_sent: Text<Span> = secs(3_600),
        /// all verge-cloud processes write one lake, so rows wait for no process that is down
        shared_lake: bool,
        /// how long rows wait for a batch to fill
        linger: Text<Span> = millis(200),
    }
}

section! {
    /// `[lake]`
    LakeSection {
        /// directory or s3://bucket/prefix of the cloud tier's tables
        dir: String = "./verge-lake".into(),
        /// how long batches are collected for one commit
        commit_interval: Text<Span> = secs(1) => reloaded,
        /// row count that triggers a commit early
        commit_rows_max: usize = 100_000 => reloaded,
        /// age after which rows are deleted, or never
        retention: Text<SpanOrNever> = never() => reloaded,
        /// how long a replaced data file stays for readers
        vacuum_after: Text<Span> = secs(3_600) => reloaded,
        /// how long old Delta log entries stay
        log_retention: Text<Span> = secs(3_600) => reloaded,
        /// interval between checks for compaction, vacuum and log trimming
        upkeep_interval: Text<Span> = secs(10) => reloaded,
        /// tables with a retention of their own
        tables: Vec<crate::dataflow::TableSection> => reloaded,
    }
}

section! {
    /// `[log]`
    LogSection {
        /// log line format
        format: LogFormat = LogFormat::Text,
        /// log level, or per-module directives such as info,verge=debug
        level: String = "info".into() => reloaded like(Kind::Choice(&["error", "warn", "info", "debug", "trace", "off"])),
    }
}

section! {
    /// `[traces]`
    TracesSection {
        /// OTLP/HTTP collector for the spans of messages with a traceparent
        otlp_url: Option<String>,
        /// CA certificates of the collector, in place of the system's
        ca_file: Option<PathBuf>,
    }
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

section! {
    /// `[shutdown]`
    ShutdownSection {
        /// maximum time from SIGTERM to exit
        deadline: Text<Span> = secs(10),
        /// which clients get a DISCONNECT or CONNACK at shutdown; the others are just closed; auto is all only with server_reference
        redirect: crate::vehicles::Redirect,
        /// Server Reference sent to clients at shutdown, as "HOST:PORT"
        server_reference: Option<String>,
    }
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
