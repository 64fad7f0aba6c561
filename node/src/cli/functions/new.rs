//! `verge fn new`: writes a project with an example and its own copy of the guest interface.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use verge_rules::action::check_name;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};

/// What stands for the function's name in a template.
const NAME: &str = "@NAME@";

#[derive(Debug, Args)]
pub(super) struct NewArgs {
    /// A new or empty directory, whose name becomes that of the function
    directory: PathBuf,
    /// The language
    #[arg(long, visible_alias = "lang", value_enum, ignore_case = true, default_value = "rust")]
    language: Language,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Language {
    C,
    Rust,
    #[value(alias = "as")]
    Assemblyscript,
}

/// The paths in a project, and their texts from `node/functions/guest`.
macro_rules! files {
    ($($path:literal: $source:literal,)*) => {
        &[$(($path, include_str!(concat!("../../../functions/guest/", $source)))),*]
    };
}

impl Language {
    fn files(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::C => files! {
                "Makefile": "c/Makefile",
                "verge.h": "c/verge.h",
                "@NAME@.c": "templates/function.c",
            },
            Self::Rust => files! {
                "Makefile": "templates/rust.mk",
                "Cargo.toml": "templates/function.toml",
                "src/lib.rs": "templates/function.rs",
                "verge-guest/Cargo.toml": "templates/verge-guest.toml",
                "verge-guest/src/lib.rs": "rust/src/lib.rs",
            },
            Self::Assemblyscript => files! {
                "Makefile": "templates/assemblyscript.mk",
                "package.json": "assemblyscript/package.json",
                "assembly/index.ts": "assemblyscript/index.ts",
                "assembly/verge.ts": "assemblyscript/verge.ts",
            },
        }
    }

    fn needs(self) -> &'static str {
        match self {
            Self::C => "clang and lld",
            Self::Rust => "`rustup target add wasm32-wasip1`",
            Self::Assemblyscript => "npm",
        }
    }
}

pub(super) fn run(NewArgs { directory, language }: &NewArgs) -> Result<(), Failure> {
    let failed = |cause: &dyn ToString| {
        Failure::setup(format!("{}: {}", directory.display(), cause.to_string()))
    };
    let path = std::path::absolute(directory).map_err(|it| failed(&it))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    check_name(&name).map_err(|it| failed(&it))?;
    write(&path, &name, *language).map_err(|it| failed(&it))?;
    print_ignoring_closed_pipe(&format!(
        "created {}; it needs {}. In that directory:\n  make\n  verge fn test {name}.wasm --payload hello\n  \
         verge fn deploy {name}.wasm --on 'in/#' --publish 'counts/#'\n",
        directory.display(),
        language.needs()
    ));
    Ok(())
}

fn write(directory: &Path, name: &str, language: Language) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    if fs::read_dir(directory)?.next().is_some() {
        return Err(ErrorKind::DirectoryNotEmpty.into());
    }
    for (path, text) in language.files() {
        let path = directory.join(path.replace(NAME, name));
        fs::create_dir_all(path.parent().unwrap_or(directory))?;
        fs::write(path, text.replace(NAME, name))?;
    }
    Ok(())
}
