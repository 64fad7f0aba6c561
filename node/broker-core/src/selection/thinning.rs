//! Remembers which publishers and topics have had their message of a period.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustc_hash::FxHashSet;
use verge_model::{MessageId, Millis};
use verge_mqtt_proto::message::Message;

use crate::shared::NodeShared;

/// Most keys that one subscription remembers.
const KEYS_MAX: usize = 4_096;

/// So many it always may.
const KEYS_LEAST: usize = 16;

/// More than these only while half of the node's budget is free, so that large subscriptions leave room for small ones.
const KEYS_USUAL: usize = 256;

/// What a key takes in both collections, at most.
const KEY_BYTES: u64 = 40;

/// All subscriptions of a node together have this part of its memory.
const MEMORY_PART: u64 = 32;

/// The keys whose periods run, oldest first.
#[derive(Debug, Default)]
pub(super) struct Thinning {
    running: VecDeque<Period>,
    keys: FxHashSet<u64>,
    /// It passes again, for another stream of the client or after a failed commit.
    last: Option<MessageId>,
    /// Its room beyond [`KEYS_LEAST`], and the node's sum that includes it.
    extra: usize,
    charged_to: Option<Arc<AtomicUsize>>,
}

#[derive(Debug)]
struct Period {
    key: u64,
    ends_at: Millis,
}

/// A message that asks to pass.
#[derive(Debug)]
pub(crate) struct Candidate {
    key: u64,
    id: MessageId,
    at: Millis,
    /// For how many keys the node's subscriptions have room, and may have.
    all_keys: Arc<AtomicUsize>,
    all_keys_max: usize,
}

impl Candidate {
    /// Its key is its publisher and its topic, less the levels of a tile.
    pub(crate) fn of(message: &Message, shared: &NodeShared, at: Millis) -> Self {
        let (topic, mut hasher) = (message.topic.as_str(), DefaultHasher::new());
        let tile = shared.extensions.v2x.tiles().iter().find(|(filter, _)| filter.matches(topic));
        message.publisher.hash(&mut hasher);
        for (level, number) in topic.split('/').zip(1..) {
            if tile.is_none_or(|(_, tile)| !tile.has_level(number)) {
                level.hash(&mut hasher);
            }
        }
        let bytes_max =
            if shared.memory.is_full() { 0 } else { shared.memory.bytes_max() / MEMORY_PART };
        let all_keys_max = usize::try_from(bytes_max / KEY_BYTES).unwrap_or(usize::MAX);
        let all_keys = Arc::clone(&shared.subscribers.thinning_keys);
        Self { key: hasher.finish(), id: message.id, at, all_keys, all_keys_max }
    }
}

impl Thinning {
    /// Without room for its key, a message takes the place of the oldest.
    pub(super) fn passes(&mut self, candidate: &Candidate, period: Duration) -> bool {
        let &Candidate { key, id, at, .. } = candidate;
        while let Some(ended) = self.running.pop_front_if(|period| period.ends_at <= at) {
            self.keys.remove(&ended.key);
        }
        if self.keys.contains(&key) {
            return self.last == Some(id);
        }
        self.fit_room(candidate);
        if self.running.len() >= KEYS_LEAST + self.extra
            && let Some(oldest) = self.running.pop_front()
        {
            self.keys.remove(&oldest.key);
        }
        self.running.push_back(Period { key, ends_at: at + period });
        self.keys.insert(key);
        self.last = Some(id);
        true
    }

    /// Doubles a room that is used up, if the node has that much, and halves one that is mostly empty.
    fn fit_room(&mut self, Candidate { all_keys, all_keys_max, .. }: &Candidate) {
        let (room, used) = (KEYS_LEAST + self.extra, self.running.len());
        let budget = if room < KEYS_USUAL { *all_keys_max } else { all_keys_max / 2 };
        if used >= room && room < KEYS_MAX && all_keys.load(Ordering::Relaxed) + room <= budget {
            self.extra += room;
            self.charged_to.get_or_insert_with(|| Arc::clone(all_keys));
            all_keys.fetch_add(room, Ordering::Relaxed);
        } else if self.extra > 0 && used < room / 4 {
            self.extra -= room / 2;
            all_keys.fetch_sub(room / 2, Ordering::Relaxed);
            self.running.shrink_to(room / 2);
            self.keys.shrink_to(room / 2);
        }
    }
}

impl Drop for Thinning {
    fn drop(&mut self) {
        if let Some(all_keys) = &self.charged_to {
            all_keys.fetch_sub(self.extra, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    fn passes(thinning: &mut Thinning, all: &Arc<AtomicUsize>, key: u64, at: u64) -> bool {
        let id = MessageId { node: NodeKey(key), incarnation: 1, seq: at };
        let candidate =
            Candidate { key, id, at: Millis(at), all_keys: Arc::clone(all), all_keys_max: 10_000 };
        thinning.passes(&candidate, Duration::from_secs(1))
    }

    #[test]
    fn a_key_passes_once_a_period_and_the_oldest_is_forgotten() {
        let (mut thinning, all) = (Thinning::default(), Arc::default());
        let mut passes = |key, at| passes(&mut thinning, &all, key, at);
        let transcript = [(0, 0), (0, 999), (1, 999), (0, 1_000), (1, 1_000)];
        assert_eq!(transcript.map(|(key, at)| passes(key, at)), [true, false, true, true, false]);
        assert!((2..=KEYS_MAX as u64).all(|key| passes(key, 1_001)));
        assert!(!passes(0, 1_002) && passes(1, 1_002));
    }

    #[test]
    fn subscriptions_share_the_nodes_budget_and_give_it_back() {
        let (mut many, all) =
            (Vec::from_iter((0..100).map(|_| Thinning::default())), Arc::default());
        for thinning in &mut many {
            assert!((0..5_000).all(|key| passes(thinning, &all, key, 0)));
        }
        let kept = [0, 1, 10, 99].map(|index| many[index].running.len());
        assert_eq!(kept, [KEYS_MAX, 512, KEYS_USUAL, KEYS_LEAST]);
        many.truncate(1);
        assert!((1..10).all(|secs| passes(&mut many[0], &all, 0, secs * 1_000)));
        assert_eq!(all.load(Ordering::Relaxed), 0);
    }
}
