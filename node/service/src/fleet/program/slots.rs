//! The programs that a node has from the mesh, and which of them it is to run.
//!
//! The state has a file of its own, because an older program that starts a newer one must not rewrite
//! the newer one's. A program is on the disk, whole, before the state names it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::{NodeId, UnixMillis};

use super::release::{self, Manifest, ProgramError, Release};
use crate::fleet::state::{Dir, Failure};
use crate::fleet::{Cause, FleetError};

const STATE: &str = "program.json";
pub(super) const PROGRAMS: &str = "programs";

/// Early ends in a row after which a program that was kept is given up.
const CRASHES_MAX: u32 = 2;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Slots {
    /// The build of the installed program. One that replaces it is run in place of those from the mesh.
    pub(super) installed: String,
    /// The last program that has rejoined.
    pub(super) good: Option<Release>,
    /// The one before it, unless that is the installed one.
    pub(super) previous: Option<Release>,
    /// Whether the good one was started, and has not stopped in order since.
    pub(super) is_started: bool,
    /// How often in a row it was seen to end by itself soon after its start.
    pub(super) crashes: u32,
    /// One that was good, until the issuer has heard of it.
    pub(super) abandoned: Option<Abandoned>,
    pub(super) trial: Option<Trial>,
    pub(super) failure: Option<Failure>,
    /// When the latest program that has been good was signed.
    pub(super) last_signed: Option<UnixMillis>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Abandoned {
    /// Its hash.
    pub(super) program: String,
    pub(super) cause: String,
}

/// A program that is kept only if the node starts and rejoins with it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) release: Release,
    pub(super) epoch: u64,
    /// The issuer that waits for the outcome.
    pub(super) issuer: NodeId,
    /// Members that were linked before.
    pub(super) peers: usize,
    pub(super) within: Duration,
    /// Counted before each start.
    pub(super) starts: u32,
}

impl Slots {
    pub(super) fn load(dir: &Dir) -> Result<Self, FleetError> {
        dir.load(STATE)
    }

    /// Changes the file. Only one process does so at a time: a launcher waits while its child runs.
    pub(super) fn update<R>(
        dir: &Dir,
        change: impl FnOnce(&mut Self) -> R,
    ) -> Result<R, FleetError> {
        dir.update(STATE, &mut Self::load(dir)?, change)
    }

    /// The node has stopped in order.
    pub(super) fn note_stop(&mut self) {
        (self.is_started, self.crashes) = (false, 0);
    }

    pub(super) fn fail_trial(&mut self, cause: String) {
        if let Some(Trial { epoch, issuer, .. }) = self.trial.take() {
            self.failure = Some(Failure { epoch, cause, issuer: Some(issuer) });
        }
    }

    /// A trial has succeeded. A signature from a clock that was ahead must not bar later ones.
    pub(super) fn keep(&mut self, release: &Release, signed_at: UnixMillis, now: UnixMillis) {
        let before = self.good.replace(release.clone()).filter(|it| it != release);
        self.previous = before.or(self.previous.take());
        (self.trial, self.failure, self.crashes, self.is_started) = (None, None, 0, true);
        self.last_signed = Some(signed_at.min(now));
    }

    /// The good program has ended by itself soon after its start. Too often, and the previous one takes its place.
    pub(super) fn note_crash(&mut self, how: &str) {
        self.crashes += 1;
        if self.crashes >= CRASHES_MAX {
            let manifest = |it: Option<&Release>| it?.manifest().ok();
            let cause = format!("it ended {CRASHES_MAX} times soon after its start ({how})");
            self.abandoned =
                manifest(self.good.as_ref()).map(|it| Abandoned { program: it.sha256, cause });
            (self.good, self.crashes) = (self.previous.take(), 0);
            self.last_signed =
                manifest(self.good.as_ref()).map(|it| it.signed_at).min(self.last_signed);
        }
    }

    /// Deletes the programs that it does not name, and interrupted downloads.
    pub(super) fn remove_others(&self, dir: &Dir) {
        let named =
            self.good.iter().chain(&self.previous).chain(self.trial.as_ref().map(|it| &it.release));
        let named = Vec::from_iter(named.flat_map(Release::manifest).map(|it| path_of(dir, &it)));
        for file in fs::read_dir(dir.path(PROGRAMS)).into_iter().flatten().flatten() {
            if !named.contains(&file.path()) {
                // One that stays only takes space.
                let _ = fs::remove_file(file.path());
            }
        }
    }
}

pub(super) fn path_of(dir: &Dir, manifest: &Manifest) -> PathBuf {
    let name: String = manifest.sha256.chars().filter(char::is_ascii_hexdigit).collect();
    dir.path(PROGRAMS).join(format!("verge-{name}"))
}

/// The file of a program, after a check of its signature and content. It blocks.
pub(super) fn verified(
    dir: &Dir,
    release: &Release,
    keys: &[String],
) -> Result<(PathBuf, Manifest), FleetError> {
    let manifest = release.trusted(keys)?;
    let path = path_of(dir, &manifest);
    match File::open(&path).and_then(release::hash) {
        Ok(hash) if hash == manifest.sha256 => {
            Ok((std::path::absolute(path).map_err(Cause::from)?, manifest))
        }
        Ok(_) => Err(ProgramError::Altered.into()),
        Err(error) => Err(FleetError::File(path, error)),
    }
}
