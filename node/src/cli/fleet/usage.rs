//! `verge ctl usage`

use serde_json::Value;
use verge_runtime::command::Failure;

use super::{CtlArgs, Shown, bytes, fields, listed, warn_of_unanswered};

const TITLES: [&str; 10] = [
    "REALM",
    "MESSAGES IN",
    "MESSAGES OUT",
    "BYTES IN",
    "BYTES OUT",
    "CONNECTION MINUTES",
    "SESSION MINUTES",
    "RULE ACTIONS",
    "FUNCTION FUEL",
    "REFUSED",
];

pub(super) fn run(args: &CtlArgs, realm: Option<&str>, page: &str) -> Result<Shown, Failure> {
    let realm: String =
        url::form_urlencoded::byte_serialize(realm.unwrap_or("").as_bytes()).collect();
    let scope = if args.at_node.is_some() { "node" } else { "mesh" };
    let shown = listed(args, &format!("usage{page}&realm={realm}&scope={scope}"), &TITLES, row)?;
    let (answer, _) = &shown;
    warn_of_unanswered(answer);
    Ok(shown)
}

fn row(usage: &Value) -> Vec<String> {
    let number = |field: &str| usage[field].as_u64().unwrap_or(0);
    let mut row = fields(usage, &["realm", "messages_in", "messages_out"]);
    if usage["realm"] == "" {
        "(none)".clone_into(&mut row[0]);
    }
    row.extend(["bytes_in", "bytes_out"].map(|field| bytes(number(field))));
    row.extend(
        ["connection_seconds", "session_seconds"].map(|field| (number(field) / 60).to_string()),
    );
    row.extend(fields(usage, &["rule_actions", "function_fuel", "refused"]));
    row
}
