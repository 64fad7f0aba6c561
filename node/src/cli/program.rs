//! Parses the arguments and runs the command.

use std::process::ExitCode;

use clap::{Arg, ArgAction, CommandFactory as _, Parser};
use verge_runtime::command::Failure;
use verge_service::fleet::TokenArgs;
use verge_service::manual;
use verge_service::version::parse_args;
use verge_tools::{bench, command as client, demo};

use super::check::CheckArgs;
use super::{
    FEATURES, check, ctl, functions, import, init, passwd, pki, release, rules, run, storage,
    wait_for,
};

/// Whether this is the build of `make dist`, which links neither the demo nor the benchmark.
const IS_ROADSIDE: bool = match option_env!("VERGE_BUILD") {
    Some(build) => matches!(build.as_bytes(), b"roadside"),
    None => false,
};

/// An MQTT broker for connected vehicles that runs alone or as a mesh with session handover.
#[derive(Debug, Parser)]
#[command(name = "verge", version, propagate_version = true)]
pub(super) enum Command {
    Init(init::InitArgs),
    /// Run a node
    Run {
        #[command(flatten)]
        args: run::RunArgs,
        #[command(flatten)]
        token: TokenArgs,
    },
    /// Replay vehicle traffic against a local mesh and report on every message
    Demo(demo::DemoArgs),
    Check(CheckArgs),
    /// Convert the configuration of another broker
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Create trial certificates for mesh nodes, servers and clients
    #[command(subcommand)]
    Pki(pki::PkiCommand),
    /// Make release keys, and sign programs for a rollout
    #[command(subcommand)]
    Program(release::ReleaseCommand),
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
    Pub(client::PubArgs),
    /// Subscribe and print received messages
    Sub(client::SubArgs),
    /// Completions and manual pages
    #[command(flatten)]
    Manual(manual::ManualCommand),
}

/// The `verge` program. `give_back` makes its allocator return freed pages to the system.
pub fn main(commit: &str, give_back: fn()) -> ExitCode {
    dispatch(parse_args(command(), commit, FEATURES), give_back)
        .unwrap_or_else(|it| it.report("verge"))
}

fn dispatch(given: Command, give_back: fn()) -> Result<ExitCode, Failure> {
    let outcome = match given {
        Command::Init(args) => init::run(&args),
        Command::Run { args, token } => run::run(run::Sources(args, token), give_back),
        Command::Check(args) => check::run(&args),
        Command::Import(command) => import::run(&command),
        Command::Pki(command) => pki::run(&command),
        Command::Program(command) => release::run(&command),
        Command::Passwd(args) => passwd::run(&args),
        Command::Rules(command) => rules::run(&command),
        Command::Fn(args) => functions::run(&args),
        Command::Ctl(args) => ctl::run(&args),
        Command::Backup(args) => ctl::run_backup(args),
        Command::Restore(args) => storage::run_restore(&args),
        Command::Manual(manual) => manual.run(command()),
        Command::Bench(_) | Command::Demo(_) if IS_ROADSIDE => Err(verge_tools::program::exec()),
        Command::Bench(args) => bench::run(&args),
        Command::Demo(args) => return Ok(wait_for(demo::run(args))),
        Command::Pub(args) => return Ok(wait_for(client::run_pub(args))),
        Command::Sub(args) => return Ok(wait_for(client::run_sub(args))),
    };
    outcome.map(|()| ExitCode::SUCCESS)
}

fn command() -> clap::Command {
    Command::command()
        .mut_subcommand("pub", refusing_host)
        .mut_subcommand("sub", refusing_host)
        .mut_subcommand("ctl", with_global_heading)
        .mut_subcommand("fn", with_global_heading)
}

/// Mosquitto's clients take `-h HOST`, which must not look like a success here. `-h` alone is help.
fn refusing_host(command: clap::Command) -> clap::Command {
    if std::env::args_os().skip_while(|it| it != "-h").nth(1).is_none() {
        return command;
    }
    let refuse = |_: &str| Err::<String, _>("give the broker as --url tcp://HOST:PORT");
    command
        .disable_help_flag(true)
        .arg(Arg::new("HOST").short('h').hide(true).value_parser(refuse))
        .arg(Arg::new("help").long("help").action(ArgAction::Help))
}

fn with_global_heading(command: clap::Command) -> clap::Command {
    command
        .mut_args(|arg| if arg.is_global_set() { arg.help_heading("Global options") } else { arg })
}
