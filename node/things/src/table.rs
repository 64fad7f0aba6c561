//! The stored rows, with the changes of the current step.
//!
//! ```text
//! "thing/rs" THING 0 NAME      →  Row      a shadow
//! "thing/rx" JOB 0 THING       →  Row      an execution
//! "thing/c" seq u64            →  Key      the change feed, with one entry for each document
//! "thing/d" due u64, row key   →  Key      when an execution times out
//! "thing/b" JOB                →  Baseline the counts of a job when it was resumed
//! "thing/k" THING              →  u64      a unit has fetched all documents of the thing, and when
//!                                          they were last in use; earlier releases have no time
//! "thing/l"                    →  u64      when it last linked to a replica; earlier times are void
//! "thing/p" node u64           →  Cursor   how far that node's feed is merged
//! "thing/q" seq u64            →           an acknowledged request that is not done
//! "thing/h"                    →  Head
//! ```
//!
//! All are in the `meta` family. A value is the byte 1 and postcard. RocksDB does not cache `thing/r`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use verge_model::{Millis, Now, UnixMillis};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};

use crate::Job;
use crate::jobs::execution::{Execution, Tally};
use crate::jobs::stop::Baseline;
use crate::shadow::Shadow;

pub(crate) const DOCUMENTS: &[u8] = meta::THING_DOCUMENTS.prefix;
pub(crate) const SHADOWS: &[u8] = b"thing/rs";
const EXECUTIONS: &[u8] = b"thing/rx";
const BASELINES: &[u8] = b"thing/b";
pub(crate) const CHANGES: &[u8] = b"thing/c";
pub(crate) const DEADLINES: &[u8] = b"thing/d";
pub(crate) const COPIES: &[u8] = b"thing/k";
pub(crate) const COPIES_SINCE: &[u8] = b"thing/l";
pub(crate) const CURSORS: &[u8] = b"thing/p";
pub(crate) const REQUESTS: &[u8] = meta::THING_REQUESTS.prefix;
const HEAD: &[u8] = b"thing/h";
const VERSION: u8 = 1;
/// A peer whose cursor is of an older run gets the whole feed again.
const RUNS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Key {
    Shadow { thing: String, name: String },
    Execution { job: String, thing: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Document {
    Shadow(Shadow),
    Execution(Execution),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    /// False for a deleted shadow. It comes first, so that it can be read alone.
    exists: bool,
    /// Its place in the feed; 0 if it is only cached.
    pub(crate) seq: u64,
    /// The run of the peer that sent exactly this.
    pub(crate) from: Option<u64>,
    /// The [`Table::uptime`] at which its timers end, counted from when this node learnt of each.
    due: [Option<u64>; 2],
    pub(crate) document: Document,
}

/// A place in a node's feed. A *run* is one process, so a restored backup reuses no place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) run: u64,
    pub(crate) seq: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Where the last runs ended.
    runs: Vec<Cursor>,
    /// As a replica, it has had all documents at some time.
    pub(crate) is_filled: bool,
    pub(crate) uptime: u64,
    pub(crate) documents: u64,
    pub(crate) shadows: u64,
    /// By the key of each job that has executions here.
    pub(crate) tallies: BTreeMap<String, Tally>,
    /// The [stops](crate::jobs::stop) of jobs.
    pub(crate) stopped: BTreeSet<String>,
}

pub(crate) struct Table {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) run: u64,
    pub(crate) now: UnixMillis,
    /// By how many milliseconds the replicas' clock is ahead of that.
    pub(crate) clock_offset: i64,
    /// The milliseconds for which the node has run, over all its starts. No clock can step it.
    pub(crate) uptime: u64,
    stepped_at: Option<Millis>,
    /// What was read since this was last reset, as a measure of work.
    pub(crate) read_bytes: Cell<usize>,
    pub(crate) head: Head,
    stored_head: Head,
    writes: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// The documents that this step has changed, with [`Row::from`].
    pub(crate) changed: BTreeMap<Key, Option<u64>>,
}

impl Key {
    pub(crate) fn thing(&self) -> &str {
        let (Self::Shadow { thing, .. } | Self::Execution { thing, .. }) = self;
        thing
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Shadow { thing, name } => {
                [SHADOWS, thing.as_bytes(), b"\0", name.as_bytes()].concat()
            }
            Self::Execution { job, thing } => {
                [EXECUTIONS, job.as_bytes(), b"\0", thing.as_bytes()].concat()
            }
        }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (first, second) = str::from_utf8(bytes.get(SHADOWS.len()..)?).ok()?.split_once('\0')?;
        Some(match bytes.starts_with(SHADOWS) {
            true => Self::Shadow { thing: first.into(), name: second.into() },
            false => Self::Execution { job: first.into(), thing: second.into() },
        })
    }

    pub(crate) fn executions_of(job: &str) -> KeyRange {
        KeyRange::prefix(&Self::Execution { job: job.into(), thing: String::new() }.bytes())
    }
}

impl Document {
    pub(crate) fn into_shadow(self) -> Option<Shadow> {
        if let Self::Shadow(it) = self { Some(it) } else { None }
    }

    pub(crate) fn into_execution(self) -> Option<Execution> {
        if let Self::Execution(it) = self { Some(it) } else { None }
    }

    pub(crate) fn written_at(&self) -> Option<u64> {
        if let Self::Shadow(it) = self { Some(it.written_at()) } else { None }
    }

    fn timers(&self) -> [Option<(u32, u32)>; 2] {
        if let Self::Execution(it) = self { it.timers } else { [None; 2] }
    }
}

impl Row {
    /// The keys of its entries in the feed and among the deadlines.
    fn entries(&self, key: &Key) -> impl Iterator<Item = Vec<u8>> + use<> {
        let due = self.due.into_iter().flatten().min();
        let deadline = due.map(|it| [numbered(DEADLINES, it), key.bytes()].concat());
        (self.seq > 0).then(|| numbered(CHANGES, self.seq)).into_iter().chain(deadline)
    }
}

impl Head {
    pub(crate) fn end(&self) -> Cursor {
        self.runs.last().copied().unwrap_or_default()
    }

    /// How much of this feed a peer with that cursor has.
    pub(crate) fn known_at(&self, cursor: Cursor) -> u64 {
        self.runs.iter().find(|it| it.run == cursor.run).map_or(0, |it| it.seq.min(cursor.seq))
    }

    pub(crate) fn is_stopped(&self, job: &Job) -> bool {
        job.stop.find(|it| self.stopped.contains(it)).is_some()
    }

    fn next_seq(&mut self, run: u64) -> u64 {
        let seq = self.end().seq + 1;
        self.runs.pop_if(|it| it.run == run);
        self.runs.push(Cursor { run, seq });
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
        seq
    }

    fn count(&mut self, key: &Key, document: &Document, by: i64) {
        let add = |count: &mut u64| *count = count.saturating_add_signed(by);
        add(&mut self.documents);
        match (key, document) {
            (_, Document::Shadow(it)) if it.exists() => add(&mut self.shadows),
            (Key::Execution { job, .. }, Document::Execution(it)) => {
                add(&mut self.tallies.entry(job.clone()).or_default()[it.status]);
            }
            _ => {}
        }
    }
}

impl Table {
    pub(crate) fn open(store: Arc<dyn Store>, run: u64) -> Result<Self, StoreError> {
        let head: Head = store
            .get(Family::Meta, HEAD)?
            .map(|it| decode(HEAD, &it))
            .transpose()?
            .unwrap_or_default();
        let (writes, changed) = <_>::default();
        Ok(Self {
            store,
            run,
            now: UnixMillis(0),
            clock_offset: 0,
            uptime: head.uptime,
            stepped_at: None,
            read_bytes: 0.into(),
            stored_head: head.clone(),
            head,
            writes,
            changed,
        })
    }

    pub(crate) fn begin_step(&mut self, now: Now) {
        self.now = now.wall;
        self.uptime +=
            self.stepped_at.replace(now.mono).map_or(0, |it| now.mono.0.saturating_sub(it.0));
    }

    /// The time for executions, which nodes compare.
    pub(crate) fn common_time(&self) -> UnixMillis {
        UnixMillis(self.now.0.saturating_add_signed(self.clock_offset))
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StoreError> {
        let value =
            self.writes.get(key).cloned().map_or_else(|| self.store.get(Family::Meta, key), Ok)?;
        self.read_bytes.update(|it| it + value.as_ref().map_or(0, Bytes::len));
        value.map(|it| decode(key, &it)).transpose()
    }

    pub(crate) fn set(&mut self, key: Vec<u8>, value: &impl Serialize) {
        self.writes.insert(key, Some(encode(value)));
    }

    pub(crate) fn unset(&mut self, key: Vec<u8>) {
        self.writes.insert(key, None);
    }

    pub(crate) fn row(&self, key: &Key) -> Result<Option<Row>, StoreError> {
        self.get(&key.bytes())
    }

    /// A damaged row counts as absent, so that it can be replaced and blocks no other.
    pub(crate) fn sound_row(&self, key: &Key) -> Result<Option<Row>, StoreError> {
        match self.row(key) {
            Err(error @ StoreError::Corrupt { .. }) => {
                tracing::error!(%error, "a damaged shadow or job execution was skipped");
                Ok(None)
            }
            other => other,
        }
    }

    /// Stores a change of this node.
    pub(crate) fn change(&mut self, key: &Key, document: Document) -> Result<(), StoreError> {
        let old = self.row(key)?;
        self.put(key, old.as_ref(), document, None, true);
        Ok(())
    }

    /// Replaces `old`. With `is_news` the document moves to the end of the feed.
    pub(crate) fn put(
        &mut self,
        key: &Key,
        old: Option<&Row>,
        document: Document,
        from: Option<u64>,
        is_news: bool,
    ) {
        self.remove(key, old);
        if let (Key::Execution { job, .. }, Some(old)) = (key, old)
            && let (Document::Execution(old), Document::Execution(new)) = (&old.document, &document)
            && old.attempt() < new.attempt()
            && let Ok(Some(baseline)) = self.get::<Baseline>(&baseline_key(job))
        {
            self.set(baseline_key(job), &baseline.after_retry_of(old.status));
        }
        let seq = if is_news { self.head.next_seq(self.run) } else { old.map_or(0, |it| it.seq) };
        let due = [0, 1].map(|at| {
            let timer = document.timers()[at]?;
            let running = old.filter(|it| it.document.timers()[at] == Some(timer));
            running.map_or(Some(self.uptime + u64::from(timer.1) * 60_000), |it| it.due[at])
        });
        let exists = !matches!(&document, Document::Shadow(it) if !it.exists());
        let row = Row { exists, seq, from, due, document };
        self.head.count(key, &row.document, 1);
        row.entries(key).for_each(|it| self.set(it, key));
        self.set(key.bytes(), &row);
        self.changed.insert(key.clone(), from);
    }

    /// Lets the timers of a row run at least until an uptime.
    pub(crate) fn postpone(&mut self, key: &Key, mut row: Row, until: u64) {
        row.entries(key).for_each(|it| self.unset(it));
        row.due = row.due.map(|due| due.map(|it| it.max(until)));
        row.entries(key).for_each(|it| self.set(it, key));
        self.set(key.bytes(), &row);
    }

    pub(crate) fn remove(&mut self, key: &Key, row: Option<&Row>) {
        self.unset(key.bytes());
        if let Some(row) = row {
            self.head.count(key, &row.document, -1);
            row.entries(key).for_each(|it| self.unset(it));
        }
    }

    /// All rows under a prefix, whose number the caller knows to be small.
    pub(crate) fn under(&self, prefix: &[u8]) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
        let (mut rows, mut rest) = (BTreeMap::new(), Some(KeyRange::prefix(prefix)));
        while let Some(range) = rest {
            let page = self.store.scan(Family::Meta, &range, usize::MAX)?;
            page.damaged.map_or(Ok(()), Err)?;
            rows.extend(page.rows);
            rest = page.rest;
        }
        for (key, value) in
            self.writes.range(prefix.to_vec()..).take_while(|it| it.0.starts_with(prefix))
        {
            rows.remove(&key[..]);
            rows.extend(value.clone().map(|it| (key.clone().into(), it)));
        }
        self.read_bytes.update(|it| it + rows.values().map(Bytes::len).sum::<usize>());
        Ok(rows)
    }

    /// The names of a thing's shadows, and whether each exists.
    pub(crate) fn shadows_of(&self, thing: &str) -> Result<BTreeMap<String, bool>, StoreError> {
        let prefix = Key::Shadow { thing: thing.into(), name: String::new() }.bytes();
        let named = self.under(&prefix)?.into_iter().map(|(key, value)| {
            Ok((String::from_utf8_lossy(&key[prefix.len()..]).into(), decode(&key, &value)?))
        });
        named.collect()
    }

    /// The documents of a thing.
    pub(crate) fn keys_of(&self, thing: &str) -> Result<Vec<Key>, StoreError> {
        let names = self.shadows_of(thing)?.into_keys();
        let mut keys = Vec::from_iter(names.map(|name| Key::Shadow { thing: thing.into(), name }));
        for job in self.head.tallies.keys() {
            let key = Key::Execution { job: job.clone(), thing: thing.into() };
            keys.extend(self.row(&key)?.map(|_| key));
        }
        Ok(keys)
    }

    pub(crate) fn has_copy(&self, thing: &str) -> bool {
        self.get(&[COPIES, thing.as_bytes()].concat()) == Ok(Some(()))
    }

    /// The changes of this step. Nothing may be read until [`Self::end_step`].
    pub(crate) fn take_batch(&mut self) -> Batch {
        if self.head != self.stored_head {
            self.head.uptime = self.uptime;
            self.writes.insert(HEAD.into(), Some(encode(&self.head)));
        }
        let (mut batch, family) = (Batch::new(), Family::Meta);
        for (key, value) in std::mem::take(&mut self.writes) {
            let key = KeyBuf::from_slice(&key);
            batch.push(match value {
                Some(value) => Op::Put { family, key, value },
                None => Op::Delete { family, key },
            });
        }
        batch
    }

    pub(crate) fn end_step(&mut self, is_stored: bool) {
        match is_stored {
            true => self.stored_head.clone_from(&self.head),
            false => self.head.clone_from(&self.stored_head),
        }
        self.changed.clear();
    }
}

pub(crate) fn baseline_key(job: &str) -> Vec<u8> {
    [BASELINES, job.as_bytes()].concat()
}

pub(crate) fn numbered(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number.to_be_bytes()].concat()
}

/// The number in a key of the feed or of the deadlines.
pub(crate) fn number_in(key: &[u8]) -> u64 {
    key[CHANGES.len()..].first_chunk().map_or(0, |it| u64::from_be_bytes(*it))
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_extend(value, vec![VERSION]).expect("a vector can grow").into()
}

pub(crate) fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, StoreError> {
    let decoded = value.strip_prefix(&[VERSION]).and_then(|it| postcard::from_bytes(it).ok());
    decoded.ok_or_else(|| StoreError::Corrupt {
        family: Family::Meta,
        key: Bytes::copy_from_slice(key),
        detail: "not a row of shadows and jobs in a known format".into(),
    })
}
