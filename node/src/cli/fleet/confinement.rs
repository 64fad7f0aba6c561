//! `verge ctl confinement`

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use ureq::http::Method;
use verge_runtime::command::Failure;

use super::{Shown, outlined};
use crate::cli::ctl::CtlArgs;

const PATH: &str = "/api/v1/confinement";

#[derive(Debug, Args)]
pub(crate) struct ConfinementArgs {
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Change it for the whole mesh; what is not given stays as it is
    Set(Fields),
}

#[derive(Debug, Args, Serialize)]
#[group(required = true, multiple = true)]
struct Fields {
    /// What happens when a unit goes beyond its leases
    #[arg(long, value_parser = ["count", "enforce"])]
    mode: Option<String>,
    /// Most clients with a connection or a session at one unit; at first 50000
    #[arg(long, value_name = "N")]
    leases_max: Option<u32>,
    /// How many clients from beyond its surroundings a unit may claim; at first 300
    #[arg(long, value_name = "N")]
    claims_per_minute: Option<u32>,
    /// Units whose areas are further apart cannot both have a vehicle; at first 5000
    #[arg(long, value_name = "METRES")]
    roaming_distance_m: Option<u32>,
    /// Name of a client that is no vehicle; repeatable; '' for none
    #[arg(long, value_name = "NAME")]
    back_office: Option<Vec<String>>,
    /// Role of such clients; repeatable; '' for none
    #[arg(long = "back-office-role", value_name = "ROLE")]
    back_office_roles: Option<Vec<String>>,
    /// Begin to enforce although the alarm `grant` names a unit
    #[arg(long, requires = "mode")]
    force: bool,
}

pub(super) fn run(args: &CtlArgs, options: &ConfinementArgs) -> Result<Shown, Failure> {
    match &options.change {
        Some(Change::Set(fields)) => args.api.call(Method::PUT, PATH, Some(&json!(fields))),
        None => args.api.call(Method::GET, PATH, None),
    }
    .map(outlined)
}
