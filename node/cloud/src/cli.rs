//! The command line.
//!
//! Every failure is one line on standard error. Exit status 2 means a setup error or invalid SQL; 1
//! means that the command ran and failed.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use verge_config::{CommandLine, Config, ConfigError, Loader};
use verge_lake::query::Format;
use verge_model::Role;
use verge_service::fleet::{Local, TokenArgs};

use crate::backup::BackupCommand;

/// The cargo features, and whether this build has each.
pub const FEATURES: &[(&str, bool)] = &[
    ("avro", cfg!(feature = "avro")),
    ("clickhouse", cfg!(feature = "clickhouse")),
    ("delta", cfg!(feature = "delta")),
    ("etsi", cfg!(feature = "etsi")),
    ("influxdb", cfg!(feature = "influxdb")),
    ("jq", cfg!(feature = "jq")),
    ("json-schema", cfg!(feature = "json-schema")),
    ("kafka", cfg!(feature = "kafka")),
    ("mongodb", cfg!(feature = "mongodb")),
    ("mysql", cfg!(feature = "mysql")),
    ("otlp", cfg!(feature = "otlp")),
    ("postgres", cfg!(feature = "postgres")),
    ("protobuf", cfg!(feature = "protobuf")),
    ("redis", cfg!(feature = "redis")),
];

/// The cloud tier: stores the messages of uplinks in Delta tables, and queries them with SQL.
#[derive(Debug, Parser)]
#[command(name = "verge-cloud", version, propagate_version = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands of `verge-cloud`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Join a mesh and store the messages and rows that its nodes send
    Run {
        #[command(flatten)]
        args: RunArgs,
        #[command(flatten)]
        token: TokenArgs,
    },
    /// Query the tables of a lake with SQL
    ///
    /// Tables are named after their directories; what uplink.select matches is in `messages`.
    /// Payloads are binary and shown in hexadecimal: encode(payload, 'base64') shows them so, and
    /// arrow_cast(payload, 'Utf8') as text. The column json has the text of JSON payloads.
    Query(QueryArgs),
    /// Validate a configuration, and try the connection of each of its sinks and sources
    Check(CheckArgs),
    /// Backups of nodes in an object store
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Completions and manual pages
    #[command(flatten)]
    Manual(verge_service::manual::ManualCommand),
    Erase(crate::erase::EraseArgs),
}

/// Options of `verge-cloud run`.
#[derive(Debug, Clone, Default, Args)]
pub struct RunArgs {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Name of the node in the mesh
    #[arg(long, value_name = "NAME")]
    pub node_id: Option<String>,
    /// Directory for the node's own state, apart from the tables
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Directory of the tables, or s3://bucket/prefix
    #[arg(long, value_name = "DIR")]
    pub lake: Option<String>,
    /// UDP address for links from other nodes
    #[arg(long, value_name = "A:P")]
    pub mesh_listen: Option<String>,
    /// Seed node to join the mesh through; repeatable
    #[arg(long, value_name = "A:P")]
    pub join: Vec<String>,
    /// Address of the admin HTTP API
    #[arg(long, value_name = "A:P")]
    pub admin: Option<String>,
    /// Set any configuration key; repeatable
    #[arg(long, value_name = "section.key=VALUE")]
    pub set: Vec<String>,
}

/// Options of `verge-cloud check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    #[command(flatten)]
    pub args: RunArgs,
    /// The same as --config
    #[arg(conflicts_with = "config")]
    pub file: Option<PathBuf>,
    /// Fail if a named file cannot be used, instead of warning
    #[arg(long)]
    pub strict: bool,
}

/// Options of `verge-cloud query`.
#[derive(Debug, Clone, Args)]
pub struct QueryArgs {
    /// The query
    #[arg(value_name = "SQL")]
    pub sql: String,
    /// Directory of the tables, or s3://bucket/prefix
    #[arg(long, value_name = "DIR")]
    pub lake: Option<String>,
    /// Output format: table, csv or json
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: Format,
}

impl RunArgs {
    /// The configuration: file, then environment, then these options.
    ///
    /// # Errors
    /// The first thing that is wrong, in one line.
    pub fn load(&self, env: impl Iterator<Item = (String, String)>) -> Result<Config, ConfigError> {
        finish(self.loader(env)?)
    }

    /// These options and the environment, as the sources of a managed node.
    #[must_use]
    pub fn sources(self, token: TokenArgs) -> impl Local {
        Sources(self, token)
    }

    fn loader(&self, env: impl Iterator<Item = (String, String)>) -> Result<Loader, ConfigError> {
        let command = CommandLine {
            file: self.config.as_deref(),
            set: &self.set,
            texts: &[
                ("--node-id", "node.id", &self.node_id),
                ("--data-dir", "node.data_dir", &self.data_dir),
                ("--lake", "lake.dir", &self.lake),
                ("--mesh-listen", "mesh.listen", &self.mesh_listen),
                ("--admin", "admin.listen", &self.admin),
            ],
            lists: &[("--join", "mesh.join", &self.join)],
        };
        Loader::of_command(&command, env)
    }
}

struct Sources(RunArgs, TokenArgs);

impl Local for Sources {
    fn role(&self) -> Role {
        Role::Cloud
    }

    fn loader(&self) -> Result<Loader, ConfigError> {
        Ok(self.1.add_to(self.0.loader(verge_runtime::command::environment())?))
    }

    fn finish(&self, loader: Loader) -> Result<Config, ConfigError> {
        finish(loader)
    }
}

fn finish(loader: Loader) -> Result<Config, ConfigError> {
    let config = loader.resolve(Role::Cloud)?;
    if config.node.role != Role::Cloud {
        return Err(ConfigError::Conflict(format!(
            "node.role = \"{}\": run this with `verge run`",
            config.node.role
        )));
    }
    config.checked()
}

/// The lake that `query` asks when none is named: the one `run` writes without options.
///
/// # Errors
/// The environment has a setting that is wrong.
pub fn default_lake(env: impl Iterator<Item = (String, String)>) -> Result<String, ConfigError> {
    let mut loader = Loader::new();
    loader.env(env);
    Ok(loader.resolve(Role::Cloud)?.lake.dir)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn run(line: &str) -> Result<Config, String> {
        let words = ["verge-cloud", "run"].into_iter().chain(line.split_whitespace());
        let command = Cli::try_parse_from(words).map_err(|e| e.to_string())?.command;
        let Command::Run { args, .. } = command else { panic!("{command:?}") };
        args.load(std::iter::empty()).map_err(|e| e.to_string())
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn commands_of_the_contract_parse() {
        let config =
            run("--lake /l --mesh-listen 127.0.0.1:1 --join 127.0.0.1:2 --join 127.0.0.1:3 \
             --admin 127.0.0.1:4 --set mesh.dev=true --set lake.commit_interval=500ms \
             --set node.id=cloud-7")
            .unwrap();
        assert_eq!(config.lake.dir, "/l");
        assert_eq!(config.mesh.join.addrs.len(), 2);
        assert_eq!(config.node.id.as_str(), "cloud-7");
        for line in [
            "query SELECT",
            "query SELECT --lake d --format csv",
            "query SELECT --lake d --format json",
        ] {
            let words = std::iter::once("verge-cloud").chain(line.split_whitespace());
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
        for line in ["", "query", "query SELECT --format xml", "run --nonsense"] {
            let words = std::iter::once("verge-cloud").chain(line.split_whitespace());
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }

    #[test]
    fn the_example_configuration_is_one() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../edge-configs/cloud.toml");
        let config = run(&format!("--config {file} --lake elsewhere")).unwrap();
        assert!(config.mesh.is_on());
        assert_eq!(config.lake.dir, "elsewhere", "options win over the file");
    }

    #[test]
    fn wrong_settings_are_one_line_that_names_them() {
        for (line, says) in [
            ("--set lake.dirr=x", "'lake.dir'"),
            ("--set lake.commit_interval=soon", "lake.commit_interval"),
            ("--mesh-listen nowhere", "--mesh-listen"),
            ("--set node.role=rsu --set mesh.dev=true", "verge run"),
            ("--config /no/such/file", "/no/such/file"),
        ] {
            let error = run(line).unwrap_err();
            assert!(error.contains(says) && !error.contains('\n'), "{line}: {error}");
        }
    }
}
