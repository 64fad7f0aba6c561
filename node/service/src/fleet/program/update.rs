//! Brings a running node to the program that the mesh offers it.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use verge_files::CHUNK_BYTES;
use verge_runtime::clock::{instant, wall};

use super::launcher::{build_of, running};
use super::release::{self, Manifest};
use super::slots::{self, Abandoned, PROGRAMS, Slots, Trial};
use super::{OFFER_PREFIX, Offer};
use crate::fleet::apply::{self, RETRY, tell};
use crate::fleet::revisions::History;
use crate::fleet::rollout::{ASK_PERIOD, Report, Stage, Verdict};
use crate::fleet::state::{Dir, Failure};
use crate::fleet::status::ProgramState;
use crate::fleet::{Cause, Fleet, FleetError, Host};

/// A node that has waited long asks less often, down to this.
const ASK_PERIOD_MAX: Duration = Duration::from_secs(60);

/// A program must run for this part of `fleet.rejoin_timeout` before it is kept.
const PROVING_DIVISOR: u32 = 4;

/// What a node remembers between its steps.
#[derive(Debug, Default)]
pub(in crate::fleet) struct Progress {
    /// Since when it has waited for the present offer.
    offer: Option<(Offer, Instant)>,
    is_fetched: bool,
}

/// The offer for this node, unless it runs that program or takes none. It blocks.
pub(in crate::fleet) fn wanted(
    fleet: &Fleet,
    history: &History,
) -> Result<Option<(Offer, Manifest)>, FleetError> {
    let (managed, key) = (&fleet.managed, format!("{OFFER_PREFIX}{}", std::env::consts::ARCH));
    let value =
        history.value(&key, |it| fleet.is_in(it)).filter(|_| !managed.release_keys.is_empty());
    let Some((offer, manifest)) = value.map(|it| Offer::parse(&key, it)).transpose()? else {
        return Ok(None);
    };
    let own = || {
        managed.own_hash.get_or_init(|| {
            File::open("/proc/self/exe").and_then(release::hash).unwrap_or_default()
        })
    };
    let has_its_size = || fs::metadata("/proc/self/exe").is_ok_and(|it| it.len() == manifest.bytes);
    if running().or_else(|| has_its_size().then(|| own().clone())).as_ref()
        == Some(&manifest.sha256)
    {
        return Ok(None);
    }
    offer.release.trusted(&managed.release_keys)?;
    fleet.check_release_key(&offer.release)?;
    let slots = Slots::load(&managed.dir)?;
    // The file of the good one is damaged if another program runs.
    manifest.check_succession(
        slots.last_signed.filter(|_| slots.good.as_ref() != Some(&offer.release)),
    )?;
    Ok(Some((offer, manifest)))
}

/// The trial that this process is.
fn own_trial(fleet: &Fleet) -> Option<(Trial, Manifest)> {
    let (hash, trial) = (running()?, Slots::load(&fleet.managed.dir).ok()?.trial?);
    let manifest = trial.release.manifest().ok().filter(|it| it.sha256 == hash)?;
    Some((trial, manifest))
}

/// Call it before the status is first asked for, or that shows a program on trial as kept.
pub(in crate::fleet) fn note_trial(fleet: &Fleet) {
    if own_trial(fleet).is_some() {
        fleet.set_program(ProgramState::Restarting, None);
    }
}

/// Keeps a program on trial once the issuer has heard from it. The launcher ends it otherwise.
pub(in crate::fleet) async fn end_trial(fleet: &Fleet, host: &dyn Host) {
    let dir = &fleet.managed.dir;
    let Some((Trial { release, issuer, peers, within, .. }, manifest)) = own_trial(fleet) else {
        return;
    };
    tokio::time::sleep((within / PROVING_DIVISOR).saturating_sub(fleet.started_at.elapsed())).await;
    apply::rejoin((fleet, host), Some(&issuer), peers, Report::Runs(manifest.sha256)).await;
    let keep = |it: &mut Slots| it.keep(&release, manifest.signed_at, wall());
    while let Err(error) = Slots::update(dir, keep) {
        fleet.set_program(ProgramState::Failed, Some(error.to_string()));
        tokio::time::sleep(ASK_PERIOD).await;
    }
    tracing::info!(version = manifest.version, "rejoined with the new program");
}

/// Takes the next step, if there is one. Returns when to call it again, unless a revision comes first.
pub(in crate::fleet) async fn step(
    fleet: &Fleet,
    host: &dyn Host,
    history: &History,
    progress: &mut Progress,
) -> Duration {
    if fleet.managed.release_keys.is_empty() {
        return Duration::MAX;
    }
    advance(fleet, host, history, progress).await.unwrap_or_else(|error| {
        let is_final = matches!(error, FleetError::Program(_));
        fleet.set_program(ProgramState::Failed, Some(error.to_string()));
        if is_final { Duration::MAX } else { RETRY }
    })
}

async fn advance(
    fleet: &Fleet,
    host: &dyn Host,
    history: &History,
    progress: &mut Progress,
) -> Result<Duration, FleetError> {
    let (dir, epoch) = (&fleet.managed.dir, history.epoch());
    let mut slots = Slots::load(dir)?;
    if let Some(Abandoned { program, cause }) = slots.abandoned.take() {
        fleet.set_program(ProgramState::Failed, Some(format!("went back: {cause}")));
        let report = Report::Abandoned { program, cause: cause.clone() };
        if tell((fleet, host), None, report).await.is_none() {
            return Ok(ask_period(fleet.started_at.elapsed()));
        }
        slots.failure = Some(Failure { epoch, cause, issuer: None });
        Slots::update(dir, |it| *it = slots.clone())?;
    }
    if let Some(failure) = slots.failure.as_ref().filter(|it| it.issuer.is_some()) {
        if !apply::is_reported(fleet, host, failure).await {
            fleet.set_program(ProgramState::Failed, Some(format!("went back: {}", failure.cause)));
            return Ok(ask_period(fleet.started_at.elapsed()));
        }
        Slots::update(dir, |it| it.failure.iter_mut().for_each(|it| it.issuer = None))?;
    }
    let Some((offer, manifest)) = wanted(fleet, history)? else {
        slots.remove_others(dir);
        fleet.set_program(ProgramState::Current, None);
        return Ok(Duration::MAX);
    };
    if let Some(failure) = slots.failure.as_ref().filter(|it| it.epoch == epoch) {
        fleet.set_program(ProgramState::Failed, Some(format!("went back: {}", failure.cause)));
        return Ok(Duration::MAX);
    }
    if progress.offer.as_ref().is_none_or(|(known, _)| *known != offer) {
        let is_fetched = is_stored(dir, &manifest).await;
        *progress = Progress { offer: Some((offer.clone(), instant())), is_fetched };
    }
    fleet.set_program(ProgramState::Waiting, None);
    let again_in =
        ask_period(progress.offer.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed()));
    if host.is_drained() {
        return Ok(again_in);
    }
    let config = host.config();
    let (rank, within) = apply::turn_of(&config);
    let stage = if progress.is_fetched { Stage::Restart { within } } else { Stage::Fetch };
    let report = Report::Program { epoch, rank, program: manifest.sha256.clone(), stage, again_in };
    match tell((fleet, host), None, report).await {
        Some((issuer, Verdict::Go)) if progress.is_fetched => {
            let (peers, within) = (host.linked().len(), config.fleet.rejoin_timeout.0.0);
            let trial = Trial { release: offer.release, epoch, issuer, peers, within, starts: 0 };
            let installed =
                running().map_or_else(|| build_of(&fleet.managed.program), |_| slots.installed);
            if let Err(error) =
                Slots::update(dir, |it| (it.trial, it.installed) = (Some(trial), installed))
            {
                tell((fleet, host), None, Report::Failed(error.to_string())).await;
                return Err(error);
            }
            tracing::info!(version = manifest.version, "restarting for a new program");
            fleet.set_program(ProgramState::Restarting, None);
            fleet.managed.restart();
            Ok(ASK_PERIOD)
        }
        Some((_, Verdict::Go)) => {
            fleet.set_program(ProgramState::Fetching, None);
            slots.remove_others(dir);
            tokio::select! {
                fetched = fetch(host, dir, &offer, &manifest) => if let Err(error) = fetched {
                    // Another node may then be the first to try it.
                    tell((fleet, host), None, Report::Lacks(manifest.sha256.clone())).await;
                    return Err(error);
                },
                // The cache keeps what has come.
                () = fleet.revised.notified() => {
                    fleet.revised.notify_one();
                    return Ok(ASK_PERIOD);
                }
            }
            *progress = Progress { offer: Some((offer, instant())), is_fetched: true };
            Ok(Duration::ZERO)
        }
        // Only a revision begins it again.
        Some((_, Verdict::Stopped)) => Ok(ASK_PERIOD_MAX * 60),
        Some((_, Verdict::Wait)) | None => Ok(again_in),
    }
}

fn ask_period(waited: Duration) -> Duration {
    (waited / 20).clamp(ASK_PERIOD, ASK_PERIOD_MAX)
}

async fn is_stored(dir: &Dir, manifest: &Manifest) -> bool {
    has_hash(slots::path_of(dir, manifest), manifest).await
}

async fn has_hash(path: PathBuf, manifest: &Manifest) -> bool {
    let hash = spawn_blocking(move || File::open(path).and_then(release::hash)).await;
    matches!(hash, Ok(Ok(hash)) if hash == manifest.sha256)
}

/// Stores the program, without its trailer.
async fn fetch(
    host: &dyn Host,
    dir: &Dir,
    offer: &Offer,
    manifest: &Manifest,
) -> Result<(), FleetError> {
    let (folder, path) = (dir.path(PROGRAMS), slots::path_of(dir, manifest));
    let (partial, failed) =
        (path.with_extension("part"), |error| FleetError::File(path.clone(), error));
    let opened = fs::create_dir_all(&folder).and_then(|()| create(&partial));
    let (mut file, mut left) = (opened.map_err(failed)?, manifest.bytes);
    let last =
        u32::try_from(manifest.bytes.saturating_sub(1) / CHUNK_BYTES).map_err(Cause::from)?;
    let written = async {
        for number in 0..=last {
            let chunk = host
                .file_chunk(&offer.file, number, last)
                .await
                .ok_or(FleetError::NoProgramFile)?;
            let part = chunk.get(..usize::try_from(left).unwrap_or(usize::MAX)).unwrap_or(&chunk);
            file.write_all(part).map_err(failed)?;
            left -= part.len() as u64;
        }
        spawn_blocking(move || file.sync_all()).await.map_err(Cause::from)?.map_err(failed)?;
        if !has_hash(partial.clone(), manifest).await {
            return Err(release::ProgramError::Altered.into());
        }
        fs::rename(&partial, &path).and_then(|()| File::open(&folder)?.sync_all()).map_err(failed)
    };
    // The store may need the space.
    written.await.inspect_err(|_| drop(fs::remove_file(&partial)))
}

fn create(path: &Path) -> std::io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o700).open(path)
}
