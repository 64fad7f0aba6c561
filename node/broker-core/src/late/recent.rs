//! A shard's recently accepted messages, and the progress of their backfill.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use smallvec::SmallVec;
use verge_model::{Class, Extent, Millis, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_storage::space::Space;

use super::journal::{Journal, RowId, Stamp};
use super::timeline::{Moment, Reading};
use super::{LateWindow, NOTICES_MAX, Notice};
use crate::router::ForwardTargets;
use crate::shard::api::Ticket;
use crate::shared::NodeShared;

const CLASSES: usize = Class::ALL.len();

/// Most messages that are looked at, or forgotten, before others have their turn: about a millisecond.
const STEP_MESSAGES: usize = 8_192;

/// Most bytes of messages that are backfilled in one batch.
const STEP_BYTES: usize = 1024 * 1024;

/// How much longer than they are wanted messages stay, to be forgotten together.
const FORGET_EVERY: Duration = Duration::from_secs(1);

/// The journals may take so many times the memory of the window.
const DISK_PER_MEMORY: usize = 16;

/// A cut begins before the first packet goes unanswered, which a link sends every second.
const BEFORE_SILENCE: Duration = Duration::from_secs(3);

/// A message that is kept.
#[derive(Debug, Clone)]
pub(crate) struct Kept {
    pub(crate) message: Arc<Message>,
    pub(crate) extent: Extent,
    /// When it was accepted.
    pub(crate) at: Moment,
    /// Nodes that it went to for all their subscribers.
    pub(crate) sent: SmallVec<[NodeKey; 2]>,
    /// The shared subscriptions and work queues that had it.
    pub(crate) groups: Vec<Arc<str>>,
}

/// The messages of a shard.
#[derive(Debug)]
pub(crate) struct Recent {
    window: LateWindow,
    /// By class. The one that takes most gives way, so that telemetry does not push commands out.
    classes: [Messages; CLASSES],
    /// What was accepted until then may be gone. `None`: until the process began.
    forgotten: Option<Moment>,
    /// When some are too old.
    due: Option<Millis>,
    journaling: Journaling,
    /// Its place among those for whom notices wait, and how many there had been when it last looked.
    place: usize,
    noticed: u64,
    owed: VecDeque<Owed>,
    /// Stored notices whose last backfill is not committed yet. The hub deletes one that nobody holds.
    finished: Vec<Arc<Notice>>,
    shard: u16,
}

/// Whether messages are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Journaling {
    /// A hub's are not.
    Never,
    /// The node is not cut off. What was stored is deleted at `expires`.
    Off { expires: Option<Millis> },
    /// Every message that was accepted after that moment has a row.
    On { complete_after: Moment },
}

/// A notice, and which messages of each class are yet to be looked at for it.
#[derive(Debug)]
struct Owed {
    notice: Arc<Notice>,
    classes: [Unseen; CLASSES],
}

#[derive(Debug)]
struct Unseen {
    rows: Range<RowId>,
    numbers: Range<usize>,
}

/// Those of a class, oldest first. A message that has left the memory may still have its row.
#[derive(Debug, Default)]
struct Messages {
    kept: VecDeque<InMemory>,
    /// How many have left the memory: the number of the first.
    first: usize,
    bytes: usize,
    journal: Journal,
    /// The rows before this one are only on disk, and the last of their messages was accepted then.
    first_row: RowId,
    evicted: Moment,
}

#[derive(Debug)]
struct InMemory {
    kept: Kept,
    /// What it counts for.
    bytes: usize,
    row: Option<RowId>,
}

impl Recent {
    /// Nothing yet, and nothing is ever stored. From now on notices wait for it.
    pub(crate) fn in_memory(window: LateWindow, shared: &NodeShared) -> Self {
        let mut waiting = shared.late.waiting.lock();
        waiting.push(VecDeque::new());
        Self {
            window,
            classes: Default::default(),
            forgotten: None,
            due: None,
            journaling: Journaling::Never,
            place: waiting.len() - 1,
            noticed: 0,
            owed: VecDeque::new(),
            finished: Vec::new(),
            shard: 0,
        }
    }

    /// That of one of `shards` shards, with what earlier incarnations have stored.
    pub(crate) fn of_shard(
        window: LateWindow,
        shard: u16,
        shards: u16,
        shared: &NodeShared,
    ) -> Self {
        let journaling = Journaling::Off { expires: None };
        let mut this = Self { journaling, shard, ..Self::in_memory(window, shared) };
        let mut restored = shared.restored_backfill();
        this.forgotten = restored.complete_after;
        for (_, journals) in
            restored.journals.extract_if(.., |earlier, _| earlier % shards == shard)
        {
            this.classes
                .iter_mut()
                .zip(journals)
                .for_each(|(class, rows)| class.journal.merge(rows));
        }
        drop(restored);
        for Messages { journal, first_row, evicted, .. } in &mut this.classes {
            (*first_row, *evicted) = (journal.end(), journal.newest().unwrap_or_default());
            shared.late.count_rows(journal, 0);
        }
        shared.stored_notices(shards).into_iter().for_each(|notice| this.owe(notice));
        this
    }

    /// Whether a message that is kept now is also stored.
    #[inline]
    pub(crate) fn stores(&self, shared: &NodeShared) -> bool {
        // A full disk must not stop messages that nobody is known to want stored.
        shared.late.is_cut_off()
            && self.journaling != Journaling::Never
            && !shared.storage.is_refusing()
    }

    /// Keeps a message, in place of older ones if there is no room. Returns whether it wrote rows.
    pub(crate) fn keep(
        &mut self,
        kept: Kept,
        shared: &NodeShared,
        now: Now,
        batch: &mut Batch,
    ) -> bool {
        let bytes = kept.bytes();
        self.due.get_or_insert_with(|| now.mono + self.window.age_max + FORGET_EVERY);
        let class = &mut self.classes[kept.message.class as usize];
        class.bytes += bytes;
        class.kept.push_back(InMemory { kept, bytes, row: None });
        let has_written = shared.late.is_cut_off() && self.follow_cut(shared, now, batch);
        while self.classes.iter().map(|class| class.bytes).sum::<usize>() > self.window.bytes_max {
            let largest = (0..CLASSES).max_by_key(|class| self.classes[*class].bytes);
            self.forget_oldest(largest.expect("there are classes"));
        }
        has_written
    }

    /// Stores the messages since the node was cut off that have no row yet. Returns whether there were any.
    #[cold]
    pub(crate) fn follow_cut(&mut self, shared: &NodeShared, now: Now, batch: &mut Batch) -> bool {
        let timeline = shared.backfill_timeline(now);
        let complete_after = match (self.journaling, shared.late.cut_off_since()) {
            (Journaling::Never, _) | (Journaling::Off { expires: Some(_) }, None) => return false,
            (_, None) => {
                let has_rows = self.classes.iter().any(|class| class.journal.rows() > 0);
                let expires = has_rows.then(|| now.mono + self.window.age_max);
                self.journaling = Journaling::Off { expires };
                return false;
            }
            // The journal is the first to give way on a short disk.
            (_, Some(_)) if shared.storage.space.get() >= Space::Short => {
                for class in 0..CLASSES {
                    while self.delete_oldest(class, shared, batch) {
                        shared.storage.space.want_reclaim();
                    }
                }
                self.journaling = Journaling::On { complete_after: timeline.moment(now.mono) };
                return false;
            }
            (_, Some(_)) if shared.storage.is_refusing() => {
                self.journaling = Journaling::On { complete_after: timeline.moment(now.mono) };
                return false;
            }
            (Journaling::On { complete_after }, Some(_)) => complete_after,
            (Journaling::Off { .. }, Some(since)) => {
                let since = timeline.moment(since) - BEFORE_SILENCE;
                // A cut that began before the process goes on.
                let earlier = shared.restored_backfill().complete_after;
                let earlier = earlier.filter(|_| !shared.late.was_connected());
                earlier.unwrap_or(since).max(self.forgotten.unwrap_or_default())
            }
        };
        self.journaling = Journaling::On { complete_after };
        let (stamp, mut has_written) = (self.stamp(shared, now), false);
        for Messages { kept, journal, .. } in &mut self.classes {
            let lacks_row = |it: &&InMemory| it.row.is_none() && it.kept.at >= complete_after;
            let (count, before) = (kept.iter().rev().take_while(lacks_row).count(), journal.rows());
            for message in kept.range_mut(kept.len() - count..) {
                let new_segment = || shared.next_queue_seq();
                message.row = Some(journal.append(&message.kept, stamp, new_segment, batch));
            }
            shared.late.count_rows(journal, before);
            has_written |= count > 0;
        }
        let bytes_max = self.window.bytes_max.saturating_mul(DISK_PER_MEMORY);
        while self.classes.iter().map(|class| class.journal.bytes()).sum::<usize>() > bytes_max {
            let largest = (0..CLASSES).max_by_key(|class| self.classes[*class].journal.bytes());
            self.delete_oldest(largest.expect("there are classes"), shared, batch);
        }
        has_written
    }

    /// Takes the notices that wait; whether there were any.
    pub(crate) fn take_notices(&mut self, shared: &NodeShared, now: Now) -> bool {
        let count = shared.late.count.load(Ordering::Acquire);
        if std::mem::replace(&mut self.noticed, count) == count {
            return false;
        }
        let notices = std::mem::take(&mut shared.late.waiting.lock()[self.place]);
        let start = shared.backfill_timeline(now).moment(Millis(0));
        for notice in notices {
            // The reserve of a disk is not for backfill.
            let takes = self.owed.len() < NOTICES_MAX && !shared.storage.is_refusing();
            if notice.since <= self.forgotten.unwrap_or(start) || !takes {
                notice.miss(&shared.counters);
            }
            if takes {
                self.owe(notice);
            }
        }
        true
    }

    fn owe(&mut self, notice: Arc<Notice>) {
        let classes = self.classes.each_ref().map(|class| class.since(notice.since));
        self.owed.push_back(Owed { notice, classes });
    }

    /// Offers `send` the next messages for a notice, urgent classes first; it says for whom they go now.
    /// Returns how many did.
    pub(crate) fn step(
        &mut self,
        shared: &NodeShared,
        now: Now,
        batch: &mut Batch,
        mut send: impl FnMut(&Notice, &Kept, &mut Batch) -> Option<ForwardTargets>,
    ) -> usize {
        let (mut looked, mut sent, mut sent_bytes) = (0, 0, 0);
        let stamp = self.stamp(shared, now);
        let mut offer = |notice: &Notice, kept: &mut Kept, batch: &mut Batch| {
            let Some(targets) = send(notice, kept, batch) else { return false };
            kept.sent.extend(targets.plain.then_some(notice.node));
            kept.groups.extend(targets.groups);
            true
        };
        while let Some(Owed { notice, classes }) = self.owed.front_mut() {
            for (class, Unseen { rows, numbers }) in self.classes.iter_mut().zip(classes) {
                while rows.start < class.first_row.min(rows.end) {
                    if looked >= STEP_MESSAGES || sent_bytes >= STEP_BYTES {
                        return sent;
                    }
                    let mut on_disk = rows.start..class.first_row.min(rows.end);
                    let read = class.journal.read(&mut on_disk, shared.store());
                    rows.start = on_disk.start;
                    let read = read.inspect_err(|_| notice.miss(&shared.counters));
                    for (id, mut kept) in read.unwrap_or_default() {
                        looked += 1;
                        if offer(notice, &mut kept, batch) {
                            class.journal.rewrite(id, &kept, stamp, batch);
                            (sent, sent_bytes) = (sent + 1, sent_bytes + kept.bytes());
                        }
                    }
                }
                if numbers.start < class.first.min(numbers.end) {
                    if Some(notice.since) <= self.forgotten {
                        notice.miss(&shared.counters);
                    }
                    numbers.start = class.first;
                }
                for number in numbers {
                    let InMemory { kept, bytes, row } = &mut class.kept[number - class.first];
                    if offer(notice, kept, batch) {
                        class.bytes -= std::mem::replace(bytes, kept.bytes());
                        class.bytes += *bytes;
                        row.inspect(|id| class.journal.rewrite(*id, kept, stamp, batch));
                        (sent, sent_bytes) = (sent + 1, sent_bytes + *bytes);
                    }
                    rows.start = row.map_or(rows.start, RowId::next);
                    looked += 1;
                    if looked >= STEP_MESSAGES || sent_bytes >= STEP_BYTES {
                        return sent;
                    }
                }
            }
            let finished = self.owed.pop_front().map(|owed| owed.notice);
            let has_rows = self.journaling != Journaling::Never;
            self.finished.extend(finished.filter(|notice| has_rows && notice.is_stored));
        }
        sent
    }

    /// The stored notices that are done when the open batch is committed.
    pub(crate) fn take_finished(&mut self) -> Vec<Arc<Notice>> {
        std::mem::take(&mut self.finished)
    }

    /// See [`Journal::committed`].
    #[inline]
    pub(crate) fn committed(&mut self, done: Ticket, last: Ticket) {
        if self.journaling != (Journaling::Off { expires: None }) {
            self.classes.iter_mut().for_each(|class| class.journal.committed(done, last));
        }
    }

    /// Forgets all that is in memory.
    pub(crate) fn forget_all(&mut self) {
        for class in 0..CLASSES {
            while !self.classes[class].kept.is_empty() {
                self.forget_oldest(class);
            }
            self.classes[class].journal.distrust_uncommitted();
        }
    }

    /// Forgets what is too old.
    pub(crate) fn handle_timeout(&mut self, shared: &NodeShared, now: Now, batch: &mut Batch) {
        if self.poll_timeout().is_none_or(|due| due > now.mono) {
            return;
        }
        let (age_max, timeline) = (self.window.age_max, shared.backfill_timeline(now));
        let is_old = |message: &InMemory| message.kept.at + age_max <= timeline.moment(now.mono);
        for class in 0..CLASSES {
            let old = self.classes[class].kept.partition_point(is_old);
            (0..old.min(STEP_MESSAGES)).for_each(|_| self.forget_oldest(class));
        }
        let oldest =
            self.classes.iter().filter_map(|class| Some(class.kept.front()?.kept.at)).min();
        self.due = oldest.map(|at| timeline.mono(at + age_max + FORGET_EVERY));
        if self.journals_expire().is_some_and(|expires| expires <= now.mono) {
            self.journaling = Journaling::Off { expires: None };
            for class in 0..CLASSES {
                while self.delete_oldest(class, shared, batch) {}
            }
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.due.into_iter().chain(self.journals_expire()).min()
    }

    /// Whether there are messages to be looked at.
    pub(crate) fn owes(&self) -> bool {
        !self.owed.is_empty()
    }

    fn journals_expire(&self) -> Option<Millis> {
        match self.journaling {
            Journaling::Off { expires } => expires.filter(|_| !self.owes()),
            Journaling::Never | Journaling::On { .. } => None,
        }
    }

    fn stamp(&self, shared: &NodeShared, now: Now) -> Stamp {
        let moment = shared.backfill_timeline(now).moment(now.mono);
        let complete_after = match self.journaling {
            Journaling::On { complete_after } => complete_after,
            // It does not hide the time that the other rows have.
            Journaling::Never | Journaling::Off { .. } => Moment::default(),
        };
        Stamp { written: Reading { moment, wall: now.wall }, complete_after, shard: self.shard }
    }

    /// Deletes the oldest rows of a class, and returns whether it had any.
    fn delete_oldest(&mut self, class: usize, shared: &NodeShared, batch: &mut Batch) -> bool {
        let journal = &mut self.classes[class].journal;
        let before = journal.rows();
        let Some(newest) = journal.delete_oldest(batch) else { return false };
        shared.late.count_rows(journal, before);
        self.forgotten = self.forgotten.max(Some(newest));
        if let Journaling::On { complete_after } = &mut self.journaling {
            *complete_after = newest.max(*complete_after);
        }
        true
    }

    fn forget_oldest(&mut self, class: usize) {
        let class = &mut self.classes[class];
        let Some(InMemory { kept, bytes, row }) = class.kept.pop_front() else { return };
        class.first += 1;
        class.bytes -= bytes;
        if class.kept.len() < class.kept.capacity() / 4 {
            class.kept.shrink_to(class.kept.capacity() / 2);
        }
        match row {
            Some(row) => (class.first_row, class.evicted) = (row.next(), kept.at),
            None => self.forgotten = self.forgotten.max(Some(kept.at)),
        }
    }
}

impl Messages {
    /// Those that were accepted since.
    fn since(&self, since: Moment) -> Unseen {
        let earlier = self.kept.partition_point(|message| message.kept.at < since);
        let first_row =
            if since <= self.evicted { self.journal.start_of(since) } else { self.first_row };
        Unseen {
            rows: first_row..self.journal.end(),
            numbers: self.first + earlier..self.first + self.kept.len(),
        }
    }
}

impl Kept {
    /// About how much memory it takes.
    fn bytes(&self) -> usize {
        let Self { message, sent, groups, .. } = self;
        let lists = size_of_val(&sent[..]) + size_of_val(&groups[..]);
        let own = size_of::<InMemory>() + size_of::<Message>() + lists;
        own + message.queue_bytes() + message.publisher.len()
    }
}
