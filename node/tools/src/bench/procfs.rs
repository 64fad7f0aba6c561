//! Reads process and machine statistics from `/proc`.

use procfs::process::Process;
use procfs::{CpuTime, CurrentSI as _, KernelStats, page_size, ticks_per_second};

/// What some processes have used until now.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// User and system time, in seconds.
    pub(super) cpu_secs: f64,
    /// Time in which a thread could run and no core was free, in seconds, over all threads.
    pub(super) wait_secs: f64,
}

impl Usage {
    /// Of these processes together.
    pub(super) fn of(pids: &[u32]) -> Self {
        pids.iter().fold(Self::default(), |sum, pid| {
            // The scheduler counts nanoseconds; where it does not, there are ticks.
            let (run, wait) = schedule(*pid).unwrap_or_else(|| (cpu_secs(*pid), 0.0));
            Self { cpu_secs: sum.cpu_secs + run, wait_secs: sum.wait_secs + wait }
        })
    }

    /// What was used since an earlier look.
    pub(super) fn since(self, before: Self) -> Self {
        Self {
            cpu_secs: self.cpu_secs - before.cpu_secs,
            wait_secs: self.wait_secs - before.wait_secs,
        }
    }
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.cpu_secs += more.cpu_secs;
        self.wait_secs += more.wait_secs;
    }
}

/// Resident bytes of these processes together.
pub(super) fn resident_bytes(pids: &[u32]) -> u64 {
    pids.iter()
        .filter_map(|pid| process(*pid)?.statm().ok())
        .map(|it| it.resident * page_size())
        .sum()
}

/// Bytes these processes have caused to be written to disk, dirty pages included.
pub(super) fn written_bytes(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| process(*pid)?.io().ok()).map(|io| io.write_bytes).sum()
}

/// How often the threads of these processes have gone to sleep, and so were woken.
pub(super) fn wakeups(pids: &[u32]) -> u64 {
    let tasks = pids.iter().filter_map(|pid| process(*pid)?.tasks().ok()).flatten();
    tasks.filter_map(|task| task.ok()?.status().ok()?.voluntary_ctxt_switches).sum()
}

/// Processor time all processes of the machine have used, in seconds.
pub(super) fn machine_cpu_secs() -> f64 {
    machine(|it| it.user + it.nice + it.system + it.irq.unwrap_or(0) + it.softirq.unwrap_or(0))
}

/// Time in which the host of a virtual machine did not let its processors run, in seconds.
pub(super) fn stolen_secs() -> f64 {
    machine(|it| it.steal.unwrap_or(0))
}

fn machine(ticks: fn(&CpuTime) -> u64) -> f64 {
    secs(KernelStats::current().map_or(0, |stats| ticks(&stats.total)))
}

fn cpu_secs(pid: u32) -> f64 {
    secs(process(pid).and_then(|it| it.stat().ok()).map_or(0, |stat| stat.utime + stat.stime))
}

/// Seconds on a core and seconds on a run queue of all threads; none where the kernel does not
/// count them.
fn schedule(pid: u32) -> Option<(f64, f64)> {
    let stats = process(pid)?.tasks().ok()?.filter_map(|task| task.ok()?.schedstat().ok());
    let secs = stats.map(|it| (it.sum_exec_runtime as f64 / 1e9, it.run_delay as f64 / 1e9));
    secs.reduce(|sum, more| (sum.0 + more.0, sum.1 + more.1))
}

fn process(pid: u32) -> Option<Process> {
    Process::new(pid.cast_signed()).ok()
}

fn secs(ticks: u64) -> f64 {
    ticks as f64 / ticks_per_second() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_something() {
        let own = [std::process::id()];
        assert!(resident_bytes(&own) > 1 << 20);
        assert!(machine_cpu_secs() > 0.0 && Usage::of(&own).cpu_secs >= 0.0);
        assert_eq!(resident_bytes(&[]), 0);
    }
}
