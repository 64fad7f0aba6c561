//! A shard's recently accepted messages, and the progress of their backfill.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use smallvec::SmallVec;
use verge_model::{Class, Extent, Millis, NodeKey};
use verge_mqtt_proto::message::Message;

use super::{LateWindow, NOTICES_MAX, Notice};
use crate::ledger::Counters;
use crate::router::ForwardTargets;
use crate::shared::NodeShared;

const CLASSES: usize = Class::ALL.len();

/// Most messages that are looked at, or forgotten, before others have their turn: about a millisecond.
const STEP_MESSAGES: usize = 8_192;

/// Most bytes of messages that are made up for in one batch.
const STEP_BYTES: usize = 1024 * 1024;

/// How much longer than they are wanted messages stay, to be forgotten together.
const FORGET_EVERY: Duration = Duration::from_secs(1);

/// A message that is kept.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) message: Arc<Message>,
    pub(crate) extent: Extent,
    /// When it was accepted.
    pub(crate) at: Millis,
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
    /// What was accepted until then may be gone.
    forgotten: Millis,
    /// When some are too old.
    due: Option<Millis>,
    /// Its place among those for whom notices wait, and how many there had been when it last looked.
    place: usize,
    noticed: u64,
    /// Notices, and which messages of each class are yet to be looked at for them.
    owed: VecDeque<(Arc<Notice>, [Range<usize>; CLASSES])>,
}

/// Those of a class, oldest first, each with the bytes it counts for.
#[derive(Debug, Default)]
struct Messages {
    kept: VecDeque<(Kept, usize)>,
    /// How many were forgotten: the number of the first.
    first: usize,
    bytes: usize,
}

impl Recent {
    /// Nothing yet; from now on notices wait for it.
    pub(crate) fn new(window: LateWindow, shared: &NodeShared) -> Self {
        let mut waiting = shared.late.waiting.lock();
        waiting.push(VecDeque::new());
        Self {
            window,
            classes: Default::default(),
            forgotten: Millis(0),
            due: None,
            place: waiting.len() - 1,
            noticed: 0,
            owed: VecDeque::new(),
        }
    }

    /// Keeps a message, in place of older ones if there is no room.
    pub(crate) fn keep(&mut self, kept: Kept) {
        let bytes = kept.bytes();
        self.due.get_or_insert_with(|| kept.at + self.window.age_max + FORGET_EVERY);
        let class = &mut self.classes[kept.message.class as usize];
        class.bytes += bytes;
        class.kept.push_back((kept, bytes));
        while self.classes.iter().map(|class| class.bytes).sum::<usize>() > self.window.bytes_max {
            let largest = (0..CLASSES).max_by_key(|class| self.classes[*class].bytes);
            self.forget_oldest(largest.expect("there are classes"));
        }
    }

    /// Takes the notices that wait; whether there were any.
    pub(crate) fn take_notices(&mut self, shared: &NodeShared) -> bool {
        let count = shared.late.count.load(Ordering::Acquire);
        if std::mem::replace(&mut self.noticed, count) == count {
            return false;
        }
        let notices = std::mem::take(&mut shared.late.waiting.lock()[self.place]);
        for notice in notices {
            // The reserve of a disk is not for what is made up for.
            let takes = self.owed.len() < NOTICES_MAX && !shared.storage.is_refusing();
            if notice.since <= self.forgotten || !takes {
                notice.miss(&shared.counters);
            }
            if takes {
                let ranges = self.classes.each_ref().map(|class| class.since(notice.since));
                self.owed.push_back((notice, ranges));
            }
        }
        true
    }

    /// Offers `send` the next messages for a notice, urgent classes first; it says for whom they go now.
    /// Returns how many did.
    pub(crate) fn step(
        &mut self,
        counters: &Counters,
        mut send: impl FnMut(&Notice, &Kept) -> Option<ForwardTargets>,
    ) -> usize {
        let (mut looked, mut sent, mut sent_bytes) = (0, 0, 0);
        while let Some((notice, ranges)) = self.owed.front_mut() {
            for (class, range) in self.classes.iter_mut().zip(ranges) {
                if range.start < class.first.min(range.end) {
                    notice.miss(counters);
                    range.start = class.first;
                }
                for number in range {
                    let (kept, bytes) = &mut class.kept[number - class.first];
                    if let Some(targets) = send(notice, kept) {
                        kept.sent.extend(targets.plain.then_some(notice.node));
                        kept.groups.extend(targets.groups);
                        class.bytes -= std::mem::replace(bytes, kept.bytes());
                        class.bytes += *bytes;
                        (sent, sent_bytes) = (sent + 1, sent_bytes + *bytes);
                    }
                    looked += 1;
                    if looked == STEP_MESSAGES || sent_bytes >= STEP_BYTES {
                        return sent;
                    }
                }
            }
            self.owed.pop_front();
        }
        sent
    }

    /// Forgets all that is kept.
    pub(crate) fn forget_all(&mut self) {
        for class in 0..CLASSES {
            while !self.classes[class].kept.is_empty() {
                self.forget_oldest(class);
            }
        }
    }

    /// Forgets what is too old.
    pub(crate) fn handle_timeout(&mut self, now: Millis) {
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        let age_max = self.window.age_max;
        for class in 0..CLASSES {
            let old =
                self.classes[class].kept.partition_point(|(kept, _)| kept.at + age_max <= now);
            (0..old.min(STEP_MESSAGES)).for_each(|_| self.forget_oldest(class));
        }
        let oldest = self.classes.iter().filter_map(|class| Some(class.kept.front()?.0.at)).min();
        self.due = oldest.map(|at| at + age_max + FORGET_EVERY);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.due
    }

    /// Whether there are messages to be looked at.
    pub(crate) fn owes(&self) -> bool {
        !self.owed.is_empty()
    }

    fn forget_oldest(&mut self, class: usize) {
        let class = &mut self.classes[class];
        let Some((kept, bytes)) = class.kept.pop_front() else { return };
        class.first += 1;
        class.bytes -= bytes;
        if class.kept.len() < class.kept.capacity() / 4 {
            class.kept.shrink_to(class.kept.capacity() / 2);
        }
        self.forgotten = self.forgotten.max(kept.at);
    }
}

impl Messages {
    /// The numbers of those that were accepted since.
    fn since(&self, since: Millis) -> Range<usize> {
        let earlier = self.kept.partition_point(|(kept, _)| kept.at < since);
        self.first + earlier..self.first + self.kept.len()
    }
}

impl Kept {
    /// About how much memory it takes.
    fn bytes(&self) -> usize {
        let Self { message, sent, groups, .. } = self;
        let lists = size_of_val(&sent[..]) + size_of_val(&groups[..]);
        let own = size_of::<Self>() + size_of::<Message>() + lists;
        own + message.queue_bytes() + message.publisher.len()
    }
}
