//! Validates constraints that involve several configuration values.

use std::net::SocketAddr;
use std::time::Duration;

use verge_model::Role;
use verge_model::limits::JOIN_NAMES_MAX;
use verge_model::wire::Scheme;
use verge_mqtt_proto::TopicName;
use verge_mqtt_proto::topic::filter::TopicFilter;

use super::error::ConfigError;
use super::sections::{ClientCertificate, Config, CopiesPromise, LakeSection, MeshSection};
use super::text::Span;
use super::{extensions, security};
use crate::memory::CEILING_BYTES_LEAST;

/// Most shards; far beyond any machine this runs on.
const SHARDS_MAX: u16 = 256;

/// Allowed values of `session.packet_bytes_max`: from a plain CONNECT to half a mesh frame.
pub const PACKET_BYTES_MAX_RANGE: std::ops::RangeInclusive<usize> =
    1_024..=verge_mesh::FRAME_BYTES_MAX / 2;

/// Longest hold of publishers: below what their clients take for the loss of a connection.
const PUBLISHER_HOLD_MOST: Duration = Duration::from_secs(10);

/// Least age of a message: below it one would be too old that came by a slow link.
const QUEUE_AGE_LEAST: Duration = Duration::from_secs(1);

/// Longest wait of a write for the next group: every acknowledgement of a stored message waits so.
const GATHER_MOST: Duration = Duration::from_millis(100);

/// Smallest memory for writing: a page for each of the families.
const WRITE_BUFFER_BYTES_LEAST: usize = 64 * 1_024;

/// "The Server MUST allow ClientIDs which are between 1 and 23 UTF-8 encoded bytes in length" [MQTT-3.1.3-5].
const CLIENT_ID_BYTES_LEAST: usize = 23;

impl Config {
    /// Checks what no single value shows.
    ///
    /// # Errors
    /// The first thing that does not go together, with the key to change.
    pub fn checked(self) -> Result<Self, ConfigError> {
        numbers(&self)?;
        listeners(&self)?;
        filters(&self)?;
        lake(&self.lake)?;
        extensions::check(&self)?;
        security::check(&self)?;
        super::fleet::check(&self)?;
        super::files::check(&self)?;
        super::dataflow::check(&self)?;
        mesh(&self.mesh)?;
        super::vehicles::check(&self)?;
        super::radios::check(&self.radios, &self)?;
        super::dataflow::check_options(&self)?;
        super::subscribers::check(&self)?;
        self.usage.check()?;
        super::topology::check(&self)?;
        Ok(self)
    }
}

pub(crate) fn wrong(text: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError::Conflict(text.into()))
}

fn numbers(config: &Config) -> Result<(), ConfigError> {
    let session = &config.session;
    if config.node.shards > SHARDS_MAX {
        return wrong(format!("node.shards = {}: at most {SHARDS_MAX}", config.node.shards));
    }
    if (1..CEILING_BYTES_LEAST).contains(&config.node.memory_bytes_max) {
        return wrong(format!(
            "node.memory_bytes_max = {}: at least {CEILING_BYTES_LEAST}, or 0 for 3/4 of RAM",
            config.node.memory_bytes_max
        ));
    }
    if !(1..=2).contains(&session.copies) {
        return wrong(format!("session.copies = {}: 1 or 2", session.copies));
    }
    if session.copies_promise == CopiesPromise::Strict && session.copies < 2 {
        return wrong("session.copies_promise = \"strict\" requires session.copies = 2");
    }
    if session.copies > 1 && !config.mesh.is_on() {
        return wrong("session.copies = 2 requires a mesh: set mesh.listen or mesh.join");
    }
    if session.client_id_bytes_max < CLIENT_ID_BYTES_LEAST {
        return wrong(format!(
            "session.client_id_bytes_max = {}: at least {CLIENT_ID_BYTES_LEAST}",
            session.client_id_bytes_max
        ));
    }
    if session.qos_max > 2 {
        return wrong(format!("session.qos_max = {}: QoS is 0, 1 or 2", session.qos_max));
    }
    for (key, value) in [
        ("session.receive_maximum", usize::from(session.receive_maximum)),
        ("session.inflight_max", usize::from(session.inflight_max)),
        ("session.subscriptions_max", session.subscriptions_max),
        ("queue.output_bytes_high", config.queue.output_bytes_high),
        ("queue.output_bytes_total", config.queue.output_bytes_total),
        ("retained.messages_max", config.retained.messages_max),
        ("retained.bytes_max", config.retained.bytes_max),
        ("handover.imports_max", config.handover.imports_max),
        ("uplink.batch_rows_max", config.uplink.batch_rows_max),
        ("uplink.batch_bytes_max", config.uplink.batch_bytes_max),
    ] {
        if value == 0 {
            return wrong(format!("{key} = 0: at least 1"));
        }
    }
    let hold = config.queue.publisher_hold_max.0.0;
    if hold > PUBLISHER_HOLD_MOST {
        return wrong(format!(
            "queue.publisher_hold_max = \"{}\": at most {} s",
            config.queue.publisher_hold_max.0,
            PUBLISHER_HOLD_MOST.as_secs()
        ));
    }
    if config.queue.age_max.0.0.is_some_and(|age| age < QUEUE_AGE_LEAST) {
        return wrong(format!(
            "queue.age_max = \"{}\": at least {} s, or never",
            config.queue.age_max.0,
            QUEUE_AGE_LEAST.as_secs()
        ));
    }
    if config.mesh.forget_after.0.0.is_some_and(|after| after.is_zero()) {
        return wrong("mesh.forget_after = \"0s\": set a time longer than any outage, or never");
    }
    let gather = config.storage.gather();
    if gather > GATHER_MOST {
        return wrong(format!(
            "storage.gather = \"{}\": at most {} ms",
            Span(gather),
            GATHER_MOST.as_millis()
        ));
    }
    if config.storage.write_buffer_bytes < WRITE_BUFFER_BYTES_LEAST {
        return wrong(format!(
            "storage.write_buffer_bytes = {}: at least {WRITE_BUFFER_BYTES_LEAST}",
            config.storage.write_buffer_bytes
        ));
    }
    if let Some(text) = &session.response_information
        && TopicName::parse(text).is_err()
    {
        return wrong(format!(
            "session.response_information = {text:?}: not a valid topic name prefix"
        ));
    }
    let packet = session.packet_bytes_max;
    if !PACKET_BYTES_MAX_RANGE.contains(&packet) {
        let (least, most) = PACKET_BYTES_MAX_RANGE.into_inner();
        return wrong(format!("session.packet_bytes_max = {packet}: between {least} and {most}"));
    }
    Ok(())
}

fn listeners(config: &Config) -> Result<(), ConfigError> {
    match config.node.role {
        Role::Cloud => return Ok(()),
        Role::Rsu | Role::Regional => {}
    }
    let tls = &config.tls;
    for listener in &config.listeners {
        let url = &listener.url.0;
        if listener.proxy_protocol && url.scheme == Scheme::Quic {
            return wrong(format!("listener {url}: proxy_protocol requires a TCP listener"));
        }
        if listener.connecting_max == 0 || listener.connections_max == 0 {
            return wrong(format!(
                "listener {url}: connections_max and connecting_max: at least 1"
            ));
        }
    }
    let asks_tls = config.listeners.iter().find(|listener| listener.url.0.scheme.has_tls());
    if let Some(listener) = asks_tls
        && (tls.cert.is_none() || tls.key.is_none())
    {
        return wrong(format!(
            "listener {}: set tls.cert and tls.key (`verge pki issue server` makes them for trials)",
            listener.url.0
        ));
    }
    for entry in &tls.certificates {
        let good = |name: &&String| {
            let name = name.strip_prefix("*.").unwrap_or(name);
            name.contains(|c: char| !c.is_ascii_digit() && c != '.')
                && rustls::pki_types::DnsName::try_from(name).is_ok()
        };
        if let Some(name) = entry.names.iter().find(|name| !good(name)) {
            return wrong(format!(
                "tls.certificates.names = \"{name}\": not a server name: write edge.example or \
                 *.edge.example"
            ));
        }
        if entry.names.is_empty() {
            let cert = entry.cert.display();
            return wrong(format!("tls.certificates.names of {cert}: name at least one server"));
        }
    }
    if tls.client_certificate != ClientCertificate::None && tls.client_ca.is_none() {
        return wrong("tls.client_certificate: set tls.client_ca to the CA of client certificates");
    }
    Ok(())
}

fn filters(config: &Config) -> Result<(), ConfigError> {
    let topics = config.topics.iter().map(|rule| ("topics.filter", &rule.filter));
    let selected = config.uplink.select.iter().map(|filter| ("uplink.select", filter));
    for (key, filter) in topics.chain(selected) {
        if let Err(error) = TopicFilter::parse(filter) {
            return wrong(format!("{key} = \"{filter}\": not a topic filter: {error}"));
        }
    }
    Ok(())
}

fn lake(lake: &LakeSection) -> Result<(), ConfigError> {
    if lake.retention.0.0.is_some_and(|age| age.is_zero()) {
        return wrong("lake.retention = \"0s\" would delete every row: set an age, or never");
    }
    if lake.upkeep_interval.0.0.is_zero() {
        return wrong("lake.upkeep_interval = \"0s\": at least 1ms");
    }
    Ok(())
}

fn mesh(mesh: &MeshSection) -> Result<(), ConfigError> {
    if !mesh.is_on() {
        return Ok(());
    }
    let names = mesh.join.names.len();
    if names > JOIN_NAMES_MAX {
        return wrong(format!("mesh.join: {names} host names, at most {JOIN_NAMES_MAX}"));
    }
    let loopback = |addr: &SocketAddr| addr.ip().is_loopback();
    if mesh.dev {
        let addresses = mesh.listen.addr.iter().chain(&mesh.advertise.addr).chain(&mesh.join.addrs);
        if let Some(addr) = addresses.into_iter().find(|addr| !loopback(addr)) {
            return wrong(format!(
                "mesh.dev = true is for loopback only, and {addr} is not: use a certificate of \
                 your mesh (`verge pki init`, `verge pki issue node`)"
            ));
        }
        return Ok(());
    }
    for (key, path) in [("mesh.cert", &mesh.cert), ("mesh.key", &mesh.key), ("mesh.ca", &mesh.ca)] {
        if path.is_none() {
            return wrong(format!(
                "the mesh needs {key}: make certificates with `verge pki init` and `verge pki \
                 issue node NAME`, or try nodes on loopback with --set mesh.dev=true"
            ));
        }
    }
    let is_advertised = mesh.advertise.addr.is_some() || mesh.advertise.name.is_some();
    match mesh.listen.addr {
        Some(listen) if listen.ip().is_unspecified() && !is_advertised && !mesh.dials_only => {
            wrong(format!(
                "mesh.listen = {listen} does not tell peers where to reach this node: set \
                 mesh.advertise, or mesh.dials_only = true behind a NAT"
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Loader;

    fn complaint(settings: &[&str]) -> String {
        let mut loader = Loader::new();
        for setting in settings {
            loader.set(setting).unwrap();
        }
        let loaded = loader.resolve(Role::Rsu).unwrap();
        loaded.checked().map_or_else(|error| error.to_string(), |_| String::new())
    }

    #[test]
    fn complaints_about_lists_name_the_entry() {
        let said = |key: &str, item: serde_json::Value| {
            let mut loader = Loader::new();
            loader.flag("test", key, vec![item]);
            let loaded = loader.resolve(Role::Rsu);
            let checked = loaded.and_then(crate::Config::checked).map(drop);
            checked.map_or_else(|error| error.to_string(), |()| String::new())
        };
        let cert = |names: &[&str]| json!({"names": names, "cert": "a.pem", "key": "a.key"});
        let listener =
            |url: &str, key: &str, value: serde_json::Value| json!({"url": url, key: value});
        let (tcp, quic) = ("tcp://127.0.0.1:1", "quic://127.0.0.1:1");
        for (key, item, wanted) in [
            ("tls.certificates", cert(&["edge.example", "*.edge.example"]), ""),
            ("tls.certificates", cert(&[]), "tls.certificates.names of a.pem: name at least one"),
            ("tls.certificates", cert(&["192.0.2.1"]), "\"192.0.2.1\": not a server name"),
            ("tls.certificates", json!({"names": []}), "tls.certificates[0]"),
            (
                "tls.certificates",
                json!({"name": "a"}),
                "nearest known key is 'tls.certificates.names'",
            ),
            ("listeners", listener(tcp, "proxy_trusted", json!(["10.0.0.0/8"])), ""),
            ("listeners", listener(tcp, "proxy_trusted", json!(["ten"])), "'ten' is not a network"),
            ("listeners", listener(tcp, "connecting_max", json!(0)), "connecting_max: at least 1"),
            ("listeners", listener(tcp, "connect_rate_max", json!(100)), ""),
            ("listeners", listener(tcp, "connect_rate_max", json!(-1)), "listeners[0]"),
            ("listeners", listener(tcp, "connect_rate_max", json!("fast")), "listeners[0]"),
            ("listeners", listener(tcp, "connecting_per_address_max", json!(0)), ""),
            ("listeners", listener(tcp, "connecting_per_address_max", json!(-1)), "listeners[0]"),
            ("listeners", listener(tcp, "proxy_protocol", json!("maybe")), "listeners[0]"),
            (
                "listeners",
                listener(quic, "proxy_protocol", json!(true)),
                "proxy_protocol requires a TCP listener",
            ),
        ] {
            let said = said(key, item);
            assert!(said.contains(wanted) && said.is_empty() == wanted.is_empty(), "{said}");
            assert!(!said.contains('\n'), "{said}");
        }
    }

    #[test]
    fn each_complaint_names_the_key_to_change() {
        let transcript: &[(&[&str], &str)] = &[
            (&[], ""),
            (&["listeners=tls://127.0.0.1:8883"], "set tls.cert and tls.key"),
            (
                &["listeners=quic://127.0.0.1:14567"],
                "listener quic://127.0.0.1:14567: set tls.cert",
            ),
            (&["tls.client_certificate=required"], "set tls.client_ca"),
            (&["uplink.select=a/#/b"], "uplink.select = \"a/#/b\": not a topic filter"),
            (&["session.qos_max=3"], "session.qos_max = 3"),
            (&["session.response_information=a/#"], "session.response_information = \"a/#\": not"),
            (&["retained.messages_max=0"], "retained.messages_max = 0: at least 1"),
            (&["mesh.forget_after=0s"], "longer than any outage, or never"),
            (&["queue.age_max=0s"], "queue.age_max = \"0s\": at least 1 s, or never"),
            (&["queue.publisher_hold_max=0s"], ""),
            (&["queue.publisher_hold_max=11s"], "queue.publisher_hold_max = \"11s\": at most 10 s"),
            (&["lake.retention=0s"], "lake.retention = \"0s\" would delete every row"),
            (&["lake.upkeep_interval=0s"], "lake.upkeep_interval = \"0s\": at least 1ms"),
            (&["lake.retention=30d", "lake.vacuum_after=0s", "handover.will=publish"], ""),
            (&["storage.gather=100ms"], ""),
            (&["storage.gather=2s"], "storage.gather = \"2s\": at most 100 ms"),
            (&["storage.write_buffer_bytes=1"], "storage.write_buffer_bytes = 1: at least"),
            (&["session.client_id_bytes_max=22"], "session.client_id_bytes_max = 22: at least 23"),
            (&["session.subscriptions_max=0"], "session.subscriptions_max = 0: at least 1"),
            (&["retained.messages_max=0"], "retained.messages_max = 0: at least 1"),
            (&["retained.bytes_max=0"], "retained.bytes_max = 0: at least 1"),
            (&["session.packet_bytes_max=10"], "session.packet_bytes_max = 10: between"),
            (&["mesh.listen=127.0.0.1:0"], "mesh.dev=true"),
            (&["mesh.listen=127.0.0.1:0", "mesh.dev=true"], ""),
            (&["mesh.wire_max=1", "mesh.verify_relayed=false"], ""),
            (&["mesh.listen=192.0.2.1:7883", "mesh.dev=true"], "192.0.2.1:7883 is not"),
            (&["mesh.join=192.0.2.1:7883", "mesh.dev=true"], "192.0.2.1:7883 is not"),
            (
                &["mesh.listen=0.0.0.0:7883", "mesh.cert=a", "mesh.key=b", "mesh.ca=c"],
                "set mesh.advertise",
            ),
            (
                &[
                    "mesh.listen=0.0.0.0:1",
                    "mesh.advertise=n:1",
                    "mesh.cert=a",
                    "mesh.key=b",
                    "mesh.ca=c",
                ],
                "",
            ),
            (&["mesh.join=seed:7883"], "the mesh needs mesh.cert"),
        ];
        for (settings, wanted) in transcript {
            let said = complaint(settings);
            assert!(
                said.contains(wanted) && said.is_empty() == wanted.is_empty(),
                "{settings:?}: {said}"
            );
            assert!(!said.contains('\n'));
        }
    }
}
