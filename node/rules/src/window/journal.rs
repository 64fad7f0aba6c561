//! Keeps a rule's open windows over a crash.
//!
//! Each change becomes an [`Entry`] that is committed with its cause: an input with its acknowledgement, and the closing
//! of windows with their rows. Shards commit in any order, so the key of an entry is its place among the changes: the
//! *generation* of the journal, the *epoch* of its snapshot, and a sequence number. A start repeats the changes that
//! follow the last snapshot of the last generation.
//!
//! An input that nobody acknowledges is not stored, and its window is incomplete after a crash. A rule that gets only
//! such inputs has no journal.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::groups::{Groups, SavedPane};
use super::{Pane, Sample, Window};
use crate::Result;
use crate::value::Map;

/// The changes of an epoch may have this many bytes, or as many as its snapshot, before the next begins.
const EPOCH_BYTES_MIN: usize = 1 << 20;

/// Room for the usual change.
const CHANGE_BYTES: usize = 256;

/// A start replaces all entries, so generations need only rise within a process.
static GENERATIONS: AtomicU64 = AtomicU64::new(1);

/// A change of the rows that hold one rule's windows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// Stores a value under a key.
    Put(Vec<u8>, Vec<u8>),
    /// Deletes the rows whose keys begin so.
    DeletePrefix(Vec<u8>),
}

/// A row holds one or more of these. It is stored, so add variants only at the end.
#[derive(Serialize, Deserialize)]
enum Change {
    /// The statement, and its [`Groups::save`].
    Snapshot(String, Bytes),
    Input(Bytes, SavedPane),
    /// The pane that ends then has an input that is not stored.
    Gap(u64),
    Close(u64),
}

/// The open windows of one statement.
#[derive(Debug)]
pub(crate) struct Windows {
    sql: String,
    groups: Groups,
    journal: Option<Journal>,
}

#[derive(Debug, Default)]
struct Journal {
    generation: u64,
    epoch: u64,
    sequence: u64,
    /// What the changes of this epoch may still take.
    bytes_left: usize,
    /// The end of the latest pane that it holds.
    last_end: u64,
    /// That of the pane of its latest [`Change::Gap`].
    gap_end: u64,
}

impl Journal {
    fn record(&mut self, change: &Change) -> Entry {
        let mut value = Vec::with_capacity(CHANGE_BYTES);
        rmp_serde::encode::write(&mut value, change).expect("numbers and bytes can be encoded");
        (self.sequence, self.bytes_left) =
            (self.sequence + 1, self.bytes_left.saturating_sub(value.len()));
        Entry::Put(key(&[self.generation, self.epoch, self.sequence]), value)
    }
}

fn key(parts: &[u64]) -> Vec<u8> {
    parts.iter().flat_map(|part| part.to_be_bytes()).collect()
}

impl Windows {
    pub(crate) fn new(sql: &str) -> Self {
        Self { sql: sql.to_owned(), groups: Groups::default(), journal: None }
    }

    /// Adds an input. `is_acknowledged` says whether its sender will be told that it is safe.
    pub(crate) fn add(
        &mut self,
        window: &Window,
        input: Input,
        entries: &mut Vec<Entry>,
    ) -> Result<()> {
        let Input { sample, row, now, is_acknowledged } = input;
        let (key, pane) = self.groups.pane_of(window, sample, row, now)?;
        if is_acknowledged && self.journal.is_none() {
            self.snapshot(entries);
        }
        match &mut self.journal {
            Some(journal) if is_acknowledged => {
                journal.last_end = journal.last_end.max(pane.end);
                entries.push(journal.record(&Change::Input(key.clone().into(), pane.save())));
            }
            Some(journal) if journal.gap_end != pane.end => {
                journal.gap_end = pane.end;
                entries.push(journal.record(&Change::Gap(pane.end)));
            }
            Some(_) | None => {}
        }
        self.groups.insert(window, key, pane)
    }

    /// See [`Groups::close`]. Only one shard calls this, so a snapshot never follows rows that are not committed.
    pub(crate) fn close(
        &mut self,
        window: &Window,
        now: u64,
        entries: &mut Vec<Entry>,
    ) -> Vec<(Pane, bool)> {
        let before = self.groups.closed();
        // A step later than it could, for the same reason.
        if let Some(spent) =
            self.journal.take_if(|journal| journal.last_end + window.length <= before + window.step)
        {
            entries.push(Entry::DeletePrefix(key(&[spent.generation])));
        }
        let closed = self.groups.close(window, now);
        match &mut self.journal {
            Some(journal) if journal.bytes_left == 0 || self.groups.closed() < before => {
                self.snapshot(entries)
            }
            Some(journal) if self.groups.closed() > before => {
                entries.push(journal.record(&Change::Close(now)))
            }
            Some(_) | None => {}
        }
        closed
    }

    /// See [`Groups::close_all`].
    pub(crate) fn close_all(
        &mut self,
        window: &Window,
        now: u64,
        entries: &mut Vec<Entry>,
    ) -> Vec<(Pane, bool)> {
        entries
            .extend(self.journal.take().map(|spent| Entry::DeletePrefix(key(&[spent.generation]))));
        self.groups.close_all(window, now)
    }

    pub(crate) fn first_end(&self) -> Option<u64> {
        self.groups.first_end()
    }

    /// See [`Groups::covers_until`].
    pub(crate) fn covers_until(&self) -> u64 {
        self.groups.covers_until()
    }

    /// See [`Groups::begin_at`].
    pub(crate) fn begin_at(&mut self, time: u64) {
        self.groups.begin_at(time);
    }

    /// Stores all windows in place of the entries so far.
    pub(crate) fn snapshot(&mut self, entries: &mut Vec<Entry>) {
        let first = || Journal {
            generation: GENERATIONS.fetch_add(1, Ordering::Relaxed),
            ..Journal::default()
        };
        let (journal, saved) = (self.journal.get_or_insert_with(first), self.groups.save());
        if journal.epoch > 0 {
            entries.push(Entry::DeletePrefix(key(&[journal.generation, journal.epoch])));
        }
        (journal.epoch, journal.last_end, journal.gap_end) =
            (journal.epoch + 1, self.groups.last_end(), 0);
        let bytes = saved.len().max(EPOCH_BYTES_MIN);
        entries.push(journal.record(&Change::Snapshot(self.sql.clone(), saved.into())));
        journal.bytes_left = bytes;
    }

    /// Takes one stored row. They come in the order of their keys.
    pub(crate) fn replay(&mut self, window: &Window, mut row: &[u8]) -> Result<()> {
        while !row.is_empty() {
            let change = rmp_serde::from_read(&mut row).map_err(|error| error.to_string())?;
            self.repeat(window, change)?;
        }
        Ok(())
    }

    fn repeat(&mut self, window: &Window, change: Change) -> Result<()> {
        match change {
            Change::Snapshot(_, saved) => self.groups = Groups::restore(window, &saved)?,
            Change::Input(key, pane) => {
                // It has failed before too, and left the same gap.
                let _ = self.groups.insert(window, key.into(), Pane::restore(window, pane)?);
            }
            Change::Gap(end) => self.groups.note_gap(end),
            Change::Close(now) => drop(self.groups.close(window, now)),
        }
        Ok(())
    }

    /// Takes what `742e8a18` has stored at an orderly stop: the length of a statement, that statement, and its windows.
    pub(crate) fn restore_saved(&mut self, window: &Window, row: &[u8]) -> Result<()> {
        let head = [&(self.sql.len() as u64).to_be_bytes(), self.sql.as_bytes()].concat();
        if let Some(saved) = row.strip_prefix(&head[..]) {
            self.groups = Groups::restore(window, saved)?;
        }
        Ok(())
    }
}

/// An input of a window.
pub(crate) struct Input {
    pub(crate) sample: Sample,
    pub(crate) row: Map,
    pub(crate) now: u64,
    pub(crate) is_acknowledged: bool,
}

/// Whether no change lies between those with these keys. One row, under the later key, may then hold both values.
#[must_use]
pub fn is_next_change(earlier: &[u8], later: &[u8]) -> bool {
    let (Some(earlier), Some(later)) = (earlier.split_last_chunk(), later.split_last_chunk())
    else {
        return false;
    };
    earlier.0 == later.0
        && u64::from_be_bytes(*earlier.1).checked_add(1) == Some(u64::from_be_bytes(*later.1))
}

/// The statement that a stored row and those after it are of, if it names one.
#[must_use]
pub fn statement_in(row: &[u8]) -> Option<String> {
    let Ok(Change::Snapshot(sql, _)) = rmp_serde::from_slice(row) else { return None };
    Some(sql)
}
