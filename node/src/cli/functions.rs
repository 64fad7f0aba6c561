//! `verge fn`: manages WebAssembly functions through the admin API, and tests one without a node.

mod new;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_functions::{Call, FunctionSpec, MODULE_BYTES_MAX, Trigger};
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};
use verge_service::admin::page::PAGE_ENTRIES_MAX;

use super::api::{Api, escaped};
use super::ctl::{Columns, table};
use crate::functions::trial::Trial;

/// Largest file of `--payload-file`: the largest MQTT packet that a node can accept.
const PAYLOAD_BYTES_MAX: usize = 4 << 20;

const FUNCTIONS: Columns = &[
    ("NAME", "name"),
    ("NODE", "node"),
    ("VERSION", "version"),
    ("STATE", "state"),
    ("CALLS", "calls"),
    ("FAILED", "failed"),
    ("DROPPED", "dropped"),
    ("DENIED", "denied"),
    ("OUTPUTS", "outputs"),
    ("LAST ERROR", "last_error"),
];

/// Options of `verge fn`.
#[derive(Debug, Args)]
pub(super) struct FnArgs {
    #[command(flatten)]
    api: Api,
    /// Print the API's JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: FnCommand,
}

#[derive(Debug, Subcommand)]
enum FnCommand {
    /// Write a project for a new function
    New(new::NewArgs),
    /// Deploy a function, or a new version of it, to the whole mesh
    Deploy(DeployArgs),
    /// List the functions with their state and counts at each node
    List,
    /// Print the log of a function from all nodes
    Logs { name: String },
    /// Go back to the previous version of a function
    Rollback { name: String },
    /// Remove a function from the whole mesh
    Remove { name: String },
    /// Call a module without a node, and print what each call does as JSON
    Test(TestArgs),
}

#[derive(Debug, Args)]
struct ModuleArgs {
    /// The WebAssembly module
    file: PathBuf,
    /// Let it publish to these topics; may be repeated
    #[arg(long, value_name = "FILTER")]
    publish: Vec<String>,
    /// Let it write to this sink; may be repeated
    #[arg(long = "sink", value_name = "NAME")]
    sinks: Vec<String>,
    /// Text that it can read; not for secrets, since viewers see it
    #[arg(long, value_name = "TEXT", default_value = "", allow_hyphen_values = true)]
    config: String,
}

#[derive(Debug, Args)]
struct DeployArgs {
    #[command(flatten)]
    module: ModuleArgs,
    /// Its name [default: that of the file, without the extension]
    #[arg(long)]
    name: Option<String>,
    /// Call it for these topics, or for events such as $events/client/connected; may be repeated
    #[arg(long, value_name = "FILTER")]
    on: Vec<String>,
    /// Call it periodically at each node, as in 10s
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    /// Run it only at nodes of this role; may be repeated
    #[arg(long = "role", value_parser = ["rsu", "regional"])]
    roles: Vec<String>,
    /// Run it only at nodes of this region; may be repeated
    #[arg(long = "region", value_name = "NAME")]
    regions: Vec<String>,
}

#[derive(Debug, Args)]
struct TestArgs {
    #[command(flatten)]
    module: ModuleArgs,
    /// The topic of the messages
    #[arg(long, default_value = "test")]
    topic: String,
    /// Their publisher
    #[arg(long, default_value = "test")]
    client_id: String,
    /// Its verified user name [default: it is anonymous]
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Its realm
    #[arg(long, value_name = "NAME")]
    realm: Option<String>,
    /// A payload; each is one call, and all calls share their state
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    payload: Vec<String>,
    /// A payload in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = |text: &str| hex::decode(text.split_whitespace().collect::<String>()).map(Bytes::from))]
    payload_hex: Vec<Bytes>,
    /// A file that is one payload
    #[arg(long, value_name = "FILE")]
    payload_file: Vec<PathBuf>,
    /// End with a call by the timer
    #[arg(long)]
    timer: bool,
}

/// Runs `verge fn`.
///
/// # Errors
/// The module is refused, a call of it fails, or the node refuses the request.
pub(super) fn run(args: &FnArgs) -> Result<(), Failure> {
    let path = |name: &str| format!("/api/v1/functions/{}", escaped(name));
    let of_mesh = |path: &str| {
        args.api.call(Method::GET, &format!("{path}?scope=mesh&limit={PAGE_ENTRIES_MAX}"), None)
    };
    let (answer, text);
    match &args.command {
        FnCommand::New(options) => return new::run(options),
        FnCommand::Test(options) => return test(options),
        FnCommand::Deploy(options) => {
            let (name, body) = options.request()?;
            answer = args.api.call(Method::PUT, &path(&name), Some(&body))?;
            text = format!("deployed {name}\n");
        }
        FnCommand::Rollback { name } => {
            answer = args.api.call(Method::POST, &format!("{}/rollback", path(name)), None)?;
            text = format!("rolled back {name}\n");
        }
        FnCommand::Remove { name } => {
            answer = args.api.call(Method::DELETE, &path(name), None)?;
            text = format!("removed {name}\n");
        }
        FnCommand::List => {
            answer = of_mesh("/api/v1/functions")?;
            text = table(FUNCTIONS, items(&answer["items"]));
        }
        FnCommand::Logs { name } => {
            answer = of_mesh(&format!("/api/v1/function-logs/{}", escaped(name)))?;
            let line = |it: &Value| {
                format!(
                    "{:24}  {}\n",
                    line_of(it, &["at"]),
                    line_of(it, &["node", "level", "text"])
                )
            };
            text = items(&answer["items"]).iter().rev().map(line).collect();
        }
    }
    print_ignoring_closed_pipe(&if args.json { format!("{answer}\n") } else { text });
    if !args.json {
        answer["warning"].as_str().iter().for_each(|warning| eprintln!("warning: {warning}"));
        for node in items(&answer["unanswered"]) {
            eprintln!("no answer from {}", line_of(node, &["node_id", "reason"]));
        }
    }
    Ok(())
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Some text fields of an entry, without control characters.
fn line_of(entry: &Value, fields: &[&str]) -> String {
    let texts: Vec<_> = fields.iter().filter_map(|field| entry[field].as_str()).collect();
    texts.join("  ").replace(char::is_control, " ")
}

impl ModuleArgs {
    fn spec(&self) -> FunctionSpec {
        let Self { publish, sinks, config, .. } = self;
        FunctionSpec {
            publish: publish.clone(),
            sinks: sinks.clone(),
            config: config.clone(),
            ..<_>::default()
        }
    }

    /// Reads the module, and checks it as a node would.
    fn check(&self, name: &str, spec: FunctionSpec) -> Result<(Bytes, Trial), Failure> {
        let module = read(&self.file, MODULE_BYTES_MAX)?;
        let trial = Trial::new(name, spec, module.clone());
        Ok((
            module,
            trial.map_err(|cause| Failure::setup(format!("{}: {cause}", self.file.display())))?,
        ))
    }
}

impl DeployArgs {
    /// The function's name, and the body of the request.
    fn request(&self) -> Result<(String, Value), Failure> {
        let stem =
            || self.module.file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let name = self.name.clone().unwrap_or_else(stem);
        let spec = FunctionSpec {
            on: self.on.clone(),
            every_ms: self
                .every
                .map(|period| u64::try_from(period.as_millis()).unwrap_or(u64::MAX)),
            roles: self.roles.clone(),
            regions: self.regions.clone(),
            ..self.module.spec()
        };
        let mut body = json!(spec);
        body["module"] = BASE64.encode(self.module.check(&name, spec)?.0).into();
        Ok((name, body))
    }
}

fn test(args: &TestArgs) -> Result<(), Failure> {
    let mut spec = args.module.spec();
    if spec.publish.is_empty() {
        spec.publish.push("#".to_owned());
    }
    let (_, mut trial) = args.module.check("test", spec)?;
    let mut payloads: Vec<Bytes> = args.payload.iter().cloned().map(Bytes::from).collect();
    payloads.extend(args.payload_hex.iter().cloned());
    for file in &args.payload_file {
        payloads.push(read(file, PAYLOAD_BYTES_MAX)?);
    }
    if payloads.is_empty() && !args.timer {
        payloads.push(Bytes::new());
    }
    let message = |payload| Call {
        trigger: Trigger::Message,
        topic: args.topic.clone(),
        client_id: args.client_id.clone(),
        payload,
        callers: Vec::new(),
    };
    let mut error = None;
    for call in payloads.into_iter().map(message).chain(args.timer.then(Call::default)) {
        let report =
            trial.call(args.principal.as_deref().unwrap_or(""), args.realm.as_deref(), call);
        print_ignoring_closed_pipe(&format!("{}\n", json!(report)));
        error = error.or(report.error);
    }
    error.map_or(Ok(()), |cause| Err(Failure::failed(format!("a call failed: {cause}"))))
}

fn read(path: &Path, bytes_max: usize) -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length <= bytes_max => Ok(bytes.into()),
        Ok(_) => Err(Failure::setup(format!(
            "{}: too large: the limit is {bytes_max} bytes",
            path.display()
        ))),
        Err(error) => Err(Failure::setup(format!("{}: {error}", path.display()))),
    }
}
