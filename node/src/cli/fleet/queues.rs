//! `verge ctl queues`

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use ureq::http::Method;
use verge_runtime::command::Failure;

use super::{Shown, fields, listed, outlined, warn_of_unanswered};
use crate::cli::api::escaped;
use crate::cli::ctl::{CtlArgs, cell, delete, get};

/// The arguments of `queues`.
#[derive(Debug, Args)]
pub(crate) struct QueuesArgs {
    #[command(subcommand)]
    command: Option<QueuesCommand>,
}

#[derive(Debug, Subcommand)]
enum QueuesCommand {
    /// List the queues with what all nodes hold (the default)
    List,
    /// Show a queue's settings, and its counts by node
    Show { name: String },
    /// Declare a queue
    #[command(alias = "create")]
    Add {
        name: String,
        /// The topics that it collects
        topic_filter: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// Change a queue's limits
    Set {
        name: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// Delete a queue with its messages and dead letters
    #[command(alias = "remove")]
    Delete { name: String },
    /// List a queue's dead letters
    DeadLetters { name: String },
    /// Put dead letters back into the queue
    Replay(Choice),
    /// Delete dead letters
    Discard(Choice),
}

#[derive(Debug, Args, Serialize)]
struct Limits {
    /// Most messages at each node; 0 is unlimited [default: 0]
    #[arg(long, value_name = "N")]
    messages_max: Option<u64>,
    /// Most bytes at each node [default: 1TiB]
    #[arg(long, value_name = "SIZE")]
    bytes_max: Option<String>,
    /// What a full queue does [default: reject]
    #[arg(long, value_parser = ["reject", "drop-newest", "drop-oldest"])]
    policy: Option<String>,
    /// How long a message is kept [default: never]
    #[arg(long, value_name = "DURATION")]
    retention: Option<String>,
    /// Failed deliveries that make a dead letter [default: 10]
    #[arg(long, value_name = "N")]
    attempts_max: Option<u64>,
    /// How long a refused message waits [default: 1s]
    #[arg(long, value_name = "DURATION")]
    retry_delay: Option<String>,
    /// How long a worker may take for one message [default: 5m]
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    /// Most unacknowledged messages of a worker [default: 32]
    #[arg(long, value_name = "N")]
    prefetch: Option<u64>,
}

#[derive(Debug, Args)]
struct Choice {
    name: String,
    /// The ids of the dead letters
    #[arg(value_name = "ID", required_unless_present = "all")]
    ids: Vec<String>,
    /// All of them
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

pub(super) fn run(args: &CtlArgs, options: &QueuesArgs, page: &str) -> Result<Shown, Failure> {
    let path = |name: &str| format!("/api/v1/queues/{}", escaped(name));
    let take = |verb: &str, it: &Choice| {
        let path = format!("/api/v1/dead-letters/queues/{}/{verb}", escaped(&it.name));
        args.api.call(Method::POST, &path, Some(&json!({"ids": (!it.all).then_some(&it.ids)})))
    };
    let shown = match options.command.as_ref().unwrap_or(&QueuesCommand::List) {
        QueuesCommand::List => {
            let titles =
                ["NAME", "FILTER", "WAITING", "IN FLIGHT", "OLDEST (S)", "WORKERS", "DEAD LETTERS"];
            listed(args, &format!("queues{page}"), &titles, |it| {
                fields(
                    it,
                    &[
                        "name",
                        "topic_filter",
                        "waiting",
                        "inflight",
                        "oldest_secs",
                        "workers",
                        "dead_letters",
                    ],
                )
            })?
        }
        QueuesCommand::Show { name } => outlined(get(args, &path(name))?),
        QueuesCommand::Add { name, topic_filter, limits } => {
            let mut body = json!(limits);
            (body["name"], body["topic_filter"]) = (json!(name), json!(topic_filter));
            outlined(args.api.call(Method::POST, "/api/v1/queues", Some(&body))?)
        }
        QueuesCommand::Set { name, limits } => {
            outlined(args.api.call(Method::PUT, &path(name), Some(&json!(limits)))?)
        }
        QueuesCommand::Delete { name } => outlined(delete(args, &path(name))?),
        QueuesCommand::DeadLetters { name } => {
            let titles = ["ID", "AT", "ATTEMPTS", "REASON", "TOPIC", "PAYLOAD"];
            listed(args, &format!("dead-letters/queues/{}{page}", escaped(name)), &titles, |it| {
                [
                    fields(it, &["id", "at", "attempts", "reason", "topic"]),
                    vec![cell(&it["payload"])],
                ]
                .concat()
            })?
        }
        QueuesCommand::Replay(choice) => outlined(take("replay", choice)?),
        QueuesCommand::Discard(choice) => outlined(take("discard", choice)?),
    };
    warn_of_unanswered(&shown.0);
    Ok(shown)
}
