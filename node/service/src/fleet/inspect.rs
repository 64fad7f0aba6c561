//! What the `check` commands of both programs share.

use std::fs::{self, File};
use std::io::Read as _;

use verge_config::Config;
use verge_mesh_proto::grants::Grant;
use verge_runtime::command::Failure;

use super::state::Enrolment;
use super::token::Token;
use super::{FleetError, Local, Managed};

impl Managed {
    /// The configuration that a start would use, and its problems. It changes nothing.
    ///
    /// # Errors
    /// A key or value is wrong.
    pub fn examine(
        local: impl Local,
        problems: impl Fn(&Config) -> Vec<String>,
    ) -> Result<(Config, Vec<String>), FleetError> {
        let (mut this, config) = Self::open(Box::new(local))?;
        let enrolment = &mut this.state.get_mut().enrolment;
        let token_file = config.fleet.join_token_file.filter(|_| enrolment.is_none());
        if token_file.is_some() {
            let grant = Grant::new(config.node.role, config.node.region);
            *enrolment = Some(Enrolment::new(config.node.id, grant));
        }
        let loaded = this.configuration()?;
        let mut problems = problems(&loaded);
        if let Some(file) = token_file {
            // Enrolment brings those files.
            problems.retain(|it| !it.contains(&*this.dir.path("").to_string_lossy()));
            problems.extend(Token::read(&file).err().map(|it| it.to_string()));
        }
        Ok((loaded, problems))
    }
}

/// One line for each file that the configuration names, and that cannot be read.
#[must_use]
pub fn unreadable_files(config: &Config) -> Vec<String> {
    let unreadable = config.named_files().into_iter().filter_map(|(key, path)| {
        // Opening a pipe would wait, and reading it would take its content.
        let is_special = fs::metadata(&path).is_ok_and(|it| !it.is_file() && !it.is_dir());
        let error = (!is_special).then(|| File::open(&path)?.read(&mut [0]))?.err()?;
        Some(format!("{key} = {path:?}: {error}"))
    });
    unreadable.collect()
}

/// Prints problems as warnings, since a configuration may be checked on another machine than its own.
///
/// # Errors
/// There are some, and the check is strict.
pub fn report_problems(problems: &[String], is_strict: bool) -> Result<(), Failure> {
    if is_strict && !problems.is_empty() {
        return Err(Failure::setup(problems.join("; ")));
    }
    problems.iter().for_each(|it| eprintln!("warning: {it}"));
    Ok(())
}
