//! Validates rules and what they send to. A key that would be ignored is an error.

use std::collections::BTreeSet;

use verge_client::Address;
use verge_mqtt_proto::TopicFilter;
use verge_rules::Template;
use verge_rules::action::{Publisher, check_name};
use verge_rules::rule::DESTINATIONS_MAX;

use super::{BridgeSection, SinkKind, SinkSection, SourceSection, WebhookSection};
use crate::catalog::Catalog;
use crate::check::wrong;
use crate::{Config, ConfigError};

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    each("webhooks", &config.webhooks, |it| &it.name, webhook)?;
    each("bridges", &config.bridges, |it| &it.name, bridge)?;
    each("sinks", &config.sinks, |it| &it.name, sink)?;
    each("sources", &config.sources, |it| &it.name, |it| source(it, config))?;
    each("validations", &config.validations, |it| &it.name, |_| Ok(()))?;
    let urls =
        [("traces.otlp_", &config.traces.otlp_url), ("admin.map_tiles: ", &config.admin.map_tiles)];
    for (key, text) in urls {
        let checked = text.iter().try_for_each(|text| endpoint(text));
        checked.or_else(|cause| wrong(format!("{key}{cause}")))?;
    }
    Catalog::load(config).and_then(|catalog| catalog.check(&config.rules)).or_else(wrong)
}

fn each<T>(
    list: &str,
    entries: &[T],
    name: fn(&T) -> &String,
    check: impl Fn(&T) -> Result<(), String>,
) -> Result<(), ConfigError> {
    if entries.len() > DESTINATIONS_MAX {
        return wrong(format!("{list}: at most {DESTINATIONS_MAX} entries"));
    }
    let mut names = BTreeSet::new();
    for (index, entry) in entries.iter().enumerate() {
        let is_new = names.insert(name(entry));
        let named =
            if is_new { check_name(name(entry)) } else { Err("another entry has it".into()) };
        let checked = named.map_err(|cause| format!("name: {cause}")).and_then(|()| check(entry));
        checked.or_else(|cause| wrong(format!("{list}[{index}].{cause}")))?;
    }
    Ok(())
}

fn templates<'a>(key: &str, texts: impl IntoIterator<Item = &'a String>) -> Result<(), String> {
    let parse =
        |text: &String| Template::parse(text).map(drop).map_err(|it| format!("{key}: {it}"));
    texts.into_iter().try_for_each(parse)
}

fn url(text: &str, schemes: &'static [&'static str]) -> Result<(), String> {
    verge_connect::url::check(text, schemes).map_err(|cause| format!("url: {cause}"))
}

/// The query of such a URL may hold a secret.
fn endpoint(text: &str) -> Result<(), String> {
    verge_connect::url::check_endpoint(text, &["http", "https"])
        .map_err(|cause| format!("url: {cause}"))
}

fn webhook(section: &WebhookSection) -> Result<(), String> {
    endpoint(&section.url)?;
    templates("url", [&section.url])?;
    templates("body", [&section.body])?;
    templates("order_key", [&section.order_key])?;
    if !(1..=64).contains(&section.parallel) {
        return Err("parallel: expected 1 to 64".to_owned());
    }
    if let Some(name) =
        section.headers.keys().find(|it| it.parse::<ureq::http::HeaderName>().is_err())
    {
        return Err(format!("headers: {name:?} is not a header name"));
    }
    templates("headers", section.headers.values())
}

fn bridge(section: &BridgeSection) -> Result<(), String> {
    section.url.parse::<Address>().map_err(|cause| format!("url: {cause}"))?;
    if section.cert.is_some() != section.key.is_some() {
        return Err("cert: give cert and key together".to_owned());
    }
    for filter in &section.subscribe {
        TopicFilter::parse(filter).map_err(|cause| format!("subscribe: {filter:?}: {cause}"))?;
    }
    for it in &section.remap {
        TopicFilter::parse(&it.filter)
            .map_err(|cause| format!("remap: {:?}: {cause}", it.filter))?;
    }
    if section
        .client_id
        .as_ref()
        .is_some_and(|it| it.is_empty() || it.replace("${node}", "").contains("${"))
    {
        return Err("client_id: expected a text whose only placeholder is ${node}".to_owned());
    }
    Publisher::compile_for_bridge(&section.outgoing())?;
    Publisher::compile_for_bridge(&section.incoming())
        .map(drop)
        .map_err(|cause| format!("local_{cause}"))
}

/// Whether a key of `[[sinks]]` means anything for a type.
pub(crate) fn applies(kind: &str, key: &str) -> bool {
    let types: &[&str] = match key {
        "brokers" | "key" | "value" | "headers" | "options" => &["kafka"],
        "schema_id" | "message_indexes" | "record_time" => &["kafka"],
        "columns" => return kind != "kafka",
        "url" | "secret_file" | "secret_env" | "ca_file" if kind == "delta" => return false,
        "url" => return kind != "kafka",
        "types" => &["delta"],
        "username" => &["kafka", "clickhouse", "influxdb"],
        "topic" => &["kafka", "redis"],
        "table" => return !["kafka", "redis"].contains(&kind),
        "sql" | "upsert" => &["postgres", "mysql"],
        "tags" => &["influxdb"],
        _ => return true,
    };
    types.contains(&kind)
}

fn sink(section: &SinkSection) -> Result<(), String> {
    let kind = section.kind.as_str();
    let tree = |section| serde_json::to_value(section).unwrap_or_default();
    let (given, defaults) = (tree(section), tree(&SinkSection::default()));
    for (key, value) in given.as_object().into_iter().flatten() {
        if !applies(kind, key) && *value != defaults[key] {
            return Err(format!("{key}: does not apply to type \"{kind}\""));
        }
    }
    let (schemes, required): (&[&str], &[&str]) = match section.kind {
        SinkKind::Kafka => (&[], &["brokers", "topic"]),
        SinkKind::Postgres => (&["postgres", "postgresql"], &["url", "table"]),
        SinkKind::Mysql => (&["mysql"], &["url", "table"]),
        SinkKind::Clickhouse | SinkKind::Influxdb => (&["http", "https"], &["url", "table"]),
        SinkKind::Mongodb => (&["mongodb"], &["url", "table"]),
        SinkKind::Delta => (&[], &["table"]),
        SinkKind::Redis => (&["redis", "rediss"], &["url", "topic"]),
    };
    let has_sql = section.sql.is_some();
    if has_sql && (section.table.is_some() || !section.columns.is_empty()) {
        return Err("sql: give either sql, or table and columns".to_owned());
    }
    let is_missing =
        |key: &&&str| given[**key] == defaults[**key] && !(has_sql && **key == "table");
    if let Some(key) = required.iter().find(is_missing) {
        return Err(format!("{key}: type \"{kind}\" needs it"));
    }
    if section.batch_rows_max == 0 || section.timeout.0.0.is_zero() {
        return Err("timeout: it and batch_rows_max must be above 0".to_owned());
    }
    let is_plain = |url: String| url.starts_with("http:") || url.starts_with("redis:");
    if section.ca_file.is_some()
        && section.url.as_ref().map(|it| it.to_lowercase()).is_some_and(is_plain)
    {
        return Err("ca_file: the URL does not use TLS: write https:// or rediss://".to_owned());
    }
    section.url.iter().try_for_each(|text| url(text, schemes))?;
    templates("topic", &section.topic)?;
    templates("key", &section.key)?;
    templates("value", [&section.value])?;
    templates("headers", section.headers.values())?;
    templates("columns", section.columns.values())?;
    if let Some(sql) = &section.sql {
        verge_connect::sql::with_parameters(sql, |_| "?".to_owned())
            .map_err(|it| format!("sql: {it}"))?;
    }
    templates("sql", &section.sql)
}

fn source(section: &SourceSection, config: &Config) -> Result<(), String> {
    if section.brokers.is_empty() || section.topics.is_empty() {
        return Err("brokers: it and topics need at least one entry".to_owned());
    }
    let has_bridge = config.bridges.iter().any(|bridge| bridge.name == section.bridge);
    has_bridge
        .then_some(())
        .ok_or_else(|| format!("bridge: no bridge is named {:?}", section.bridge))
}
