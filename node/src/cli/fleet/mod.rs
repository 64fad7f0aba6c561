//! The commands of `verge ctl` that work on all nodes from one.

mod clients;
mod config;
mod confinement;
mod enrolment;
mod files;
mod program;
mod queues;
mod things;
mod units;
mod usage;

use clap::Subcommand;
use serde_json::Value;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

pub(super) use self::clients::kick;
use super::ctl::{CtlArgs, get, whole};
use super::mesh::bytes;
use super::table::aligned;

/// The commands.
#[derive(Debug, Subcommand)]
pub(super) enum FleetCommand {
    /// Show every node's version, configuration, certificate, clock and resources
    Status,
    /// List what is wrong anywhere in the mesh
    Alarms,
    /// List when the alarms of all nodes began and ended
    AlarmHistory,
    /// List the nodes that the mesh owns, running or not, or approve one
    Units(units::UnitsArgs),
    /// Drain, revoke and forget a node
    Retire(units::RetireArgs),
    /// Show which nodes have no certificate of the issuer's present CA, or make them renew
    Ca(units::CaArgs),
    /// Show which program each node runs, or roll one out
    Program(program::ProgramArgs),
    /// Print a node's recent log lines
    Logs,
    /// Print the end of a node's audit log
    Audit,
    /// Show or change the configuration that goes through the mesh
    Config(config::ConfigArgs),
    /// Print a token with which one node enrols, or a batch of units
    JoinToken(enrolment::TokenArgs),
    /// List or delete join tokens
    JoinTokens(enrolment::TokensArgs),
    /// List or change what each node may do
    Grants(enrolment::GrantsArgs),
    /// Show or change what regional nodes let their units read and claim
    Confinement(confinement::ConfinementArgs),
    /// Find a client's connection and session at any node
    Find {
        /// A ClientId, or principal/ClientId
        client: String,
    },
    /// Delete sessions, a subscription, a retained message or the rows of an outbox
    Delete(clients::DeleteArgs),
    /// List, declare or delete work queues, and handle their dead letters
    Queues(queues::QueuesArgs),
    /// List, add or delete files for updates
    Files(files::FilesArgs),
    /// List, read, change or delete the shadows of things
    Shadows(things::ShadowsArgs),
    /// List, create, cancel or delete jobs for things
    Jobs(things::JobsArgs),
    /// Show what each realm has used since its nodes started
    Usage {
        /// Only realms that begin so
        realm: Option<String>,
    },
}

/// An answer, and its text for people.
type Shown = (Value, String);

impl FleetCommand {
    pub(super) fn takes_node(&self) -> bool {
        matches!(self, Self::Logs | Self::Audit | Self::AlarmHistory | Self::Usage { .. })
            || matches!(self, Self::Program(it) if it.takes_node())
            || matches!(self, Self::Config(it) if it.takes_node())
    }
}

pub(super) fn run(args: &CtlArgs, command: &FleetCommand, page: &str) -> Result<(), Failure> {
    let list = |what: &str, titles: &[&str], row: fn(&Value) -> Vec<String>| {
        listed(args, &format!("{what}{page}"), titles, row)
    };
    let (answer, text) = match command {
        FleetCommand::Status => {
            let titles = [
                "NODE",
                "ROLE",
                "STATE",
                "VERSION",
                "CONFIG",
                "REVISION",
                "CERTIFICATE",
                "CLOCK",
                "CPU",
                "MEMORY",
                "DISK FREE",
                "CLIENTS",
                "BACKLOG",
                "BACKHAUL",
                "ALARMS",
            ];
            let (answer, text) = list("fleet", &titles, status)?;
            let text = text + &topology_notes(&answer) + &backlog_notes(&answer);
            (answer, text)
        }
        FleetCommand::Alarms => list("alarms", &["NODE", "ALARM", "MESSAGE"], |it| {
            fields(it, &["node_id", "alarm", "message"])
        })?,
        FleetCommand::AlarmHistory => {
            let scope = if args.at_node.is_some() { "" } else { "&scope=mesh" };
            let titles = ["BEGAN", "ENDED", "NODE", "ALARM", "MESSAGE"];
            let shown = listed(args, &format!("alarm-history{page}{scope}"), &titles, |it| {
                fields(it, &["began_at", "ended_at", "node_id", "alarm", "message"])
            })?;
            warn_of_unanswered(&shown.0);
            shown
        }
        FleetCommand::Units(options) => units::run(args, options, page)?,
        FleetCommand::Retire(options) => units::retire(args, options)?,
        FleetCommand::Ca(options) => units::ca(args, options)?,
        FleetCommand::Program(options) => program::run(args, options, page)?,
        FleetCommand::Audit => {
            list("audit", &["AT", "CALLER", "PEER", "METHOD", "PATH", "STATUS", "SUBJECT"], |it| {
                fields(it, &["at", "caller", "peer", "method", "path", "status", "subject"])
            })?
        }
        FleetCommand::Logs => {
            let answer = get(args, &format!("/api/v1/logs{page}"))?;
            let text = items(&answer["items"]).iter().rev().map(|it| whole(it) + "\n").collect();
            (answer, text)
        }
        FleetCommand::Config(options) => config::run(args, options, page)?,
        FleetCommand::JoinToken(options) => enrolment::make_token(args, options)?,
        FleetCommand::JoinTokens(options) => enrolment::tokens(args, options, page)?,
        FleetCommand::Confinement(options) => confinement::run(args, options)?,
        FleetCommand::Grants(options) => enrolment::grants(args, options, page)?,
        FleetCommand::Queues(options) => queues::run(args, options, page)?,
        FleetCommand::Shadows(options) => things::shadows(args, options, page)?,
        FleetCommand::Jobs(options) => things::jobs(args, options, page)?,
        FleetCommand::Files(options) => files::run(args, options, page)?,
        FleetCommand::Usage { realm } => usage::run(args, realm.as_deref(), page)?,
        FleetCommand::Find { client } => clients::find(args, client)?,
        FleetCommand::Delete(options) => clients::delete(args, options)?,
    };
    print_ignoring_closed_pipe(&if args.is_json() { format!("{answer}\n") } else { text });
    if matches!(command, FleetCommand::JoinToken(_) | FleetCommand::Config(_)) {
        let warnings = items(&answer["warnings"]).iter().chain([&answer["warning"]]);
        warnings.filter(|it| it.is_string()).for_each(|it| eprintln!("warning: {}", whole(it)));
    }
    config::verdict(&answer)
}

/// Says on standard error whose entries a list lacks.
pub(super) fn warn_of_unanswered(answer: &Value) {
    for it in items(&answer["unanswered"]) {
        eprintln!("warning: no answer from {}", fields(it, &["node_id", "reason"]).join(": "));
    }
}

fn status(node: &Value) -> Vec<String> {
    let (mut row, it) = (fields(node, &["node_id", "role"]), &node["status"]);
    row.push(whole(if node["unit"]["state"] == "revoked" {
        &node["unit"]["state"]
    } else {
        &node["state"]
    }));
    if it.is_null() {
        row.extend(std::iter::repeat_n("-".to_owned(), 11).chain([whole(&node["error"])]));
        return row;
    }
    let mut kinds: Vec<String> =
        items(&it["alarms"]).iter().map(|it| whole(&it["alarm"])).collect();
    kinds.dedup();
    let commit = it["program"]["commit"]
        .as_str()
        .filter(|it| !it.is_empty())
        .map(|_| format!("+{}", whole(&it["program"]["commit"])));
    row.push(whole(&it["version"]) + &commit.unwrap_or_default());
    row.push(whole(&it["config_hash"]));
    row.push(fields(it, &["config_revision", "config_state"]).join(" "));
    row.push(whole(&it["certificate_expires_at"]).chars().take("2027-01-01T00:00".len()).collect());
    row.push(node["clock_offset_ms"].as_i64().map_or("-".to_owned(), |ms| format!("{ms:+}ms")));
    row.push(whole(&it["cpu_percent"]) + "%");
    row.extend(
        ["memory_bytes", "disk_free_bytes"].map(|field| bytes(it[field].as_u64().unwrap_or(0))),
    );
    row.extend(fields(it, &["clients", "backlog"]));
    row.push(it["backhaul_month_bytes"].as_u64().map_or("-".to_owned(), bytes));
    row.push(if kinds.is_empty() { "-".to_owned() } else { kinds.join(",") });
    row
}

/// Says why the units of a region are not all leaves, as its regional nodes see it.
fn topology_notes(answer: &Value) -> String {
    let servers = items(&answer["items"]).iter().filter(|node| node["role"] == "regional");
    let notes = servers.map(|node| &node["status"]["topology"]).filter_map(|it| {
        let (name, reason) = (it["name"].as_str()?, it["reason"].as_str());
        let reason = reason.map(|_| format!(": {}", whole(&it["reason"]))).unwrap_or_default();
        (name != "leaves" || !reason.is_empty())
            .then(|| format!("topology is {}{reason}\n", whole(&it["name"])))
    });
    std::collections::BTreeSet::from_iter(notes).into_iter().collect()
}

/// Says which links have a backlog, and when it will be through.
fn backlog_notes(answer: &Value) -> String {
    let of_node = |node: &Value| {
        let note = |it: &Value| {
            let outlook = match it["through_in_secs"].as_u64() {
                Some(secs @ ..120) => format!("through in about {secs} s"),
                Some(secs) => format!("through in about {} min", secs / 60),
                None if it["growing"] == true => "growing".to_owned(),
                None => "no estimate yet".to_owned(),
            };
            let [from, to, messages] = [&node["node_id"], &it["to"], &it["messages"]].map(whole);
            format!("{from} has {messages} messages for {to}: {outlook}\n")
        };
        items(&node["status"]["link_backlogs"]).iter().map(note).collect::<String>()
    };
    items(&answer["items"]).iter().map(of_node).collect()
}

/// A page of a list below `/api/v1/`, as a table whose cells are not cut.
fn listed(
    args: &CtlArgs,
    path: &str,
    titles: &[&str],
    row: fn(&Value) -> Vec<String>,
) -> Result<Shown, Failure> {
    let answer = get(args, &format!("/api/v1/{path}"))?;
    let shown = items(&answer["items"]);
    let mut text = table(titles, shown.iter().map(row));
    if answer["total"] != shown.len() {
        text += &format!("page {}: {} of {}\n", answer["page"], shown.len(), answer["total"]);
    }
    Ok((answer, text))
}

fn outlined(answer: Value) -> Shown {
    let mut shown = answer.clone();
    if let Some(fields) = shown.as_object_mut().filter(|_| items(&answer["unanswered"]).is_empty())
    {
        fields.remove("unanswered");
    }
    let text = super::ctl::outline(&shown);
    (answer, text)
}

fn table(titles: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    aligned(std::iter::once(titles.iter().map(ToString::to_string).collect()).chain(rows), false)
}

fn fields(value: &Value, names: &[&str]) -> Vec<String> {
    names.iter().map(|name| whole(&value[name])).collect()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
