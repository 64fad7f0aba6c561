//! The first step of `verge run`: the installed program starts the one that the mesh has brought.
//!
//! A program that has rejoined before, and has last stopped in order, replaces the process. Any other
//! is a child, so that the installed program can go back whatever it does, and can tell a crash from a
//! power failure. That passes on signals and the exit status until the next restart.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};
use verge_runtime::command::{EXIT_SETUP, Failure};
use verge_runtime::systemd;

use super::slots::{self, Slots, Trial};
use crate::fleet::FleetError;
use crate::fleet::state::Dir;

/// The path of the installed program, for one that it has started.
const LAUNCHER_VARIABLE: &str = "VERGE_LAUNCHER";
/// The hash of that one.
const PROGRAM_VARIABLE: &str = "VERGE_PROGRAM";
/// The launcher's process id, while that is the parent.
const PARENT_VARIABLE: &str = "VERGE_LAUNCHER_PID";

/// The exit status by which a child asks for a restart.
const RESTART_STATUS: i32 = 75;

/// Starts of one trial. A power failure may end the first.
const TRIAL_STARTS_MAX: u32 = 2;

/// A program that ends by itself after so long has started well.
const SETTLED_AFTER: Duration = Duration::from_secs(600);

/// How long a program that has failed its trial may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// How a child has ended.
enum Outcome {
    /// By itself.
    Ended(ExitStatus),
    /// After the node was told to stop.
    Stopped(ExitStatus),
    TimedOut,
}

/// The hash of this program, if it has come through the mesh.
pub(in crate::fleet) fn running() -> Option<String> {
    std::env::var(PROGRAM_VARIABLE).ok()
}

/// Returns only if this program is the one to run.
pub(in crate::fleet) fn launch(dir: &Dir, keys: &[String], own: &Path) {
    if running().is_some() {
        if has_parent() {
            // Without it, a launcher that is killed leaves its child behind, as any parent does.
            let _ = set_parent_process_death_signal(Some(Signal::KILL));
        }
        return;
    }
    // The log is not set up before the program is chosen.
    if let Err(error) = choose(dir, keys, own) {
        eprintln!("warning: running the installed program, not the one from the mesh: {error}");
    }
}

/// The node has stopped in order.
pub(in crate::fleet) fn note_stop(dir: &Dir) {
    if running().is_some() {
        // Otherwise the next start is watched.
        let _ = Slots::update(dir, Slots::note_stop);
    }
}

/// Starts the installed program again, under the process id that the node was started with.
pub(in crate::fleet) fn restart(own: &Path) -> Failure {
    if has_parent() {
        std::process::exit(RESTART_STATUS);
    }
    let program = std::env::var_os(LAUNCHER_VARIABLE).map_or(own.to_owned(), PathBuf::from);
    let error = command(&program).env_remove(LAUNCHER_VARIABLE).env_remove(PROGRAM_VARIABLE).exec();
    Failure::failed(format!("cannot restart {}: {error}", program.display()))
}

fn has_parent() -> bool {
    let parent = std::env::var(PARENT_VARIABLE).ok().and_then(|it| Pid::from_raw(it.parse().ok()?));
    parent.is_some() && parent == getppid()
}

fn choose(dir: &Dir, keys: &[String], own: &Path) -> Result<(), FleetError> {
    let mut slots = Slots::load(dir)?;
    if slots == Slots::default() {
        return Ok(());
    }
    if slots.installed != build_of(own) {
        // A package has replaced the installed program.
        slots =
            Slots { last_signed: slots.last_signed, installed: build_of(own), ..Slots::default() };
        Slots::update(dir, |it| *it = slots.clone())?;
        slots.remove_others(dir);
    }
    if let Some(trial) = slots.trial.take() {
        go_back(dir, try_out(dir, keys, own, &trial));
    }
    let Some(good) = &slots.good else { return Ok(()) };
    let (path, manifest) = slots::verified(dir, good, keys)?;
    // A full disk must not keep it from starting.
    let is_marked = Slots::update(dir, |it| it.is_started = true).is_ok();
    if is_marked && !slots.is_started {
        let error = launched(&path, own, &manifest.sha256).exec();
        return Err(FleetError::File(path, error));
    }
    let began = Instant::now();
    let outcome = run_child(launched(&path, own, &manifest.sha256), SETTLED_AFTER, &|| true);
    match outcome.map_err(|error| FleetError::File(path, error))? {
        Outcome::Ended(status) if status.code() == Some(RESTART_STATUS) => start_again(own),
        // The node's set-up is at fault, as when it runs already. No other program would do better.
        Outcome::Ended(status) if status.code() == Some(EXIT_SETUP.into()) => exit_as(status),
        Outcome::Ended(status) if !status.success() && began.elapsed() < SETTLED_AFTER => {
            // If this is not stored, it is tried once more.
            let _ = Slots::update(dir, |it| it.note_crash(&status.to_string()));
            exit_as(status)
        }
        Outcome::Ended(status) | Outcome::Stopped(status) => {
            let _ = Slots::update(dir, |it| it.crashes = 0);
            exit_as(status)
        }
        Outcome::TimedOut => start_again(own),
    }
}

fn launched(program: &Path, own: &Path, hash: &str) -> Command {
    let mut command = command(program);
    command.env(LAUNCHER_VARIABLE, own).env(PROGRAM_VARIABLE, hash);
    command
}

/// Runs a program until it ends, or until it is not kept `within` that time.
fn run_child(
    mut child: Command,
    within: Duration,
    is_kept: &dyn Fn() -> bool,
) -> io::Result<Outcome> {
    // The supervisor knows only this process, and must not hear that a failed child is stopping.
    child.env(PARENT_VARIABLE, std::process::id().to_string()).env_remove("NOTIFY_SOCKET");
    systemd::ready();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(watch(child, within, is_kept))
}

fn exit_as(status: ExitStatus) -> ! {
    std::process::exit(status.code().unwrap_or(128 + status.signal().unwrap_or(0)))
}

/// A new image has the default handlers of signals again.
fn start_again(own: &Path) -> ! {
    let failure = restart(own);
    eprintln!("error: {}", failure.line);
    std::process::exit(failure.status.into())
}

fn go_back(dir: &Dir, cause: String) {
    eprintln!("error: the new program does not work; going back to the previous one: {cause}");
    // If this is not stored, the count of its starts ends the trial.
    let _ = Slots::update(dir, |it| it.fail_trial(cause));
}

/// What tells the installed program from its successor. `own` is the installed one unless it was launched.
pub(super) fn build_of(own: &Path) -> String {
    let commit = crate::version::build().map_or("", |it| &it.commit);
    format!("{} {commit} {}", env!("CARGO_PKG_VERSION"), own.metadata().map_or(0, |it| it.len()))
}

/// Runs a program on trial, and then ends or replaces this process. It returns why it has not begun.
fn try_out(dir: &Dir, keys: &[String], own: &Path, trial: &Trial) -> String {
    if trial.starts >= TRIAL_STARTS_MAX {
        return format!("the node was interrupted {TRIAL_STARTS_MAX} times before it had rejoined");
    }
    let set_starts =
        |starts| Slots::update(dir, |it| it.trial.iter_mut().for_each(|it| it.starts = starts));
    let (path, manifest) = match set_starts(trial.starts + 1)
        .and_then(|()| slots::verified(dir, &trial.release, keys))
    {
        Ok(found) => found,
        Err(error) => return error.to_string(),
    };
    let is_kept = || Slots::load(dir).is_ok_and(|it| it.good.as_ref() == Some(&trial.release));
    let outcome = run_child(launched(&path, own, &manifest.sha256), trial.within, &is_kept);
    let cause = match outcome {
        Ok(Outcome::Stopped(status)) => {
            // It is tried again in any case.
            let _ = set_starts(trial.starts);
            exit_as(status)
        }
        Ok(Outcome::Ended(status)) if status.code() == Some(RESTART_STATUS) => None,
        Ok(Outcome::Ended(status)) if is_kept() => exit_as(status),
        Ok(Outcome::Ended(status)) => Some(format!("it ended before it had rejoined ({status})")),
        Ok(Outcome::TimedOut) if is_kept() => None,
        Ok(Outcome::TimedOut) => {
            Some(format!("it did not rejoin within {} s", trial.within.as_secs()))
        }
        Err(error) => Some(format!("it cannot be run: {error}")),
    };
    cause.into_iter().for_each(|cause| go_back(dir, cause));
    start_again(own)
}

async fn watch(
    child: Command,
    within: Duration,
    is_kept: &dyn Fn() -> bool,
) -> io::Result<Outcome> {
    let (mut terminate, mut interrupt, mut hangup) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
        signal(SignalKind::hangup())?,
    );
    let mut child = tokio::process::Command::from(child).spawn()?;
    let pid = child.id().and_then(|it| Pid::from_raw(it.cast_signed()));
    let send = |signal| _ = pid.map(|it| kill_process(it, signal));
    let (mut deadline, mut is_stopping, mut has_failed) =
        (Some(Instant::now() + within), false, false);
    loop {
        tokio::select! {
            biased;
            () = async { tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} } } => {
                is_stopping = true;
                send(Signal::TERM);
            }
            _ = hangup.recv() => send(Signal::HUP),
            status = child.wait() => return Ok(match status? {
                status if is_stopping => Outcome::Stopped(status),
                _ if has_failed => Outcome::TimedOut,
                status => Outcome::Ended(status),
            }),
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                deadline = None;
                if has_failed {
                    send(Signal::KILL);
                } else if !is_kept() {
                    send(Signal::TERM);
                    (has_failed, deadline) = (true, Some(Instant::now() + STOP_TIMEOUT));
                }
            }
        }
    }
}

/// A program with the arguments of this process.
fn command(program: &Path) -> Command {
    let (mut args, mut command) = (std::env::args_os(), Command::new(program));
    command.arg0(args.next().unwrap_or_default()).args(args);
    command
}
