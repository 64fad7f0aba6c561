//! Lets retained messages at QoS 0 wait for their client, and pauses a client that was sent many.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use smallvec::SmallVec;
use verge_broker_types::ids::SessionNo;
use verge_model::{MessageId, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Stored, StreamTag};
use verge_mqtt_proto::{QoS, TopicFilter, TopicName};

use super::retained::REPLAYED_AT_ONCE_MAX;
use crate::shard::api::{ConnId, Delivery, Output};
use crate::shard::{Shard, Timer};

/// For each this many, a millisecond: a shard queues ten times as many, so that most of its time is
/// left to others.
const REPLAYED_PER_MILLI: usize = 100;

/// Most QoS 0 messages that wait for a client to read those before them.
const WAITING_MAX: usize = 10_000;

/// Most bytes of their topics. They hold no payload.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// Retained messages at QoS 0 that found no room in the client's output or rate, oldest first. They are there
/// already, so that a client that reads at its own pace gets them all.
#[derive(Debug, Default)]
struct Backlog {
    queue: VecDeque<Waiting>,
    topics: BTreeSet<(TopicName, StreamTag)>,
    topic_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    session: SessionNo,
    seq: u64,
    tag: StreamTag,
    subscription_ids: SmallVec<[u32; 2]>,
    share: Option<Arc<TopicFilter>>,
    topic: TopicName,
    id: MessageId,
    /// A warning or a site. The value of a retained topic is read when it is sent.
    record: Option<Arc<Message>>,
}

/// What a connection's SUBSCRIBEs asked for, and other long work of its client.
#[derive(Debug, Default)]
pub(in crate::shard) struct Replay {
    waiting: Option<Box<Backlog>>,
    /// Retained messages since the last pause; less than twice [`REPLAYED_AT_ONCE_MAX`].
    count: u32,
    /// Whether what the client says next waits.
    pub(in crate::shard) paused: bool,
    /// See [`Shard::take_is_long`].
    pub(in crate::shard) is_long: bool,
    /// Whether the client has removed a retained message since its last SUBSCRIBE.
    pub(in crate::shard) has_removed: bool,
}

impl Replay {
    /// Whether a retained message at QoS 0 must wait for others before it.
    pub(in crate::shard) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Lets a message wait for the client to read; false if there is no room.
    ///
    /// Each answer to a SUBSCRIBE waits. A publication, which has no `seq`, does not if its topic waits already.
    pub(in crate::shard) fn wait(&mut self, delivery: &Delivery) -> bool {
        let (backlog, message) = (self.waiting.get_or_insert_default(), &delivery.message);
        if backlog.queue.len() >= WAITING_MAX || backlog.topic_bytes >= WAITING_BYTES_MAX {
            return false;
        }
        let is_first = backlog.topics.insert((message.topic.clone(), delivery.tag));
        if !is_first && delivery.seq == 0 && message.retain {
            return false;
        }
        backlog.topic_bytes += message.topic.as_str().len();
        backlog.queue.push_back(Waiting {
            session: delivery.session,
            seq: delivery.seq,
            tag: delivery.tag,
            subscription_ids: delivery.subscription_ids.clone(),
            share: delivery.share.clone(),
            topic: message.topic.clone(),
            id: message.id,
            record: (!message.retain).then(|| Arc::clone(message)),
        });
        true
    }
}

impl Backlog {
    fn pop(&mut self) -> Option<Waiting> {
        let first = self.queue.pop_front()?;
        self.topics.remove(&(first.topic.clone(), first.tag));
        self.topic_bytes -= first.topic.as_str().len();
        Some(first)
    }

    /// Puts those before it that had left it, and found no room after all.
    fn prepend(&mut self, earlier: Self) {
        self.topics.extend(earlier.topics);
        self.topic_bytes += earlier.topic_bytes;
        earlier.queue.into_iter().rev().for_each(|waiting| self.queue.push_front(waiting));
    }
}

impl Waiting {
    /// What is to be sent now: a value that was replaced as it is now, so that an old one never comes last.
    fn current(self, shard: &Shard, now: Now) -> Option<Delivery> {
        let Self { session, seq, tag, subscription_ids, share, topic, id, record } = self;
        let kept = || shard.shared.retained.get(topic.as_str())?.message;
        let message = record
            .or_else(kept)
            .filter(|message| !shard.shared.own_clock.is_expired(message, now))?;
        let qos = QoS::AtMostOnce;
        if message.id != id
            && share.is_none()
            && shard.sessions.get(&session)?.rules_out(&message, qos)
        {
            return None;
        }
        let (retain, stored) = (true, Stored::Nowhere);
        Some(Delivery { session, seq, message, qos, retain, subscription_ids, tag, stored, share })
    }
}

impl Shard {
    /// The client has read: sends what waited for that, as far as its output and its rate take it.
    pub(in crate::shard) fn replay_waiting(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let Some(mut backlog) = conn.replay.waiting.take() else { return };
        while let Some(first) = backlog.queue.front() {
            let full = self.conns.get(&id).is_some_and(|conn| {
                let session = self.sessions.get(&first.session);
                let stream = session.and_then(|session| conn.stream_of(session, first.tag));
                conn.waits_for_rate()
                    || stream.is_some_and(|stream| {
                        conn.output_len(stream) >= self.config.output_bytes_high
                    })
            });
            if full {
                break;
            }
            if let Some(delivery) = backlog.pop().and_then(|first| first.current(self, now)) {
                self.send_now(&delivery, now);
            }
        }
        if let Some(conn) = self.conns.get_mut(&id)
            && !backlog.queue.is_empty()
        {
            backlog.prepend(*conn.replay.waiting.take().unwrap_or_default());
            conn.replay.waiting = Some(backlog);
        }
    }

    /// Notes that a client was owed retained messages; after many it is not read from for a while.
    pub(super) fn replayed(&mut self, id: ConnId, count: usize, now: Now) {
        let Some(conn) = self.conns.get_mut(&id).filter(|_| count > 0) else { return };
        let replayed = conn.replay.count as usize + count;
        if replayed < REPLAYED_AT_ONCE_MAX || conn.replay.paused {
            conn.replay.count = u32::try_from(replayed).unwrap_or(u32::MAX);
            return;
        }
        (conn.replay.count, conn.replay.paused) = (0, true);
        let pause = (replayed / REPLAYED_PER_MILLI) as u64;
        let due = verge_model::Millis(now.mono.0 + pause);
        self.timers.set(due, Timer::Replay(id));
    }

    /// The pause is over: what the client said meanwhile is read.
    pub(in crate::shard) fn replay_timeout(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.replay.paused = false;
        self.turn.outputs.push_back(Output::Feed(id));
        self.feed_streams(id);
    }
}
