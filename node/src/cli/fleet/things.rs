//! `verge ctl shadows` and `verge ctl jobs`

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_runtime::command::Failure;

use super::{Shown, fields, items, listed, outlined, table};
use crate::cli::api::escaped;
use crate::cli::ctl::{CtlArgs, delete, get, whole};

/// The most that is read of a file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The arguments of `shadows`.
#[derive(Debug, Args)]
pub(crate) struct ShadowsArgs {
    #[command(subcommand)]
    command: Option<ShadowsCommand>,
}

#[derive(Debug, Subcommand)]
enum ShadowsCommand {
    /// List the shadows (the default)
    List {
        /// The start of the things' names
        prefix: Option<String>,
        /// Continue an earlier list
        #[arg(long)]
        after: Option<String>,
    },
    /// Print a shadow
    #[command(alias = "show")]
    Get(Shadow),
    /// Change or create a shadow
    #[command(alias = "set")]
    Update {
        #[command(flatten)]
        shadow: Shadow,
        /// A JSON object, or @FILE; null removes a field
        #[arg(long, value_name = "JSON", required_unless_present = "reported")]
        desired: Option<String>,
        /// The same for the reported state
        #[arg(long, value_name = "JSON")]
        reported: Option<String>,
        /// Refuse the change if the shadow has another version
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u32>,
    },
    /// Delete a shadow
    #[command(alias = "remove")]
    Delete(Shadow),
}

#[derive(Debug, Args)]
struct Shadow {
    thing: String,
    /// A named shadow, instead of the classic one
    #[arg(long)]
    name: Option<String>,
}

/// The arguments of `jobs`.
#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    command: Option<JobsCommand>,
}

#[derive(Debug, Subcommand)]
enum JobsCommand {
    /// List the jobs (the default)
    List,
    /// Show a job and its counts
    Show { id: String },
    /// Print a job's document
    Document { id: String },
    /// List a job's executions
    Executions {
        id: String,
        /// Only those with a status, such as FAILED
        #[arg(long)]
        status: Option<String>,
        /// Continue an earlier list
        #[arg(long)]
        after: Option<String>,
    },
    /// Create a job
    #[command(alias = "create")]
    Add(NewJob),
    /// Change the share of the things that get a job
    Set {
        id: String,
        /// From 0 to 100
        #[arg(long)]
        percent: u8,
    },
    /// Offer a job no more, and cancel its queued executions
    Cancel {
        #[command(flatten)]
        job: Forced,
        /// Cancel only the execution of this thing
        #[arg(long)]
        thing: Option<String>,
    },
    /// Let a job go on that has stopped at its failure rate
    Resume { id: String },
    /// Queue the failed and timed out executions of a job again
    Retry {
        id: String,
        /// Only the execution of this thing, however it has ended without success
        #[arg(long)]
        thing: Option<String>,
        /// Those with this status instead, such as REJECTED
        #[arg(long, conflicts_with = "thing")]
        status: Option<String>,
    },
    /// Delete a job with its executions
    #[command(alias = "remove")]
    Delete(Forced),
}

#[derive(Debug, Args)]
struct Forced {
    id: String,
    /// Also the executions in progress
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct NewJob {
    id: String,
    /// What the things get: a JSON object, or @FILE
    #[arg(long, value_name = "JSON")]
    document: Option<String>,
    /// A file for the things to download
    #[arg(long, value_name = "SHA256")]
    file: Option<String>,
    /// Names separated by commas, or @FILE with one on each line
    #[arg(long, alias = "thing", value_name = "NAMES")]
    things: Vec<String>,
    /// All clients with this role instead
    #[arg(long)]
    role: Option<String>,
    /// The mountpoint of those clients
    #[arg(long)]
    mountpoint: Option<String>,
    /// The share of the things that get it [default: 100]
    #[arg(long)]
    percent: Option<u8>,
    /// Stop when this share of the started executions has failed
    #[arg(long, value_name = "PERCENT")]
    stop_percent: Option<u8>,
    /// How many must have finished for that [default: 1]
    #[arg(long, value_name = "COUNT")]
    stop_after: Option<u32>,
    /// How long an execution may be in progress
    #[arg(long, value_name = "MINUTES")]
    timeout_minutes: Option<u32>,
}

pub(super) fn shadows(args: &CtlArgs, options: &ShadowsArgs, page: &str) -> Result<Shown, Failure> {
    let path = |it: &Shadow| {
        format!(
            "/things/{}/shadow?name={}",
            escaped(&it.thing),
            escaped(it.name.as_deref().unwrap_or_default())
        )
    };
    match options.command.as_ref().unwrap_or(&ShadowsCommand::List { prefix: None, after: None }) {
        ShadowsCommand::List { prefix, after } => part(
            args,
            format!("/api/v1/things{page}"),
            [("prefix", prefix), ("after", after)],
            &["thing", "name", "version", "updated_at", "has_delta"],
        ),
        ShadowsCommand::Get(it) => get(args, &path(it)).map(pretty),
        ShadowsCommand::Update { shadow, desired, reported, if_version } => {
            let mut body = json!({"version": if_version});
            for (key, given) in [("desired", desired), ("reported", reported)] {
                json_of(key, given.as_deref())?.into_iter().for_each(|it| body["state"][key] = it);
            }
            args.api.call(Method::POST, &path(shadow), Some(&body)).map(pretty)
        }
        ShadowsCommand::Delete(it) => delete(args, &path(it)).map(pretty),
    }
}

pub(super) fn jobs(args: &CtlArgs, options: &JobsArgs, page: &str) -> Result<Shown, Failure> {
    let path = |id: &str, rest: &str| format!("/api/v1/jobs/{}{rest}", escaped(id));
    let post = |id: &str, thing: &Option<String>, verb: &str| {
        let execution = thing.as_ref().map(|it| format!("/executions/{}", escaped(it)));
        args.api
            .call(Method::POST, &path(id, &(execution.unwrap_or_default() + verb)), None)
            .map(outlined)
    };
    match options.command.as_ref().unwrap_or(&JobsCommand::List) {
        JobsCommand::List => {
            let titles = [
                "ID",
                "STATUS",
                "ROLE",
                "PERCENT",
                "WAITING",
                "QUEUED",
                "RUNNING",
                "SUCCEEDED",
                "FAILED",
                "REJECTED",
                "TIMED OUT",
            ];
            listed(args, &format!("jobs{page}"), &titles, |it| {
                let counts =
                    ["queued", "in_progress", "succeeded", "failed", "rejected", "timed_out"];
                [
                    fields(it, &["id", "status", "role", "percent", "waiting"]),
                    fields(&it["executions"], &counts),
                ]
                .concat()
            })
        }
        JobsCommand::Show { id } => get(args, &path(id, "")).map(outlined),
        JobsCommand::Document { id } => get(args, &path(id, "/document")).map(pretty),
        JobsCommand::Executions { id, status, after } => {
            let status = &status.as_deref().map(str::to_uppercase);
            part(
                args,
                path(id, "/executions") + page,
                [("status", status), ("after", after)],
                &["thing", "status", "updated_at", "details", "attempt"],
            )
        }
        JobsCommand::Add(new) => {
            args.api.call(Method::POST, "/api/v1/jobs", Some(&new.body()?)).map(outlined)
        }
        JobsCommand::Set { id, percent } => args
            .api
            .call(Method::PUT, &path(id, ""), Some(&json!({"percent": percent})))
            .map(outlined),
        JobsCommand::Cancel { job: Forced { id, force }, thing } => {
            post(id, thing, &format!("/cancel?force={force}"))
        }
        JobsCommand::Resume { id } => post(id, &None, "/resume"),
        JobsCommand::Retry { id, thing, status } => {
            let only = status.as_ref().map(|it| format!("?status={}", escaped(&it.to_uppercase())));
            post(id, thing, &format!("/retry{}", only.unwrap_or_default()))
        }
        JobsCommand::Delete(Forced { id, force }) => {
            delete(args, &path(id, &format!("?force={force}"))).map(outlined)
        }
    }
}

impl NewJob {
    fn body(&self) -> Result<Value, Failure> {
        let lists = self.things.iter().map(|it| things_of(it)).collect::<Result<Vec<_>, _>>()?;
        Ok(json!({
            "id": self.id, "document": json_of("document", self.document.as_deref())?, "file": self.file,
            "things": lists.concat(), "role": self.role,
            "mountpoint": self.mountpoint.as_deref().unwrap_or_default(), "percent": self.percent,
            "stop_percent": self.stop_percent, "stop_after": self.stop_after, "timeout_minutes": self.timeout_minutes,
        }))
    }
}

fn part(
    args: &CtlArgs,
    mut path: String,
    query: [(&str, &Option<String>); 2],
    columns: &[&str],
) -> Result<Shown, Failure> {
    if !path.contains("?page=1&") {
        return Err(Failure::setup("--page: this list continues with --after"));
    }
    path.extend(
        query.into_iter().filter_map(|(key, it)| Some(format!("&{key}={}", escaped(it.as_ref()?)))),
    );
    let (answer, titles) = (
        get(args, &path)?,
        Vec::from_iter(columns.iter().map(|it| it.replace('_', " ").to_uppercase())),
    );
    let mut text = table(
        &Vec::from_iter(titles.iter().map(String::as_str)),
        items(&answer["items"]).iter().map(|it| fields(it, columns)),
    );
    if answer["next"].is_string() {
        text += &format!("more with --after '{}'\n", whole(&answer["next"]).replace('\'', r"'\''"));
    }
    Ok((answer, text))
}

fn pretty(answer: Value) -> Shown {
    let text = format!("{answer:#}\n");
    (answer, text)
}

fn things_of(given: &str) -> Result<Vec<String>, Failure> {
    if given.contains(['/', '.']) && std::path::Path::new(given).is_file() {
        return Err(Failure::setup(format!("--things: write @{given} to read that file")));
    }
    let wrong = || {
        Failure::setup(format!(
            "--things {:?}: expected one name on each line, or a JSON list of names",
            format!("{given:.200}")
        ))
    };
    names_in(&text_of(given)?).ok_or_else(wrong)
}

/// What a spreadsheet may have above the names, in lower case and without separators.
const HEADERS: [&str; 14] = [
    "vin",
    "vins",
    "fin",
    "id",
    "name",
    "names",
    "thing",
    "things",
    "thingname",
    "vehicle",
    "vehicles",
    "vehicleid",
    "clientid",
    "username",
];

/// `None` for a table with several columns, and for other JSON than a list of names.
fn names_in(list: &str) -> Option<Vec<String>> {
    if list.trim_start().starts_with(['[', '{']) {
        return serde_json::from_str(list).ok();
    }
    let cells = |line: &str| {
        let cells = line.split([',', ';', '\t']).map(|it| it.trim().trim_matches('"').to_owned());
        Vec::from_iter(cells.filter(|it| !it.is_empty()))
    };
    // Within a word, `#` is part of the name, which the node then refuses.
    let lines = list.split(['\n', '\r']).filter(|line| !line.trim_start().starts_with('#'));
    let lines = lines.filter_map(|line| line.split(" #").next()?.split("\t#").next());
    let mut rows = Vec::from_iter(lines.map(cells).filter(|row| !row.is_empty()));
    let is_header =
        |cell: &String| HEADERS.contains(&&*cell.to_lowercase().replace([' ', '_', '-'], ""));
    if rows.len() > 1 && matches!(&rows[0][..], [cell] if is_header(cell)) {
        rows.remove(0);
    }
    (rows.len() == 1 || rows.iter().all(|row| row.len() == 1)).then(|| rows.concat())
}

fn json_of(option: &str, given: Option<&str>) -> Result<Option<Value>, Failure> {
    let parse = |given| {
        serde_json::from_str(&text_of(given)?).map_err(|error| {
            Failure::setup(format!("--{option} {:?}: {error}", format!("{given:.200}")))
        })
    };
    given.map(parse).transpose()
}

/// An argument, or the text of the file that it names after `@`.
fn text_of(given: &str) -> Result<String, Failure> {
    let Some(path) = given.strip_prefix('@') else { return Ok(given.to_owned()) };
    let read = || -> Result<String, Box<dyn std::error::Error>> {
        let (mut file, mut bytes) =
            (std::io::Read::take(std::fs::File::open(path)?, FILE_BYTES_MAX), Vec::new());
        if std::io::copy(&mut file, &mut bytes)? == FILE_BYTES_MAX {
            return Err("4 MiB or larger".into());
        }
        Ok(verge_model::text::decode(&bytes)?.into_owned())
    };
    read().map_err(|error| Failure::setup(format!("{path}: {error}")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_list_may_have_comments_quotes_and_any_line_ends() {
        for list in ["# pilot\r\n\"a\";\r b # van\n\n", "a, b", "Thing_Name\na\nb", r#"["a", "b"]"#]
        {
            assert_eq!(super::names_in(list).unwrap(), ["a", "b"]);
        }
        assert_eq!(super::names_in("name,model\na,van"), None);
        assert_eq!(super::names_in("car#7").unwrap(), ["car#7"]);
    }
}
