//! `verge import mosquitto`: turns a `mosquitto.conf` into a configuration.
//!
//! The result goes to standard output. Each line that was not carried over is named on standard
//! error, and in a comment of the result. If such a line is a protection, there is no result.

mod access;
mod bridge;
mod convert;
mod file;
mod listener;
mod options;
mod referenced;
mod report;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Subcommand;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

use self::report::Report;

/// `verge import`
#[derive(Debug, Subcommand)]
pub(super) enum ImportCommand {
    /// Print the configuration that corresponds to a mosquitto.conf
    Mosquitto {
        /// The file; the directories that it includes are read too
        file: PathBuf,
    },
}

/// Runs `verge import`.
///
/// # Errors
/// A file cannot be read, a value is malformed, or a protection would be lost.
pub(super) fn run(ImportCommand::Mosquitto { file }: &ImportCommand) -> Result<(), Failure> {
    let lines = file::read(file).map_err(Failure::setup)?;
    let (config, mut report) = convert::convert(&lines).map_err(Failure::setup)?;
    referenced::check(&lines, &mut report);
    let Report { notes, refusals } = report;
    if let Some((last, others)) = refusals.split_last() {
        others.iter().for_each(|refusal| eprintln!("verge: {refusal}"));
        return Err(Failure::setup(last));
    }
    let toml = toml::to_string(&config).map_err(Failure::setup)?;
    let comments: String = notes.iter().map(|note| format!("# {note}\n")).collect();
    print_ignoring_closed_pipe(&format!(
        "# Imported from Mosquitto. Check it with `verge check`.\n{comments}\n{toml}"
    ));
    notes.iter().for_each(|note| eprintln!("verge: {note}"));
    Ok(())
}
