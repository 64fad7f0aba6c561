//! Counts the system calls of other processes with `perf stat`, where it is installed and permitted.

use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::interrupt;
use super::net::poll::MS;
use super::peers::pause;

const EVENTS: &str = "raw_syscalls:sys_enter,syscalls:sys_enter_fsync,syscalls:sys_enter_fdatasync";

/// How long `perf` may take to attach.
const ATTACH: u64 = 200 * MS;

pub(super) struct Counter(Child);

impl Counter {
    pub(super) fn start(pids: &[u32]) -> Option<Self> {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let mut command = Command::new("perf");
        command.args(["stat", "-x,", "-e", EVENTS, "-p", &pids.join(",")]).env("LC_ALL", "C");
        let child = interrupt::spawn(command.stdin(Stdio::null()).stderr(Stdio::piped())).ok()?;
        pause(ATTACH);
        Some(Self(child))
    }

    /// All system calls since the start, and those that sync a file.
    pub(super) fn stop(mut self) -> Option<[u64; 2]> {
        let _ = kill_process(Pid::from_child(&self.0), Signal::INT);
        let text = self.0.stderr.take().map(std::io::read_to_string);
        let _ = self.0.wait();
        interrupt::has_ended(&self.0);
        let text = text?.ok()?;
        let counts: Vec<u64> =
            text.lines().filter_map(|line| line.split(',').next()?.parse().ok()).collect();
        let [all, fsyncs, fdatasyncs] = counts[..] else { return None };
        Some([all, fsyncs + fdatasyncs])
    }
}
