//! A command of `verge ctl`, with the options that the released [`CtlCommand`] does not have.

use clap::{Arg, ArgAction, ArgMatches, Error, FromArgMatches, Subcommand};

use super::ctl::CtlCommand;

const FORGET_NODE: &str = "forget-node";
const REVOKE_NODE: &str = "revoke-node";
const FORCE: &str = "force";

#[derive(Debug)]
pub(super) struct Command {
    pub(super) kind: CtlCommand,
    /// `forget-node --force` or `revoke-node --force`
    pub(super) is_forced: bool,
}

impl From<CtlCommand> for Command {
    fn from(kind: CtlCommand) -> Self {
        Self { kind, is_forced: false }
    }
}

impl FromArgMatches for Command {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let is_forced = [FORGET_NODE, REVOKE_NODE]
            .into_iter()
            .any(|name| matches.subcommand_matches(name).is_some_and(|it| it.get_flag(FORCE)));
        Ok(Self { kind: CtlCommand::from_arg_matches(matches)?, is_forced })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|it| *self = it)
    }
}

impl Subcommand for Command {
    fn augment_subcommands(command: clap::Command) -> clap::Command {
        let force = |help| Arg::new(FORCE).long(FORCE).action(ArgAction::SetTrue).help(help);
        CtlCommand::augment_subcommands(command)
            .mut_subcommand(FORGET_NODE, |it| {
                it.arg(force("Give up the acknowledged data that it holds, or that waits for it"))
            })
            .mut_subcommand(REVOKE_NODE, |it| {
                it.arg(force("Revoke it although it is a running issuer"))
            })
    }

    fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        CtlCommand::has_subcommand(name)
    }
}
