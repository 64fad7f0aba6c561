//! `verge program`: release keys, and the signatures of programs that go through the mesh.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use verge_runtime::clock::wall;
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};
use verge_runtime::files;
use verge_service::fleet::program::{Manifest, PROGRAM_BYTES_MAX, ReleaseKey};

use super::init::write_new;

#[derive(Debug, Subcommand)]
pub(super) enum ReleaseCommand {
    /// Make a release key unless the file exists, and print its public key for fleet.release_keys
    Key {
        /// File of the private key; keep it away from the issuers
        file: PathBuf,
    },
    /// Sign a program for `verge ctl program add`
    Sign {
        /// The program, of any architecture
        file: PathBuf,
        /// File of the release key
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// The signed program [default: FILE.signed]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Let it replace a later version
        #[arg(long)]
        allow_downgrade: bool,
        /// The version of a program that names none
        #[arg(long, value_name = "X.Y.Z")]
        program_version: Option<String>,
    },
}

pub(super) fn run(command: &ReleaseCommand) -> Result<(), Failure> {
    match command {
        ReleaseCommand::Key { file } => {
            if !file.exists() {
                write_new(file, 0o600, &ReleaseKey::generate().map_err(Failure::failed)?)?;
            }
            print_ignoring_closed_pipe(&(read_key(file)?.public() + "\n"));
        }
        ReleaseCommand::Sign { file, key, out, allow_downgrade, program_version } => {
            let (key, program) = (read_key(key)?, read_program(file)?);
            let mut manifest =
                Manifest::of(&program, program_version.as_deref(), wall()).map_err(at(file))?;
            manifest.allows_downgrade = *allow_downgrade;
            let out = out.clone().unwrap_or_else(|| file.with_added_extension("signed"));
            std::fs::write(&out, key.sign(&program, &manifest)).map_err(at(&out))?;
            let Manifest { version, architecture, sha256, .. } = manifest;
            print_ignoring_closed_pipe(&format!(
                "{}: version {version} for {architecture}, SHA-256 {sha256}\n",
                out.display()
            ));
        }
    }
    Ok(())
}

pub(super) fn read_program(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|it| it.take(2 * PROGRAM_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(at(path))?;
    Ok(bytes)
}

fn read_key(path: &Path) -> Result<ReleaseKey, Failure> {
    ReleaseKey::parse(&files::read("--key", path).map_err(Failure::setup)?).map_err(at(path))
}

fn at<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::setup(format!("{}: {error}", path.display()))
}
