//! What a commit and a query cost on a table that is 30 days old.
//!
//! The simulated load is one row and one commit a second. The simulation compresses it in two ways:
//!
//! - Each of the 30 days gets its 86,400 rows in 24 commits instead of 86,400, with upkeep after
//!   each. The rows and the settled files are those of the full load, but the table's version is
//!   far lower, and the lower tiers of compaction do not run for these days.
//! - The clock of upkeep is simulated, so nothing waits.
//!
//! The last hour is not compressed: 3,600 commits, with upkeep after every tenth. Its log entries,
//! tombstones and replaced files all stay, as they do under the default grace periods.
//!
//! Commits are measured over 900 simulated seconds, with their compactions, checkpoints and one
//! cleaning. The query's reference table has the same rows in one file a day. All figures are CPU
//! time of the whole process, so run this test alone.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use verge_model::UnixMillis;
use verge_runtime::clock::wall;

use super::Settings;
use super::tests::{DEFAULTS, Kept};
use crate::ingest::StreamRows;
use crate::query::Format;
use crate::testing::{commit, rows};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
const AGE: u64 = 30 * DAY;
const MEASURED_COMMITS: u64 = 900;
const MEASURED_QUERIES: u32 = 10;
const QUERY: &str = "SELECT origin, count(*) FROM messages GROUP BY origin";

/// The simulated clock is ahead of the files' times, so only this keeps the last hour's files.
const KEEP_ALL: Settings = Settings {
    vacuum_after: Duration::from_secs(365 * DAY),
    log_retention: Duration::from_secs(365 * DAY),
    ..DEFAULTS
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "benchmark: make bench-lake"]
async fn bench_a_table_aged_by_30_days() {
    let load = Load { start: (wall().0 / 1_000 / DAY + 1) * DAY };
    let mut aged = Kept::new().await;
    for first in (0..AGE).step_by(HOUR as usize) {
        commit(&mut aged.sink, &[load.rows(first + 1..=first + HOUR)]).await;
        aged.finish(DEFAULTS, load.time(first + HOUR)).await;
    }
    load.trickle(&mut aged, AGE + 1..=AGE + HOUR).await;
    let last = AGE + HOUR + MEASURED_COMMITS;
    let aged_commits = load.trickle(&mut aged, AGE + HOUR + 1..=last).await;
    let mut new = Kept::new().await;
    let new_commits = load.trickle(&mut new, 1..=MEASURED_COMMITS).await;

    let mut at_once = Kept::new().await;
    for first in (0..last).step_by(DAY as usize) {
        commit(&mut at_once.sink, &[load.rows(first + 1..=last.min(first + DAY))]).await;
    }
    let at_once_queries = queries(&at_once, last).await;
    let aged_queries = queries(&aged, last).await;

    assert_eq!((aged.failures(), new.failures()), (0, 0));
    println!("{last} rows in {} live files", aged.live_files().await.len());
    let (commits, queries) = (MEASURED_COMMITS as f64, f64::from(MEASURED_QUERIES));
    for (what, aged, reference) in [
        ("commit, aged against new", aged_commits / commits, new_commits / commits),
        ("query, aged against written at once", aged_queries / queries, at_once_queries / queries),
    ] {
        println!("{what}: {aged:.1} ms / {reference:.1} ms of CPU = {:.2}", aged / reference);
    }
}

/// Row `n` is published in second `n` after `start`, a midnight in seconds since 1970.
struct Load {
    start: u64,
}

impl Load {
    fn time(&self, seq: u64) -> UnixMillis {
        UnixMillis((self.start + seq) * 1_000 - 1)
    }

    fn rows(&self, seqs: RangeInclusive<u64>) -> StreamRows {
        let mut stream = rows("a", 1, seqs.start() - 1, seqs);
        for (seq, record) in &mut stream.rows {
            record.published_at = self.time(*seq);
            let text = format!(r#"{{"lat":48.{},"lon":11.{}}}"#, *seq % 9_973, *seq % 7_919);
            record.payload = Bytes::from(text);
        }
        stream
    }

    /// One commit a second, and upkeep every ten. Returns the CPU milliseconds of both.
    async fn trickle(&self, kept: &mut Kept, seqs: RangeInclusive<u64>) -> f64 {
        let start = cpu_millis();
        for seq in seqs {
            commit(&mut kept.sink, &[self.rows(seq..=seq)]).await;
            if seq.is_multiple_of(10) {
                kept.finish(KEEP_ALL, self.time(seq)).await;
            }
        }
        cpu_millis() - start
    }
}

/// The CPU milliseconds of the measured queries. Each loads the table, as the command does.
async fn queries(kept: &Kept, rows: u64) -> f64 {
    let expected = format!("origin,count(*)\na,{rows}\n");
    assert_eq!(kept.lake.ask(QUERY, Format::Csv).await, expected);
    let start = cpu_millis();
    for _ in 0..MEASURED_QUERIES {
        assert_eq!(kept.lake.ask(QUERY, Format::Csv).await, expected);
    }
    cpu_millis() - start
}

/// User and system time of this process. Linux reports them in ticks of 10 ms.
fn cpu_millis() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(") ").next().unwrap().split(' ');
    fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() * 10.0).sum()
}
