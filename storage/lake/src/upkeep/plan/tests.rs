//! The planner against a model of a table, in simulated time.

use super::*;

const TODAY: i32 = 20_000;

#[test]
fn a_day_of_commits_rewrites_each_row_once_per_tier() {
    let mut table = Model::new();
    for second in 0..86_000 {
        table.now += 1_000;
        table.add(TODAY, 1);
        if second % 10 == 9 {
            table.compact();
            assert!(table.files.len() <= 45, "{} files", table.files.len());
        }
    }
    assert!(table.rows_rewritten <= 4 * 86_000, "{}", table.rows_rewritten);
    table.now += 3_600_000;
    table.compact();
    assert_eq!(table.files.len(), 1, "the day has settled");
}

#[test]
fn late_rows_for_many_days_stay_within_the_bound() {
    for days in [5, 60, 150, 400] {
        let mut table = Model::new();
        for _ in 0..12 {
            table.now += 10_000;
            for age in 0..days {
                table.add(TODAY - age, 3);
            }
            table.compact();
            let bound = 200.max(days as usize + TIER_FILES);
            assert!(table.files.len() <= bound, "{} files in {days} days", table.files.len());
        }
    }
}

#[test]
fn busy_days_with_large_files_stay_within_the_bound() {
    let mut table = Model::new();
    for _ in 0..30 {
        table.now += 10_000;
        for age in 0..40 {
            table.add(TODAY - age, 20_000);
        }
        table.compact();
        let small = table.files.values().filter(|file| file.is_small()).count();
        assert!(small <= 40 + SURPLUS_MAX, "{small} small files");
    }
}

#[test]
fn a_late_row_does_not_rewrite_its_day() {
    let mut table = Model::new();
    table.add(TODAY - 3, 100_000);
    for _ in 0..100 {
        table.add(TODAY - 3, 1);
        table.now += 3_600_000;
        table.compact();
    }
    assert!(table.rows_rewritten < 2_000, "{}", table.rows_rewritten);
    assert!(table.files.len() <= 5, "{} files", table.files.len());
}

#[test]
fn a_backlog_is_merged_in_bounded_steps() {
    let mut table = Model::new();
    for _ in 0..86_400 {
        table.add(TODAY - 1, 1);
    }
    table.compact();
    assert!(table.files.len() <= 2, "{} files", table.files.len());
    assert!(table.rows_rewritten <= 2 * 86_400, "{}", table.rows_rewritten);
}

#[test]
fn retention_deletes_a_day_once_its_last_row_is_old_enough() {
    let mut table = Model::new();
    for age in 0..4 {
        table.add(TODAY - age, 1);
    }
    let days = |hours: u64| {
        let found = expired(&table.files, Duration::from_secs(hours * 3600), UnixMillis(table.now));
        found.values().filter_map(|file| file.day).map(|day| TODAY - day).collect::<Vec<_>>()
    };
    assert_eq!(days(24), [2, 3]);
    assert_eq!(days(25), [3]);
    assert!(days(1_000_000).is_empty());
}

/// Live files at 100 bytes a row; the clock starts at the beginning of `TODAY`.
struct Model {
    files: DataFiles,
    now: u64,
    created: u64,
    rows_rewritten: u64,
}

impl Model {
    fn new() -> Self {
        let now = TODAY as u64 * MILLIS_PER_DAY;
        Self { files: DataFiles::new(), now, created: 0, rows_rewritten: 0 }
    }

    fn add(&mut self, day: i32, rows: u64) {
        self.created += 1;
        let file = DataFile {
            day: Some(day),
            bytes: 4_000 + rows * 100,
            rows,
            written_at: self.now,
            deletion_vector: None,
        };
        self.files.insert(format!("{:09}", self.created), file);
    }

    fn compact(&mut self) {
        while let Some(next) = merge(&self.files, &BTreeSet::new(), UnixMillis(self.now)) {
            assert!((2..=COMMIT_FILES_MAX).contains(&next.files.len()));
            assert!(next.files.values().map(|file| file.bytes).sum::<u64>() <= MERGE_BYTES_MAX);
            let mut rows = 0;
            for (path, file) in &next.files {
                assert_eq!(file.day, Some(next.day));
                rows += self.files.remove(path).unwrap().rows;
            }
            self.rows_rewritten += rows;
            self.add(next.day, rows);
        }
    }
}
