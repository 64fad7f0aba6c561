//! `verge ctl config`

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_runtime::command::Failure;
use verge_runtime::files;
use verge_service::fleet::program::OFFER_PREFIX;
use verge_service::fleet::revisions::FILE_PREFIX;

use super::{Shown, fields, items, listed, table};
use crate::cli::ctl::{CtlArgs, get, whole};

pub(super) const PATH: &str = "/api/v1/config";
/// Changes wait for each other, and each for the nodes' checks.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Nodes with one outcome that are named.
const NAMED_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Only ask the nodes what would happen
    #[arg(long, global = true)]
    dry_run: bool,
    /// Make the change although a node cannot use it, or it puts trust or access at risk
    #[arg(long, global = true)]
    force: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Set keys, as one revision
    Set {
        /// Keys and values, as `verge run --set` takes them
        #[arg(value_name = "KEY=VALUE", required_unless_present = "file")]
        values: Vec<String>,
        /// A text file to send along, which values name as @files/NAME; repeatable
        #[arg(long, value_name = "FILE")]
        file: Vec<PathBuf>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Unset keys, or files/NAME
    Unset {
        /// The keys
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List the last revisions
    History,
    /// Restore the values of an earlier revision
    Rollback {
        /// The revision; by default the one before the last change
        revision: Option<u64>,
    },
    /// Begin a stopped rollout again
    Retry,
}

#[derive(Debug, Args)]
pub(super) struct TargetArgs {
    /// Change only the nodes of this role
    #[arg(long, value_parser = ["rsu", "regional", "cloud"])]
    role: Option<String>,
    /// Change only the nodes of this region
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
}

impl ConfigArgs {
    pub(super) fn takes_node(&self) -> bool {
        matches!(self.action, Some(Action::Set { .. } | Action::Unset { .. }))
    }
}

impl TargetArgs {
    pub(super) fn text(&self, args: &CtlArgs) -> Result<String, Failure> {
        match (&args.at_node, &self.role, &self.region) {
            (None, None, None) => Ok("all".to_owned()),
            (Some(node), None, None) => Ok(format!("node:{node}")),
            (None, Some(role), None) => Ok(format!("role:{role}")),
            (None, None, Some(region)) => Ok(format!("region:{region}")),
            _ => Err(Failure::setup("give only one of --node, --role and --region")),
        }
    }
}

pub(super) fn run(args: &CtlArgs, options: &ConfigArgs, page: &str) -> Result<Shown, Failure> {
    let mut body = match &options.action {
        None => return show(args),
        Some(Action::History) => {
            return listed(
                args,
                &format!("config/history{page}"),
                &["REVISION", "AT", "ISSUER", "BY", "CHANGES"],
                revision,
            );
        }
        Some(Action::Set { values, file, target }) => {
            json!({ "set": assignments(values, file)?, "target": target.text(args)? })
        }
        Some(Action::Unset { keys, target }) => {
            json!({ "unset": keys, "target": target.text(args)? })
        }
        Some(Action::Rollback { revision }) => {
            json!({ "rollback_to": revision.map_or_else(|| before_last_change(args), Ok)? })
        }
        Some(Action::Retry) => json!({ "retry": true }),
    };
    (body["dry_run"], body["force"]) = (options.dry_run.into(), options.force.into());
    change(args, &body)
}

pub(super) fn change(args: &CtlArgs, body: &Value) -> Result<Shown, Failure> {
    let answer =
        args.api.send(Method::POST, PATH, Some(body.to_string().into_bytes()), Some(TIMEOUT))?;
    let text = outcome(&answer);
    Ok((answer, text))
}

/// A dry run fails if the change would.
pub(super) fn verdict(answer: &Value) -> Result<(), Failure> {
    let mut nodes = answer["nodes"].as_object().into_iter().flat_map(|it| it.values());
    match answer["revision"].is_null() && nodes.any(|it| it["error"].is_string()) {
        true => Err(Failure::failed("not every node can use this change")),
        false => Ok(()),
    }
}

fn show(args: &CtlArgs) -> Result<Shown, Failure> {
    let answer = get(args, PATH)?;
    let rollout = &answer["rollout"];
    let mut text = format!("revision {}\n", whole(&answer["revision"]));
    if rollout["stopped"].is_string() {
        text += &format!("the rollout has stopped at {}\n", whole(&rollout["stopped"]));
    } else if !items(&rollout["restarting"]).is_empty() {
        text += &format!(
            "{} restarted; restarting: {}\n",
            rollout["restarted"],
            whole(&rollout["restarting"])
        );
    }
    text += &table(
        &["TARGET", "KEY", "VALUE"],
        items(&answer["values"]).iter().map(|it| edit(it).into()),
    );
    Ok((answer, text))
}

fn before_last_change(args: &CtlArgs) -> Result<u64, Failure> {
    let history = get(args, &format!("{PATH}/history"))?;
    let last = items(&history["items"]).iter().find(|it| !items(&it["edits"]).is_empty());
    last.and_then(|it| it["revision"].as_u64()?.checked_sub(1))
        .ok_or_else(|| Failure::failed("there is no change to undo"))
}

fn assignments(values: &[String], paths: &[PathBuf]) -> Result<BTreeMap<String, String>, Failure> {
    let values = values.iter().map(|text| {
        let (key, value) = text
            .split_once('=')
            .ok_or_else(|| Failure::setup(format!("{text}: write KEY=VALUE")))?;
        // A line that is copied from a file keeps its quotes.
        let quoted =
            value.trim().parse::<toml::Value>().ok().and_then(|it| it.as_str().map(str::to_owned));
        Ok((key.trim().to_owned(), quoted.unwrap_or_else(|| value.trim().to_owned())))
    });
    let files = paths.iter().map(|path| {
        let text = files::read("--file", path).map_err(Failure::setup)?;
        if text.contains(|c: char| c.is_ascii_control() && !c.is_whitespace()) {
            return Err(Failure::setup(format!(
                "--file = {path:?}: not a text file; give certificates as PEM"
            )));
        }
        Ok((format!("{FILE_PREFIX}{}", path.file_name().unwrap_or_default().display()), text))
    });
    let mut all = BTreeMap::new();
    for assignment in values.chain(files) {
        let (key, value) = assignment?;
        if all.insert(key.clone(), value).is_some() {
            return Err(Failure::setup(format!("{key} is given twice")));
        }
    }
    Ok(all)
}

fn edit(edit: &Value) -> [String; 3] {
    let value = match edit["value"].as_str() {
        Some(text) if whole(&edit["key"]).starts_with(FILE_PREFIX) => {
            format!("({} bytes)", text.len())
        }
        Some(_) => whole(&edit["value"]),
        None => "(unset)".to_owned(),
    };
    [whole(&edit["target"]), whole(&edit["key"]), value]
}

fn revision(it: &Value) -> Vec<String> {
    let edits = items(&it["edits"])
        .iter()
        .map(edit)
        .map(|[target, key, value]| format!("{target} {key}={value}"));
    let changes =
        edits.reduce(|all, next| format!("{all}\n{next}")).unwrap_or_else(|| "retry".to_owned());
    [fields(it, &["revision", "at", "issuer", "by"]), vec![changes]].concat()
}

/// One line for all nodes at which the same happens.
fn outcome(answer: &Value) -> String {
    const EFFECTS: [(&str, &str); 6] = [
        ("error", "cannot use it"),
        ("blocked_by", "waits for an earlier change that it cannot use"),
        ("locks_out", "locks out"),
        ("reloads", "without a restart"),
        ("restarts", "after a restart"),
        ("overridden", "overridden at the node"),
    ];
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for (node, it) in answer["nodes"].as_object().into_iter().flatten() {
        let effects = EFFECTS
            .iter()
            .filter(|(field, _)| it[field].is_string() || !items(&it[field]).is_empty());
        let effects = effects.map(|(field, words)| match whole(&it[field]) {
            key if *field == "overridden" && key.starts_with(OFFER_PREFIX) => {
                "takes no programs through the mesh, or has an offer for its name, region or role"
                    .to_owned()
            }
            what => format!("{words}: {what}"),
        });
        let effect = effects
            .reduce(|all, next| format!("{all}; {next}"))
            .unwrap_or_else(|| "no change".to_owned());
        groups.entry(effect).or_default().push(node.clone());
    }
    for it in items(&answer["unanswered"]) {
        groups
            .entry(format!("not checked: {}", whole(&it["reason"])))
            .or_default()
            .push(whole(&it["node_id"]));
    }
    let head =
        answer["revision"].as_u64().map_or("dry run\n".to_owned(), |it| format!("revision {it}\n"));
    groups.into_iter().fold(head, |text, (effect, nodes)| {
        let (named, rest) = nodes.split_at(nodes.len().min(NAMED_MAX));
        let rest =
            if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        format!("{text}{}{rest}: {effect}\n", named.join(", "))
    })
}
