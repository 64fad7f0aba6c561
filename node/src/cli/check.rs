//! `verge check`

use std::path::PathBuf;

use clap::Args;
use verge_config::{Config, ConfigError, Loader};
use verge_model::Role;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};
use verge_service::fleet::{Local, Managed, report_problems};

use super::{FEATURES, missing_feature};

/// Validate a configuration and the files that it names, and print its settings
#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The configuration file
    #[arg(required_unless_present = "config")]
    file: Option<PathBuf>,
    /// The same
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Fail if a named file cannot be used, instead of warning
    #[arg(long)]
    strict: bool,
}

/// A file without the environment.
pub(super) struct FileOnly(pub(super) PathBuf);

impl Local for FileOnly {
    fn role(&self) -> Role {
        Role::Rsu
    }

    fn loader(&self) -> Result<Loader, ConfigError> {
        let mut loader = Loader::new();
        loader.file(&self.0).map(|()| loader)
    }

    fn finish(&self, loader: Loader) -> Result<Config, ConfigError> {
        loader
            .resolve(self.role())?
            .checked()
            .map_err(|it| ConfigError::Conflict(format!("{}: {it}", self.0.display())))
    }
}

pub(super) fn run(args: &CheckArgs) -> Result<(), Failure> {
    let file = args.file.clone().or(args.config.clone()).unwrap_or_default();
    let (loaded, mut problems) =
        Managed::examine(FileOnly(file.clone()), crate::preflight::problems_and_advice)
            .map_err(Failure::setup)?;
    if let Some((key, missing)) = missing_feature(&loaded, FEATURES) {
        return Err(Failure::setup(format!("{}: {key}: {missing}", file.display())));
    }
    crate::listener::terminal::check_feature(&loaded)
        .map_err(|error| Failure::setup(format!("{}: {error}", file.display())))?;
    #[cfg(feature = "signatures")]
    for it in crate::signatures::load(&loaded.signatures)
        .map_err(|error| Failure::setup(format!("{}: {error}", file.display())))?
        .expiries
    {
        let problem = it.problem(verge_runtime::clock::now_secs());
        problems.extend(problem.map(|text| format!("{} = {:?}: it {text}", it.setting, it.file)));
    }
    if loaded.origins.is_empty() && !args.strict {
        problems.push("it sets no key, so all defaults apply".to_owned());
    }
    problems.iter_mut().for_each(|it| *it = format!("{}: {it}", file.display()));
    if !args.strict || problems.is_empty() {
        print_ignoring_closed_pipe(&(loaded.explain_differences() + &loaded.explain()));
    }
    report_problems(&problems, args.strict)
}
