//! Defaults by role. A role only selects defaults, and each of them can be overridden.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use verge_broker_types::options::{TakeoverWill, Unreachable};
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::strategy::{Redeliver, ShareStrategy};
use verge_model::limits::MQTT_STRING_BYTES_MAX;
use verge_model::wire::Scheme;
use verge_model::{NodeId, Role};
use verge_storage::Promise;
use verge_storage_rocksdb::Profile;

use super::sections::*;
use super::security::{AuthzSection, RevocationSection, SettingsSection};
use super::text::{ListenerUrl, Span, SpanOrNever, Text};
use crate::memory::Shares;

/// The port of the admin API.
pub const ADMIN_PORT: u16 = 18_083;

/// The standard port of MQTT.
pub const MQTT_PORT: u16 = 1_883;

const MIB: usize = 1024 * 1024;

/// About what the smallest delayed message takes of memory, with its timer, in bytes.
const DELAYED_BYTES_LEAST: u64 = 512;

/// What a node of `role` does when nothing is configured.
#[must_use]
pub fn defaults(role: Role, id: NodeId) -> Config {
    // A roadside unit has 512 MB, a regional server some gigabytes.
    let large = match role {
        Role::Rsu => false,
        Role::Regional | Role::Cloud => true,
    };
    let pick = |small: usize, big: usize| if large { big } else { small };
    Config {
        node: NodeSection {
            id,
            role,
            region: "default".to_owned(),
            position: None,
            data_dir: "./verge-data".into(),
            shards: 0,
            memory_bytes_max: 0,
        },
        listeners: match role {
            Role::Rsu | Role::Regional => vec![ListenerSection::of(local_listener())],
            Role::Cloud => Vec::new(),
        },
        tls: TlsSection {
            cert: None,
            key: None,
            key_passphrase_file: None,
            client_ca: None,
            client_crl: None,
            client_certificate: ClientCertificate::None,
            certificates: Vec::new(),
        },
        auth: AuthSection {
            allow_anonymous: Anonymous::Loopback,
            users_file: None,
            chain: Vec::new(),
            flapping_connects_max: 0,
            flapping_window: secs(60),
            flapping_ban: secs(300),
            failure_delay_max: secs(1),
            pinned_roles: Vec::new(),
        },
        authz: AuthzSection::default(),
        realms: Vec::new(),
        revocation: RevocationSection::default(),
        settings: SettingsSection::default(),
        fleet: <_>::default(),
        things: <_>::default(),
        files: crate::files::FilesSection::sized(large),
        session: SessionSection {
            expiry_max: Text(SpanOrNever(None)),
            v3_expiry: Text(SpanOrNever(None)),
            park_after: secs(5),
            copies: 1,
            copies_promise: CopiesPromise::Available,
            receive_maximum: 256,
            inflight_max: 4_096,
            topic_alias_maximum: 32,
            topic_alias_maximum_out: 32,
            keep_alive_max: secs(1_200),
            packet_bytes_max: MIB,
            connect_timeout: secs(10),
            client_id_bytes_max: MQTT_STRING_BYTES_MAX,
            subscriptions_max: pick(10_000, 100_000),
            qos_max: 2,
            retain_available: true,
            wildcard_subscription_available: true,
            subscription_identifier_available: true,
            shared_subscription_available: true,
            response_information: None,
            payload_format_checked: false,
            publish_rate_max: 0,
            publish_bytes_rate_max: 0,
            keep_alive_set_max: secs(0),
            subscription_filters: false,
            unsupported_filters: <_>::default(),
            deliver_rate_max: 0,
            deliver_bytes_rate_max: 0,
        },
        queue: QueueSection {
            messages_max: 0,
            bytes_max: 0,
            policy: Text(QueuePolicy::DropNewest),
            age_max: Text(SpanOrNever(None)),
            output_bytes_high: pick(MIB, 4 * MIB),
            output_bytes_total: pick(32 * MIB, 512 * MIB),
            publisher_hold_max: secs(1),
        },
        retained: RetainedSection {
            messages_max: pick(100_000, 1_000_000),
            bytes_max: pick(64 * MIB, 512 * MIB),
            pinned_filters: Vec::new(),
        },
        shared: SharedSection {
            strategy: Text(ShareStrategy::LocalFirst),
            redeliver: Redeliver::SessionEnd,
        },
        sessions: Vec::new(),
        share_groups: Vec::new(),
        delayed: DelayedSection {
            messages_max: pick(10_000, 100_000) as u64,
            bytes_max: pick(16 * MIB, 128 * MIB) as u64,
        },
        sys: SysSection { interval: secs(60) },
        events: EventsSection {
            on: Vec::new(),
            scope: super::extensions::EventScope::Node,
            rate_max: 1_000,
        },
        topic_metrics: TopicMetricsSection { topics: Vec::new() },
        rewrite: Vec::new(),
        auto_subscribe: Vec::new(),
        handover: HandoverSection {
            lookup: Text(Span(Duration::from_millis(300))),
            hold: secs(2),
            unreachable_wait: secs(2),
            unreachable: Unreachable::Wait,
            linger: secs(30),
            imports_max: pick(1_024, 4_096),
            will: TakeoverWill::Suppress,
            doubt_max: Text(Span(verge_broker_types::options::DOUBT_MAX)),
        },
        steering: SteeringSection { enabled: false, margin_m: 50, dwell: secs(2), rest: secs(60) },
        mesh: MeshSection {
            listen: None,
            listen_name: None,
            advertise: None,
            advertise_name: None,
            join: Vec::new(),
            join_names: Vec::new(),
            dials_only: false,
            dev: false,
            cert: None,
            key: None,
            key_passphrase_file: None,
            ca: None,
            crl: None,
            verify_relayed: false,
            wire_max: verge_mesh_proto::WIRE_VERSION,
            forget_after: Text(SpanOrNever(None)),
            late_routes_age_max: secs(600),
            late_routes_bytes_max: pick(16 * MIB, 64 * MIB),
            topology: crate::topology::Topology::Auto,
            neighbours_max: 8,
            idle_dead_after: secs(45),
        },
        storage: StorageSection {
            promise: Text(Promise::Synced),
            profile: Text(match role {
                Role::Rsu => DiskProfile::Auto,
                Role::Regional => DiskProfile::Is(Profile::Ssd),
                Role::Cloud => DiskProfile::Is(Profile::Server),
            }),
            gather: Some(Text(Span(Duration::from_millis(10)))),
            cache_bytes: pick(16 * MIB, 256 * MIB),
            // The more a message finds room in memory until it is settled, the less is written.
            write_buffer_bytes: pick(48 * MIB, 128 * MIB),
            // What is in memory becomes files once more, and compactions need as much again.
            reserve_bytes: pick(64 * MIB, 512 * MIB) as u64,
        },
        topics: Vec::new(),
        rules: Vec::new(),
        schemas: Vec::new(),
        validations: Vec::new(),
        webhooks: Vec::new(),
        bridges: Vec::new(),
        sinks: Vec::new(),
        sources: Vec::new(),
        uplink: UplinkSection {
            backlog_bytes_max: 0,
            shared_lake: false,
            select: Vec::new(),
            batch_rows_max: 4_096,
            batch_bytes_max: MIB,
            linger: Text(Span(Duration::from_millis(200))),
            keep_sent: secs(3_600),
        },
        lake: LakeSection {
            dir: "./verge-lake".to_owned(),
            commit_interval: secs(1),
            commit_rows_max: 100_000,
            retention: Text(SpanOrNever(None)),
            vacuum_after: secs(3_600),
            log_retention: secs(3_600),
            upkeep_interval: secs(10),
            tables: Vec::new(),
        },
        admin: AdminSection {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, ADMIN_PORT)),
            listen_name: None,
            access: AdminAccess::default(),
        },
        log: LogSection { format: LogFormat::Text, level: "info".to_owned() },
        traces: <_>::default(),
        v2x: <_>::default(),
        warnings: <_>::default(),
        signatures: <_>::default(),
        shutdown: ShutdownSection {
            deadline: secs(10),
            server_reference: None,
            redirect: <_>::default(),
        },
        radios: Vec::new(),
        usage: <_>::default(),
        origins: <_>::default(),
    }
}

/// Lowers those defaults that a node with this `node.memory_bytes_max` has no room for.
pub(crate) fn fit(defaults: &mut Config, memory_bytes_max: u64) {
    let shares = Shares::of(memory_bytes_max);
    let Config { storage, retained, delayed, mesh, .. } = defaults;
    storage.write_buffer_bytes = storage.write_buffer_bytes.min(shares.write_buffer);
    storage.cache_bytes = storage.cache_bytes.min(shares.other);
    retained.bytes_max = retained.bytes_max.min(shares.retained);
    delayed.bytes_max = delayed.bytes_max.min(shares.other as u64);
    delayed.messages_max = delayed.messages_max.min(shares.other as u64 / DELAYED_BYTES_LEAST);
    mesh.late_routes_bytes_max = mesh.late_routes_bytes_max.min(shares.other);
}

/// The name of a node that was given none: the machine's, as far as it fits.
#[must_use]
pub fn default_node_id() -> NodeId {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    host.trim().parse().unwrap_or_else(|_| "verge".parse().expect("a letter begins it"))
}

fn local_listener() -> ListenerUrl {
    let authority = format!("{}:{MQTT_PORT}", Ipv4Addr::LOCALHOST);
    ListenerUrl { scheme: Scheme::Tcp, authority, path: String::new() }
}

fn secs(number: u64) -> Text<Span> {
    Text(Span(Duration::from_secs(number)))
}
