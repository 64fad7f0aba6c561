//! Parses the arguments and runs the command. It adds what the released [`Cli`] cannot gain.

use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches, Args as _, CommandFactory as _};
use verge_runtime::command::Failure;
use verge_service::fleet::TokenArgs;
use verge_service::version::{matches, parsed, with_args};
use verge_tools::{bench, command as client, demo};

use super::check::CheckArgs;
use super::{
    Cli, Command, FEATURES, check, ctl, functions, import, init, passwd, pki, rules, run, storage,
    wait_for,
};

/// The `verge` program. `give_back` makes its allocator return freed pages to the system.
#[must_use]
pub fn main(commit: &str, give_back: fn()) -> ExitCode {
    dispatch(&matches(command(), commit, FEATURES), give_back)
        .unwrap_or_else(|it| it.report("verge"))
}

fn dispatch(all: &ArgMatches, give_back: fn()) -> Result<ExitCode, Failure> {
    let (name, args) = all.subcommand().expect("a subcommand is required");
    let outcome = match (name, args.subcommand()) {
        ("init", _) => init::run(&parsed(args)),
        ("check", _) => check::run(&parsed(args)),
        ("pki", Some(("crl", args))) => pki::renew_crl(&parsed(args)),
        _ => match parsed::<Cli>(all).command {
            Command::Run(run) => run::run(run::Sources(run, parsed(args)), give_back),
            Command::Check { file } => check(&file),
            Command::Import(command) => import::run(&command),
            Command::Pki(command) => pki::run(&command),
            Command::Passwd(args) => passwd::run(&args),
            Command::Rules(command) => rules::run(&command),
            Command::Fn(args) => functions::run(&args),
            Command::Ctl(args) => ctl::run(&args),
            Command::Backup(args) => ctl::run_backup(args),
            Command::Restore(args) => storage::run_restore(&args),
            Command::Manual(manual) => manual.run(command()),
            Command::Bench(args) => bench::run(&args),
            Command::Demo(args) => return Ok(wait_for(demo::run(args))),
            Command::Pub(args) => return Ok(wait_for(client::run_pub(args))),
            Command::Sub(args) => return Ok(wait_for(client::run_sub(args))),
        },
    };
    outcome.map(|()| ExitCode::SUCCESS)
}

fn command() -> clap::Command {
    Cli::command()
        .subcommand(init::InitArgs::augment_args(clap::Command::new("init")).display_order(0))
        .mut_subcommand("run", with_args::<TokenArgs>)
        .mut_subcommand("check", |it| {
            CheckArgs::augment_args(clap::Command::new("check"))
                .display_order(it.get_display_order())
        })
        .mut_subcommand("pki", |it| {
            it.subcommand(pki::CrlArgs::augment_args(clap::Command::new("crl")))
        })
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

#[cfg(test)]
mod tests {
    #[test]
    fn the_added_commands_and_options_parse() {
        for line in [
            "init",
            "check --strict --config f",
            "check f",
            "pki crl",
            "run --join-token-file t",
            "ctl config set a=b --node n --dry-run",
        ] {
            let parsed = super::command().try_get_matches_from(format!("verge {line}").split(' '));
            assert!(parsed.is_ok(), "{line}");
        }
    }
}
