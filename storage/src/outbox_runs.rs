//! Gives outbox rows an identity that holds through restores and disk snapshots.
//!
//! The cloud tier knows a row by log id and number, and skips numbers that it has. A node that starts
//! from an older copy of its disk gives numbers again. So the rows of each start are a *run* with a
//! random id of its own, and older rows keep theirs.
//!
//! A start's run is *provisional*. If the cloud tier soon reports that it has no number of that run
//! under the previous id, the disk is no copy, and the run [joins](Runs::join) the previous one. The
//! id therefore changes only after a restore, a snapshot, or a start without the cloud tier.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::batch::{Batch, Op};
use crate::error::StoreError;
use crate::family::Family;
use crate::key::KeyBuf;
use crate::log::{LogBounds, LogKey};
use crate::store::Store;

/// The row of `meta` with all runs.
const KEY: &[u8] = b"outbox-runs";

/// The row of `meta` in which a restore leaves the first log id that the directory had.
pub const FIRST_LOG_ID_KEY: &[u8] = b"outbox-first-log-id";

/// Rows of a stream from `first` up to the next run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The number of its first row.
    pub first: u64,
    /// The log id under which others know its rows.
    pub log_id: u64,
}

/// The runs of all streams of a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// The store's own log id, which a restore changes.
    log_id: u64,
    streams: BTreeMap<u16, Vec<Run>>,
    /// Those of a stream that had no row at the start.
    others: Vec<Run>,
    /// The id of this start's runs, if they are provisional.
    provisional: Option<u64>,
}

impl Runs {
    /// The runs as they are stored.
    ///
    /// # Errors
    /// The store's.
    pub fn load(store: &dyn Store) -> Result<Self, StoreError> {
        let Some(row) = store.get(Family::Meta, KEY)? else {
            let first = store.get(Family::Meta, FIRST_LOG_ID_KEY)?;
            let first = first.and_then(|row| Some(u64::from_be_bytes(row[..].try_into().ok()?)));
            let log_id = first.unwrap_or(store.identity().log_id);
            let others = vec![Run { first: 1, log_id }];
            return Ok(Self { log_id, streams: BTreeMap::new(), others, provisional: None });
        };
        postcard::from_bytes(&row)
            .map_err(|error| StoreError::Io { detail: format!("outbox runs: {error}") })
    }

    /// Begins the runs of a start under a `random` id. Call it before any row is appended.
    ///
    /// # Errors
    /// The store's.
    pub fn begin(store: &dyn Store, random: u64) -> Result<(), StoreError> {
        let before = Self::load(store)?;
        let is_new = store.get(Family::Meta, KEY)?.is_none();
        let log_id = store.identity().log_id;
        let base = Run { first: 1, log_id: before.others[0].log_id };
        let mut this = Self {
            log_id,
            streams: BTreeMap::new(),
            others: vec![base, Run { first: 1, log_id: random }],
            // What the original of a restored directory has sent may not have been committed yet.
            provisional: (log_id == before.log_id).then_some(random),
        };
        for log in store.logs()? {
            let LogKey::Outbox { stream } = log else { continue };
            let LogBounds { first, next } = store.log_bounds(log)?;
            let sent = crate::sent_rows::SentRows::load(store, stream)?;
            let first = sent.first().map_or(first, |kept| kept.min(first));
            let mut runs = before.of(stream).to_vec();
            runs.retain(|run| run.first < next);
            runs.drain(..runs.partition_point(|run| run.first <= first).saturating_sub(1));
            runs.push(Run { first: next, log_id: random });
            this.streams.insert(stream, runs);
        }
        if is_new && this.streams.is_empty() && this.provisional.is_some() {
            this.others.truncate(1);
        }
        this.save(store)
    }

    /// A stream's runs, oldest first.
    #[must_use]
    pub fn of(&self, stream: u16) -> &[Run] {
        self.streams.get(&stream).unwrap_or(&self.others)
    }

    /// The log id of a row.
    #[must_use]
    pub fn log_id_of(&self, stream: u16, seq: u64) -> u64 {
        self.of(stream).iter().rfind(|run| run.first <= seq).map_or(self.log_id, |run| run.log_id)
    }

    /// Whether a run may still [join](Self::join) the one before it.
    #[must_use]
    pub fn is_provisional(&self, run: Run) -> bool {
        self.provisional == Some(run.log_id)
    }

    /// Makes a stream's provisional run part of the one before it. The store must be synced before one of
    /// its rows is sent.
    ///
    /// # Errors
    /// The store's. Nothing has changed then.
    pub fn join(&mut self, store: &dyn Store, stream: u16) -> Result<(), StoreError> {
        let (mut changed, mut runs) = (self.clone(), self.of(stream).to_vec());
        runs.retain(|run| !self.is_provisional(*run));
        changed.streams.insert(stream, runs);
        changed.save(store).map(|()| *self = changed)
    }

    fn save(&self, store: &dyn Store) -> Result<(), StoreError> {
        let value = postcard::to_extend(self, Vec::new()).expect("numbers can be encoded").into();
        let mut batch = Batch::new();
        batch.push(Op::Put { family: Family::Meta, key: KeyBuf::from_slice(KEY), value });
        store.commit(&[batch], false).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::MemoryStore;

    const LOG: LogKey = LogKey::Outbox { stream: 5 };

    #[test]
    fn rows_keep_the_id_of_their_start_unless_its_run_joins_the_one_before() {
        let store = MemoryStore::new(&"n".parse().unwrap(), 7);
        let start = |random, rows| {
            Runs::begin(&store, random).unwrap();
            let mut batch = Batch::new();
            (0..rows).for_each(|_| batch.push(Op::Append { log: LOG, value: Bytes::new() }));
            store.commit(&[batch], false).unwrap();
            Runs::load(&store).unwrap()
        };
        let ids = |runs: &Runs| (1..=4).map(|seq| runs.log_id_of(5, seq)).collect::<Vec<_>>();
        assert_eq!(ids(&start(10, 1)), [7; 4]);
        start(20, 0);
        let mut runs = start(30, 1);
        assert_eq!(ids(&runs), [7, 30, 30, 30]);
        assert!(runs.is_provisional(runs.of(5)[1]) && runs.is_provisional(runs.of(9)[1]));
        runs.join(&store, 5).unwrap();
        start(40, 1);
        let runs = start(50, 1);
        assert_eq!(ids(&runs), [7, 7, 40, 50]);
        assert!(!runs.is_provisional(runs.of(5)[1]));

        let mut batch = Batch::new();
        batch.trim(LOG, 3);
        store.commit(&[batch], false).unwrap();
        assert_eq!(start(60, 0).of(5).iter().map(|run| run.log_id).collect::<Vec<_>>(), [50, 60]);
    }
}
