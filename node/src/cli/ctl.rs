//! `verge ctl`: queries and controls a running node through its admin API.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

use super::access::{self, AccessCommand};
use super::api::{Api, escaped};
use super::drain::{self, DrainArgs};
use super::table::aligned;
use super::{mesh, rules};

/// Timeout of `forget-node`, which may wait for links to close.
const FORGET_TIMEOUT: Duration = Duration::from_secs(30);

/// Widest column of a table; longer texts are cut.
const COLUMN_CHARS_MAX: usize = 60;

/// Options of `verge ctl`.
#[derive(Debug, Args)]
pub(super) struct CtlArgs {
    #[command(flatten)]
    pub(super) api: Api,
    /// Print the API's JSON
    #[arg(long, global = true)]
    json: bool,
    /// Page of a list, starting at 1
    #[arg(long, global = true, default_value_t = 1)]
    page: usize,
    /// Entries per page
    #[arg(long, global = true, default_value_t = 100)]
    limit: usize,
    /// Ask this node through the mesh; with `config set` and `unset`, change only this node
    #[arg(long = "node", global = true, value_name = "NAME")]
    pub(super) at_node: Option<String>,
    /// List the clients, sessions, subscriptions, handovers or rules of all nodes
    #[arg(long, global = true)]
    mesh: bool,
    #[command(subcommand)]
    command: CtlCommand,
}

/// Options of `verge backup`, which is `verge ctl backup`.
#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    #[command(flatten)]
    api: Api,
    /// Print the manifest
    #[arg(long)]
    json: bool,
    /// Backup directory on the node's machine; must be new or empty
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Takes a backup of a running node.
///
/// # Errors
/// As [`run`].
pub(super) fn run_backup(args: BackupArgs) -> Result<(), Failure> {
    let BackupArgs { api, json, dir } = args;
    run(&CtlArgs {
        api,
        json,
        page: 1,
        limit: 1,
        at_node: None,
        mesh: false,
        command: CtlCommand::Backup { dir },
    })
}

/// The subcommands of `verge ctl`.
#[derive(Debug, Subcommand)]
pub(super) enum CtlCommand {
    /// List mesh nodes with their state, links, lag and queued messages
    Nodes,
    /// List connected clients
    Clients,
    /// List this node's sessions, connected or offline, or locate one session in the mesh
    Sessions {
        /// A client, as `client` or `principal/client`
        client: Option<String>,
    },
    /// List running and recent session handovers to and from this node
    Handovers,
    /// List the subscriptions of this node's sessions
    Subscriptions,
    /// List topic filters and the nodes that subscribe to them
    Routes,
    /// List retained messages
    Retained,
    /// Show total, completed and pending deliveries by class, and the largest queues
    Ledger {
        /// Sum over all mesh nodes that respond
        #[arg(long)]
        mesh: bool,
    },
    /// Show disk usage by column family, logs, free space and write counters
    Storage,
    /// Back up the node's data while it runs
    Backup {
        /// Backup directory on the node's machine; must be new or empty
        dir: PathBuf,
    },
    /// Move clients and sessions to other nodes, then stop the node; with --node, only once it is empty
    Drain(DrainArgs),
    /// Decommission a node that is down for good, dropping its logs, routes and queued messages
    ForgetNode {
        /// The node's id
        node: String,
        /// Give up the acknowledged data that it holds, or that waits for it
        #[arg(long)]
        force: bool,
    },
    /// Reload the configuration; listener and certificate changes apply, and clients stay connected
    Reload,
    /// Disconnect a client
    Kick {
        /// The client id
        client: String,
    },
    /// The commands for users, permissions and bans.
    #[command(flatten)]
    Access(AccessCommand),
    /// List, show or change SQL rules
    Rules {
        /// The change; lists the rules if left out.
        #[command(subcommand)]
        change: Option<rules::RuleChange>,
    },
    /// List the rows that wait for sinks, webhooks and bridges
    Outbox,
    /// List, replay or discard the rows that webhooks and bridges did not take
    DeadLetters {
        /// What becomes of them; lists them if left out.
        #[command(subcommand)]
        change: Option<super::dead_letters::DeadLetterChange>,
    },
    /// List, raise or withdraw V2X warnings
    Warnings(super::warnings::WarningsArgs),
    /// Enrolment, configuration and status of all nodes
    #[command(flatten)]
    Fleet(super::fleet::FleetCommand),
}

/// Columns of each list: title, and the field of an entry.
pub(super) type Columns = &'static [(&'static str, &'static str)];

pub(super) const CLIENTS: Columns = &[
    ("CLIENT", "client"),
    ("PEER", "peer"),
    ("LISTENER", "listener"),
    ("MQTT", "protocol_version"),
    ("KEEP ALIVE", "keep_alive_secs"),
    ("CONNECTED AT", "connected_at"),
    ("NODE", "node"),
];
pub(super) const SESSIONS: Columns = &[
    ("CLIENT", "client"),
    ("STATE", "state"),
    ("OWNER", "owner"),
    ("EPOCH", "epoch"),
    ("SUBSCRIPTIONS", "subscriptions"),
    ("QUEUED", "queued"),
    ("INFLIGHT", "inflight"),
    ("EXPIRY", "session_expiry_secs"),
    ("SEGMENTS", "open_fragments"),
];
const SUBSCRIPTIONS: Columns = &[("CLIENT", "client"), ("FILTER", "filter"), ("QOS", "qos")];
const ROUTES: Columns = &[("FILTER", "filter"), ("NODE", "node")];
const RETAINED: Columns = &[
    ("TOPIC", "topic"),
    ("QOS", "qos"),
    ("BYTES", "payload_bytes"),
    ("PUBLISHED AT", "published_at"),
];

/// Sends the request and prints the response.
///
/// # Errors
/// The node does not respond, or refuses the request.
pub(super) fn run(args: &CtlArgs) -> Result<(), Failure> {
    let node =
        args.at_node.as_deref().map(|it| format!("&node={}", escaped(it))).unwrap_or_default();
    let has_lists = matches!(
        args.command,
        CtlCommand::Clients
            | CtlCommand::Sessions { client: None }
            | CtlCommand::Subscriptions
            | CtlCommand::Handovers
            | CtlCommand::Rules { change: None }
    );
    if args.mesh
        && !has_lists
        && !matches!(args.command, CtlCommand::Ledger { .. } | CtlCommand::Warnings(_))
    {
        return Err(Failure::setup("this command does not take --mesh"));
    }
    let takes_node = has_lists
        || matches!(&args.command, CtlCommand::Fleet(it) if it.takes_node())
        || matches!(
            args.command,
            CtlCommand::Nodes
                | CtlCommand::Access(super::access::AccessCommand::Auth(_))
                | CtlCommand::Outbox
                | CtlCommand::DeadLetters { .. }
                | CtlCommand::Reload
                | CtlCommand::Drain(_)
                | CtlCommand::Kick { .. }
                | CtlCommand::Ledger { mesh: false }
        );
    if args.at_node.is_some() && !takes_node {
        return Err(Failure::setup("this command does not take --node"));
    }
    let scope = if args.mesh && has_lists { "&scope=mesh" } else { "" };
    let page = format!("?page={}&limit={}{scope}{node}", args.page, args.limit);
    let list = |what: &str| get(args, &format!("/api/v1/{what}{page}"));
    let (answer, columns) = match &args.command {
        CtlCommand::Nodes => (list("members")?, mesh::NODES),
        CtlCommand::Fleet(command) => return super::fleet::run(args, command, &page),
        CtlCommand::Clients => {
            (list("clients")?, &CLIENTS[..CLIENTS.len() - usize::from(!args.mesh)])
        }
        CtlCommand::Sessions { client: None } => (list("sessions")?, SESSIONS),
        CtlCommand::Sessions { client: Some(client) } => {
            (get(args, &format!("/api/v1/sessions/{}", escaped(client)))?, &[] as Columns)
        }
        CtlCommand::Handovers => (list("handovers")?, mesh::HANDOVERS),
        CtlCommand::Subscriptions => (list("subscriptions")?, SUBSCRIPTIONS),
        CtlCommand::Routes => (list("routes")?, ROUTES),
        CtlCommand::Retained => (list("retained")?, RETAINED),
        CtlCommand::Ledger { mesh } => {
            let scope = if *mesh { "scope=mesh" } else { &node };
            (get(args, &format!("/api/v1/ledger?{scope}"))?, &[] as Columns)
        }
        CtlCommand::Storage => (get(args, "/api/v1/storage")?, &[] as Columns),
        CtlCommand::Backup { dir } => (backup(args, dir)?, &[] as Columns),
        CtlCommand::Drain(options) => return drain::run(args, options),
        CtlCommand::ForgetNode { node, force } => {
            let path = format!("/api/v1/members/{}?force={force}", escaped(node));
            (args.api.send(Method::DELETE, &path, None, Some(FORGET_TIMEOUT))?, &[] as Columns)
        }
        CtlCommand::Access(command) => access::run(&args.api, command, &page)?,
        CtlCommand::Rules { change } => rules::ctl(&args.api, change.as_ref(), &page)?,
        CtlCommand::DeadLetters { change } => {
            super::dead_letters::ctl(&args.api, change.as_ref(), &page)?
        }
        CtlCommand::Warnings(options) => super::warnings::ctl(&args.api, options, &page)?,
        CtlCommand::Outbox => {
            let path = format!("/api/v1/outbox{page}");
            (args.api.call(ureq::http::Method::GET, &path, None)?, rules::OUTBOX)
        }
        CtlCommand::Reload => (post(args, &format!("/api/v1/reload?{node}"))?, &[] as Columns),
        CtlCommand::Kick { client } => (super::fleet::kick(args, client)?, &[] as Columns),
    };
    let text = if args.json {
        format!("{answer}\n")
    } else if matches!(args.command, CtlCommand::Storage) {
        super::storage::text(&answer)
    } else if matches!(args.command, CtlCommand::Ledger { .. }) {
        super::ledger::text(&answer)
    } else if matches!(args.command, CtlCommand::Sessions { client: Some(_) }) {
        mesh::session(&answer)
    } else if columns.is_empty() {
        outline(&answer)
    } else {
        let entries = answer["items"].as_array().map(Vec::as_slice).unwrap_or_default();
        let mut text = if matches!(args.command, CtlCommand::Nodes) {
            mesh::nodes(entries)
        } else if matches!(args.command, CtlCommand::Access(_)) {
            table(columns, &access::rows(entries))
        } else {
            table(columns, entries)
        };
        let total = answer["total"].as_u64().unwrap_or_default();
        if total > entries.len() as u64 {
            let _ = writeln!(text, "page {}: {} of {total}", args.page, entries.len());
        }
        text
    };
    print_ignoring_closed_pipe(&text);
    if has_lists && !args.json {
        super::fleet::warn_of_unanswered(&answer);
    }
    Ok(())
}

impl CtlArgs {
    /// Whether the API's JSON is wanted.
    pub(super) fn is_json(&self) -> bool {
        self.json
    }
}

pub(super) fn delete(args: &CtlArgs, path: &str) -> Result<Value, Failure> {
    args.api.call(Method::DELETE, path, None)
}

pub(super) fn get(args: &CtlArgs, path: &str) -> Result<Value, Failure> {
    args.api.call(Method::GET, path, None)
}

pub(super) fn post(args: &CtlArgs, path: &str) -> Result<Value, Failure> {
    args.api.call(Method::POST, path, None)
}

/// Requests a backup, without a timeout. Unless JSON is wanted, the list of files becomes a count.
fn backup(args: &CtlArgs, dir: &Path) -> Result<Value, Failure> {
    let dir = std::path::absolute(dir)
        .map_err(|error| Failure::setup(format!("{}: {error}", dir.display())))?;
    let dir = dir.to_str().ok_or_else(|| {
        Failure::setup(format!("{}: a backup's path must be valid UTF-8", dir.display()))
    })?;
    let body = json!({ "dir": dir }).to_string().into_bytes();
    let mut manifest = args.api.send(Method::POST, "/api/v1/backup", Some(body), None)?;
    if let Some(manifest) = manifest.as_object_mut().filter(|_| !args.json) {
        let files = manifest.get("files").and_then(Value::as_array).map_or(0, Vec::len);
        manifest.insert("files".to_owned(), files.into());
        manifest.insert("dir".to_owned(), json!(dir));
    }
    Ok(manifest)
}

/// Aligned columns under their titles.
pub(super) fn table(columns: Columns, entries: &[Value]) -> String {
    let titles = columns.iter().map(|(title, _)| (*title).to_owned()).collect();
    let rows =
        entries.iter().map(|entry| columns.iter().map(|(_, field)| cell(&entry[*field])).collect());
    aligned(std::iter::once(titles).chain(rows), false)
}

/// Nested values, one a line, as `a.b  value`.
pub(super) fn outline(value: &Value) -> String {
    let mut lines = Vec::new();
    flatten("", value, &mut lines);
    aligned(lines.into_iter().map(|(name, text)| vec![name, text]), false)
}

fn flatten(prefix: &str, value: &Value, lines: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let name =
                    if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
                flatten(&name, value, lines);
            }
        }
        // Sentences get a line each.
        Value::Array(items)
            if items.iter().any(|it| it.as_str().is_some_and(|it| it.contains(' '))) =>
        {
            items.iter().for_each(|item| flatten(prefix, item, lines));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            lines.push((prefix.to_owned(), whole(value)));
        }
    }
}

/// A value in one cell. What a client chose is shown without control characters.
pub(super) fn cell(value: &Value) -> String {
    let text = whole(value);
    text.char_indices()
        .nth(COLUMN_CHARS_MAX)
        .map_or(text.clone(), |(end, _)| format!("{}…", &text[..end]))
}

/// A value on one line, without control characters.
pub(super) fn whole(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(whole).collect::<Vec<_>>().join(","),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| format!("{name}={}", whole(value)));
            fields.collect::<Vec<_>>().join(" ")
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    };
    text.replace(char::is_control, "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_aligned() {
        let entries = [
            json!({"client": "v-1", "filter": "a/#", "qos": 1}),
            json!({"client": "vehicle-22", "filter": "b", "qos": null}),
        ];
        let wanted = "CLIENT      FILTER  QOS\nv-1         a/#     1\nvehicle-22  b       -\n";
        assert_eq!(table(SUBSCRIPTIONS, &entries), wanted);
    }

    #[test]
    fn outlines_name_nested_values() {
        let text = outline(&json!({"held": 3, "opened": {"accepted": 5}}));
        assert_eq!(text, "held             3\nopened.accepted  5\n");
    }

    #[test]
    fn security_what_clients_chose_cannot_move_the_cursor() {
        assert_eq!(cell(&json!("a\u{1b}[2Jb")), "a?[2Jb");
        assert_eq!(escaped("a/b c?ä"), "a%2Fb%20c%3F%C3%A4");
    }
}
