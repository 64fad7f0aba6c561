//! `verge ctl files`

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_runtime::command::Failure;

use super::{Shown, fields, items, listed, outlined, warn_of_unanswered};
use crate::cli::api::escaped;
use crate::cli::ctl::{CtlArgs, delete, get, whole};
use crate::cli::mesh::bytes;

/// The arguments of `files`.
#[derive(Debug, Args)]
pub(crate) struct FilesArgs {
    #[command(subcommand)]
    command: Option<FilesCommand>,
}

#[derive(Debug, Subcommand)]
enum FilesCommand {
    /// List the files, and how many nodes have all of each (the default)
    List,
    /// Show how much of a file each node has
    Show { sha256: String },
    /// Upload a file to an issuer, and print its SHA-256; one that exists gets one more name
    Add {
        file: PathBuf,
        #[command(flatten)]
        options: Options,
        /// Refuse the file if it has another hash
        #[arg(long)]
        sha256: Option<String>,
    },
    /// Rename a file, or change where it is prefetched
    Set {
        sha256: String,
        #[command(flatten)]
        options: Options,
        /// Replace its further names; repeatable, '' for none
        #[arg(long, value_name = "NAME")]
        other_name: Option<Vec<String>>,
    },
    /// Delete a file at all nodes
    #[command(alias = "remove")]
    Delete { sha256: String },
}

#[derive(Debug, Args)]
struct Options {
    /// Permissions know it as $files/NAME [default: its file name]
    #[arg(long)]
    name: Option<String>,
    /// Regions whose units fetch it at once; '*' for all, '' for none
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    prefetch: Option<Vec<String>>,
}

pub(super) fn run(args: &CtlArgs, options: &FilesArgs, page: &str) -> Result<Shown, Failure> {
    let path = |hash: &str| format!("/api/v1/files/{}", escaped(hash));
    let shown = match options.command.as_ref().unwrap_or(&FilesCommand::List) {
        FilesCommand::List => {
            let titles = ["SHA256", "NAME", "ORIGIN", "SIZE", "COPIES", "PREFETCH"];
            listed(args, &format!("files{page}"), &titles, row)?
        }
        FilesCommand::Show { sha256 } => outlined(get(args, &path(sha256))?),
        FilesCommand::Add { file, options, sha256 } => add(args, file, options, sha256.clone())?,
        FilesCommand::Set { sha256, options: Options { name, prefetch }, other_name } => {
            let listed =
                |all: &Vec<String>| json!(Vec::from_iter(all.iter().filter(|it| !it.is_empty())));
            let mut body = json!({"name": name, "prefetch": prefetch.as_ref().map(listed)});
            // An earlier release refuses the field.
            other_name.iter().for_each(|it| body["other_names"] = listed(it));
            outlined(args.api.call(Method::PUT, &path(sha256), Some(&body))?)
        }
        FilesCommand::Delete { sha256 } => outlined(delete(args, &path(sha256))?),
    };
    warn_of_unanswered(&shown.0);
    Ok(shown)
}

fn add(
    args: &CtlArgs,
    path: &Path,
    options: &Options,
    sha256: Option<String>,
) -> Result<Shown, Failure> {
    let opened = match path.metadata() {
        Ok(found) if !found.is_file() => Err(std::io::Error::other("not a regular file")),
        Ok(_) | Err(_) => File::open(path),
    };
    let file = opened.map_err(|error| Failure::setup(format!("{}: {error}", path.display())))?;
    let name = options
        .name
        .clone()
        .or_else(|| Some(path.file_name()?.to_string_lossy().replace(['+', '#'], "_")));
    let query = [
        ("name", name),
        ("prefetch", options.prefetch.as_ref().map(|it| it.join(","))),
        ("sha256", sha256),
    ];
    let query: Vec<_> = query
        .into_iter()
        .filter_map(|(key, it)| Some(format!("{key}={}", escaped(&it?))))
        .collect();
    let answer = args.api.upload(&format!("/api/v1/files?{}", query.join("&")), file)?;
    let text = whole(&answer["sha256"]) + "\n";
    Ok((answer, text))
}

fn row(file: &Value) -> Vec<String> {
    let nodes = file["nodes"].as_object().into_iter().flat_map(|it| it.values());
    let mut row = fields(file, &["sha256", "name", "origin"]);
    row.push(bytes(file["bytes"].as_u64().unwrap_or(0)));
    row.push(nodes.filter(|it| it["percent"] == 100).count().to_string());
    row.push(Vec::from_iter(items(&file["prefetch"]).iter().map(whole)).join(","));
    row
}
