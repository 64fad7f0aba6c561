//! The `verge` program: parses the arguments and runs the command.

mod allocator;

use std::process::ExitCode;

use clap::CommandFactory as _;
use git_version::git_version;
use verge::app::{self, Node, Reason};
use verge::cli::run::RunArgs;
use verge::cli::{self, Cli, Command, FEATURES};
use verge::{bench, client, demo};
use verge_runtime::command::Failure;
use verge_service::telemetry;
use verge_service::version::parse_args;

const COMMIT: &str =
    git_version!(args = ["--always", "--dirty", "--exclude=*"], fallback = "unknown");

fn main() -> ExitCode {
    let outcome = match parse_args::<Cli>(COMMIT, FEATURES).command {
        Command::Run(args) => run(&args),
        Command::Check { file } => cli::check(&file),
        Command::Import(command) => cli::import::run(&command),
        Command::Pki(command) => cli::pki::run(&command),
        Command::Passwd(args) => cli::passwd::run(&args),
        Command::Rules(command) => cli::rules::run(&command),
        Command::Fn(args) => cli::functions::run(&args),
        Command::Ctl(args) => cli::ctl::run(&args),
        Command::Backup(args) => cli::ctl::run_backup(args),
        Command::Restore(args) => cli::storage::run_restore(&args),
        Command::Manual(command) => command.run(Cli::command()),
        Command::Bench(args) => bench::run(&args),
        Command::Demo(args) => return cli::wait_for(demo::run(args)),
        Command::Pub(args) => return cli::wait_for(client::command::run_pub(args)),
        Command::Sub(args) => return cli::wait_for(client::command::run_sub(args)),
    };
    outcome.map_or_else(|failure| failure.report("verge"), |()| ExitCode::SUCCESS)
}

/// The life of a node.
fn run(args: &RunArgs) -> Result<(), Failure> {
    let config = args.load(app::environment()).map_err(Failure::setup)?.config;
    telemetry::init(&config.log).map_err(Failure::setup)?;
    let again = args.clone();
    let source = move || Ok(again.load(app::environment())?.config);
    let mut node =
        Node::start(config, Box::new(source), allocator::give_back).map_err(Failure::setup)?;
    node.announce();
    let reason = node.wait();
    tracing::info!(?reason, "shutting down");
    node.drain();
    match reason {
        Reason::Asked(_) => Ok(()),
        Reason::Broken(what) => Err(Failure::failed(format!("{what}; see the log"))),
    }
}
