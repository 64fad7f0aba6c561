//! Upkeep on real files. Rounds are called directly, with a clock that the test moves ahead.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use deltalake::operations::create::CreateBuilder;

use super::*;
use crate::delta::DeltaSink;
use crate::ingest::TableWriter;
use crate::query::Format;
use crate::schema::{PARTITION_COLUMN, TableBuilder, delta_columns};
use crate::testing::{TempLake, commit, resume, rows};

pub(super) const DEFAULTS: Settings = Settings {
    retention: None,
    vacuum_after: Duration::from_secs(3600),
    log_retention: Duration::from_secs(3600),
    interval: Duration::from_secs(10),
};

/// The partition of the rows that [`rows`] makes.
const PARTITION: &str = "messages/day=2026-11-24";

#[tokio::test]
async fn rows_and_watermarks_survive_compaction_vacuum_and_trimming() {
    let mut kept = Kept::new().await;
    commit(&mut kept.sink, &[rows("idle", 1, 0, 1..=1)]).await;
    kept.trickle(1..=110).await;
    let before = kept.lake.load().await.snapshot().unwrap().version();
    kept.finish(DEFAULTS, minutes_ahead(0)).await;
    assert_eq!(kept.live_files().await.len(), 1);

    // Within the grace period, a reader of the old version finds its log and its files.
    kept.finish(DEFAULTS, minutes_ahead(50)).await;
    assert_eq!(kept.names_in(PARTITION).len(), 112);
    kept.lake.lake().table("messages").unwrap().with_version(before).load().await.unwrap();

    kept.finish(DEFAULTS, minutes_ahead(70)).await;
    assert_eq!(kept.names_in(PARTITION).len(), 1);
    assert_eq!(kept.lake.versions(), 1, "only the entry of the checkpoint stays");
    assert_eq!(resume(&mut kept.sink, "new", 1).await, 0);
    let mut restarted = kept.lake.sink();
    assert_eq!(resume(&mut restarted, "idle", 1).await, 1);
    assert_eq!(commit(&mut restarted, &[rows("a", 1, 100, 101..=111)]).await, [111]);
    assert_eq!(kept.counts().await, "112,111");
    assert_eq!(kept.failures(), 0);
}

#[tokio::test]
async fn a_writer_whose_next_version_was_trimmed_loses_and_repeats_nothing() {
    let mut kept = Kept::new().await;
    let mut paused = kept.lake.sink();
    commit(&mut paused, &[rows("a", 1, 0, 1..=1)]).await;
    kept.trickle(2..=105).await;
    kept.finish(DEFAULTS, minutes_ahead(0)).await;
    kept.finish(DEFAULTS, minutes_ahead(70)).await;
    assert_eq!(kept.lake.versions(), 1);
    assert_eq!(commit(&mut paused, &[rows("a", 1, 1, 2..=120)]).await, [120]);
    assert_eq!(kept.counts().await, "120,120");
}

#[tokio::test]
async fn what_a_kill_leaves_is_deleted_after_an_hour_and_nothing_else() {
    let mut kept = Kept::new().await;
    kept.trickle(1..=1).await;
    let mut builder = TableBuilder::with_capacity(1);
    builder.append(&rows("a", 1, 1, 2..=2), 1);
    let table = kept.upkeep.tables.lock("messages").await.unwrap();
    table.write_files(&builder.finish().unwrap()).await.unwrap();
    drop(table);
    for name in [format!(".{:032x}.tmp#1", 7), "notes.txt".to_owned()] {
        let file = File::create(kept.path(PARTITION).join(name)).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
    }
    fs::write(kept.path("messages/export.parquet"), "a user's").unwrap();

    let hasty = Settings { vacuum_after: Duration::ZERO, ..DEFAULTS };
    kept.finish(hasty, minutes_ahead(50)).await;
    assert_eq!(kept.names_in(PARTITION).len(), 3, "the draft is gone; the file may get a commit");
    kept.finish(hasty, minutes_ahead(70)).await;
    assert_eq!(kept.names_in(PARTITION).len(), 2);
    assert!(kept.path(PARTITION).join("notes.txt").exists());
    assert!(kept.path("messages/export.parquet").exists());
    assert_eq!(kept.counts().await, "1,1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vacuum_never_takes_the_file_of_a_commit_under_way() {
    let Kept { lake, mut sink, mut upkeep, _stop } = Kept::new().await;
    let ingestion = tokio::spawn(async move {
        for seq in 1..=120 {
            sink.commit("messages", &[rows("a", 1, seq - 1, seq..=seq)]).await.unwrap();
        }
    });
    // Every file looks hours old, and every round cleans.
    let mut minutes = 0;
    while !ingestion.is_finished() {
        minutes += 120;
        upkeep.round(DEFAULTS, minutes_ahead(minutes)).await;
    }
    ingestion.await.unwrap();
    let sql = "SELECT count(*) AS n, sum(seq) AS total FROM messages";
    assert_eq!(lake.ask(sql, Format::Csv).await, "n,total\n120,7260\n");
    assert_eq!(upkeep.counters.upkeep.failures.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_merge_is_abandoned_if_another_tool_deleted_rows_of_it() {
    let mut kept = Kept::new().await;
    kept.trickle(1..=10).await;
    let table = kept.upkeep.tables.lock("messages").await.unwrap();
    let merge = plan::merge(table.files(), &BTreeSet::new(), wall()).unwrap();
    let (store, writer) = (table.unloaded().object_store(), table.writer().unwrap());
    drop(table);
    let rewritten = rewrite::rewrite(store, writer, &merge, &kept.upkeep.stop).await.unwrap();
    let Rewritten::Files(new) = rewritten else { panic!("the files are readable") };

    kept.lake.load().await.delete().with_predicate("seq = 3").await.unwrap();
    let operation = DeltaOperation::Optimize { predicate: None, target_size: 1 };
    let replaced =
        kept.upkeep.tables.replace("messages", (&merge.files, &new), operation, wall()).await;
    assert!(!replaced.unwrap());
    assert_eq!(kept.lake.seqs().await, ["a/1: 1 2 4 5 6 7 8 9 10"]);
}

#[tokio::test]
async fn compaction_keeps_every_value_including_those_of_added_columns() {
    let mut kept = Kept::new().await;
    kept.trickle(1..=6).await;
    kept.lake.add_column("note").await;
    let update = kept.lake.load().await.update().with_predicate("seq = 2");
    update.with_update("note", "'checked'").await.unwrap();
    kept.trickle(7..=12).await;
    let sql = "SELECT * FROM messages ORDER BY seq";
    let before = kept.lake.ask(sql, Format::Csv).await;
    assert!(before.contains("checked"), "{before}");
    kept.finish(DEFAULTS, wall()).await;
    assert_eq!(kept.live_files().await.len(), 1);
    assert_eq!(kept.lake.ask(sql, Format::Csv).await, before);
}

#[tokio::test]
async fn retention_deletes_old_days_and_keeps_the_watermark() {
    let mut kept = Kept::new().await;
    let mut three = rows("a", 1, 0, 1..=3);
    let now = UnixMillis(three.rows[2].1.published_at.0 + 5 * 86_400_000);
    three.rows[0].1.published_at = now;
    commit(&mut kept.sink, &[three]).await;
    let settings = Settings { retention: Some(Duration::from_secs(2 * 86_400)), ..DEFAULTS };
    kept.finish(settings, now).await;
    assert_eq!(kept.lake.seqs().await, ["a/1: 1"]);
    kept.upkeep.tables.checkpoint("messages").await.unwrap();
    // The node sends the deleted rows again.
    assert_eq!(commit(&mut kept.lake.sink(), &[rows("a", 1, 0, 1..=3)]).await, [3]);
    assert_eq!(kept.lake.seqs().await, ["a/1: 1"]);
    kept.finish(DEFAULTS, UnixMillis(now.max(wall()).0 + 70 * 60_000)).await;
    assert!(!kept.path(PARTITION).exists());
}

#[tokio::test]
async fn retention_is_by_table_and_keeps_a_dead_letter_until_it_is_settled() {
    let mut kept = Kept::new().await;
    let own = serde_json::json!([{"name": "messages", "retention": "never"}]);
    kept.upkeep.by_table = serde_json::from_value(own).unwrap();
    for table in ["messages", DEAD_LETTERS] {
        kept.sink.commit(table, &[rows("a", 1, 0, 1..=3)]).await.unwrap();
    }
    let settings = Settings { retention: Some(Duration::from_secs(86_400)), ..DEFAULTS };
    let mut now = wall().max(rows("a", 1, 0, 1..=1).rows[0].1.published_at).0 + 5 * 86_400_000;
    for (settled, letters, marks) in [(0..1, "2 3", "1"), (1..3, "", "")] {
        let settled = rows("a", 1, settled.start, settled.start + 1..=settled.end);
        kept.sink.commit(SETTLED_LETTERS, &[settled]).await.unwrap();
        now += 3_600_000;
        kept.finish(settings, UnixMillis(now)).await;
        for (table, wanted) in
            [(DEAD_LETTERS, letters), (SETTLED_LETTERS, marks), ("messages", "1 2 3")]
        {
            let found =
                kept.lake.ask(&format!("SELECT seq FROM {table} ORDER BY 1"), Format::Csv).await;
            assert_eq!(Vec::from_iter(found.lines().skip(1)).join(" "), wanted, "{table}");
        }
    }
    assert_eq!(kept.failures(), 0);
}

#[tokio::test]
async fn a_replayed_letter_stays_for_the_retention_after_its_replay() {
    let mut kept = Kept::new().await;
    for table in [DEAD_LETTERS, SETTLED_LETTERS] {
        kept.sink.commit(table, &[rows("a", 1, 0, 1..=2)]).await.unwrap();
    }
    let sql = "SELECT topic, concat(origin, '/', log_id, '/', seq) FROM dead_letters WHERE seq = 2";
    let letter = kept.lake.ask(sql, Format::Csv).await;
    let (sink, id) = letter.lines().nth(1).unwrap().split_once(',').unwrap();
    let directory = kept.path("_replays").join(".written").join(sink);
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("hash"), format!("{id}\n")).unwrap();
    let day = Duration::from_secs(86_400);
    let replayed_at = wall().max(rows("a", 1, 0, 1..=1).rows[0].1.published_at) + 5 * day;
    let file = fs::File::open(directory.join("hash")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH + Duration::from_millis(replayed_at.0)).unwrap();
    for (later, left) in [(day / 2, 1), (2 * day, 0)] {
        kept.finish(Settings { retention: Some(day), ..DEFAULTS }, replayed_at + later).await;
        let found = kept.lake.ask("SELECT seq FROM dead_letters", Format::Csv).await;
        assert_eq!(found.lines().skip(1).count(), left);
    }
}

#[tokio::test]
async fn a_damaged_file_does_not_stop_the_compaction_of_others() {
    let mut kept = Kept::new().await;
    kept.trickle(1..=12).await;
    let damaged = kept.live_files().await.remove(0);
    fs::write(kept.path("messages").join(&damaged), "not Parquet").unwrap();
    kept.finish(DEFAULTS, wall()).await;
    let live = kept.live_files().await;
    assert!(live.len() == 2 && live.contains(&damaged), "{live:?}");
    assert_eq!(kept.failures(), 1);
}

#[tokio::test]
async fn idle_tables_are_repaired_and_tables_of_other_tools_are_left_alone() {
    let mut kept = Kept::new().await;
    let mut earlier = kept.lake.sink();
    for seq in 1..=12 {
        earlier.commit("idle", &[rows("a", 1, seq - 1, seq..=seq)]).await.unwrap();
    }
    let log_store = kept.lake.lake().table("foreign").unwrap().build_storage().unwrap();
    let create = CreateBuilder::new().with_log_store(log_store).with_columns(delta_columns());
    create.with_partition_columns([PARTITION_COLUMN]).await.unwrap();
    kept.finish(DEFAULTS, wall()).await;
    assert_eq!(kept.upkeep.counters.upkeep.files()["idle"].all, 1);
    assert_eq!(kept.names_in("foreign/_delta_log").len(), 1);
}

#[tokio::test]
async fn vacuum_keeps_the_files_of_a_lost_log() {
    let mut kept = Kept::new().await;
    kept.trickle(1..=3).await;
    let earlier = UNIX_EPOCH + Duration::from_millis(wall().0 - 60_000);
    let files = kept.names_in(PARTITION);
    for path in &files {
        File::options().write(true).open(path).unwrap().set_modified(earlier).unwrap();
    }
    fs::remove_dir_all(kept.path("messages/_delta_log")).unwrap();
    kept.sink.tables().close(|_| true);
    commit(&mut kept.sink, &[rows("a", 1, 0, 4..=4)]).await;
    kept.finish(DEFAULTS, minutes_ahead(70)).await;
    assert_eq!(kept.counts().await, "1,1");
    assert_eq!(files.iter().filter(|path| path.exists()).count(), 3);
    assert_eq!(kept.failures(), 0);
}

#[tokio::test]
async fn a_foreign_table_with_the_name_of_an_uplink_is_refused_and_unchanged() {
    let mut kept = Kept::new().await;
    let mut columns = delta_columns();
    columns.retain(|column| column.name != "log_id");
    let log_store = kept.lake.lake().table("foreign").unwrap().build_storage().unwrap();
    let create = CreateBuilder::new().with_log_store(log_store).with_columns(columns);
    create.with_partition_columns([PARTITION_COLUMN]).await.unwrap();
    let error = kept.sink.ensure("foreign").await.unwrap_err().to_string();
    assert!(error.contains("it has no column 'log_id'"), "{error}");
    kept.finish(DEFAULTS, wall()).await;
    assert_eq!(kept.names_in("foreign/_delta_log").len(), 1);
    assert_eq!(kept.failures(), 0);
}

#[tokio::test]
async fn a_file_that_cannot_be_fetched_is_skipped_unless_the_store_is_down() {
    let mut kept = Kept::new().await;
    kept.trickle(1..=12).await;
    // Not even root can open a link to itself.
    let file = kept.path("messages").join(kept.live_files().await.remove(0));
    let hint = kept.path("messages/_delta_log/_last_checkpoint");
    fs::remove_file(&file).unwrap();
    symlink(&file, &file).unwrap();
    symlink(&hint, &hint).unwrap();
    assert!(kept.upkeep.compact("messages", wall()).await.is_err());
    assert!(kept.upkeep.unreadable.is_empty());

    fs::remove_file(&hint).unwrap();
    kept.upkeep.compact("messages", wall()).await.unwrap();
    assert_eq!((kept.live_files().await.len(), kept.upkeep.unreadable.len()), (2, 1));

    fs::remove_file(&file).unwrap();
    kept.finish(DEFAULTS, wall()).await;
    assert!(kept.upkeep.unreadable.is_empty(), "a cleaning clears the set");
}

#[tokio::test]
async fn a_longer_retention_that_the_operator_set_is_the_grace_period() {
    let mut kept = Kept::new().await;
    let key = "delta.deletedFileRetentionDuration";
    let chosen = HashMap::from([(key.to_owned(), "interval 3 hours".to_owned())]);
    kept.lake.load().await.set_tbl_properties().with_properties(chosen).await.unwrap();
    kept.trickle(1..=12).await;
    kept.finish(DEFAULTS, wall()).await;
    kept.finish(DEFAULTS, minutes_ahead(170)).await;
    // Twelve, and their merge. The commit that lost to the operator's has deleted its file.
    assert_eq!(kept.names_in(PARTITION).len(), 13);
    kept.finish(DEFAULTS, minutes_ahead(190)).await;
    assert_eq!(kept.names_in(PARTITION).len(), 1);
    let table = kept.upkeep.tables.lock("messages").await.unwrap();
    assert_eq!(table.properties()[key], "interval 3 hours");
}

/// A lake with a sink and its upkeep.
pub(super) struct Kept {
    pub(super) lake: TempLake,
    pub(super) sink: DeltaSink,
    upkeep: Upkeep,
    _stop: watch::Sender<bool>,
}

impl Kept {
    pub(super) async fn new() -> Self {
        let lake = TempLake::new();
        let mut sink = lake.sink();
        sink.ensure("messages").await.unwrap();
        let (_stop, stopped) = watch::channel(false);
        let upkeep = Upkeep::new(sink.share_with_upkeep(), Arc::default(), stopped);
        Self { lake, sink, upkeep, _stop }
    }

    /// Runs rounds until no work is left.
    pub(super) async fn finish(&mut self, settings: Settings, now: UnixMillis) {
        self.upkeep.round(settings, now).await;
        while !self.upkeep.unfinished.is_empty() {
            self.upkeep.round(settings, now).await;
        }
    }

    pub(super) fn failures(&self) -> u64 {
        self.upkeep.counters.upkeep.failures.load(Ordering::Relaxed)
    }

    pub(super) async fn live_files(&self) -> Vec<String> {
        self.upkeep.tables.lock("messages").await.unwrap().files().keys().cloned().collect()
    }

    /// One commit for each row.
    async fn trickle(&mut self, seqs: std::ops::RangeInclusive<u64>) {
        for seq in seqs {
            commit(&mut self.sink, &[rows("a", 1, seq - 1, seq..=seq)]).await;
        }
    }

    /// The number of rows, and of distinct sequences, read from the data files.
    async fn counts(&self) -> String {
        let sql = "SELECT count(*), count(DISTINCT seq) FROM messages";
        self.lake.ask(sql, Format::Csv).await.lines().nth(1).unwrap().to_owned()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.lake.dir.path().join(name)
    }

    fn names_in(&self, dir: &str) -> Vec<PathBuf> {
        fs::read_dir(self.path(dir)).unwrap().map(|entry| entry.unwrap().path()).collect()
    }
}

fn minutes_ahead(minutes: u64) -> UnixMillis {
    UnixMillis(wall().0 + minutes * 60_000)
}
