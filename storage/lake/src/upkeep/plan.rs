//! Chooses the files to merge or delete next. No I/O.
//!
//! Files merge only within their day partition. The first rule that applies wins:
//!
//! 1. A day has [`TIER_FILES`] small files in one tier. A tier is a power of ten of the row count,
//!    so the result is in a higher tier and a row is rewritten at most once per tier.
//! 2. A day other than today has settled. Its small files merge, except those that would grow by
//!    less than a quarter, so that a late row does not rewrite the whole day.
//! 3. The table has too many small files. The cheapest merge runs, whatever it rewrites.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_model::UnixMillis;

use crate::data_file::{DataFile, DataFiles};

/// Most input bytes of one merge, which bounds its memory and the size of its output.
pub(super) const MERGE_BYTES_MAX: u64 = 128 << 20;

/// Most files that one commit removes.
pub(super) const COMMIT_FILES_MAX: usize = 1_024;

/// Files that fill a tier: the base of the logarithm in [`tier`].
const TIER_FILES: usize = 10;

/// Time without a new file after which a day has settled.
const SETTLED_AFTER: Duration = Duration::from_secs(600);

/// Small files at which a table is crowded. Leaves room below 200 for those of one interval.
const SMALL_FILES_MAX: usize = 128;

/// Most small files beyond the first of each day. A day's only file has nothing to merge with.
const SURPLUS_MAX: usize = 64;

/// Time without a new file after which a crowded table merges a day into one file.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Bytes up to which a crowded table does so without waiting.
const CHEAP_BYTES: u64 = 1 << 20;

const MILLIS_PER_DAY: u64 = 86_400_000;

/// Files of one day that become one.
#[derive(Debug)]
pub(super) struct Merge {
    pub(super) day: i32,
    pub(super) files: DataFiles,
}

/// A file and its path.
type Entry<'a> = (&'a String, &'a DataFile);

/// The small files of each day, by ascending row count.
type Days<'a> = BTreeMap<i32, Vec<Entry<'a>>>;

/// The next files whose whole day is older than `retention`.
pub(super) fn expired(files: &DataFiles, retention: Duration, now: UnixMillis) -> DataFiles {
    let oldest_kept = day_of(super::before(now, retention));
    let expired = files.iter().filter(|(_, file)| file.day.is_some_and(|day| day < oldest_kept));
    expired.take(COMMIT_FILES_MAX).map(|(path, file)| (path.clone(), file.clone())).collect()
}

/// The next merge, which has at least two files and none of `unreadable`.
pub(super) fn merge(
    files: &DataFiles,
    unreadable: &BTreeSet<String>,
    now: UnixMillis,
) -> Option<Merge> {
    let mut days = Days::new();
    for (path, file) in files {
        let mergeable = file.is_small() && file.deletion_vector.is_none();
        if let Some(day) = file.day.filter(|_| mergeable && !unreadable.contains(path)) {
            days.entry(day).or_default().push((path, file));
        }
    }
    for entries in days.values_mut() {
        entries.sort_by_key(|(_, file)| file.rows);
    }
    let chosen =
        fullest_tier(&days).or_else(|| settled(&days, now)).or_else(|| crowded(&days, now))?;
    let day = chosen.first()?.1.day?;
    let (mut files, mut total) = (DataFiles::new(), 0);
    for (path, file) in chosen.into_iter().take(COMMIT_FILES_MAX) {
        total += file.bytes;
        if total > MERGE_BYTES_MAX {
            break;
        }
        files.insert(path.clone(), file.clone());
    }
    Some(Merge { day, files })
}

fn fullest_tier<'a>(days: &Days<'a>) -> Option<Vec<Entry<'a>>> {
    let tiers = days.values().flat_map(|day| day.chunk_by(|a, b| tier(a.1) == tier(b.1)));
    let fullest =
        tiers.max_by_key(|files| files.len()).filter(|files| files.len() >= TIER_FILES)?;
    let mut chosen = fullest.to_vec();
    // Neighbours in time merge, so that statistics keep excluding files from a query.
    chosen.sort_by_key(|(_, file)| file.written_at);
    Some(chosen)
}

fn settled<'a>(days: &Days<'a>, now: UnixMillis) -> Option<Vec<Entry<'a>>> {
    for (day, entries) in days {
        if *day == day_of(now.0) || !is_idle(entries, SETTLED_AFTER, now) {
            continue;
        }
        let (mut count, mut rows_below) = (0, 0_u64);
        for (index, (_, file)) in entries.iter().enumerate() {
            if file.rows <= rows_below.saturating_mul(4) {
                count = index + 1;
            }
            rows_below = rows_below.saturating_add(file.rows);
        }
        if count >= 2 {
            return Some(entries[..count].to_vec());
        }
    }
    None
}

fn crowded<'a>(days: &Days<'a>, now: UnixMillis) -> Option<Vec<Entry<'a>>> {
    let small: usize = days.values().map(Vec::len).sum();
    let surplus = small - days.len();
    if small <= SMALL_FILES_MAX && surplus <= SURPLUS_MAX {
        return None;
    }
    // A day that gets no more rows stays merged, so such days go first.
    let mut choices: Vec<&[Entry<'a>]> = Vec::new();
    for (day, entries) in days {
        let is_ready = is_idle(entries, IDLE_AFTER, now) || bytes(entries) <= CHEAP_BYTES;
        if *day != day_of(now.0) && entries.len() >= 2 && is_ready {
            choices.push(entries);
        }
    }
    if choices.is_empty() && surplus > SURPLUS_MAX {
        for entries in days.values() {
            choices.extend((2..=entries.len()).map(|count| &entries[..count]));
        }
    }
    let cheapest =
        choices.into_iter().min_by_key(|files| bytes(files) / (files.len() as u64 - 1))?;
    Some(cheapest.to_vec())
}

fn tier(file: &DataFile) -> u32 {
    file.rows.ilog10()
}

fn bytes(entries: &[Entry<'_>]) -> u64 {
    entries.iter().map(|(_, file)| file.bytes).sum()
}

fn is_idle(entries: &[Entry<'_>], span: Duration, now: UnixMillis) -> bool {
    entries.iter().all(|(_, file)| file.written_at <= super::before(now, span))
}

fn day_of(millis: u64) -> i32 {
    i32::try_from(millis / MILLIS_PER_DAY).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests;
