//! Loads lists of tables, such as `[[listeners]]`. An error names the entry and its key.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use verge_rules::RuleSpec;

use super::dataflow::{
    BridgeSection, SchemaSection, SinkSection, SourceSection, ValidationSection, WebhookSection,
};
use super::error::{ConfigError, Source};
use super::load::{display, unknown};
use super::sections::{
    AutoSubscribeSection, CertificateSection, ListenerSection, RewriteSection, SessionRuleSection,
    ShareGroupSection, TopicSection,
};
use super::security::{ApiKeySection, BackendSection, OperatorSection};
use super::{keys, terminals, typed};

/// The entries of `list` in the form that their type reads.
pub(crate) fn checked(place: &Source, list: &str, value: Value) -> Result<Value, ConfigError> {
    let entries = typed::as_list(value).into_iter().enumerate();
    entries.map(|(index, entry)| checked_entry(place, list, index, entry)).collect()
}

fn checked_entry(
    place: &Source,
    list: &str,
    index: usize,
    entry: Value,
) -> Result<Value, ConfigError> {
    let refused = |field: &str, value: &Value, detail: String| ConfigError::Value {
        place: place.clone(),
        key: format!("{list}[{index}]{field}"),
        value: display(field, value),
        detail,
    };
    // A listener may be written as its URL alone.
    let is_url = list == "listeners" && entry.is_string();
    let mut entry = if is_url { json!({ "url": entry }) } else { entry };
    if let Some(listener) = entry.as_object_mut().filter(|_| list == "listeners") {
        terminals::split_scheme(listener);
    }
    let Some(written) = entry.as_object() else {
        return complete(list, entry.clone()).map_err(|_| {
            // A piece of a list that is not TOML may hold a secret.
            let is_piece = entry.as_str().is_some_and(|text| text.contains('='));
            let shown = if is_piece { json!("…") } else { entry };
            refused("", &shown, format!("expected a table: write [[{list}]] before each entry"))
        });
    };
    let mut fields = Map::new();
    for (name, written) in written {
        let key = format!("{list}.{name}");
        let Some(kind) = keys::kind(&key) else {
            return Err(unknown(place.clone(), key, keys::fields(list)));
        };
        // In an entry that is otherwise valid, an error can only come from this field.
        let alone = |value: Value| {
            let mut probe = sample(list);
            probe[name.as_str()] = value;
            complete(list, probe)
        };
        let value = typed::normalise(&key, kind, written.clone());
        if let Err(error) = alone(value.clone()) {
            let detail = typed::complaint(kind, &value, &error, |other| alone(other).is_ok());
            return Err(refused(&format!(".{name}"), written, detail));
        }
        fields.insert(name.clone(), value);
    }
    let required = sample(list);
    let mut required = required.as_object().into_iter().flat_map(Map::keys);
    if let Some(name) = required.find(|name| !fields.contains_key(name.as_str())) {
        return Err(refused("", &entry, format!("missing key '{name}'")));
    }
    Ok(Value::Object(fields))
}

/// A valid entry of `list` with only the keys that have no default.
pub(crate) fn sample(list: &str) -> Value {
    match list {
        "listeners" => json!({"url": "tcp://127.0.0.1:1883"}),
        "tls.certificates" => json!({"names": [], "cert": "", "key": ""}),
        "topics" => json!({"filter": "#"}),
        "share_groups" => json!({"group": "g", "strategy": "local-first"}),
        "rewrite" => json!({"action": "all", "filter": "#", "regex": "", "destination": ""}),
        "auto_subscribe" => json!({"filter": "#"}),
        "auth.chain" | "authz.sources" => json!({"type": "builtin"}),
        "admin.api_keys" | "admin.operators" => json!({"name": "a", "role": "viewer"}),
        "rules" => json!({"id": "a", "sql": ""}),
        "schemas" | "realms" | "radios" => json!({"name": "a"}),
        "validations" => json!({"name": "a", "filter": "#", "schema": ""}),
        "webhooks" | "bridges" => json!({"name": "a", "url": ""}),
        "sinks" => json!({"name": "a", "type": "kafka"}),
        "sources" => json!({"name": "a", "brokers": [], "topics": [], "bridge": ""}),
        "lake.tables" => json!({"name": "messages", "retention": "never"}),
        _ => json!({}),
    }
}

/// An entry of `list` with its defaults filled in, if its type accepts it.
pub(crate) fn complete(list: &str, entry: Value) -> Result<Value, serde_json::Error> {
    match list {
        "listeners" => through::<ListenerSection>(entry),
        "tls.certificates" => through::<CertificateSection>(entry),
        "share_groups" => through::<ShareGroupSection>(entry),
        "sessions" => through::<SessionRuleSection>(entry),
        "rewrite" => through::<RewriteSection>(entry),
        "auto_subscribe" => through::<AutoSubscribeSection>(entry),
        "auth.chain" | "authz.sources" => through::<BackendSection>(entry),
        "admin.api_keys" => through::<ApiKeySection>(entry),
        "admin.operators" => through::<OperatorSection>(entry),
        "realms" => through::<verge_broker_types::options::RealmQuota>(entry),
        "radios" => through::<super::radios::RadioSection>(entry),
        "rules" => through::<RuleSpec>(entry),
        "schemas" => through::<SchemaSection>(entry),
        "validations" => through::<ValidationSection>(entry),
        "webhooks" => through::<WebhookSection>(entry),
        "bridges" => through::<BridgeSection>(entry),
        "sinks" => through::<SinkSection>(entry),
        "sources" => through::<SourceSection>(entry),
        "lake.tables" => through::<crate::dataflow::TableSection>(entry),
        _ => through::<TopicSection>(entry),
    }
}

fn through<T: DeserializeOwned + Serialize>(entry: Value) -> Result<Value, serde_json::Error> {
    serde_json::to_value(serde_json::from_value::<T>(entry)?)
}
