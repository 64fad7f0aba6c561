//! The commands of `verge ctl` for users, permissions, bans and revoked nodes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_runtime::command::Failure;
use verge_runtime::files;

use super::api::{Api, escaped};
use super::ctl::Columns;
use super::passwd::read_password;

const USERS: Columns = &[
    ("USER", "user_id"),
    ("PASSWORD", "has_password"),
    ("SUPERUSER", "is_superuser"),
    ("ROLES", "roles"),
];
const ACLS: Columns = &[
    ("SUBJECT", "subject"),
    ("PERMISSION", "permission"),
    ("ACTION", "action"),
    ("TOPICS", "topics"),
];
const BANS: Columns = &[
    ("AS", "as"),
    ("WHO", "who"),
    ("UNTIL", "until"),
    ("BY", "by"),
    ("REASON", "reason"),
    ("REALM", "realm"),
];
const NODES: Columns = &[("NODE", "node")];

const BAN_KINDS: [&str; 8] = [
    "principal",
    "clientid",
    "username",
    "peerhost",
    "clientid_re",
    "username_re",
    "certificate",
    "cert_common_name",
];

/// The commands that read or change who may do what.
#[derive(Debug, Subcommand)]
pub(super) enum AccessCommand {
    /// List, change or import the built-in users
    Users {
        /// The change; lists the users if left out.
        #[command(subcommand)]
        change: Option<UserCommand>,
    },
    /// List or change the built-in rules
    Acl {
        /// The change; lists the rules if left out.
        #[command(subcommand)]
        change: Option<AclCommand>,
    },
    /// List the bans in force
    Bans,
    /// Ban clients at every node, and disconnect them
    Ban {
        /// What WHO is; principal takes REALM:NAME, peerhost a network, certificate a SHA-256 fingerprint
        #[arg(value_name = "AS", value_parser = BAN_KINDS)]
        kind: String,
        /// The name, address or pattern
        who: String,
        /// How long the ban lasts, such as 2h; for ever if left out
        #[arg(long = "for", value_name = "DURATION")]
        duration: Option<String>,
        /// A note for other operators
        #[arg(long, default_value = "")]
        reason: String,
        /// Shorten a ban in force, or take a name that looks like a mistake
        #[arg(long)]
        force: bool,
    },
    /// Lift a ban
    Unban {
        /// As given to `ban`
        #[arg(value_name = "AS", value_parser = BAN_KINDS)]
        kind: String,
        /// As given to `ban`
        who: String,
    },
    /// Close a stolen node's links at every node, and refuse it from now on
    RevokeNode {
        /// The node's id
        node: String,
        /// Admit the node again
        #[arg(long)]
        undo: bool,
        /// Revoke it although it is a running issuer
        #[arg(long)]
        force: bool,
    },
    /// List the revoked nodes
    RevokedNodes,
    /// Sign all settings anew as this node, after an issuer or its authority was replaced
    ReissueSettings,
    /// Explain authentication and authorisation
    #[command(subcommand)]
    Auth(AuthCommand),
}

/// Changes of the built-in users.
#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user or change one; the password is read from the terminal or standard input
    Set {
        /// The user's name
        name: String,
        /// Keep the password; a new user then has none, and only gets roles
        #[arg(long)]
        no_password: bool,
        /// The user's roles, separated by commas
        #[arg(long, value_delimiter = ',')]
        roles: Option<Vec<String>>,
        /// Whether the user skips authorisation
        #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
        superuser: Option<bool>,
    },
    /// Delete a user, and end the connections that its password has opened; a certificate of that name needs a ban
    Delete {
        /// The user's name
        name: String,
    },
    /// Import users from EMQX's CSV or JSON
    Import {
        /// The file, with user_id and password_hash and salt, or password
        file: PathBuf,
        /// plain, md5, sha, sha256, sha512, pbkdf2 or bcrypt
        #[arg(long, default_value = "sha256")]
        hash: String,
        /// prefix, suffix or disable
        #[arg(long, default_value = "prefix")]
        salt_position: String,
        /// The digest of pbkdf2
        #[arg(long, default_value = "sha256")]
        mac_fun: String,
        /// The iterations of pbkdf2
        #[arg(long, default_value_t = 4_096)]
        iterations: u32,
    },
}

/// Changes of the built-in rules.
#[derive(Debug, Subcommand)]
pub(super) enum AclCommand {
    /// Add rules to those of a subject: leading deny rules before them, the others after them
    Add {
        /// clients/ID, users/NAME, roles/NAME or all
        subject: String,
        /// A JSON list of rules, or an ACL file in TOML; /dev/stdin works too
        file: PathBuf,
    },
    /// Replace the rules of a subject
    Set {
        /// clients/ID, users/NAME, roles/NAME or all
        subject: String,
        /// A JSON list of rules, or an ACL file in TOML; /dev/stdin works too
        file: PathBuf,
    },
    /// Delete the rules of a subject
    Delete {
        /// clients/ID, users/NAME, roles/NAME or all
        subject: String,
    },
}

/// `verge ctl auth`
#[derive(Debug, Subcommand)]
pub(super) enum AuthCommand {
    /// Say which link and which rule decide for a client and a topic
    Test(TestArgs),
}

/// Options of `verge ctl auth test`.
#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// The client's id
    #[arg(long, alias = "clientid", default_value = "")]
    client_id: String,
    /// Its user name; without a password it is taken as proven, by a certificate unless it has a password
    #[arg(long, alias = "username")]
    user: Option<String>,
    /// Read its password or token from the terminal or standard input
    #[arg(long)]
    password_stdin: bool,
    /// The common name of its certificate
    #[arg(long, value_name = "NAME")]
    common_name: Option<String>,
    /// Its address
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// The URL of its listener; the first if left out
    #[arg(long, value_name = "URL")]
    listener: Option<String>,
    /// Further roles, separated by commas
    #[arg(long, value_delimiter = ',')]
    roles: Vec<String>,
    /// What it does with the topic
    #[arg(long, value_parser = ["publish", "subscribe", "receive"], default_value = "publish")]
    action: String,
    /// The topic or filter; without one, only authentication is tested
    #[arg(long)]
    topic: Option<String>,
    /// The QoS
    #[arg(long, default_value_t = 0)]
    qos: u8,
    /// The RETAIN flag
    #[arg(long)]
    retain: bool,
}

/// Sends a command. Returns the response, and the columns if it is a list. `page` is a query.
pub(super) fn run(
    api: &Api,
    command: &AccessCommand,
    page: &str,
) -> Result<(Value, Columns), Failure> {
    let list = |what: &str, columns| {
        Ok((api.call(Method::GET, &format!("/api/v1/{what}{page}"), None)?, columns))
    };
    let change = |method, path: &str, body: Option<Value>| {
        api.call(method, &format!("/api/v1/{path}"), body.as_ref())
    };
    let answer = match command {
        AccessCommand::Users { change: None } => return list("users", USERS),
        AccessCommand::Users { change: Some(command) } => users(api, command),
        AccessCommand::Acl { change: None } => return list("acl", ACLS),
        AccessCommand::Acl { change: Some(AclCommand::Add { subject, file }) } => {
            change(Method::POST, &format!("acl/{}", escaped(subject)), Some(rules_of(file)?))
        }
        AccessCommand::Acl { change: Some(AclCommand::Set { subject, file }) } => {
            change(Method::PUT, &format!("acl/{}", escaped(subject)), Some(rules_of(file)?))
        }
        AccessCommand::Acl { change: Some(AclCommand::Delete { subject }) } => {
            change(Method::DELETE, &format!("acl/{}", escaped(subject)), None)
        }
        AccessCommand::Bans => return list("bans", BANS),
        AccessCommand::Ban { kind, who, duration, reason, force } => {
            let (kind, who, realm) = in_realm(kind, who);
            let ban = json!({"as": kind, "who": who, "realm": realm, "duration": duration, "reason": reason, "force": force});
            change(Method::POST, "bans", Some(ban))
        }
        AccessCommand::Unban { kind, who } => {
            let (kind, who, realm) = in_realm(kind, who);
            let query = realm.map(|realm| format!("?realm={}", escaped(realm))).unwrap_or_default();
            change(Method::DELETE, &format!("bans/{kind}/{}{query}", escaped(who)), None)
        }
        AccessCommand::RevokeNode { node, undo, force } => {
            let method = if *undo { Method::DELETE } else { Method::PUT };
            let query = if *force && !undo { "?force=true" } else { "" };
            change(method, &format!("revoked-nodes/{}{query}", escaped(node)), None)
        }
        AccessCommand::RevokedNodes => return list("revoked-nodes", NODES),
        AccessCommand::ReissueSettings => {
            api.send(Method::POST, "/api/v1/settings/reissue", None, None)
        }
        AccessCommand::Auth(AuthCommand::Test(args)) => {
            let password = args.password_stdin.then(|| read_password(false)).transpose();
            let test = json!({
                "clientid": args.client_id, "username": args.user, "password": password.map_err(Failure::setup)?,
                "cert_common_name": args.common_name, "peerhost": args.address, "listener": args.listener,
                "roles": args.roles, "action": args.action, "topic": args.topic, "qos": args.qos, "retain": args.retain,
            });
            api.send(
                Method::POST,
                &format!("/api/v1/auth/test{page}"),
                Some(test.to_string().into_bytes()),
                None,
            )
        }
    };
    Ok((answer?, &[]))
}

/// The rows of a list as its table shows them: one for each rule, and lists as text.
pub(super) fn rows(entries: &[Value]) -> Vec<Value> {
    let joined = |value: &Value| match value.as_array() {
        Some(items) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ").into(),
        None => value.clone(),
    };
    let of_entry = |entry: &Value| {
        match entry["rules"].as_array() {
        Some(rules) => Vec::from_iter(rules.iter().map(|rule| {
            let topics = joined(rule.get("topics").unwrap_or(&rule["topic"]));
            json!({"subject": entry["subject"], "permission": rule["permission"], "action": rule["action"], "topics": topics})
        })),
        None => vec![entry.as_object().into_iter().flatten().map(|(name, it)| (name.clone(), joined(it))).collect()],
    }
    };
    entries.iter().flat_map(of_entry).collect()
}

fn users(api: &Api, command: &UserCommand) -> Result<Value, Failure> {
    let path = |name: &str| format!("/api/v1/users/{}", escaped(name));
    match command {
        UserCommand::Set { name, no_password, roles, superuser } => {
            let password =
                (!no_password).then(|| read_password(true)).transpose().map_err(Failure::setup)?;
            let roles =
                roles.as_ref().map(|all| Vec::from_iter(all.iter().filter(|it| !it.is_empty())));
            let user = json!({"password": password, "roles": roles, "is_superuser": superuser});
            api.call(Method::PUT, &path(name), Some(&user))
        }
        UserCommand::Delete { name } => api.call(Method::DELETE, &path(name), None),
        UserCommand::Import { file, hash, salt_position, mac_fun, iterations } => {
            let [hash, salt_position, mac_fun] =
                [hash, salt_position, mac_fun].map(|it| escaped(it));
            let path = format!(
                "/api/v1/user-imports?algorithm={hash}&salt_position={salt_position}&mac_fun={mac_fun}&iterations={iterations}"
            );
            let text = files::read("FILE", file).map_err(Failure::setup)?;
            let sent = api.send(Method::POST, &path, Some(text.into_bytes()), None);
            sent.map_err(|it| Failure { line: format!("{}: {}", file.display(), it.line), ..it })
        }
    }
}

fn rules_of(file: &Path) -> Result<Value, Failure> {
    let text = files::read("FILE", file).map_err(Failure::setup)?;
    let is_toml = text.lines().any(|line| line.trim_start().starts_with("[[rules]]"));
    let rules = match is_toml {
        true => toml::from_str(&text).map_err(|error| error.to_string()),
        false => serde_json::from_str(&text).map_err(|error| error.to_string()),
    };
    rules.map_err(|cause| Failure::setup(format!("{}: {cause}", file.display())))
}

/// The kind, subject and realm of a ban. The node refuses a principal without a realm.
fn in_realm<'a>(kind: &'a str, who: &'a str) -> (&'a str, &'a str, Option<&'a str>) {
    let (realm, name) = who.split_once(':').unwrap_or(("", who));
    if kind == "principal" { ("username", name, Some(realm)) } else { (kind, who, None) }
}
