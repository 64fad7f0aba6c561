//! The table of configuration keys: the kind of value each takes, and its explanation.

use std::sync::LazyLock;

use Kind::{
    Address, Choice, Count, Duration, Flag, List, Network, Position, Scope, Size, Tables, Text, Url,
};

use super::security::{BACKEND_LISTS, BackendKind, backend_keys};

/// The kind of value that a key takes. It selects the spellings that the loader accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    /// A list of tables. Their keys follow it in [`KEYS`].
    Tables,
}

const PROMISE: Kind = Choice(&["memory", "buffered", "synced"]);
const POLICY: Kind = Choice(&["drop-newest", "drop-oldest", "reject"]);
const STRATEGY: Kind =
    Choice(&["local-first", "round-robin", "random", "sticky", "hash-client", "hash-topic"]);
const EVENT: Kind = Choice(&["connected", "disconnected", "subscribed", "unsubscribed", "dropped"]);
const LEVEL: Kind = Choice(&["error", "warn", "info", "debug", "trace", "off"]);
const ANONYMOUS: Kind = Choice(&["loopback", "always", "never"]);
const PERMISSION: Kind = Choice(&["allow", "deny"]);
const ADMIN_ROLE: Kind = Choice(&["viewer", "operator", "administrator"]);

/// Every key with its kind and explanation, in the order that `verge check` prints.
pub(crate) static KEYS: LazyLock<Vec<(String, Kind, String)>> = LazyLock::new(|| {
    let mut all = Vec::new();
    for &(key, kind, meaning) in LISTED.iter().chain(super::dataflow::KEYS) {
        all.push((key.to_owned(), kind, meaning.to_owned()));
        for (name, _, types, kind, meaning) in backend_keys(key) {
            let types: Vec<&str> = types.iter().copied().map(BackendKind::as_str).collect();
            let types = if types.is_empty() { String::new() } else { types.join(", ") + ": " };
            all.push((format!("{key}.{name}"), *kind, types + meaning));
        }
    }
    all
});

/// The keys, without those of the entries of the [`BACKEND_LISTS`].
#[rustfmt::skip]
const LISTED: &[(&str, Kind, &str)] = &[
    ("node.id", Text, "node name in the mesh and in its certificate"),
    ("node.role", Choice(&["rsu", "regional", "cloud"]), "profile that supplies the defaults"),
    ("node.region", Text, "nodes of one region share routes and sessions"),
    ("node.position", Position, "node location as \"LAT,LON\", for steering and radius scopes"),
    ("node.data_dir", Text, "directory for all persistent state"),
    ("node.shards", Count, "threads that serve clients; 0 uses all cores but one"),
    ("node.memory_bytes_max", Size, "resident memory limit, near which clients are refused; 0 is 3/4 of the machine's memory"),
    ("listeners", Tables, "client listeners"),
    ("listeners.url", Url, "scheme, host and port"),
    ("listeners.name", Text, "its clients are redirected only to listeners of this name"),
    ("listeners.advertise", Text, "where clients reach it, for redirects and /api/v1/nearest: \"HOST\", \"HOST:PORT\" or \"none\""),
    ("listeners.promise", PROMISE, "durability level of acknowledgements; defaults to storage.promise"),
    ("listeners.connections_max", Count, "maximum concurrent connections"),
    ("listeners.connecting_max", Count, "maximum connections that have not sent CONNECT yet"),
    ("listeners.connecting_per_address_max", Count, "the same limit per IPv4 address or IPv6 /64, except behind proxies; 0 is unlimited"),
    ("listeners.connect_rate_max", Count, "maximum CONNECTs per second, 0 is unlimited; more get 0x9F (0x03 before MQTT 5.0)"),
    ("listeners.proxy_protocol", Flag, "require a PROXY protocol header on every connection"),
    ("listeners.proxy_trusted", List(&Network), "networks whose PROXY protocol and X-Forwarded-For headers are trusted"),
    ("listeners.auth", List(&Text), "names of the authenticators of auth.chain that apply, in this order; all if empty"),
    ("listeners.allow_anonymous", ANONYMOUS, "overrides auth.allow_anonymous"),
    ("listeners.mountpoint", Text, "prefix of its clients' topics, with placeholders such as ${username}; ends with /"),
    ("listeners.origins", List(&Text), "origins of the web pages that may connect by WebSocket; any if not set"),
    ("listeners.forwarded_for", Flag, "take a WebSocket client's address from the X-Forwarded-For header of a trusted proxy"),
    ("listeners.client_id", Choice(&["any", "match", "replace"]), "whether the ClientId is free, must equal the client's name, or is replaced by that name"),
    ("listeners.trust_username", Flag, "check no credentials: clients count as anonymous, and permissions apply to their User Names"),
    ("listeners.acl_file", Text, "ACL file for its clients only, asked before authz.acl_file; it sees topics with the mountpoint"),
    ("listeners.client_certificate", Choice(&["none", "optional", "required"]), "overrides tls.client_certificate on a tls:// or wss:// listener"),
    ("listeners.payload_bytes_max", Size, "maximum payload of a PUBLISH or Will; 0 leaves only session.packet_bytes_max"),
    ("listeners.protocol", Choice(&["mqtt", "gbt32960", "jt808", "teltonika"]), "what its clients speak; a URL such as jt808://HOST:PORT or jt808+tls://HOST:PORT sets it"),
    ("listeners.trust_identity", Flag, "believe a terminal's VIN, IMEI or phone number without a certificate of that name"),
    ("listeners.realm", Text, "realm of its terminals; if not set, their authenticator's or the protocol's name"),
    ("listeners.idle_max", Duration, "how long a terminal may be silent; 10m if not set"),
    ("listeners.answer_reports", Flag, "answer the reports of GB/T 32960 once they are stored"),
    ("listeners.register_url", Text, "HTTP service that gives terminals of JT/T 808 their codes"),
    ("tls.cert", Text, "certificate chain of the tls://, wss:// and quic:// listeners"),
    ("tls.key", Text, "private key of tls.cert"),
    ("tls.key_passphrase_file", Text, "file whose first line is the passphrase of tls.key"),
    ("tls.client_ca", Text, "CA certificates that client certificates are verified against; they also complete the chain of tls.cert"),
    ("tls.client_crl", Text, "revocation lists for client certificates; a changed file is read again"),
    ("tls.client_certificate", Choice(&["none", "optional", "required"]), "whether clients must present a certificate"),
    ("tls.certificates", Tables, "further certificates, selected by server name (SNI)"),
    ("tls.certificates.names", List(&Text), "server names; a leading *. matches one label"),
    ("tls.certificates.cert", Text, "certificate chain"),
    ("tls.certificates.key", Text, "private key"),
    ("tls.certificates.key_passphrase_file", Text, "file whose first line is the passphrase of the key"),
    ("auth.allow_anonymous", ANONYMOUS, "which clients may connect without credentials"),
    ("auth.users_file", Text, "password file, written by `verge passwd FILE USER` or by Mosquitto"),
    ("auth.flapping_connects_max", Count, "maximum connections of one client within flapping_window before it is banned; 0 is unlimited"),
    ("auth.flapping_window", Duration, "time within which those connections are counted"),
    ("auth.flapping_ban", Duration, "how long such a client is banned at this node"),
    ("auth.failure_delay_max", Duration, "longest delay of a login after failed ones from its address; 0s turns delays off"),
    ("auth.pinned_roles", List(&Text), "roles whose built-in users a leaf keeps for use behind a cut"),
    ("auth.chain", Tables, "authenticators; each allows, denies or passes to the next"),
    ("authz.acl_file", Text, "ACL file of Verge, Mosquitto or EMQX; asked before authz.sources"),
    ("authz.no_match", PERMISSION, "decision if no rule applies; if not set, deny once any source exists"),
    ("authz.deny_action", Choice(&["ignore", "disconnect"]), "whether a denied PUBLISH or SUBSCRIBE also ends the connection"),
    ("authz.check_retain_source", Flag, "withhold a retained message once the ACL files deny its publisher"),
    ("authz.sources", Tables, "authorisation sources; the first rule that applies decides"),
    ("realms", Tables, "quotas of realms at this node; the first match applies"),
    ("realms.name", Text, "a realm; with a trailing *, each realm that begins so"),
    ("realms.connections_max", Count, "maximum connections; 0 is unlimited"),
    ("realms.sessions_max", Count, "maximum sessions, connected or not; 0 is unlimited"),
    ("realms.queued_bytes_max", Size, "maximum bytes in the queues of its sessions; 0 is unlimited"),
    ("realms.retained_max", Count, "maximum retained messages of its clients; 0 is unlimited"),
    ("realms.publish_rate_max", Count, "maximum messages a second that all its clients publish; 0 is unlimited"),
    ("realms.publish_bytes_rate_max", Size, "maximum bytes a second of their topics, payloads and properties; 0 is unlimited"),
    ("usage.interval", Duration, "interval of $events/usage, and starts the counting; if not set, 60s once a rule selects it"),
    ("revocation.client_crl_urls", List(&Text), "URLs of revocation lists for client certificates"),
    ("revocation.mesh_crl_urls", List(&Text), "URLs of revocation lists for mesh certificates"),
    ("revocation.refresh", Duration, "interval between downloads of each list, and between OCSP requests for one certificate"),
    ("revocation.missing_crl", PERMISSION, "whether a client is accepted while the issuer of its certificate has no list"),
    ("revocation.stale_crl", PERMISSION, "whether an issuer's other certificates are accepted while its lists are out of date"),
    ("revocation.ocsp", Choice(&["off", "soft", "hard"]), "OCSP for client certificates; hard also refuses those whose status is unknown"),
    ("revocation.ocsp_url", Text, "OCSP responder for client certificates, in place of the one that each names"),
    ("revocation.mesh_ocsp_url", Text, "OCSP responder for the certificates of linked nodes"),
    ("settings.issuers", List(&Text), "nodes that may sign settings, grants and configuration; must match on all nodes"),
    ("fleet.join_token_file", Text, "file with the token by which this node enrols at mesh.join"),
    ("fleet.grants", Choice(&["count", "enforce"]), "what happens when a node exceeds its grant"),
    ("fleet.accept_config", Flag, "apply configuration that comes through the mesh"),
    ("fleet.release_keys", List(&Text), "public keys whose signed programs this node takes through the mesh; not set through the mesh"),
    ("fleet.rejoin_timeout", Duration, "time to start and rejoin with a new configuration, after which the node goes back"),
    ("fleet.restarts_max", Count, "roadside units that this issuer lets restart at once"),
    ("fleet.ca_dir", Text, "directory with the ca.pem and ca.key by which this issuer enrols nodes"),
    ("fleet.ca_key_passphrase_file", Text, "file whose first line is the passphrase of ca.key"),
    ("fleet.certificate_lifetime", Duration, "validity of the certificates that it issues"),
    ("fleet.renew_expired_within", Duration, "how long after their expiry it still renews them"),
    ("files.listen", Address, "IP address and port that serve GET /files/SHA256"),
    ("files.tls", Flag, "serve HTTPS, with the certificate and client CAs of [tls]"),
    ("files.listener", Text, "URL of the listener whose authentication, permissions and mountpoint apply; required if listeners differ in those"),
    ("files.connections_max", Count, "maximum connections, of which one address gets half; further ones wait"),
    ("files.cache_bytes_max", Size, "maximum size of cached chunks; it shrinks when the disk fills"),
    ("things.enabled", Flag, "serve shadows and jobs under $aws/things/; set it at every node"),
    ("things.backends", List(&Text), "users that may use the topics of any thing, each with its mountpoint"),
    ("things.backend_roles", List(&Text), "roles that may do so"),
    ("things.trust_client_id", Flag, "a client's thing is its ClientId, which it chooses, and not its verified name"),
    ("things.cache_documents_max", Count, "shadows and job executions that a roadside unit keeps; those in use or unsent stay beyond it"),
    ("session.expiry_max", Duration, "maximum Session Expiry Interval granted, or never"),
    ("session.v3_expiry", Duration, "expiry of a persistent MQTT 3.1.1 session, or never"),
    ("session.park_after", Duration, "how long an offline session stays in memory"),
    ("session.copies", Count, "nodes that store each session: 1, or 2 for a replica in the region; must match on all nodes"),
    ("session.copies_promise", Choice(&["available", "strict"]), "available replicates in the background; strict acknowledges after the replica is written"),
    ("session.receive_maximum", Count, "maximum unacknowledged publishes from a client"),
    ("session.inflight_max", Count, "maximum unacknowledged messages to a client; 64 if it takes over 20 ms to acknowledge"),
    ("session.topic_alias_maximum", Count, "maximum topic aliases from a client"),
    ("session.topic_alias_maximum_out", Count, "maximum topic aliases to a client that accepts them; 0 disables them"),
    ("session.keep_alive_max", Duration, "maximum Keep Alive granted"),
    ("session.keep_alive_set_max", Duration, "maximum Keep Alive that $SETOPTS/ or the API sets on an open connection; 0s disables both"),
    ("session.packet_bytes_max", Size, "maximum packet size from a client"),
    ("session.connect_timeout", Duration, "time a new connection has to send CONNECT"),
    ("session.client_id_bytes_max", Size, "maximum ClientId length; a longer one gets 0x85"),
    ("session.subscriptions_max", Count, "maximum subscriptions per session; more get 0x97"),
    ("session.qos_max", Count, "maximum QoS granted"),
    ("session.retain_available", Flag, "allow retained messages"),
    ("session.wildcard_subscription_available", Flag, "allow + and # in filters"),
    ("session.subscription_identifier_available", Flag, "allow Subscription Identifiers"),
    ("session.shared_subscription_available", Flag, "allow shared subscriptions"),
    ("session.response_information", Text, "response topic prefix, sent to clients that request it"),
    ("session.payload_format_checked", Flag, "validate payloads that are marked as UTF-8"),
    ("session.publish_rate_max", Count, "maximum messages per second from a client; 0 is unlimited"),
    ("session.publish_bytes_rate_max", Size, "maximum bytes per second from a client; 0 is unlimited"),
    ("session.deliver_rate_max", Count, "maximum messages per second to a session; beyond it QoS 0 is dropped and the rest waits; 0 is unlimited"),
    ("session.deliver_bytes_rate_max", Size, "the same for the bytes of their topics, payloads and properties"),
    ("session.subscription_filters", Flag, "read ?KEY=VALUE after a topic filter as a test of user properties"),
    ("session.unsupported_filters", Choice(&["warn", "refuse"]), "what to do with EMQX's $stream/, $s/, $q/ and $file-response/"),
    ("queue.messages_max", Count, "maximum messages queued for a session that is absent or stuck; 0 is unlimited"),
    ("queue.bytes_max", Size, "maximum bytes queued for such a session; 0 is as many as the disk has room for"),
    ("queue.policy", POLICY, "a full queue drops the new message, drops the oldest of the lowest class, or rejects with 0x97"),
    ("queue.age_max", Duration, "maximum age of a queued message since it was accepted, or never"),
    ("queue.output_bytes_high", Size, "unsent bytes per connection at which delivery from its queue pauses"),
    ("queue.publisher_hold_max", Duration, "how long publishers wait for a subscriber that makes no room in a half-full queue; 0s disables backpressure"),
    ("queue.output_bytes_total", Size, "unsent bytes of all connections; the per-connection limit shrinks near it"),
    ("retained.messages_max", Count, "maximum retained topics; more get 0x97"),
    ("retained.bytes_max", Size, "maximum bytes of retained messages; more get 0x97"),
    ("retained.pinned_filters", List(&Text), "filters whose retained values a leaf keeps for use behind a cut"),
    ("shared.strategy", STRATEGY, "how a shared subscription selects a member"),
    ("shared.redeliver", Choice(&["session-end", "connection-lost"]), "when a member's unacknowledged messages go to another member"),
    ("delayed.messages_max", Count, "maximum pending $delayed/SECONDS/TOPIC messages; 0 disables them"),
    ("delayed.bytes_max", Size, "maximum bytes of pending delayed messages"),
    ("sys.interval", Duration, "interval between $SYS updates; 0s disables them"),
    ("events.on", List(&EVENT), "client events to publish"),
    ("events.scope", Choice(&["node", "mesh"]), "where subscribers get this node's client events"),
    ("events.rate_max", Count, "maximum events per second; more are dropped"),
    ("topic_metrics.topics", List(&Text), "topics with their own counters from startup"),
    ("rewrite", Tables, "topic rewrite rules; the first matching filter applies"),
    ("rewrite.action", Choice(&["publish", "subscribe", "all"]), "packets that the rule applies to"),
    ("rewrite.filter", Text, "topics that the rule applies to"),
    ("rewrite.regex", Text, "pattern whose groups the destination can use"),
    ("rewrite.destination", Text, "replacement topic"),
    ("auto_subscribe", Tables, "subscriptions added to every client at CONNECT"),
    ("auto_subscribe.filter", Text, "topic filter, with placeholders such as ${clientid}"),
    ("auto_subscribe.qos", Count, "maximum QoS"),
    ("auto_subscribe.no_local", Flag, "No Local option"),
    ("auto_subscribe.retain_as_published", Flag, "Retain As Published option"),
    ("auto_subscribe.retain_handling", Count, "Retain Handling option: 0, 1 or 2"),
    ("sessions", Tables, "per-client overrides; the first match applies, and topic rules take precedence"),
    ("sessions.clients", Text, "ClientId pattern; * matches any text"),
    ("sessions.users", Text, "user name pattern; * matches any text"),
    ("sessions.promise", PROMISE, "durability level of these clients' publishes"),
    ("sessions.queue_policy", POLICY, "overrides queue.policy for these clients"),
    ("sessions.deliver_rate_max", Count, "overrides session.deliver_rate_max for these clients"),
    ("sessions.deliver_bytes_rate_max", Size, "overrides session.deliver_bytes_rate_max for these clients"),
    ("share_groups", Tables, "per-group strategies for shared subscriptions; the first match applies"),
    ("share_groups.group", Text, "ShareName"),
    ("share_groups.filter", Text, "topic filter of the group; any filter if not set"),
    ("share_groups.strategy", STRATEGY, "overrides shared.strategy"),
    ("handover.lookup", Duration, "timeout for finding the node that owns a session"),
    ("handover.hold", Duration, "how long new messages of a client that moved wait for earlier ones"),
    ("handover.unreachable_wait", Duration, "how long a CONNECT waits for its previous owner; for a silent one only if above 2s"),
    ("handover.unreachable", Choice(&["wait", "new_session", "refuse"]), "after that wait: serve with the known subscriptions, start a new session, or refuse"),
    ("handover.doubt_max", Duration, "how long QoS 2 messages that may have been completed at a silent node wait for it"),
    ("handover.linger", Duration, "minimum time the previous owner accepts late messages"),
    ("handover.imports_max", Count, "maximum concurrent incoming handovers"),
    ("handover.will", Choice(&["suppress", "publish"]), "whether a takeover by another node publishes the old connection's Will"),
    ("steering.enabled", Flag, "redirect clients that opt in to the nearest node"),
    ("steering.margin_m", Count, "metres by which the other node must be nearer"),
    ("steering.dwell", Duration, "how long the other node must stay nearer"),
    ("steering.rest", Duration, "how long a client that returns is not redirected again"),
    ("mesh.listen", Address, "UDP address for links from other nodes; the mesh is off without it or mesh.join"),
    ("mesh.advertise", Address, "address that peers dial to reach this node; defaults to mesh.listen"),
    ("mesh.join", List(&Address), "seed nodes; every address of a host name is dialled"),
    ("mesh.dials_only", Flag, "this node is behind NAT: it dials its peers, and they do not dial it"),
    ("mesh.topology", Choice(&["auto", "full", "leaves"]), "whether units link to all nodes, or only to regional nodes and neighbours; auto is leaves unless the mesh was upgraded; set it at the regional nodes"),
    ("mesh.neighbours_max", Count, "maximum other units to which a leaf links"),
    ("mesh.idle_dead_after", Duration, "time within which the Wills of a dead idle leaf are published; an idle link is probed at this interval less 25 s"),
    ("mesh.dev", Flag, "trust this user's nodes on loopback without certificates; for trials"),
    ("mesh.cert", Text, "mesh certificate of this node"),
    ("mesh.key", Text, "private key of mesh.cert"),
    ("mesh.key_passphrase_file", Text, "file whose first line is the passphrase of mesh.key"),
    ("mesh.ca", Text, "CA certificate of the mesh"),
    ("mesh.crl", Text, "revocation lists for mesh certificates; a changed file is read again"),
    ("mesh.verify_relayed", Flag, "refuse relayed links of earlier releases, which do not prove their identity"),
    ("mesh.wire_max", Count, "highest mesh protocol version to use; nodes negotiate the highest that both know"),
    ("mesh.forget_after", Duration, "time after which an absent node is decommissioned, or never"),
    ("mesh.late_routes_age_max", Duration, "how long messages are kept to backfill subscriptions made during a partition"),
    ("mesh.late_routes_bytes_max", Size, "memory for backfill messages, and a 16th of their disk space at a cut-off node; 0 disables backfill"),
    ("storage.promise", PROMISE, "durability level of acknowledgements: buffered survives a process crash, synced a power loss"),
    ("storage.profile", Choice(&["auto", "flash", "ssd", "server"]), "disk type to tune for; flash limits wear on eMMC and SD cards"),
    ("storage.gather", Duration, "longest wait of telemetry and bulk messages for a shared commit"),
    ("storage.cache_bytes", Size, "read cache size"),
    ("storage.write_buffer_bytes", Size, "write buffer size"),
    ("storage.reserve_bytes", Size, "free disk space below which messages that need storing are refused; 0 disables the check"),
    ("topics", Tables, "per-topic rules; the first match applies"),
    ("topics.filter", Text, "topics that the rule applies to"),
    ("topics.class", Choice(&["safety", "control", "telemetry", "bulk"]), "priority class"),
    ("topics.scope", Scope, "how far messages travel: node, region, mesh or radius:METRES"),
    ("topics.tile", Text, "levels that give a message its place, as in \"geohash:3-9\" or \"quadkey:6-\""),
    ("topics.promise", PROMISE, "overrides the listener's durability level"),
    ("topics.queue_policy", POLICY, "overrides the session's queue policy"),
    ("uplink.select", List(&Text), "topic filters whose messages go to the cloud tier"),
    ("uplink.batch_rows_max", Count, "maximum rows per batch"),
    ("uplink.batch_bytes_max", Size, "maximum bytes per batch, before compression"),
    ("uplink.backlog_bytes_max", Size, "maximum bytes that wait for one sink, webhook or bridge; beyond it the oldest rows are dropped; 0 is unlimited"),
    ("uplink.keep_sent", Duration, "how long rows that were sent to the lake or a sink are kept, for a store that loses them"),
    ("uplink.shared_lake", Flag, "all verge-cloud processes write one lake, so rows wait for no process that is down"),
    ("uplink.linger", Duration, "how long rows wait for a batch to fill"),
    ("lake.dir", Text, "directory or s3://bucket/prefix of the cloud tier's tables"),
    ("lake.commit_interval", Duration, "how long batches are collected for one commit"),
    ("lake.commit_rows_max", Count, "row count that triggers a commit early"),
    ("lake.retention", Duration, "age after which rows are deleted, or never"),
    ("lake.vacuum_after", Duration, "how long a replaced data file stays for readers"),
    ("lake.log_retention", Duration, "how long old Delta log entries stay"),
    ("lake.upkeep_interval", Duration, "interval between checks for compaction, vacuum and log trimming"),
    ("lake.tables", Tables, "tables with a retention of their own"),
    ("lake.tables.name", Text, "name of the table"),
    ("lake.tables.retention", Duration, "age after which its rows are deleted, or never"),
    ("lake.tables.without_sink", Flag, "no sink of this process writes it, and its name is no mistake"),
    ("admin.listen", Address, "address of the admin HTTP API"),
    ("admin.public_listen", Address, "IP address and port that serve only probes, metrics and /api/v1/nearest, without credentials"),
    ("admin.public_tls", Flag, "serve public_listen over TLS, with tls.cert if that is set, or else admin.cert"),
    ("admin.cert", Text, "certificate chain; makes admin.listen use TLS"),
    ("admin.key", Text, "private key of admin.cert"),
    ("admin.hosts", List(&Text), "further Host names that an API on loopback answers to"),
    ("admin.trust_loopback", Flag, "while no key or operator is configured, let every local program use the API, instead of asking for DATA_DIR/admin.secret"),
    ("admin.users_file", Text, "passwords of admin.operators, written by `verge passwd FILE USER`"),
    ("admin.audit_file", Text, "audit log; defaults to audit.log in the data directory"),
    ("admin.peers", List(&Text), "nodes that may use this API over mesh links; if empty, all may read lists, and settings.issuers may kick, trace and query"),
    ("admin.map_tiles", Text, "URL of the dashboard's map tiles, with {z}, {x} and {y}"),
    ("admin.api_keys", Tables, "API keys"),
    ("admin.api_keys.name", Text, "name in the audit log"),
    ("admin.api_keys.role", ADMIN_ROLE, "what the key may do"),
    ("admin.api_keys.secret_file", Text, "file whose first line is the secret, of at least 16 bytes"),
    ("admin.api_keys.secret_env", Text, "environment variable that holds it instead"),
    ("admin.operators", Tables, "operator accounts"),
    ("admin.operators.name", Text, "user in admin.users_file"),
    ("admin.operators.role", ADMIN_ROLE, "what the operator may do"),
    ("log.format", Choice(&["text", "json"]), "log line format"),
    ("log.level", LEVEL, "log level, or per-module directives such as info,verge=debug"),
    ("traces.otlp_url", Text, "OTLP/HTTP collector for the spans of messages with a traceparent"),
    ("traces.ca_file", Text, "CA certificates of the collector, in place of the system's"),
    ("v2x.topics", List(&Text), "filters whose payloads are ETSI messages, routed by their own positions"),
    ("v2x.relevance_default_m", Count, "relevance distance in metres of a DENM that has none"),
    ("v2x.node_range_m", Count, "distance in metres within which a roadside unit gets warnings before any client is there"),
    ("radios", Tables, "roadside radios, which exchange V2X messages with this node over UDP"),
    ("radios.name", Text, "it publishes and subscribes as the client radio:NAME"),
    ("radios.listen", Address, "UDP address that the radio sends to"),
    ("radios.from", List(&Network), "addresses or networks whose datagrams are taken"),
    ("radios.skip_bytes", Size, "size of the radio's header before each message"),
    ("radios.topic", Text, "topic of its messages, with ${type}, ${station} and ${geohash:N}"),
    ("radios.rate_max", Count, "maximum datagrams a second"),
    ("radios.trust_warnings", Flag, "its DENMs raise warnings without a valid signature; for a radio that verifies"),
    ("radios.send", Kind::Sends, "what the radio is sent: tables with filter, to and format"),
    ("warnings.topics", List(&Text), "filters on which a DENM raises a warning; if empty, V2X topics whose first type level is denm"),
    ("warnings.site_topics", List(&Text), "the same for storing MAPEMs, SPATEMs and IVIMs"),
    ("warnings.namespace_levels", Count, "leading topic levels within which an action id is unique; 0 takes them from v2x.topics"),
    ("warnings.stored_max", Count, "maximum stored messages at this node, each counted per started 2 KiB"),
    ("warnings.per_principal_max", Count, "maximum of those in force for one principal"),
    ("warnings.roles", List(&Text), "roles that may change any warning, and have no quota"),
    ("warnings.gateway_roles", List(&Text), "roles that relay other stations' signed messages; each certificate then has its own warnings and quota"),
    ("signatures.verify", List(&Text), "filters whose messages are verified, and published with any verdict"),
    ("signatures.require", List(&Text), "filters whose messages are refused without a valid signature"),
    ("signatures.roots", List(&Text), "certificate files of root authorities"),
    ("signatures.authorities", List(&Text), "certificate files of authorisation authorities, each after its issuer"),
    ("signatures.age_max", Duration, "maximum distance of a message's generation time from the present"),
    ("signatures.repeated_age_max", Duration, "maximum age of a DENM, MAPEM or IVIM"),
    ("signatures.cache_max", Count, "maximum cached certificates of stations"),
    ("signatures.queue_max", Count, "maximum messages that wait for verification"),
    ("signatures.threads", Count, "threads that verify"),
    ("shutdown.deadline", Duration, "maximum time from SIGTERM to exit"),
    ("shutdown.redirect", Choice(&["auto", "steered", "all"]), "which clients get a DISCONNECT or CONNACK at shutdown; the others are just closed; auto is all only with server_reference"),
    ("shutdown.server_reference", Text, "Server Reference sent to clients at shutdown, as \"HOST:PORT\""),
];

/// Keys and whole sections that a reload applies. Only `verge-cloud` reads those of `lake`.
const RELOADED: &[&str] = &[
    "listeners",
    "tls",
    "files.listener",
    "auth.allow_anonymous",
    "auth.chain",
    "auth.flapping_connects_max",
    "auth.flapping_window",
    "auth.flapping_ban",
    "authz",
    "realms",
    "usage.interval",
    "rules",
    "topics",
    "log.level",
    "mesh.topology",
    "queue.messages_max",
    "queue.age_max",
    "queue.policy",
    "queue.output_bytes_high",
    "queue.output_bytes_total",
    "queue.bytes_max",
    "queue.publisher_hold_max",
    "retained.messages_max",
    "retained.bytes_max",
    "session.expiry_max",
    "session.v3_expiry",
    "session.receive_maximum",
    "session.inflight_max",
    "session.topic_alias_maximum",
    "session.topic_alias_maximum_out",
    "session.keep_alive_max",
    "session.packet_bytes_max",
    "session.client_id_bytes_max",
    "session.subscriptions_max",
    "session.publish_rate_max",
    "session.publish_bytes_rate_max",
    "session.deliver_rate_max",
    "session.deliver_bytes_rate_max",
    "session.subscription_filters",
    "session.unsupported_filters",
    "fleet.grants",
    "fleet.rejoin_timeout",
    "fleet.restarts_max",
    "fleet.certificate_lifetime",
    "fleet.renew_expired_within",
    "admin.cert",
    "admin.key",
    "admin.hosts",
    "admin.trust_loopback",
    "admin.users_file",
    "admin.api_keys",
    "admin.operators",
    "mesh.cert",
    "mesh.key",
    "mesh.key_passphrase_file",
    "mesh.ca",
    "mesh.crl",
    "signatures.roots",
    "signatures.authorities",
    "lake.commit_interval",
    "lake.commit_rows_max",
    "lake.retention",
    "lake.vacuum_after",
    "lake.log_retention",
    "lake.upkeep_interval",
    "lake.tables",
];

/// Whether a reload applies a change of `key`. Other keys need a restart.
#[must_use]
pub fn is_reloaded(key: &str) -> bool {
    key != "topics.tile"
        && RELOADED.iter().any(|known| key == *known || field_of(known, key).is_some())
}

/// The kind of a key; `None` if there is no such key.
pub(crate) fn kind(key: &str) -> Option<Kind> {
    KEYS.iter().find(|(name, ..)| *name == key).map(|(_, kind, _)| *kind)
}

/// The full keys of the entries of a list of tables.
pub(crate) fn fields(list: &str) -> Vec<String> {
    let names = KEYS.iter().map(|(name, ..)| name.as_str());
    names.filter(|name| field_of(list, name).is_some()).map(str::to_owned).collect()
}

/// The explanation of a key, followed by its choices if it has any.
pub(crate) fn meaning(key: &str) -> String {
    let Some((_, kind, meaning)) = KEYS.iter().find(|(name, ..)| *name == key) else {
        return String::new();
    };
    if let Choice(choices) | List(&Choice(choices)) = *kind {
        return format!("{meaning} ({})", choices.join(", "));
    }
    meaning.clone()
}

/// Whether an entry of `list` can have this field. The two [`BACKEND_LISTS`] share one type.
pub(crate) fn has_field(list: &str, name: &str) -> bool {
    !BACKEND_LISTS.contains(&list) || backend_keys(list).any(|(known, ..)| *known == name)
}

/// What follows `parent.` in `key`.
pub(crate) fn field_of<'a>(parent: &str, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(parent)?.strip_prefix('.')
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use verge_model::Role;

    use super::*;
    use crate::{Loader, load, tables};

    /// Every key of the configuration types, with its default or sample value.
    fn declared() -> Vec<(String, Value)> {
        let tree = Loader::new().resolve(Role::Rsu).unwrap().tree();
        let mut all = Vec::new();
        for key in load::keys(&tree) {
            if kind(&key) == Some(Tables) {
                let entry = tables::complete(&key, tables::sample(&key)).unwrap();
                let fields = entry.as_object().unwrap().iter().filter(|it| has_field(&key, it.0));
                all.extend(fields.map(|(name, value)| (format!("{key}.{name}"), value.clone())));
            }
            let value = load::at(&tree, &key).unwrap().clone();
            all.push((key, value));
        }
        all
    }

    #[test]
    fn the_table_lists_exactly_the_keys_of_the_configuration() {
        let mut declared: Vec<String> = declared().into_iter().map(|(key, _)| key).collect();
        let mut listed: Vec<&str> = KEYS.iter().map(|(key, ..)| key.as_str()).collect();
        declared.sort();
        listed.sort_unstable();
        assert_eq!(declared, listed);
    }

    #[test]
    fn every_kind_matches_the_type_of_its_key() {
        for (key, value) in declared() {
            // These have no default, because leaving them out differs from 0.
            let optional =
                ["sinks.schema_id", "sessions.deliver_rate_max", "sessions.deliver_bytes_rate_max"];
            let is_number = value.is_u64() || optional.contains(&&*key);
            let fits = match kind(&key).unwrap() {
                Kind::Actions | Kind::Sends => value.is_array(),
                Flag => value.is_boolean(),
                Count => is_number && !key.contains("bytes"),
                Size => is_number && key.contains("bytes"),
                Choice(choices) => value.as_str().is_none_or(|word| choices.contains(&word)),
                List(_) => value.is_array() || value.is_null(),
                Tables => value.is_array(),
                Kind::Map => value.is_object(),
                Duration | Text | Address | Url | Network | Position | Scope => {
                    value.is_string() || value.is_null()
                }
            };
            assert!(fits, "{key} = {value}");
        }
    }

    #[test]
    fn a_reload_applies_listeners_and_certificates() {
        for key in ["listeners", "listeners.url", "tls.key_passphrase_file", "mesh.key"] {
            assert!(is_reloaded(key), "{key}");
        }
        for key in ["mesh.join", "auth.users_file", "session.qos_max"] {
            assert!(!is_reloaded(key), "{key}");
        }
    }
}
