//! Stops the brokers and deletes their files when a benchmark is interrupted.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use verge_runtime::command::interrupted;

/// Processes of brokers that have not ended.
static RUNNING: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

/// Starts a program that is ended with the benchmark.
pub(super) fn spawn(command: &mut Command) -> io::Result<Child> {
    // Nothing is started any more once all are being ended.
    let mut running = RUNNING.lock();
    let child = command.spawn()?;
    running.insert(child.id());
    Ok(child)
}

/// Notes that a process has ended.
pub(super) fn has_ended(child: &Child) {
    RUNNING.lock().remove(&child.id());
}

/// From now on, whoever ends the benchmark ends its brokers too, and the folder with their files goes.
pub(super) fn clean_up_after(folder: PathBuf) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let wait = move || {
        runtime.block_on(interrupted());
        // The benchmark's thread must not report the brokers' end as a failure.
        let _output = io::stderr().lock();
        let running = RUNNING.lock();
        for pid in running.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
            // One that has ended already is as good.
            let _ = kill_process(pid, Signal::KILL);
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
        let left = std::fs::remove_dir_all(&folder);
        eprintln!("\nverge bench: interrupted");
        if let Err(error) = left {
            eprintln!("verge bench: {}: {error}", folder.display());
        }
        // The measurement is in the middle of something, and has nobody left to measure.
        std::process::exit(1)
    };
    std::thread::Builder::new().name("interrupt".into()).spawn(wait).map(drop)
}
