//! Loads lists of tables, such as `[[listeners]]`. An error names the entry and its key.

use serde_json::{Map, Value, json};

use super::error::{ConfigError, Source};
use super::load::{display, unknown};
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
        // A piece of a list that is not TOML may hold a secret.
        let is_piece = entry.as_str().is_some_and(|text| text.contains('='));
        let shown = if is_piece { json!("…") } else { entry };
        return Err(refused(
            "",
            &shown,
            format!("expected a table: write [[{list}]] before each entry"),
        ));
    };
    let mut fields = Map::new();
    for (name, written) in written {
        let key = format!("{list}.{name}");
        let Some(kind) = keys::kind(&key) else {
            return Err(unknown(
                place.clone(),
                key,
                keys::fields(list).map(|known| known.name.clone()).collect(),
            ));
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
    let required = keys::fields(list).filter(|key| key.is_required).map(keys::Key::short_name);
    if let Some(name) = required.filter(|name| !fields.contains_key(*name)).min() {
        return Err(refused("", &entry, format!("missing key '{name}'")));
    }
    Ok(Value::Object(fields))
}

/// The least entry that the type of `list` accepts. Only those of other crates lack some defaults.
pub(crate) fn sample(list: &str) -> Value {
    match list {
        "rules" => json!({"id": "a", "sql": ""}),
        "realms" => json!({"name": "a"}),
        _ => json!({}),
    }
}

/// An entry of `list` with its defaults filled in, if its type accepts it.
pub(crate) fn complete(list: &str, entry: Value) -> Result<Value, serde_json::Error> {
    keys::find(list).and_then(|key| key.complete).expect("it is a list of tables")(entry)
}
