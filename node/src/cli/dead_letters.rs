//! `verge ctl dead-letters`

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_runtime::command::Failure;

use super::api::Api;
use super::ctl::Columns;

const COLUMNS: Columns = &[
    ("DESTINATION", "destination"),
    ("ID", "id"),
    ("RULE", "rule"),
    ("MADE AT", "made_at"),
    ("REASON", "reason"),
];

/// What becomes of dead letters.
#[derive(Debug, Subcommand)]
pub(super) enum DeadLetterChange {
    /// Send their rows again, behind those that wait
    Replay(Choice),
    /// Delete them
    Discard(Choice),
}

/// Dead letters of one destination.
#[derive(Debug, Args)]
pub(super) struct Choice {
    /// webhook:NAME, bridge:NAME or rule:ID; at verge-cloud, sink:NAME or source:NAME
    destination: String,
    /// Their ids
    #[arg(value_name = "ID", required_unless_present = "all")]
    ids: Vec<String>,
    /// All of this destination
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

pub(super) fn ctl(
    api: &Api,
    change: Option<&DeadLetterChange>,
    page: &str,
) -> Result<(Value, Columns), Failure> {
    let (verb, choice) = match change {
        None => {
            return Ok((
                api.call(Method::GET, &format!("/api/v1/dead-letters{page}"), None)?,
                COLUMNS,
            ));
        }
        Some(DeadLetterChange::Replay(choice)) => ("replay", choice),
        Some(DeadLetterChange::Discard(choice)) => ("discard", choice),
    };
    // A node's ids are numbers, and those of the cloud tier text.
    let ids = choice.ids.iter().map(|id| id.parse::<u64>().map_or_else(|_| json!(id), Value::from));
    let ids = (!choice.all).then(|| Vec::from_iter(ids));
    let body = json!({"destination": choice.destination, "ids": ids});
    Ok((api.call(Method::POST, &format!("/api/v1/dead-letters/{verb}{page}"), Some(&body))?, &[]))
}
