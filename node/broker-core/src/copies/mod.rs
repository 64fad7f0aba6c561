//! Session replicas (`session.copies = 2`): the session rows of each batch are also sent to the
//! node's backup node (`buddy` in the code).
//!
//! ```text
//! shard or hub                                   backup node
//!   batch: session rows ──────▶ the same batch       │
//!                               appends them to the  │
//!                               backup node's log ──▶│ family `copy`: the same rows, by origin
//! ```
//!
//! The log is numbered at commit, so the backup node applies changes in the order in which they
//! were made here. [`hub::copies`](crate::hub) chooses the backup node, and tracks when its
//! replicas are complete and what waits for them.

pub mod damage;
pub mod record;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use verge_broker_types::options::Copying;
use verge_model::{Class, NodeKey};
use verge_storage::key::{CopiedLog, Key as _, KeyRange, MetaKey};
use verge_storage::promise::Promise;
use verge_storage::{Batch, Family, LogKey, Op, Store, StoreError};

use self::record::CopyWriter;

/// Disks, and nodes that were asked about, that are remembered: some for each node of the largest region. With more,
/// all are forgotten, and the store is asked again.
const DISKS_MAX: usize = 4_096;

/// Where copies of this node's sessions go; read once a turn by every thread.
#[derive(Debug, Default)]
pub struct Copies {
    copying: Copying,
    /// The key of the buddy; 0: there is none.
    buddy: AtomicU64,
    /// Not held while the store is read.
    disks: Mutex<Disks>,
}

/// Disks of other nodes of which this one has copies, or had in this life: one a node, but for those that lost
/// theirs. The store is slow to say so, since it passes over the row of every session that has ended.
#[derive(Debug, Default)]
struct Disks {
    known: BTreeSet<CopiedLog>,
    /// Nodes whose disks of earlier incarnations are among them.
    read: BTreeSet<NodeKey>,
}

impl Disks {
    fn make_room(&mut self) {
        if self.known.len() + self.read.len() >= DISKS_MAX {
            *self = Self::default();
        }
    }

    fn of(&self, node: NodeKey) -> Vec<CopiedLog> {
        let disk = |log_id| CopiedLog { origin: node, log_id };
        self.known.range(disk(0)..=disk(u64::MAX)).copied().collect()
    }
}

impl Copies {
    /// As configured, going on with the buddy that had all in the last life.
    pub(crate) fn restore(copying: Copying, store: &dyn Store) -> Self {
        let this = Self { copying, ..Self::default() };
        match stored_buddy(store) {
            Ok(Some((buddy, true))) if copying != Copying::Alone => {
                this.set_buddy(Some(buddy.origin));
            }
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "the holders of session replicas could not be read")
            }
        }
        this
    }

    /// How well sessions are kept.
    #[must_use]
    pub fn copying(&self) -> Copying {
        self.copying
    }

    /// Whether acknowledgements wait for the buddy.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.copying == Copying::Strict
    }

    /// Whether there are copies, or may be.
    #[must_use]
    pub(crate) fn are_made(&self) -> bool {
        self.copying != Copying::Alone
    }

    /// Who gets what is written from now on.
    #[must_use]
    pub fn buddy(&self) -> Option<NodeKey> {
        let key = self.buddy.load(Ordering::Acquire);
        (key != 0).then_some(NodeKey(key))
    }

    pub(crate) fn set_buddy(&self, buddy: Option<NodeKey>) {
        self.buddy.store(buddy.map_or(0, |buddy| buddy.0), Ordering::Release);
    }

    /// Copies of a disk are about to be stored.
    pub(crate) fn note_disk(&self, disk: CopiedLog) {
        let mut disks = self.disks.lock();
        disks.make_room();
        disks.known.insert(disk);
    }

    /// The disks of a node of which there may be copies here.
    pub(crate) fn disks_of(
        &self,
        store: &dyn Store,
        node: NodeKey,
    ) -> Result<Vec<CopiedLog>, StoreError> {
        let disks = self.disks.lock();
        if disks.read.contains(&node) {
            return Ok(disks.of(node));
        }
        drop(disks);
        let (mut stored, mut rest) = (Vec::new(), KeyRange::prefix(&node.0.to_be_bytes()));
        while let Some((first, _)) = store.scan(Family::Copied, &rest, 1)?.rows.first() {
            let Some(disk) = CopiedLog::of_key(first) else { break };
            stored.push(disk);
            let Some(next) = KeyRange::prefix(&disk.prefix()).end else { break };
            rest = rest.from(&next);
        }
        let mut disks = self.disks.lock();
        disks.make_room();
        disks.known.extend(stored);
        disks.read.insert(node);
        Ok(disks.of(node))
    }

    /// Adds to a batch, which is complete, what the buddy must know of it.
    pub(crate) fn mirror(&self, batch: &mut Batch) {
        let Some(buddy) = self.buddy() else { return };
        let mut writer = CopyWriter::default();
        batch.ops().iter().for_each(|op| writer.op(op));
        append(buddy, writer, batch);
    }

    /// The level of a mirrored batch. Under `strict` a change is synced before its replica gets it, so a
    /// replica that is ahead of its node proves that the disk was rolled back.
    #[inline]
    pub(crate) fn promise(&self, batch: &Batch, least: Promise) -> Promise {
        let is_change = |op: &Op| {
            matches!(op, Op::Append { log: LogKey::Forward { class: Class::Copies, .. }, .. })
        };
        if self.is_strict() && batch.ops().iter().any(is_change) { Promise::Synced } else { least }
    }
}

/// Appends what was written to the log for the buddy.
pub(crate) fn append(buddy: NodeKey, writer: CopyWriter, batch: &mut Batch) {
    for record in writer.finish() {
        batch.append_forward(buddy, Class::Copies, record);
    }
}

/// What must be at other nodes before the effects of a batch are safe from the loss of this one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Elsewhere {
    /// Whether it changed sessions.
    pub sessions: bool,
    /// The logs it added messages to.
    pub logs: Vec<(NodeKey, Class)>,
}

impl Elsewhere {
    pub(crate) fn of(batch: &Batch) -> Self {
        Self::of_ops(batch.ops())
    }

    pub(crate) fn of_ops(ops: &[Op]) -> Self {
        let mut this = Self::default();
        for op in ops {
            match op {
                Op::Append { log: LogKey::Forward { peer, class }, .. } => {
                    let log = (*peer, *class);
                    if *class != Class::Copies && !this.logs.contains(&log) {
                        this.logs.push(log);
                    }
                }
                Op::Put { family, .. }
                | Op::Delete { family, .. }
                | Op::DeletePrefix { family, .. } => this.sessions |= record::is_copied(*family),
                Op::Append { .. } | Op::Release { .. } | Op::Trim { .. } => {}
            }
        }
        this
    }

    /// Whether all is said with the commit.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        !self.sessions && self.logs.is_empty()
    }
}

/// The disk that had copies in the last life, and whether it had all.
pub(crate) fn stored_buddy(store: &dyn Store) -> Result<Option<(CopiedLog, bool)>, StoreError> {
    let value = store.get(Family::Meta, &MetaKey::Buddy.encode())?;
    let Some(value) = value else { return Ok(None) };
    let Some((buddy, rest)) = value.split_first_chunk() else { return Ok(None) };
    let Some((log_id, whole)) = rest.split_first_chunk() else { return Ok(None) };
    let (origin, log_id) = (NodeKey(u64::from_be_bytes(*buddy)), u64::from_be_bytes(*log_id));
    Ok(Some((CopiedLog { origin, log_id }, whole == [1])))
}

/// Notes who has copies, and whether of all.
pub(crate) fn store_buddy(buddy: Option<(CopiedLog, bool)>, batch: &mut Batch) {
    let (family, key) = (Family::Meta, MetaKey::Buddy.encode());
    batch.push(match buddy {
        None => Op::Delete { family, key },
        Some((buddy, whole)) => {
            let value = [&buddy.prefix()[..], &[u8::from(whole)]].concat();
            Op::Put { family, key, value: value.into() }
        }
    });
}

#[cfg(test)]
mod tests {
    use verge_model::ClientKey;
    use verge_storage::MemoryStore;
    use verge_storage::key::CopiedKey;
    use verge_storage::record::OpenRecord;

    use super::*;

    #[test]
    fn disks_that_are_not_remembered_any_more_are_found_in_the_store() {
        let (copies, store) = (Copies::default(), MemoryStore::new(&"k".parse().unwrap(), 1));
        let log = CopiedLog { origin: NodeKey(1), log_id: 7 };
        let mut batch = Batch::new();
        let key = CopiedKey { log, epoch: 1, client: ClientKey::anonymous("v") };
        batch.put(&key, &OpenRecord { session_no: 3 });
        store.commit(&[batch], true).unwrap();
        for other in 2..3 * DISKS_MAX as u64 {
            assert_eq!(copies.disks_of(&store, log.origin).unwrap(), [log]);
            copies.note_disk(CopiedLog { origin: NodeKey(other), log_id: 1 });
        }
        assert!(copies.disks.lock().known.len() <= DISKS_MAX);
    }
}
