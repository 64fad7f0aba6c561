//! `verge ctl nodes`, `handovers` and `sessions CLIENT` as text.

use std::fmt::Write;

use serde_json::{Map, Value, json};

use super::ctl::{Columns, cell, table};

/// Columns of `verge ctl nodes`.
pub(super) const NODES: Columns = &[
    ("NODE", "node_id"),
    ("ROLE", "role"),
    ("REGION", "region"),
    ("STATE", "state"),
    ("SINCE", "since"),
    ("INCARNATION", "incarnation"),
    ("POSITION", "position"),
    ("MESH", "mesh_addr"),
    ("FAST", "fast"),
    ("BULK", "bulk"),
    ("LOST", "lost"),
    ("WAITING", "waiting"),
    ("LAG", "lag"),
    ("CUSTODY", "custody"),
    ("LISTENERS", "listeners"),
];

/// Columns of `verge ctl handovers`.
pub(super) const HANDOVERS: Columns = &[
    ("CLIENT", "client"),
    ("FROM", "from"),
    ("TO", "to"),
    ("STATE", "state"),
    ("BEGAN", "began_at"),
    ("AGE MS", "age_ms"),
    ("SERVED MS", "served_after_ms"),
    ("IMPORTED MS", "imported_after_ms"),
    ("ENTRIES", "entries"),
    ("EPOCH", "epoch"),
];

const HOMES: Columns = &[("REGISTRY REPLICA", "node"), ("STATE", "state")];
const FRAGMENTS: Columns = &[("SEGMENT AT", "node"), ("EPOCH", "epoch")];
const HERE: Columns = &[
    ("HERE", "state"),
    ("EPOCH", "epoch"),
    ("SUBSCRIPTIONS", "subscriptions"),
    ("QUEUED", "queued"),
    ("INFLIGHT", "inflight"),
    ("SEGMENTS", "open_fragments"),
];

/// Nodes, with links, lag and custody in a few words each.
pub(super) fn nodes(members: &[Value]) -> String {
    let rows: Vec<Value> = members.iter().map(node).collect();
    table(NODES, &rows)
}

fn node(member: &Value) -> Value {
    let mut row = member.as_object().cloned().unwrap_or_else(Map::new);
    let is_self = member["is_self"] == true;
    let links = member["links"].as_array().map(Vec::as_slice).unwrap_or_default();
    for kind in ["fast", "bulk"] {
        let link = links.iter().find(|link| link["kind"] == kind);
        let text = match link.and_then(|link| link["rtt_ms"].as_f64()) {
            Some(rtt) => format!("{rtt:.1}ms"),
            None if is_self => "-".to_owned(),
            None => member["via"][kind].as_str().map_or("down".into(), |via| format!("via {via}")),
        };
        row.insert(kind.to_owned(), text.into());
    }
    if let (Some(lat), Some(lon)) =
        (member["position"]["lat"].as_f64(), member["position"]["lon"].as_f64())
    {
        row.insert("position".to_owned(), format!("{lat},{lon}").into());
    }
    let serves = match ["draining", "full"].into_iter().find(|field| member[*field] == true) {
        Some(word) if is_self || member["state"] == "alive" => word.to_owned(),
        _ if is_self => "alive".to_owned(),
        _ => cell(&member["state"]),
    };
    let own = if is_self { ", this node" } else { "" };
    row.insert("state".to_owned(), format!("{serves}{own}").into());
    if is_self {
        for field in ["lost", "waiting", "lag", "custody"] {
            row.insert(field.to_owned(), Value::Null);
        }
        return row.into();
    }
    let sum = |field: &str| links.iter().filter_map(|link| link[field].as_u64()).sum::<u64>();
    let (sent, lost) = (sum("sent_packets"), sum("lost_packets"));
    let share = if sent == 0 { 0.0 } else { lost as f64 * 100.0 / sent as f64 };
    row.insert("lost".to_owned(), format!("{share:.1}%").into());
    row.insert("waiting".to_owned(), bytes(sum("queued_bytes")).into());
    let lag = &member["lag"];
    let routes = lag["route_operations"].as_u64();
    let entries = lag["registry_entries"].as_u64().unwrap_or_default();
    row.insert(
        "lag".to_owned(),
        match (routes, entries) {
            (None, 0) => Value::Null,
            (Some(0), 0) => "0".into(),
            (routes, entries) => {
                let routes = routes.map_or_else(|| "-".to_owned(), |routes| routes.to_string());
                format!("{routes} routes {entries} entries").into()
            }
        },
    );
    let kept = member["custody"].as_array().map(Vec::as_slice).unwrap_or_default();
    let kept: Vec<String> = kept.iter().map(custody).collect();
    let text = if kept.is_empty() { "0".to_owned() } else { kept.join(" ") };
    row.insert("custody".to_owned(), text.into());
    row.into()
}

fn custody(kept: &Value) -> String {
    let number = |field: &str| kept[field].as_u64().unwrap_or_default();
    let size = bytes(number("bytes"));
    format!(
        "{}:{}/{size}/{}s",
        cell(&kept["class"]),
        number("messages"),
        number("oldest_ms") / 1_000
    )
}

/// A size in a few characters.
pub(super) fn bytes(count: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.into_iter().find(|(size, _)| count >= *size);
    unit.map_or_else(
        || format!("{count}B"),
        |(size, name)| format!("{:.1}{name}", count as f64 / size as f64),
    )
}

/// One session, wherever it is.
pub(super) fn session(answer: &Value) -> String {
    let owner = &answer["owner"];
    let mut lines = vec![("client", cell(&answer["client"]))];
    if owner.is_object() {
        lines.push(("owner", cell(&owner["node"])));
        lines.push(("state", cell(&owner["state"])));
        lines.push(("epoch", cell(&owner["epoch"])));
        lines.push(("admin", cell(&owner["admin"])));
    } else {
        lines.push(("owner", "unknown to the registry".to_owned()));
    }
    lines.push(("subscriptions", cell(&answer["subscriptions"])));
    let copy = &answer["copy"];
    if copy.is_object() {
        let how = if copy["whole"] == json!(true) { "" } else { ", syncing" };
        let (node, state, behind) =
            (cell(&copy["node"]), cell(&copy["state"]), cell(&copy["behind"]));
        lines.push(("replica", format!("{node}, {state}, {behind} changes behind{how}")));
    }
    if answer["complete"] == json!(false) {
        lines.push(("registry", "not all replicas responded".to_owned()));
    }
    let mut out = String::new();
    for (name, text) in lines {
        let _ = writeln!(out, "{name:13}  {text}");
    }
    for (columns, list) in
        [(HOMES, &answer["homes"]), (FRAGMENTS, &answer["fragments"]), (HERE, &answer["here"])]
    {
        if let Some(entries) = list.as_array().filter(|entries| !entries.is_empty()) {
            let _ = write!(out, "\n{}", table(columns, entries));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_a_line() {
        let members = [
            json!({"node_id": "a", "is_self": true, "role": "rsu", "links": [], "custody": []}),
            json!({
                "node_id": "b", "role": "rsu", "state": "suspect", "position": {"lat": 48.1, "lon": 11.5},
                "links": [{"kind": "fast", "rtt_ms": 1.25, "sent_packets": 200, "lost_packets": 3,
                    "queued_bytes": 2048}],
                "lag": {"route_operations": 2, "registry_entries": 7},
                "custody": [{"class": "bulk", "messages": 3, "bytes": 3145728, "oldest_ms": 4100}],
            }),
        ];
        let text = nodes(&members);
        let mut lines = text.lines().skip(1);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(lines.next().unwrap()), "a rsu - alive, this node - - - - - - - - - - -");
        let wanted = "b rsu - suspect - - 48.1,11.5 - 1.2ms down 1.5% 2.0KiB 2 routes 7 entries \
            bulk:3/3.0MiB/4s -";
        assert_eq!(words(lines.next().unwrap()), wanted);
    }

    #[test]
    fn a_session_replica_is_shown_with_its_lag() {
        let text = session(&json!({
            "client": "v", "owner": null, "subscriptions": [], "complete": true, "homes": [],
            "fragments": [], "here": [],
            "copy": {"node": "k", "state": "alive", "whole": false, "behind": 7},
        }));
        assert!(text.contains("replica        k, alive, 7 changes behind, syncing\n"), "{text}");
    }

    #[test]
    fn a_session_unknown_to_the_registry_is_shown_as_such() {
        let text = session(&json!({
            "client": "v", "owner": null, "subscriptions": [], "complete": false,
            "homes": [{"node": "a", "state": "down"}], "fragments": [], "here": [],
        }));
        let wanted = "client         v\nowner          unknown to the registry\nsubscriptions  \n\
            registry       not all replicas responded\n\nREGISTRY REPLICA  STATE\na                 down\n";
        assert_eq!(text, wanted);
    }
}
