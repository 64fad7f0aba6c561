//! `verge ctl units`, `retire` and `ca`.

use clap::{Args, Subcommand};
use serde_json::Value;
use ureq::http::Method;
use verge_runtime::clock::instant;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

use super::{Shown, fields, items, listed, outlined, table};
use crate::admin::custody::Progress;
use crate::cli::api::escaped;
use crate::cli::ctl::{CtlArgs, get, post, whole};
use crate::cli::drain;

/// How long a revoked node may count as up.
const LEAVING_MAX: std::time::Duration = std::time::Duration::from_secs(120);

/// Looks of a drain between two requests, each of which is in the audit log.
const LOOKS_A_STEP: usize = 4;

#[derive(Debug, Args)]
pub(crate) struct UnitsArgs {
    #[command(subcommand)]
    change: Option<UnitsChange>,
}

#[derive(Debug, Subcommand)]
enum UnitsChange {
    /// Let units of a batch enrol; `retire` rejects one
    Approve {
        /// Their names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RetireArgs {
    /// The node's name
    node: String,
    /// Do not wait for its drain, and give up what it holds and what waits for it
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    #[command(subcommand)]
    change: Option<CaChange>,
}

#[derive(Debug, Subcommand)]
enum CaChange {
    /// Make those nodes renew now, or as soon as they are back
    Renew,
}

pub(super) fn run(args: &CtlArgs, options: &UnitsArgs, page: &str) -> Result<Shown, Failure> {
    let Some(UnitsChange::Approve { nodes }) = &options.change else {
        let titles = ["NODE", "STATE", "ROLE", "REGION", "TOKEN", "LAST CONTACT", "KEY", "HOLDS"];
        return listed(args, &format!("units{page}"), &titles, row);
    };
    let approve = |node: &String| post(args, &format!("/api/v1/units/{}/approve", escaped(node)));
    let answers = nodes.iter().map(approve).collect::<Result<Vec<_>, _>>()?;
    Ok((answers.into(), format!("approved: {}\n", nodes.join(", "))))
}

fn row(unit: &Value) -> Vec<String> {
    let mut row = fields(unit, &["node_id", "state", "role", "region", "token"]);
    let applied = unit["applied_from"].as_str().map(|it| format!("applied from {it}"));
    row.push(applied.unwrap_or_else(|| whole(&unit["last_contact"])));
    row.push(whole(&unit["key"]).chars().take(16).collect());
    row.push(Some(whole(&unit["holds"])).filter(|it| !it.is_empty()).unwrap_or("-".to_owned()));
    row
}

pub(super) fn retire(args: &CtlArgs, options: &RetireArgs) -> Result<Shown, Failure> {
    let path = format!("/api/v1/units/{}/retire?force={}", escaped(&options.node), options.force);
    let (mut progress, mut said, mut left_at) = (Progress::new(instant()), String::new(), None);
    loop {
        let answer = args.api.send(Method::POST, &path, None, Some(LEAVING_MAX))?;
        let (state, node) = (&answer["drain"], &options.node);
        let line = match answer["step"].as_str() {
            Some("retired") => return Ok((answer, format!("{node} is retired\n"))),
            Some("draining") if drain::has_failed(state, &mut progress) => {
                let advice = "it is not retired, and goes on draining; --force gives up its";
                drain::outcome(state, advice)?;
                return Err(Failure::failed(format!("{advice} clients")));
            }
            Some("draining") => drain::line(state),
            _ if left_at.get_or_insert_with(instant).elapsed() > LEAVING_MAX => {
                return Err(Failure::failed(format!(
                    "{node} is revoked, and still counts as up: repeat this later"
                )));
            }
            _ => format!("{node} is revoked; waiting for its links to end\n"),
        };
        if !args.is_json() && line != said {
            print_ignoring_closed_pipe(&line);
        }
        said = line;
        (0..LOOKS_A_STEP).for_each(|_| drain::wait());
    }
}

pub(super) fn ca(args: &CtlArgs, options: &CaArgs) -> Result<Shown, Failure> {
    if let Some(CaChange::Renew) = options.change {
        return post(args, "/api/v1/ca/renew").map(outlined);
    }
    let answer = get(args, "/api/v1/ca")?;
    let left = items(&answer["left"]);
    let mut text = format!(
        "signing with {}: {} nodes done, {} left\n",
        whole(&answer["signing"]),
        answer["done"],
        left.len()
    );
    if !left.is_empty() {
        text += &table(
            &["NODE", "STATE", "CA"],
            left.iter().map(|it| fields(it, &["node_id", "state", "ca"])),
        );
    }
    Ok((answer, text))
}
