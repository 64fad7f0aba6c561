//! `verge rules test`, and the commands of `verge ctl` for rules.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_config::Loader;
use verge_config::catalog::Catalog;
use verge_rules::query::try_out;
use verge_rules::{Schemas, codec};
use verge_runtime::clock::wall;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

use super::api::{Api, escaped};
use super::ctl::Columns;

const RULES: Columns = &[
    ("ID", "id"),
    ("SOURCE", "source"),
    ("STATE", "state"),
    ("MATCHED", "matched"),
    ("PASSED", "passed"),
    ("FAILED", "failed"),
    ("ACTIONS FAILED", "actions_failed"),
    ("LAST ERROR", "last_error"),
];

pub(super) const OUTBOX: Columns = &[
    ("DESTINATION", "destination"),
    ("ROWS", "rows"),
    ("BYTES", "bytes"),
    ("DROPPED", "dropped"),
    ("REJECTED", "rejected"),
    ("ERROR", "error"),
];

/// `verge rules`
#[derive(Debug, Subcommand)]
pub(super) enum RulesCommand {
    /// Run a statement on one message or event, and print its rows as JSON
    Test(TestArgs),
}

/// Options of `verge rules test`.
#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// The statement
    #[arg(long, allow_hyphen_values = true)]
    sql: String,
    /// The fields of the input, such as {"topic": "car/7/state", "payload": "{\"speed\": 40}"}
    #[arg(long, value_name = "JSON", default_value = "{}")]
    context: String,
    /// A configuration whose [[schemas]] the statement uses
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Changes of the replicated rules.
#[derive(Debug, Subcommand)]
pub(super) enum RuleChange {
    /// Show one rule with its counts at this node
    Show {
        /// The rule's id
        id: String,
    },
    /// Add a rule at every node, or replace it
    Set(SetArgs),
    /// Delete a rule at every node
    Delete {
        /// The rule's id
        id: String,
    },
}

/// Options of `verge ctl rules set`.
#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// The rule's id
    id: String,
    /// The statement
    #[arg(long, allow_hyphen_values = true)]
    sql: String,
    /// An action in JSON, such as {"type": "sink", "name": "out"}; may be repeated
    #[arg(long = "action", value_name = "JSON", value_parser = |text: &str| serde_json::from_str::<Value>(text))]
    actions: Vec<Value>,
    /// Run it only at nodes of this role; may be repeated
    #[arg(long = "role", value_parser = ["rsu", "regional"])]
    roles: Vec<String>,
    /// Run it only at nodes of this region; may be repeated
    #[arg(long = "region", value_name = "NAME")]
    regions: Vec<String>,
    /// A note for other operators
    #[arg(long, default_value = "")]
    description: String,
    /// Keep the rule, but do not run it
    #[arg(long)]
    disable: bool,
}

/// Runs `verge rules`.
///
/// # Errors
/// The statement is refused or fails.
pub(super) fn run(RulesCommand::Test(args): &RulesCommand) -> Result<(), Failure> {
    let mut schemas = Schemas::default();
    if let Some(file) = &args.config {
        let mut loader = Loader::new();
        loader.file(file).map_err(Failure::setup)?;
        let config = loader.resolve(verge_model::Role::Rsu).map_err(Failure::setup)?;
        schemas = Catalog::load(&config).map_err(Failure::setup)?.schemas().clone();
    }
    let context = codec::from_json(args.context.as_bytes());
    let context = context.map_err(|cause| Failure::setup(format!("--context: {cause}")))?;
    let rows = try_out(&args.sql, &context, &schemas, wall().0).map_err(Failure::setup)?;
    let query = verge_rules::Query::compile(&args.sql, &schemas).map_err(Failure::setup)?;
    query.doubts().iter().for_each(|doubt| eprintln!("warning: {doubt}"));
    let json = codec::to_json(&rows.into_iter().collect());
    print_ignoring_closed_pipe(&format!("{}\n", String::from_utf8_lossy(&json)));
    Ok(())
}

/// Sends a command. Returns the response, and the columns if it is a list. `page` is a query.
pub(super) fn ctl(
    api: &Api,
    change: Option<&RuleChange>,
    page: &str,
) -> Result<(Value, Columns), Failure> {
    let path = |id: &str| format!("/api/v1/rules/{}", escaped(id));
    let answer = match change {
        None => return Ok((api.call(Method::GET, &format!("/api/v1/rules{page}"), None)?, RULES)),
        Some(RuleChange::Show { id }) => api.call(Method::GET, &path(id), None),
        Some(RuleChange::Delete { id }) => api.call(Method::DELETE, &path(id), None),
        Some(RuleChange::Set(SetArgs {
            id,
            sql,
            actions,
            roles,
            regions,
            description,
            disable,
        })) => {
            let rule = json!({
                "sql": sql, "actions": actions, "roles": roles, "regions": regions,
                "description": description, "enable": !disable,
            });
            api.call(Method::PUT, &path(id), Some(&rule))
        }
    };
    Ok((answer?, &[]))
}
