//! `verge ctl drain`: moves a node's clients and sessions to other nodes and shows progress.

use std::thread;
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use verge_runtime::clock::instant;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

use super::api::escaped;
use super::ctl::{CtlArgs, delete, get, post};
use crate::admin::custody::Progress;

/// How often progress is polled.
const LOOK: Duration = Duration::from_millis(250);

/// Polls that a busy node may miss.
const UNANSWERED_MAX: u32 = 4;

/// Options of `verge ctl drain`.
#[derive(Debug, Args)]
pub(super) struct DrainArgs {
    /// Keep the node running once drained; it is sent no clients until --undo
    #[arg(long)]
    stay: bool,
    /// Let a node that was drained with --stay accept clients again
    #[arg(long, conflicts_with = "stay")]
    undo: bool,
}

/// Starts the drain and prints progress until the node is empty or has stopped. With `--json` it prints
/// only the last state.
///
/// # Errors
/// The node does not answer, refuses, or cannot hand over all that it holds.
pub(super) fn run(args: &CtlArgs, drain: &DrainArgs) -> Result<(), Failure> {
    let node = args.at_node.as_deref().map(|it| format!("node={}", escaped(it)));
    let path = format!("/api/v1/drain?{}", node.as_deref().unwrap_or_default());
    // Nobody could start a remote node again, so it stops only once it is empty.
    let stays = drain.stay || node.is_some();
    let begun = match drain.undo {
        true => delete(args, &path)?,
        false => post(args, &format!("{path}&stay={stays}"))?,
    };
    if drain.undo {
        let text = match (args.is_json(), &begun["draining"]) {
            (true, _) => format!("{begun}\n"),
            (false, Value::Bool(false)) => "the node takes clients\n".to_owned(),
            (false, _) => "the node is shutting down; this cannot be undone\n".to_owned(),
        };
        print_ignoring_closed_pipe(&text);
        return Ok(());
    }
    let say = |text: &str| {
        if !args.is_json() {
            print_ignoring_closed_pipe(text);
        }
    };
    let end = |last: &Value, failure: &str| {
        if args.is_json() {
            print_ignoring_closed_pipe(&format!("{last}\n"));
        }
        outcome(last, failure)
    };
    let (mut last, mut said) = (begun, String::new());
    let (mut progress, mut unanswered) = (Progress::new(instant()), 0);
    loop {
        match get(args, &path) {
            Ok(answer) => (last, unanswered) = (answer, 0),
            Err(failure) if node.is_some() && unanswered == UNANSWERED_MAX => return Err(failure),
            // Without --stay the node stops, and so no longer responds.
            Err(_) if last["empty"] == true && node.is_none() || unanswered == UNANSWERED_MAX => {
                say("the node has stopped\n");
                return end(&last, "the node was not empty; its disk keeps");
            }
            Err(_) => unanswered += 1,
        }
        let line = line(&last);
        if line != said {
            say(&line);
            said = line;
        }
        let has_failed = has_failed(&last, &mut progress);
        if stays && (last["empty"] == true || has_failed) {
            end(&last, "the node is not empty; it goes on draining, and holds")?;
            return match (drain.stay, last["empty"] == true) {
                (false, true) => post(args, &path).map(|_| say("the node is stopping\n")),
                (_, false) if node.is_some() => {
                    Err(Failure::failed("the node is not empty; it goes on draining"))
                }
                _ => Ok(()),
            };
        }
        wait();
    }
}

/// Whether nothing more will leave a node that is not empty.
pub(super) fn has_failed(answer: &Value, progress: &mut Progress) -> bool {
    let total = answer["held"]["total"].as_u64().unwrap_or_default();
    progress.has_stalled(total, instant()) || answer["stranded"] == true
}

/// Fails with the names of what a node holds, if it holds anything.
pub(super) fn outcome(answer: &Value, failure: &str) -> Result<(), Failure> {
    let parts = answer["held"]["parts"].as_object().into_iter().flatten();
    let parts = parts
        .filter(|(_, count)| **count != 0)
        .map(|(name, count)| format!("{count} {}", name.replace('_', " ")));
    let parts = Vec::from_iter(parts).join(", ");
    let peers = answer["held"]["waits_for"].as_array().into_iter().flatten();
    let peers = Vec::from_iter(peers.filter_map(Value::as_str)).join(", ");
    match (&*parts, &*peers) {
        ("", _) => Ok(()),
        (_, "") => Err(Failure::failed(format!("{failure} {parts}"))),
        _ => Err(Failure::failed(format!("{failure} {parts}; messages wait for {peers}"))),
    }
}

#[expect(clippy::disallowed_methods, reason = "a command has nothing else to do meanwhile")]
pub(super) fn wait() {
    thread::sleep(LOOK);
}

pub(super) fn line(answer: &Value) -> String {
    let count = |field: &str| answer[field].as_u64().unwrap_or_default();
    let left = format!(
        "{} clients and {} sessions left, {} moved, {} queues in transfer",
        count("connected"),
        count("sessions"),
        count("moved"),
        count("leaving"),
    );
    match (&answer["empty"], &answer["alone"]) {
        (Value::Bool(true), _) => format!("{left}: the node is empty\n"),
        (_, Value::Bool(true)) => format!("{left}: no other node accepts clients\n"),
        _ if answer["held"].is_object() => {
            format!("{left}; {} items held in all\n", answer["held"]["total"])
        }
        _ => format!("{left}\n"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_line_says_what_is_left_and_why_nothing_moves() {
        let answer = json!({"connected": 2, "sessions": 5, "moved": 1, "leaving": 0,
            "empty": false, "alone": true});
        let wanted = "2 clients and 5 sessions left, 1 moved, 0 queues in transfer: no other node \
            accepts clients\n";
        assert_eq!(line(&answer), wanted);
    }
}
