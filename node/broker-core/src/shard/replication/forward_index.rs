//! Indexes by topic the messages in this node's forward logs for a silent node.
//!
//! When a node dies, each of its sessions asks several times for its messages
//! ([`recovery_reply`](crate::shard::replication::recovery_reply)). The shard reads each log once
//! into an index, so that a request costs only as much as it finds.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use smallvec::SmallVec;
use verge_mesh_proto::SubscriptionEntry;
use verge_model::{Class, ClientKey, Millis, NodeKey, Now};
use verge_mqtt_proto::QoS;
use verge_storage::record::{Held, MessageRecord, QueueRecord};
use verge_storage::{LogKey, Store, StoreError};

use crate::record::ForwardRecord;
use crate::router::narrow::Narrow;
use crate::router::parts::FilterParts;
use crate::router::trie::LevelTrie;
use crate::shard::{Shard, Timer};

/// Rows of a log that one question adds to its index, finds there, or looks through beyond it, at most: some tens
/// of milliseconds' work. The next question goes on there.
const LOOKED_MAX: u64 = 65_536;

/// Rows read at once.
const ROWS_AT_ONCE: u64 = 4_096;

/// The same in bytes.
const BYTES_AT_ONCE: usize = 4 * 1024 * 1024;

/// Memory for the indexes of all shards: 400,000 topics, or millions of messages to few. What a log has beyond its
/// index is looked through for each question.
const INDEX_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What a topic takes in an index beside its text, and what a row takes.
const TOPIC_BYTES: usize = 128;
const ROW_BYTES: usize = 2 * size_of::<u64>();

/// How long indexes are kept after the last question.
const INDEX_KEPT: Duration = Duration::from_secs(30);

/// The indexes of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Waiting {
    logs: BTreeMap<(NodeKey, Class), Index>,
    /// When they are given up; a timer runs while this is set.
    until: Option<Millis>,
}

/// The beginning of a log.
#[derive(Debug, Default)]
struct Index {
    /// The first row that it does not have.
    next: u64,
    /// Rows, in their order.
    topics: LevelTrie<SmallVec<[u64; 2]>>,
    bytes: usize,
}

/// Who asks for the messages of which log.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Wanted<'a> {
    pub(super) client: &'a ClientKey,
    pub(super) wants: &'a [SubscriptionEntry],
    pub(super) node: NodeKey,
}

impl Waiting {
    /// A node is back, and takes its logs itself. If it had been forgotten, they begin anew.
    pub(in crate::shard) fn forget(&mut self, node: NodeKey) {
        self.logs.retain(|(of, _), _| *of != node);
    }

    /// Adds what a session is owed behind `place` to `found`; gives how far the log was looked through.
    fn find(
        &mut self,
        store: &dyn Store,
        (asked, class, place): (Wanted<'_>, Class, u64),
        bytes_max: usize,
        found: &mut Vec<QueueRecord>,
    ) -> Result<u64, StoreError> {
        let log = LogKey::Forward { peer: asked.node, class };
        let bounds = store.log_bounds(log)?;
        let from = (place + 1).max(bounds.first);
        if from >= bounds.next {
            return Ok(place);
        }
        let others = self.logs.iter().filter(|(of, _)| **of != (asked.node, class));
        let room = bytes_max.saturating_sub(others.map(|(_, index)| index.bytes).sum());
        let index = self.logs.entry((asked.node, class)).or_default();
        if !(bounds.first..=bounds.next).contains(&index.next) {
            *index = Index { next: bounds.first, ..Index::default() };
        }
        index.extend(store, log, bounds.next, room)?;
        let mut take = |_, message| found.extend(asked.row_of(message));
        let (rows, end) = index.rows_of(asked, from);
        for run in rows.chunk_by(|row, next| row + 1 == *next) {
            read(store, log, run[0]..run[0] + run.len() as u64, &mut take)?;
        }
        let end = match end >= index.next {
            true => read(store, log, end..bounds.next.min(end + LOOKED_MAX), &mut take)?,
            false => end,
        };
        Ok(end - 1)
    }
}

impl Index {
    /// Takes in rows before `end`, for as long as it is smaller than `bytes_max`.
    fn extend(
        &mut self,
        store: &dyn Store,
        log: LogKey,
        end: u64,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        if self.bytes >= bytes_max {
            return Ok(());
        }
        let rows = self.next..end.min(self.next + LOOKED_MAX);
        let end = read(store, log, rows, &mut |row, message| {
            if self.bytes < bytes_max {
                let (topic, topics) = (&message.topic, &mut self.topics);
                let rows = topics.get_or_insert_with(topic, SmallVec::new);
                self.bytes += if rows.is_empty() { TOPIC_BYTES + topic.len() } else { ROW_BYTES };
                rows.push(row);
                self.next = row + 1;
            }
        })?;
        if self.bytes < bytes_max {
            self.next = end;
        }
        Ok(())
    }

    /// Rows from `from` on whose topics are wanted, in their order; and the first row that this says nothing of.
    fn rows_of(&self, asked: Wanted<'_>, from: u64) -> (Vec<u64>, u64) {
        let mut found = Vec::new();
        for (filter, _) in asked.filters() {
            self.topics.topics_matching(filter, None, usize::MAX, |rows| {
                found.extend(&rows[rows.partition_point(|row| *row < from)..]);
                ControlFlow::Continue(())
            });
            found.sort_unstable();
            found.dedup();
        }
        let most = usize::try_from(LOOKED_MAX).unwrap_or(usize::MAX);
        let end = found.get(most).copied().unwrap_or(self.next.max(from));
        found.truncate(most);
        (found, end)
    }
}

/// Visits those of some rows that are for subscribers of plain filters at their node; gives the first that was
/// not read.
fn read(
    store: &dyn Store,
    log: LogKey,
    mut rows: Range<u64>,
    visit: &mut impl FnMut(u64, MessageRecord),
) -> Result<u64, StoreError> {
    while !rows.is_empty() {
        let count = usize::try_from((rows.end - rows.start).min(ROWS_AT_ONCE)).unwrap_or(1);
        let page = store.read_log(log, rows.start, count, BYTES_AT_ONCE)?;
        let Some((last, _)) = page.last() else { break };
        // The log may have been trimmed meanwhile, and begin behind them.
        rows.start = (last + 1).min(rows.end);
        for (row, bytes) in page.into_iter().filter(|(row, _)| *row < rows.end) {
            let Ok(record) = ForwardRecord::decode(&bytes) else { continue };
            if record.targets.plain && !record.crosses {
                visit(row, record.message);
            }
        }
    }
    Ok(rows.start)
}

impl<'a> Wanted<'a> {
    /// What is wanted from near only, and what a group shares, is left to the node's return.
    fn filters(self) -> impl Iterator<Item = (&'a str, &'a SubscriptionEntry)> {
        self.wants.iter().filter_map(|want| {
            let parts = FilterParts::of(&want.filter);
            (!parts.shared && parts.narrow == Narrow::Anywhere).then_some((parts.filter, want))
        })
    }

    /// The queue row of a message, if the session is owed it.
    fn row_of(self, message: MessageRecord) -> Option<QueueRecord> {
        let matching = self.filters().filter(|(filter, want)| {
            let own = want.no_local && message.publisher == self.client.author();
            !own && verge_mqtt_proto::matches(filter, &message.topic)
        });
        let matching: Vec<&SubscriptionEntry> = matching.map(|(_, want)| want).collect();
        let qos = matching.iter().map(|want| want.qos).max()?.min(message.qos);
        (qos > QoS::AtMostOnce.bits()).then(|| QueueRecord {
            qos,
            retain: message.retain && matching.iter().any(|want| want.retain_as_published),
            class: message.class,
            subscription_ids: matching.iter().filter_map(|want| want.id).collect(),
            enqueued_at: message.stamp.wall(),
            share: None,
            held: Held::Here(message),
        })
    }
}

impl Shard {
    /// Messages in this node's logs for a silent one that a session wants which that one had; `places` is
    /// how far they were looked through, by class.
    pub(super) fn waiting_for(
        &mut self,
        asked: Wanted<'_>,
        places: &mut [u64; Class::ALL.len()],
        now: Now,
    ) -> Result<Vec<QueueRecord>, StoreError> {
        let until = now.mono + INDEX_KEPT;
        if self.waiting.until.replace(until).is_none() {
            self.timers.set(until, Timer::Waiting);
        }
        let (mut found, bytes_max) = (Vec::new(), INDEX_BYTES_MAX / usize::from(self.config.count));
        for (class, place) in Class::ALL.into_iter().zip(places) {
            let store = self.shared.store();
            *place = self.waiting.find(store, (asked, class, *place), bytes_max, &mut found)?;
        }
        Ok(found)
    }

    /// Gives the indexes up, unless they were used since.
    pub(in crate::shard) fn waiting_timeout(&mut self, now: Now) {
        match self.waiting.until.filter(|until| *until > now.mono) {
            Some(until) => self.timers.set(until, Timer::Waiting),
            None => self.waiting = Waiting::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;
    use crate::shard::tests::keep;

    const DEAD: NodeKey = NodeKey(9);

    /// The topics of what is found behind a place, and the next place.
    fn find(
        waiting: &mut Waiting,
        store: &MemoryStore,
        (filters, place): (&[&str], u64),
        bytes_max: usize,
    ) -> (Vec<String>, u64) {
        let want = |filter: &&str| SubscriptionEntry {
            filter: (*filter).to_owned(),
            qos: 1,
            no_local: false,
            retain_as_published: false,
            retain_handling: 0,
            id: None,
        };
        let (client, wants) = (ClientKey::anonymous("v"), Vec::from_iter(filters.iter().map(want)));
        let asked = (Wanted { client: &client, wants: &wants, node: DEAD }, Class::Control, place);
        let mut found = Vec::new();
        let place = waiting.find(store, asked, bytes_max, &mut found).unwrap();
        let topic = |row: QueueRecord| {
            let Held::Here(message) = row.held else { panic!("it stands in its row") };
            message.topic.to_string()
        };
        (found.into_iter().map(topic).collect(), place)
    }

    #[test]
    fn the_same_is_found_with_an_index_beyond_one_and_without() {
        for bytes_max in [0, 1, INDEX_BYTES_MAX] {
            let store = MemoryStore::new(&"a".parse().unwrap(), 1);
            let mut waiting = Waiting::default();
            let mut check = |filters: &[&str], place, topics: &[&str], next| {
                let found = find(&mut waiting, &store, (filters, place), bytes_max);
                assert_eq!((found.0.join(" "), found.1), (topics.join(" "), next), "{bytes_max}");
            };
            keep(
                &store,
                DEAD,
                &["c/2/x", "c/1/x", "$x/1/x", "c/1", "c/1/x"].map(|topic| (topic, "")),
            );
            check(&["c/1/#", "+/+/x"], 0, &["c/2/x", "c/1/x", "c/1", "c/1/x"], 5);
            check(&["c/1/x", "$share/g/c/1", "$local/#"], 2, &["c/1/x"], 5);
            keep(&store, DEAD, &["c/3", "c/1/y", "c/3"].map(|topic| (topic, "")));
            check(&["c/1/+"], 4, &["c/1/x", "c/1/y"], 8);
            check(&["c/3"], 6, &["c/3"], 8);
            check(&["#"], 8, &[], 8);
        }
    }
}
