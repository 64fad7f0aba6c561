//! Deduplicates published Wills by their identifier.
//!
//! When a client's node is presumed dead, another node publishes the client's Will. An unreachable
//! node may have published it already, or may do so later. Each node therefore records the
//! identifiers, in memory and on disk, and delivers a Will once. If a node has only been told that
//! another published a Will, it does not publish that Will itself, but accepts it when it arrives.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::Mutex;
use verge_mesh_proto::WILLS_PUBLISHED_KEPT;
use verge_model::{MessageId, UnixMillis};
use verge_storage::Batch;

/// The names a node remembers. A lock, since Wills are few.
#[derive(Debug, Default)]
pub struct PublishedWills {
    names: Mutex<Names>,
}

#[derive(Debug, Default)]
struct Names {
    /// What this node has published, or taken.
    had: Known,
    /// What it was told to be published.
    told: Known,
}

#[derive(Debug, Default)]
struct Known {
    oldest_first: VecDeque<MessageId>,
    known: BTreeSet<MessageId>,
}

impl PublishedWills {
    /// Takes in what was remembered in an earlier incarnation.
    pub fn restore(&self, names: impl IntoIterator<Item = MessageId>) {
        let mut held = self.names.lock();
        for name in names {
            held.had.note(name);
        }
    }

    /// Notes that a Will is published here; `false` if it was before, anywhere. Its mark goes into
    /// `batch`.
    pub fn publish(&self, name: MessageId, wall: UnixMillis, batch: &mut Batch) -> bool {
        !self.is_published(name) && self.take(name, wall, batch)
    }

    /// Notes that a Will came from another node; `false` if it came before, or was published here.
    /// Its mark goes into `batch`.
    pub fn take(&self, name: MessageId, wall: UnixMillis, batch: &mut Batch) -> bool {
        let mut held = self.names.lock();
        if held.had.known.contains(&name) {
            return false;
        }
        batch.put_published_will(name, wall);
        if let Some(oldest) = held.had.note(name) {
            batch.delete_published_will(oldest);
        }
        true
    }

    /// Another node says that it has published a Will, which is on its way or not wanted here.
    pub fn tell(&self, name: MessageId) {
        self.names.lock().told.note(name);
    }

    /// A batch with a mark was not stored: nobody has that Will.
    pub fn forget(&self, name: MessageId) {
        let held = &mut self.names.lock().had;
        held.known.remove(&name);
        held.oldest_first.retain(|known| *known != name);
    }

    /// Whether a Will was published.
    #[must_use]
    pub fn is_published(&self, name: MessageId) -> bool {
        let held = self.names.lock();
        held.had.known.contains(&name) || held.told.known.contains(&name)
    }
}

impl Known {
    /// Returns the name that is forgotten for it.
    fn note(&mut self, name: MessageId) -> Option<MessageId> {
        if !self.known.insert(name) {
            return None;
        }
        self.oldest_first.push_back(name);
        if self.oldest_first.len() <= WILLS_PUBLISHED_KEPT {
            return None;
        }
        let oldest = self.oldest_first.pop_front()?;
        self.known.remove(&oldest);
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    fn name(seq: u64) -> MessageId {
        MessageId { node: NodeKey(1), incarnation: 1, seq: seq | MessageId::WILL }
    }

    #[test]
    fn a_will_is_published_once_and_the_oldest_are_forgotten() {
        let wills = PublishedWills::default();
        let mut batch = Batch::new();
        wills.restore([name(1)]);
        assert!(!wills.publish(name(1), UnixMillis(5), &mut batch));
        assert!(batch.is_empty());
        assert!(wills.publish(name(2), UnixMillis(5), &mut batch));
        assert!(!wills.publish(name(2), UnixMillis(5), &mut batch));
        assert_eq!(batch.len(), 1);
        wills.forget(name(2));
        wills.tell(name(2));
        assert!(!wills.publish(name(2), UnixMillis(5), &mut batch), "another node has");
        assert!(wills.take(name(2), UnixMillis(5), &mut Batch::new()), "which comes later");
        assert!(!wills.take(name(2), UnixMillis(5), &mut batch));
        let kept = WILLS_PUBLISHED_KEPT as u64;
        for seq in 3..3 + kept {
            assert!(wills.publish(name(seq), UnixMillis(6), &mut batch));
        }
        assert!(!wills.is_published(name(1)), "the oldest");
        assert!(wills.is_published(name(3)));
        assert_eq!(batch.len(), 1 + kept as usize + 2, "a mark each, and two that go");
    }
}
