//! The command line.
//!
//! Every failure is one line on standard error. Exit status 2 means a setup error (a flag, a file,
//! a port); 1 means that the command ran and failed.

pub mod access;
mod api;
pub mod ctl;
mod drain;
pub mod functions;
pub mod import;
mod ledger;
pub mod manual;
mod mesh;
pub mod passwd;
pub mod pki;
pub mod rules;
pub mod run;
pub mod storage;
mod table;

use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::config::{self, Loader};
use crate::tools::{bench, client, demo};

/// The exit status of a setup error.
pub const EXIT_SETUP: u8 = 2;

/// The exit status of a command that ran and failed.
pub const EXIT_FAILED: u8 = 1;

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
    Pub(client::command::PubArgs),
    /// Subscribe and print received messages
    Sub(client::command::SubArgs),
    /// Completions and manual pages
    #[command(flatten)]
    Manual(manual::ManualCommand),
}

/// A failure as the shell sees it.
#[derive(Debug)]
pub struct Failure {
    /// The exit status.
    pub status: u8,
    /// One line.
    pub line: String,
}

impl Failure {
    /// Something is not set up as it must be.
    #[must_use]
    pub fn setup(error: impl fmt::Display) -> Self {
        Self { status: EXIT_SETUP, line: error.to_string() }
    }

    /// Something was tried and failed.
    #[must_use]
    pub fn failed(error: impl fmt::Display) -> Self {
        Self { status: EXIT_FAILED, line: error.to_string() }
    }

    /// Tells the user, and gives the exit status.
    #[must_use]
    pub fn report(&self, program: &str) -> ExitCode {
        // Whatever an error is made of, the user gets one line.
        let line: Vec<&str> = self.line.split_whitespace().collect();
        eprintln!("{program}: {}", line.join(" "));
        ExitCode::from(self.status)
    }
}

/// `verge check`.
///
/// # Errors
/// What is wrong with the file.
pub fn check(file: &std::path::Path) -> Result<(), Failure> {
    let mut loader = Loader::new();
    loader.file(file).map_err(Failure::setup)?;
    let loaded = loader.finish(verge_model::Role::Rsu).map_err(Failure::setup)?;
    config::check(&loaded.config)
        .map_err(|error| Failure::setup(format!("{}: {error}", file.display())))?;
    print_ignoring_closed_pipe(&config::explain(&loaded));
    Ok(())
}

/// Runs a command that waits for the network.
pub fn wait_for(command: impl Future<Output = ExitCode>) -> ExitCode {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => {
            Failure::setup(format!("cannot start the async runtime: {error}")).report("verge")
        }
    }
}

/// Waits until the command is told to end (SIGINT, SIGTERM) or its terminal has gone (SIGHUP). Never, if
/// the system gives no signals: they end the process then.
pub(crate) async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut int), Ok(mut term), Ok(mut hangup)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
        signal(SignalKind::hangup()),
    ) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = int.recv() => {}
        _ = term.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Prints text; a reader that has gone, such as `head`, is no error.
pub(crate) fn print_ignoring_closed_pipe(text: &str) {
    use std::io::Write;
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn commands_of_the_contract_parse() {
        for line in [
            "run",
            "run --config rsu.toml --node-id r1 --role rsu --data-dir d --listen tcp://127.0.0.1:1 \
             --listen tls://127.0.0.1:2 --mesh-listen 127.0.0.1:3 --join 127.0.0.1:4 --join \
             127.0.0.1:5 --admin 127.0.0.1:6 --position 48.1,11.5 --region south \
             --set mesh.dev=true --set uplink.select=a/#",
            "run --position -33.9,151.2",
            "check rsu.toml",
            "pki init",
            "pki init --ca ca",
            "pki issue node rsu-1 --ca ca --out certs --days 30",
            "pki issue server localhost 127.0.0.1",
            "pki issue client vehicle-7",
            "pki revoke certs/rsu-1.pem --ca ca",
            "passwd users car-7",
            "passwd users car-7 --iterations 50000",
            "passwd --delete users car-7",
            "passwd -D users car-7",
            "ctl nodes",
            "ctl --admin 127.0.0.1:1 ledger --json",
            "ctl sessions --page 2 --limit 10",
            "ctl kick vehicle-7",
            "ctl drain",
            "ctl reload",
            "bench --quick --only pairs,idle --peers verge,null --json a.json --svg a.svg",
            "bench run --target 127.0.0.1:1883 --pid 1 --shape fan-out --qos 1 --rate 1000",
            "bench null --listen 127.0.0.1:0",
        ] {
            let words = std::iter::once("verge").chain(line.split_whitespace());
            assert!(Cli::try_parse_from(words.clone()).is_ok(), "{line}");
        }
        for line in ["", "run --nonsense", "ctl", "ctl kick", "pki issue node"] {
            let words = std::iter::once("verge").chain(line.split_whitespace());
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }
}
