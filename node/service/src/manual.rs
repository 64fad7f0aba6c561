//! `completions` and `man`: shell completions and manual pages, from a program's command line.

use std::path::PathBuf;

use clap::Subcommand;
use clap_complete::Shell;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

/// The commands that both programs have.
#[derive(Debug, Subcommand)]
pub enum ManualCommand {
    /// Print the completion script of a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write the manual pages into a directory
    Man {
        /// The directory; it is created if needed
        dir: PathBuf,
    },
}

impl ManualCommand {
    /// Runs the command for a program.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn run(&self, mut program: clap::Command) -> Result<(), Failure> {
        match self {
            Self::Completions { shell } => {
                let (name, mut script) = (program.get_name().to_owned(), Vec::new());
                clap_complete::generate(*shell, &mut program, name, &mut script);
                print_ignoring_closed_pipe(&String::from_utf8_lossy(&script));
                Ok(())
            }
            Self::Man { dir } => std::fs::create_dir_all(dir)
                .and_then(|()| clap_mangen::generate_to(program, dir))
                .map_err(|error| Failure::setup(format!("{}: {error}", dir.display()))),
        }
    }
}
