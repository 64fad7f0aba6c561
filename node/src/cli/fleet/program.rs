//! `verge ctl program`

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use verge_runtime::command::Failure;
use verge_service::fleet::program::{OFFER_PREFIX, Offer};

use super::config::{self, TargetArgs};
use super::{Shown, fields, items, listed};
use crate::cli::api::escaped;
use crate::cli::ctl::{CtlArgs, get, whole};
use crate::cli::release::read_program;

#[derive(Debug, Args)]
pub(crate) struct ProgramArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Roll out a signed program to the nodes of its architecture that have its release key
    Add {
        /// The output of `verge program sign`
        file: PathBuf,
        /// Only ask the nodes what would happen
        #[arg(long)]
        dry_run: bool,
        /// Add it although a node refuses it, or none takes it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Offer no program any more; nodes keep the one that they run
    Remove {
        #[command(flatten)]
        target: TargetArgs,
    },
}

impl ProgramArgs {
    pub(super) fn takes_node(&self) -> bool {
        self.action.is_some()
    }
}

pub(super) fn run(args: &CtlArgs, options: &ProgramArgs, page: &str) -> Result<Shown, Failure> {
    match &options.action {
        None => {
            let titles = [
                "NODE",
                "VERSION",
                "COMMIT",
                "ARCHITECTURE",
                "UPDATE",
                "FROM THE MESH",
                "FEATURES",
            ];
            listed(args, &format!("fleet{page}"), &titles, row)
        }
        Some(Action::Add { file, dry_run, force, target }) => {
            let body = json!({ "target": target.text(args)?, "force": force, "dry_run": true });
            add(args, file, body, *dry_run)
        }
        Some(Action::Remove { target }) => {
            let (target, known) = (target.text(args)?, get(args, config::PATH)?);
            let keys = items(&known["values"])
                .iter()
                .filter(|it| it["target"] == target)
                .map(|it| whole(&it["key"]));
            let keys = Vec::from_iter(keys.filter(|it| it.starts_with(OFFER_PREFIX)));
            match keys.is_empty() {
                true => Err(Failure::failed(format!("no program is offered to {target}"))),
                false => config::change(args, &json!({ "unset": keys, "target": target })),
            }
        }
    }
}

/// The nodes check the program before its file is sent.
fn add(args: &CtlArgs, path: &Path, mut body: Value, is_dry_run: bool) -> Result<Shown, Failure> {
    let refused =
        |error: &dyn std::fmt::Display| Failure::setup(format!("{}: {error}", path.display()));
    let offer = Offer::of(&read_program(path)?).map_err(|it| refused(&it))?;
    let manifest = offer.release.manifest().map_err(|it| refused(&it))?;
    body["set"] =
        json!({ format!("{OFFER_PREFIX}{}", manifest.architecture): json!(offer).to_string() });
    let (answer, text) = config::change(args, &body)?;
    if is_dry_run {
        return Ok((answer, text));
    } else if body["force"] != true && config::verdict(&answer).is_err() {
        return Ok((answer, text.replacen("dry run", "not added", 1)));
    }
    let name =
        format!("programs/verge-{}-{}", manifest.version.replace('+', "_"), manifest.architecture);
    let file = File::open(path).map_err(|it| refused(&it))?;
    args.api
        .upload(&format!("/api/v1/files?name={}&sha256={}", escaped(&name), offer.file), file)?;
    body["dry_run"] = false.into();
    config::change(args, &body)
}

fn row(node: &Value) -> Vec<String> {
    let program = &node["status"]["program"];
    let mut row = [fields(node, &["node_id"]), fields(&node["status"], &["version"])].concat();
    row.extend(fields(program, &["commit", "architecture", "state"]));
    row.push(whole(&program["sha256"]).chars().take(12).collect());
    row.push(whole(&program["features"]));
    row
}
