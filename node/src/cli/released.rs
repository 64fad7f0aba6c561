//! The released types of the command line. New commands and options go into [`program::Command`].

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use verge_tools::{bench, demo};

use super::{check, ctl, functions, import, manual, passwd, pki, program, rules, run, storage};

/// An MQTT broker for connected vehicles that runs alone or as a mesh with session handover.
#[derive(Debug, Parser)]
#[command(name = "verge", version, propagate_version = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands of `verge`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node
    Run(run::RunArgs),
    /// Replay vehicle traffic against a local mesh and report on every message
    Demo(demo::DemoArgs),
    /// Validate a configuration file and print its settings
    Check {
        /// The configuration file
        file: PathBuf,
    },
    /// Convert the configuration of another broker
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Create trial certificates for mesh nodes, servers and clients
    #[command(subcommand)]
    Pki(pki::PkiCommand),
    /// Add, change or delete a user in the file for auth.users_file
    Passwd(passwd::PasswdArgs),
    /// Try an SQL rule without a node
    #[command(subcommand)]
    Rules(rules::RulesCommand),
    /// Deploy, list and test WebAssembly functions
    Fn(functions::FnArgs),
    /// Query or control a running node
    Ctl(ctl::CtlArgs),
    /// Back up a node's data while it runs
    Backup(ctl::BackupArgs),
    /// Restore a backup into a new data directory
    Restore(storage::RestoreArgs),
    /// Benchmark Verge and other brokers with the same workloads
    Bench(Box<bench::BenchArgs>),
    /// Publish a message
    Pub(verge_tools::command::PubArgs),
    /// Subscribe and print received messages
    Sub(verge_tools::command::SubArgs),
    /// Completions and manual pages
    #[command(flatten)]
    Manual(manual::ManualCommand),
}

impl From<Command> for program::Command {
    fn from(released: Command) -> Self {
        match released {
            Command::Run(args) => Self::Run { args, token: <_>::default() },
            Command::Check { file } => Self::Check(check::CheckArgs::of(file)),
            Command::Pki(command) => Self::Pki(program::Pki::Released(command)),
            Command::Demo(args) => Self::Demo(args),
            Command::Import(args) => Self::Import(args),
            Command::Passwd(args) => Self::Passwd(args),
            Command::Rules(args) => Self::Rules(args),
            Command::Fn(args) => Self::Fn(args),
            Command::Ctl(args) => Self::Ctl(args),
            Command::Backup(args) => Self::Backup(args),
            Command::Restore(args) => Self::Restore(args),
            Command::Bench(args) => Self::Bench(args),
            Command::Pub(args) => Self::Pub(args),
            Command::Sub(args) => Self::Sub(args),
            Command::Manual(args) => Self::Manual(args),
        }
    }
}
