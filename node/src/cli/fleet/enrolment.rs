//! `verge ctl join-token`, `join-tokens` and `grants`.

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use ureq::http::Method;
use verge_runtime::command::Failure;

use super::{Shown, fields, listed, outlined};
use crate::cli::api::escaped;
use crate::cli::ctl::{CtlArgs, delete, whole};

#[derive(Debug, Args, Serialize)]
struct GrantArgs {
    /// The node's role; at first rsu
    #[arg(long, value_parser = ["rsu", "regional", "cloud"])]
    role: Option<String>,
    /// Its region; at first that of the member with this name, or the issuer's
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Where it stands and may raise warnings; '' for anywhere
    #[arg(long, value_name = "LAT,LON,METRES", allow_hyphen_values = true)]
    area: Option<String>,
    /// Name or address by which vehicles reach it, for its certificate; repeatable
    #[arg(long = "host", value_name = "HOST")]
    hosts: Option<Vec<String>>,
    /// Topics on which it may publish beyond what its clients and the mesh's rules may, as for radios and bridges; repeatable; '' for none
    #[arg(long, value_name = "FILTER")]
    publish: Option<Vec<String>>,
    /// Topics that it may read beyond those of its clients; repeatable; at first none
    #[arg(long, value_name = "FILTER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    subscribe: Option<Vec<String>>,
    /// Refuse its earlier topics, area and region at once, and so drop its backlog on them
    #[arg(long)]
    drop_backlog: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// The node's name; with --count, the start of the units' names
    node: String,
    /// Make one token for so many units, as for a disk image
    #[arg(long, value_name = "N")]
    count: Option<usize>,
    /// Each of those waits for `verge ctl units approve`
    #[arg(long, requires = "count")]
    approval: bool,
    /// Make it although the name is that of a running issuer
    #[arg(long)]
    force: bool,
    /// How long the token can be used
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    ttl: String,
    #[command(flatten)]
    grant: GrantArgs,
}

#[derive(Debug, Args)]
pub(crate) struct TokensArgs {
    #[command(subcommand)]
    change: Option<TokenChange>,
}

#[derive(Debug, Subcommand)]
enum TokenChange {
    /// Make a node's token useless
    Delete {
        /// The node's name
        node: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct GrantsArgs {
    #[command(subcommand)]
    change: Option<GrantChange>,
}

#[derive(Debug, Subcommand)]
enum GrantChange {
    /// Sign a node's grant; what is not given stays as it is
    Set {
        /// The node's name
        node: String,
        #[command(flatten)]
        grant: GrantArgs,
    },
    /// Delete a node's grant
    Delete {
        /// The node's name
        node: String,
    },
}

pub(super) fn make_token(args: &CtlArgs, options: &TokenArgs) -> Result<Shown, Failure> {
    let mut body = json!({ "node_id": options.node, "ttl": options.ttl, "grant": options.grant });
    // An issuer of an earlier release refuses the fields that it does not know.
    if let Some(count) = options.count {
        (body["count"], body["approval"]) = (count.into(), options.approval.into());
    }
    if options.force {
        body["force"] = true.into();
    }
    let answer = args.api.call(Method::POST, "/api/v1/join-tokens", Some(&body))?;
    let text = whole(&answer["token"]) + "\n";
    Ok((answer, text))
}

pub(super) fn tokens(args: &CtlArgs, options: &TokensArgs, page: &str) -> Result<Shown, Failure> {
    match &options.change {
        Some(TokenChange::Delete { node }) => {
            delete(args, &format!("/api/v1/join-tokens/{}", escaped(node))).map(outlined)
        }
        None => listed(
            args,
            &format!("join-tokens{page}"),
            &["NODE", "STATE", "EXPIRES", "BATCH"],
            |it| {
                let batch = it["count"]
                    .as_u64()
                    .map_or("-".to_owned(), |count| format!("{} of {count}", it["used"]));
                [fields(it, &["node_id", "state", "expires_at"]), vec![batch]].concat()
            },
        ),
    }
}

pub(super) fn grants(args: &CtlArgs, options: &GrantsArgs, page: &str) -> Result<Shown, Failure> {
    let path = |node| format!("/api/v1/grants/{}", escaped(node));
    match &options.change {
        Some(GrantChange::Set { node, grant }) => {
            args.api.call(Method::PUT, &path(node), Some(&json!(grant))).map(outlined)
        }
        Some(GrantChange::Delete { node }) => delete(args, &path(node)).map(outlined),
        None => listed(
            args,
            &format!("grants{page}"),
            &[
                "NODE",
                "ROLE",
                "REGION",
                "AREA",
                "HOSTS",
                "PUBLISH",
                "DRAINING",
                "DRAINING AREAS",
                "DRAINING REGIONS",
                "SUBSCRIBE",
            ],
            |it| {
                [
                    fields(it, &["node_id"]),
                    fields(&it["grant"], &["role", "region", "area", "hosts", "publish"]),
                    fields(it, &["draining", "draining_areas", "draining_regions"]),
                    fields(&it["grant"], &["subscribe"]),
                ]
                .concat()
            },
        ),
    }
}
