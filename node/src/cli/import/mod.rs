//! `verge import mosquitto`: turns a `mosquitto.conf` into a configuration.
//!
//! The result goes to standard output. Each line that was not carried over is named on standard
//! error, and in a comment of the result.

mod bridge;
mod convert;
mod file;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Subcommand;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

/// `verge import`
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Print the configuration that corresponds to a mosquitto.conf
    Mosquitto {
        /// The file; the directories that it includes are read too
        file: PathBuf,
    },
}

/// Runs `verge import`.
///
/// # Errors
/// A file cannot be read, or a value is malformed.
pub fn run(ImportCommand::Mosquitto { file }: &ImportCommand) -> Result<(), Failure> {
    let lines = file::read(file).map_err(Failure::setup)?;
    let (toml, notes) = convert::convert(&lines).map_err(Failure::setup)?;
    let comments: String = notes.iter().map(|note| format!("# {note}\n")).collect();
    print_ignoring_closed_pipe(&format!(
        "# Imported from Mosquitto. Check it with `verge check`.\n{comments}\n{toml}"
    ));
    notes.iter().for_each(|note| eprintln!("verge: {note}"));
    Ok(())
}
