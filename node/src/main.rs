//! The `verge` program.

mod allocator;

use std::process::ExitCode;

use git_version::git_version;

const COMMIT: &str =
    git_version!(args = ["--always", "--dirty", "--exclude=*"], fallback = "unknown");

fn main() -> ExitCode {
    verge::cli::main(COMMIT, allocator::give_back)
}
