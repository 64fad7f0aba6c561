//! What ingestion and upkeep report to `/readyz` and `/metrics`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::data_file::DataFiles;

/// How long a commit may take before the process is not ready.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(60);

/// How long a failed read of a watermark counts. Its node asks again every 5 s while it is there.
const LOAD_FAILURE_TIME: Duration = Duration::from_secs(15);

/// How long the alarm stays after rows were found lacking.
const GAP_ALARM_TIME: Duration = Duration::from_secs(3_600);

/// Whether rows reach their tables.
#[derive(Debug, Default)]
pub struct Health(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When the commit under way was first tried.
    commit_since: Option<Instant>,
    commit_error: Option<String>,
    load_error: Option<(Instant, String)>,
    /// When rows were last found lacking, and how many since the start.
    gap: Option<(Instant, u64)>,
}

/// Counts of upkeep since the start.
#[derive(Debug, Default)]
pub struct UpkeepCounters {
    /// Merges of small files.
    pub compactions: AtomicU64,
    /// Bytes of merged files.
    pub bytes_compacted: AtomicU64,
    /// Rows deleted by retention.
    pub rows_expired: AtomicU64,
    /// Unused files deleted.
    pub files_vacuumed: AtomicU64,
    /// Old log files deleted.
    pub log_files_trimmed: AtomicU64,
    /// Steps that failed.
    pub failures: AtomicU64,
    files: Mutex<BTreeMap<String, FileCounts>>,
}

/// The live files of a table after its last upkeep.
#[derive(Debug, Clone, Copy)]
pub struct FileCounts {
    /// All data files.
    pub all: usize,
    /// Those that compaction would merge.
    pub small: usize,
}

impl Health {
    /// Why rows do not reach their tables, in one line.
    #[must_use]
    pub fn problem(&self, now: Instant) -> Option<String> {
        let lag = self.commit_lag(now);
        let state = locked(&self.0);
        if let Some(error) = &state.commit_error {
            return Some(format!("commits fail: {error}"));
        }
        if lag > COMMIT_TIME_MAX {
            return Some(format!("a commit has been running for {} s", lag.as_secs()));
        }
        let (at, error) = state.load_error.as_ref()?;
        let is_recent = now.saturating_duration_since(*at) < LOAD_FAILURE_TIME;
        is_recent.then(|| format!("watermarks cannot be read: {error}"))
    }

    /// The lake lacks rows that their node has trimmed.
    pub fn handle_gap(&self, rows: u64, now: Instant) {
        let gap = &mut locked(&self.0).gap;
        *gap = Some((now, gap.map_or(rows, |(_, before)| before.saturating_add(rows))));
    }

    /// The alarm for those.
    #[must_use]
    pub fn warning(&self, now: Instant) -> Option<String> {
        let (at, rows) = locked(&self.0).gap?;
        (now.saturating_duration_since(at) < GAP_ALARM_TIME).then(|| {
            format!(
                "the lake lacked {rows} rows that nodes had trimmed: it has gone backwards or is new, or \
                 a bound dropped them; nodes send what uplink.keep_sent has kept"
            )
        })
    }

    /// How long the commit under way has taken, with all its retries.
    #[must_use]
    pub fn commit_lag(&self, now: Instant) -> Duration {
        let since = locked(&self.0).commit_since;
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    pub(crate) fn handle_commit_started(&self, now: Instant) {
        locked(&self.0).commit_since.get_or_insert(now);
    }

    pub(crate) fn handle_commit_failed(&self, error: String) {
        locked(&self.0).commit_error = Some(error);
    }

    pub(crate) fn handle_committed(&self) {
        let mut state = locked(&self.0);
        state.commit_since = None;
        state.commit_error = None;
    }

    pub(crate) fn handle_load_failed(&self, error: String, now: Instant) {
        locked(&self.0).load_error = Some((now, error));
    }
}

impl UpkeepCounters {
    pub(crate) fn set_files(&self, table: &str, files: &DataFiles) {
        let small = files.values().filter(|file| file.is_small()).count();
        locked(&self.files).insert(table.to_owned(), FileCounts { all: files.len(), small });
    }

    /// The data files of each table.
    pub fn files(&self) -> BTreeMap<String, FileCounts> {
        locked(&self.files).clone()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_lasts_until_rows_arrive_again() {
        let (health, start) = (Health::default(), verge_runtime::clock::instant());
        let at = |secs| start + Duration::from_secs(secs);
        health.handle_commit_started(at(0));
        assert_eq!(health.problem(at(60)), None);
        assert_eq!(health.problem(at(61)).unwrap(), "a commit has been running for 61 s");
        health.handle_commit_failed("disk full".to_owned());
        health.handle_commit_started(at(70));
        assert_eq!(health.problem(at(70)).unwrap(), "commits fail: disk full");
        assert_eq!(health.commit_lag(at(70)), Duration::from_secs(70));
        health.handle_committed();
        assert_eq!((health.problem(at(71)), health.commit_lag(at(71))), (None, Duration::ZERO));

        health.handle_load_failed("no log".to_owned(), at(80));
        assert_eq!(health.problem(at(85)).unwrap(), "watermarks cannot be read: no log");
        assert_eq!(health.problem(at(95)), None);
    }
}
