//! `verge ctl`: queries and controls a running node through its admin API.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::drain::{self, DrainArgs};
use super::{Failure, mesh, print_ignoring_closed_pipe};
use crate::config::endpoint::Endpoint;
use crate::config::profile::ADMIN_PORT;

/// Longest wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of `forget-node`, which may wait for links to close.
const FORGET_TIMEOUT: Duration = Duration::from_secs(30);

/// Largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 64 << 20;

/// Widest column of a table; longer texts are cut.
const COLUMN_CHARS_MAX: usize = 60;

/// Options of `verge ctl`.
#[derive(Debug, Args)]
pub struct CtlArgs {
    /// Address of the node's admin HTTP API
    #[arg(long, global = true, value_name = "HOST:PORT", env = "VERGE_ADMIN",
        value_parser = Endpoint::of_http,
        default_value_t = Endpoint::Addr(SocketAddr::from(([127, 0, 0, 1], ADMIN_PORT))))]
    admin: Endpoint,
    /// Print the API's JSON
    #[arg(long, global = true)]
    json: bool,
    /// Page of a list, starting at 1
    #[arg(long, global = true, default_value_t = 1)]
    page: usize,
    /// Entries per page
    #[arg(long, global = true, default_value_t = 100)]
    limit: usize,
    #[command(subcommand)]
    command: CtlCommand,
}

/// Options of `verge backup`, which is `verge ctl backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Address of the node's admin HTTP API
    #[arg(long, value_name = "HOST:PORT", env = "VERGE_ADMIN",
        value_parser = Endpoint::of_http,
        default_value_t = Endpoint::Addr(SocketAddr::from(([127, 0, 0, 1], ADMIN_PORT))))]
    admin: Endpoint,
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
pub fn run_backup(args: BackupArgs) -> Result<(), Failure> {
    let BackupArgs { admin, json, dir } = args;
    run(&CtlArgs { admin, json, page: 1, limit: 1, command: CtlCommand::Backup { dir } })
}

/// The subcommands of `verge ctl`.
#[derive(Debug, Subcommand)]
pub enum CtlCommand {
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
    /// Move clients and sessions to other nodes, then stop the node
    Drain(DrainArgs),
    /// Decommission a node that is down for good, dropping its logs, routes and queued messages
    ForgetNode {
        /// The node's id
        node: String,
    },
    /// Reload the configuration; listener and certificate changes apply, and clients stay connected
    Reload,
    /// Disconnect a client
    Kick {
        /// The client id
        client: String,
    },
}

/// Columns of each list: title, and the field of an entry.
pub(super) type Columns = &'static [(&'static str, &'static str)];

const CLIENTS: Columns = &[
    ("CLIENT", "client"),
    ("PEER", "peer"),
    ("LISTENER", "listener"),
    ("MQTT", "protocol_version"),
    ("KEEP ALIVE", "keep_alive_secs"),
    ("CONNECTED AT", "connected_at"),
];
const SESSIONS: Columns = &[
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
pub fn run(args: &CtlArgs) -> Result<(), Failure> {
    let page = format!("?page={}&limit={}", args.page, args.limit);
    let list = |what: &str| get(args, &format!("/api/v1/{what}{page}"));
    let (answer, columns) = match &args.command {
        CtlCommand::Nodes => (list("members")?, mesh::NODES),
        CtlCommand::Clients => (list("clients")?, CLIENTS),
        CtlCommand::Sessions { client: None } => (list("sessions")?, SESSIONS),
        CtlCommand::Sessions { client: Some(client) } => {
            (get(args, &format!("/api/v1/sessions/{}", escaped(client)))?, &[] as Columns)
        }
        CtlCommand::Handovers => (list("handovers")?, mesh::HANDOVERS),
        CtlCommand::Subscriptions => (list("subscriptions")?, SUBSCRIPTIONS),
        CtlCommand::Routes => (list("routes")?, ROUTES),
        CtlCommand::Retained => (list("retained")?, RETAINED),
        CtlCommand::Ledger { mesh } => {
            let scope = if *mesh { "?scope=mesh" } else { "" };
            (get(args, &format!("/api/v1/ledger{scope}"))?, &[] as Columns)
        }
        CtlCommand::Storage => (get(args, "/api/v1/storage")?, &[] as Columns),
        CtlCommand::Backup { dir } => (backup(args, dir)?, &[] as Columns),
        CtlCommand::Drain(options) => return drain::run(args, options),
        CtlCommand::ForgetNode { node } => {
            let path = format!("/api/v1/members/{}", escaped(node));
            let answer = agent(args, Some(FORGET_TIMEOUT)).delete(url(args, &path)).call();
            (read(args, answer)?, &[] as Columns)
        }
        CtlCommand::Reload => (post(args, "/api/v1/reload")?, &[] as Columns),
        CtlCommand::Kick { client } => {
            (post(args, &format!("/api/v1/clients/{}/kick", escaped(client)))?, &[] as Columns)
        }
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
        let nodes = matches!(args.command, CtlCommand::Nodes);
        let mut text = if nodes { mesh::nodes(entries) } else { table(columns, entries) };
        let total = answer["total"].as_u64().unwrap_or_default();
        if total > entries.len() as u64 {
            let _ = writeln!(text, "page {}: {} of {total}", args.page, entries.len());
        }
        text
    };
    print_ignoring_closed_pipe(&text);
    Ok(())
}

impl CtlArgs {
    /// Whether the API's JSON is wanted.
    pub(super) fn is_json(&self) -> bool {
        self.json
    }
}

pub(super) fn delete(args: &CtlArgs, path: &str) -> Result<Value, Failure> {
    read(args, agent(args, Some(TIMEOUT)).delete(url(args, path)).call())
}

pub(super) fn get(args: &CtlArgs, path: &str) -> Result<Value, Failure> {
    read(args, agent(args, Some(TIMEOUT)).get(url(args, path)).call())
}

pub(super) fn post(args: &CtlArgs, path: &str) -> Result<Value, Failure> {
    read(args, agent(args, Some(TIMEOUT)).post(url(args, path)).send_empty())
}

/// Requests a backup, without a timeout. Unless JSON is wanted, the list of files becomes a count.
fn backup(args: &CtlArgs, dir: &Path) -> Result<Value, Failure> {
    let dir = std::path::absolute(dir)
        .map_err(|error| Failure::setup(format!("{}: {error}", dir.display())))?;
    let dir = dir.to_str().ok_or_else(|| {
        Failure::setup(format!("{}: a backup's path must be valid UTF-8", dir.display()))
    })?;
    let body = json!({ "dir": dir });
    let sent = agent(args, None).post(url(args, "/api/v1/backup")).send_json(body);
    let mut manifest = read(args, sent)?;
    if let Some(manifest) = manifest.as_object_mut().filter(|_| !args.json) {
        let files = manifest.get("files").and_then(Value::as_array).map_or(0, Vec::len);
        manifest.insert("files".to_owned(), files.into());
        manifest.insert("dir".to_owned(), json!(dir));
    }
    Ok(manifest)
}

/// An HTTP client. It uses the environment's proxy only for another machine: a proxy would take a
/// loopback address for its own.
fn agent(args: &CtlArgs, timeout: Option<Duration>) -> ureq::Agent {
    let is_local = match &args.admin {
        Endpoint::Addr(addr) => {
            addr.ip().to_canonical().is_loopback() || addr.ip().is_unspecified()
        }
        Endpoint::Name(name) => {
            name.host.trim_end_matches('.').rsplit('.').next() == Some("localhost")
        }
    };
    let config = ureq::Agent::config_builder()
        .proxy(if is_local { None } else { ureq::Proxy::try_from_env() })
        .timeout_global(timeout)
        // An error response has a body that gives the reason.
        .http_status_as_error(false)
        .build();
    config.into()
}

fn url(args: &CtlArgs, path: &str) -> String {
    format!("http://{}{path}", args.admin)
}

fn read(
    args: &CtlArgs,
    answer: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
) -> Result<Value, Failure> {
    let unreachable = |error: ureq::Error| {
        Failure::failed(format!(
            "no answer from the admin API at {} ({error}): is the node running, and is --admin right?",
            args.admin
        ))
    };
    let mut answer = answer.map_err(unreachable)?;
    let status = answer.status();
    let body: Value =
        answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_json().map_err(unreachable)?;
    if status.is_success() {
        return Ok(body);
    }
    let why = body["error"].as_str().unwrap_or("no reason given");
    Err(Failure::failed(format!("node at {}: {why}", args.admin)))
}

/// A path segment: everything but letters, digits and `-._~` is escaped.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

/// Aligned columns under their titles.
pub(super) fn table(columns: Columns, entries: &[Value]) -> String {
    let titles = columns.iter().map(|(title, _)| (*title).to_owned()).collect();
    let rows =
        entries.iter().map(|entry| columns.iter().map(|(_, field)| cell(&entry[*field])).collect());
    let rows: Vec<Vec<String>> = std::iter::once(titles).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..columns.len()).map(|column| width(column).unwrap_or(0)).collect();
    let mut out = String::new();
    for row in &rows {
        let line: Vec<String> =
            row.iter().zip(&widths).map(|(text, width)| format!("{text:width$}")).collect();
        let _ = writeln!(out, "{}", line.join("  ").trim_end());
    }
    out
}

/// Nested values, one a line, as `a.b  value`.
fn outline(value: &Value) -> String {
    let mut lines = Vec::new();
    flatten("", value, &mut lines);
    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let line = |(name, text): &(String, String)| format!("{name:width$}  {text}\n");
    lines.iter().map(line).collect()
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
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            lines.push((prefix.to_owned(), cell(value)));
        }
    }
}

/// A value in one cell. What a client chose is shown without control characters.
pub(super) fn cell(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| format!("{name}={}", cell(value)));
            fields.collect::<Vec<_>>().join(" ")
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    };
    let shown = text.chars().map(|c| if c.is_control() { '?' } else { c });
    let mut out: String = shown.clone().take(COLUMN_CHARS_MAX).collect();
    if shown.count() > COLUMN_CHARS_MAX {
        out.push('…');
    }
    out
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
