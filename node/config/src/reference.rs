//! Generates the key reference of `docs/reference/configuration.md`, and checks that it is current.

use std::fmt::Write;
use std::path::Path;

use serde_json::Value;
use verge_model::Role;

use super::keys::{self, KEYS, Kind};
use super::{load, profile, tables};

const BEGIN: &str = "<!-- keys:begin -->";
const END: &str = "<!-- keys:end -->";

/// The units in which default sizes are shown, largest first.
const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

#[test]
fn the_manual_lists_every_key_as_the_code_defines_it() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page has the first marker");
    let (_, after) = rest.split_once(END).expect("the page has the second marker");
    let wanted = format!("{before}{BEGIN}\n{}\n{END}{after}", reference());
    if std::env::var("VERGE_DOCS_UPDATE").is_ok_and(|value| value == "1") {
        std::fs::write(&path, wanted).unwrap();
        return;
    }
    assert!(page == wanted, "configuration.md is stale: rerun with VERGE_DOCS_UPDATE=1");
}

/// One Markdown table per section and per list of tables.
fn reference() -> String {
    let roles = [Role::Rsu, Role::Regional, Role::Cloud];
    let trees = roles.map(|role| profile::defaults(role, "host".parse().unwrap()).tree());
    let by_role = |key: &str, kind: Kind| {
        let shown = trees.each_ref().map(|tree| show(kind, load::at(tree, key).unwrap()));
        match &shown {
            [rsu, regional, cloud] if rsu == regional && rsu == cloud => rsu.clone(),
            [rsu, regional, cloud] => {
                format!("rsu: {rsu}<br>regional: {regional}<br>cloud: {cloud}")
            }
        }
    };
    let header = "| Key | Default | Reload | Meaning |\n|---|---|---|---|";
    let (mut out, mut open) = (String::new(), "");
    for declared in KEYS.iter() {
        let (key, kind, meaning) = (declared.name.as_str(), declared.kind, declared.explanation());
        if kind == Kind::Tables {
            open = key;
            let _ = writeln!(out, "\n### `[[{key}]]`\n\nA list of {meaning}.");
            let _ = writeln!(out, "Default: {}.\n\n{header}", by_role(key, kind));
            continue;
        }
        let (parent, name) = key.rsplit_once('.').unwrap();
        if parent != open {
            open = parent;
            let _ = writeln!(out, "\n### `[{parent}]`\n\n{header}");
        }
        let default = match key {
            "node.id" => "the host name".to_owned(),
            _ if keys::kind(parent).is_none() => by_role(key, kind),
            _ if declared.is_required => "required".to_owned(),
            _ => show(kind, &tables::complete(parent, tables::sample(parent)).unwrap()[name]),
        };
        let reload = if declared.is_reloaded { "yes" } else { "no" };
        let meaning = meaning.replace('*', "\\*").replace('$', "\\$");
        let _ = writeln!(out, "| `{name}` | {default} | {reload} | {meaning} |");
    }
    out
}

/// A default as it would be written in a file.
fn show(kind: Kind, value: &Value) -> String {
    if value.is_null() {
        return "not set".to_owned();
    }
    if kind == Kind::Tables {
        let url = value[0]["url"].as_str();
        return url.map_or_else(|| "none".to_owned(), |url| format!("`{url}`"));
    }
    let bytes = value.as_u64().filter(|bytes| kind == Kind::Size && *bytes > 0);
    let with_unit = bytes.and_then(|bytes| {
        let (unit, size) = UNITS.into_iter().find(|(_, size)| bytes.is_multiple_of(*size))?;
        Some(format!("`\"{}{unit}\"`", bytes / size))
    });
    with_unit.unwrap_or_else(|| format!("`{value}`"))
}
