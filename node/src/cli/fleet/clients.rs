//! `verge ctl find`, `kick` and `delete`, which first look for the client at all nodes.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use verge_runtime::command::Failure;

use super::{Shown, fields, items, outlined, warn_of_unanswered};
use crate::cli::api::escaped;
use crate::cli::ctl::{CLIENTS, CtlArgs, SESSIONS, get, post, table};

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// The client's realm, if several have a client of that name
    #[arg(long, global = true, value_name = "NAME")]
    realm: Option<String>,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Disconnect a client, and delete its session with its queue
    Session {
        /// A ClientId, or principal/ClientId
        client: String,
    },
    /// Delete the sessions at all nodes that have been offline for some time, with their queues
    Sessions {
        /// The least time since their last connection, such as 30d
        #[arg(long, value_name = "DURATION")]
        offline_for: String,
        /// Only count them
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete one subscription
    Subscription {
        /// A ClientId, or principal/ClientId
        client: String,
        /// The filter as `verge ctl subscriptions` shows it
        filter: String,
    },
    /// Delete the rows that wait at all nodes for a sink, webhook or bridge
    Outbox {
        /// sink:NAME, webhook:NAME or bridge:NAME
        destination: String,
    },
    /// Delete a retained message at all nodes
    Retained {
        /// Its topic
        topic: String,
    },
}

pub(super) fn find(args: &CtlArgs, client: &str) -> Result<Shown, Failure> {
    let (clients, sessions) =
        (search(args, "clients", client, "")?, search(args, "sessions", client, "")?);
    if items(&sessions["items"]).is_empty() {
        return Err(not_found(client, "has no session", &sessions));
    }
    warn_of_unanswered(&sessions);
    let text = table(SESSIONS, items(&sessions["items"]))
        + "\n"
        + &table(CLIENTS, items(&clients["items"]));
    Ok((json!({ "clients": clients["items"], "sessions": sessions["items"] }), text))
}

/// Kicks at the node that is asked, or else wherever the client is connected.
pub(in crate::cli) fn kick(args: &CtlArgs, client: &str) -> Result<Value, Failure> {
    let path = format!("/api/v1/clients/{}/kick", escaped(client));
    let at = |node: &str| {
        let named = |it: Failure| Failure::failed(format!("at {node}: {}", it.line));
        post(args, &format!("{path}?node={}", escaped(node))).map_err(named)
    };
    let refusal = match args.at_node.as_deref().map_or_else(|| post(args, &path), at) {
        Err(refusal) if args.at_node.is_none() && refusal.line.ends_with("is not connected") => {
            refusal
        }
        outcome => return outcome,
    };
    let found = search(args, "clients", client, "").map_err(|_| refusal)?;
    at(only(client, "is not connected", &found)?["node"].as_str().unwrap_or_default())
}

pub(super) fn delete(args: &CtlArgs, options: &DeleteArgs) -> Result<Shown, Failure> {
    let realm =
        options.realm.as_deref().map(|it| format!("&realm={}", escaped(it))).unwrap_or_default();
    let locate = |client: &str| {
        let found = search(args, "sessions", client, &realm)?;
        let session = only(client, "has no session", &found)?;
        warn_of_unanswered(&found);
        let [name, node] =
            ["client", "owner"].map(|field| escaped(session[field].as_str().unwrap_or_default()));
        let realm =
            session["realm"].as_str().map_or(realm.clone(), |it| format!("&realm={}", escaped(it)));
        Ok::<_, Failure>((name, format!("node={node}{realm}")))
    };
    let path = match &options.what {
        What::Session { client } => {
            locate(client).map(|(name, at)| format!("sessions/{name}?{at}"))?
        }
        What::Subscription { client, filter } => locate(client).map(|(name, at)| {
            format!("subscriptions?client={name}&filter={}&{at}", escaped(filter))
        })?,
        What::Sessions { .. } | What::Outbox { .. } if options.realm.is_some() => {
            return Err(Failure::setup("it deletes those of all realms: give no --realm"));
        }
        What::Sessions { offline_for, dry_run } => {
            format!("sessions?offline_for={}&dry_run={dry_run}&scope=mesh", escaped(offline_for))
        }
        What::Outbox { destination } => format!("outbox/{}?scope=mesh", escaped(destination)),
        What::Retained { .. } if options.realm.is_some() => {
            return Err(Failure::setup("give the topic with its mountpoint, and no --realm"));
        }
        What::Retained { topic } => format!("retained?topic={}", escaped(topic)),
    };
    // Each node bounds its own part.
    args.api.send(ureq::http::Method::DELETE, &format!("/api/v1/{path}"), None, None).map(outlined)
}

fn search(args: &CtlArgs, list: &str, client: &str, more: &str) -> Result<Value, Failure> {
    let mut found = get(
        args,
        &format!("/api/v1/{list}?scope=mesh&limit=1000&client={}{more}", escaped(client)),
    )?;
    // A node of an earlier release lists all of its sessions.
    let is_named = |it: &&Value| {
        it["client"].as_str().is_some_and(|it| it == client || it.ends_with(&format!("/{client}")))
    };
    found["items"] = items(&found["items"]).iter().filter(is_named).cloned().collect();
    Ok(found)
}

fn only<'a>(client: &str, otherwise: &str, found: &'a Value) -> Result<&'a Value, Failure> {
    let mut open: Vec<_> =
        items(&found["items"]).iter().filter(|it| it["state"] != "sealed").collect();
    if open.iter().any(|it| it["client"] == client) {
        open.retain(|it| it["client"] == client);
    }
    match open[..] {
        [] => Err(not_found(client, otherwise, found)),
        [one] => Ok(one),
        _ => Err(Failure::failed(format!(
            "{} clients have the name '{client}': see `verge ctl find`",
            open.len()
        ))),
    }
}

/// A silent node may have the client.
fn not_found(client: &str, what: &str, found: &Value) -> Failure {
    let silent: Vec<String> =
        items(&found["unanswered"]).iter().flat_map(|it| fields(it, &["node_id"])).collect();
    let but = if silent.is_empty() {
        String::new()
    } else {
        format!(" at the nodes that answered; no answer from {}", silent.join(", "))
    };
    Failure::failed(format!("client '{client}' {what}{but}"))
}
