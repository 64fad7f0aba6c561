//! The demo and the benchmark as a program of their own, `verge-tools`, which keeps them out of the
//! roadside build of `verge`. That build replaces itself with it for these two commands.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use verge_runtime::command::Failure;

const NAME: &str = "verge-tools";

/// Tells `verge-tools` which `verge` has started it.
const CALLER: &str = "VERGE_TOOLS_CALLER";

/// Runs this process's command line in `verge-tools`. Returns only if that cannot start.
#[must_use]
pub fn exec() -> Failure {
    let verge = match std::env::current_exe() {
        Ok(verge) => verge,
        Err(error) => return Failure::setup(format!("cannot find this program's file: {error}")),
    };
    let places = places(&verge);
    let Some(tools) = places.iter().find(|it| it.is_file()) else {
        let [beside, installed] = places.each_ref().map(|it| it.display());
        return Failure::setup(format!(
            "the roadside build runs this command in {NAME}, which its package installs; \
             neither {beside} nor {installed} exists"
        ));
    };
    let error = Command::new(tools).args(std::env::args_os().skip(1)).env(CALLER, verge).exec();
    Failure::setup(format!("{}: {error}", tools.display()))
}

/// The `verge` program that the demo and the benchmark start nodes with.
pub(crate) fn verge() -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    if !own.ends_with(NAME) {
        return Ok(own);
    }
    Ok(std::env::var_os(CALLER).map_or_else(|| own.with_file_name("verge"), PathBuf::from))
}

/// Where a build and a package put `verge-tools`.
fn places(verge: &Path) -> [PathBuf; 2] {
    let prefix = verge.ancestors().nth(2).unwrap_or(Path::new("/"));
    [verge.with_file_name(NAME), prefix.join("libexec/verge").join(NAME)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tools_are_beside_the_program_or_in_its_prefix() {
        let wanted = ["/usr/local/bin/verge-tools", "/usr/local/libexec/verge/verge-tools"];
        assert_eq!(places(Path::new("/usr/local/bin/verge")), wanted.map(PathBuf::from));
        assert_eq!(places(Path::new("/verge"))[1], Path::new("/libexec/verge/verge-tools"));
    }
}
