//! Makes a subscriber end with each topic's kept value, by whichever path older ones come.
//!
//! The session notes a retained publication that it sends if a newer one is kept. After it has given up
//! order it notes every one, because the client may have had a value that this node has yet to learn.
//! If the kept value then neither follows nor waits in the queue, it is sent again. A sealed segment does
//! so too, until it closes: by then every earlier publication has reached its node.
//!
//! A session that stays keeps its order, so it notes only a publication whose successor cannot be in its
//! queue. For publications that reach its node late, [the hub](crate::hub::restate) does the same.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::TransferEntry;
use verge_model::{Hlc, Millis, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::OrderKey;
use verge_mqtt_proto::{PacketId, QoS, TopicName};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::meta::LAST_VALUES;
use verge_storage::{Batch, Family, Op, Store};

use super::state::Moving;
use crate::shard::Shard;
use crate::shard::session::Session;
use crate::shared::NodeShared;

/// How soon the notes are checked after a change. A kept value has as long to reach the queue by itself.
const SOON: Duration = Duration::from_millis(250);

/// How often they are checked otherwise.
const PERIOD: Duration = Duration::from_secs(3);

/// Beyond so many topics, a session notes only those of which this node keeps a newer value.
const TOPICS_MAX: usize = 16_384;

#[derive(Debug)]
pub(super) struct LastValues {
    /// Each has a row. The node's retained topics bound them.
    sent: BTreeMap<TopicName, Sent>,
    pub(super) is_disordered: bool,
    pub(super) due: Option<Millis>,
}

#[derive(Debug)]
struct Sent {
    stamp: Hlc,
    qos: QoS,
    /// Whether the last check found a newer value that was not in the queue.
    is_behind: bool,
}

impl LastValues {
    pub(super) const fn new() -> Self {
        Self { sent: BTreeMap::new(), is_disordered: false, due: None }
    }

    fn remove(&mut self, no: SessionNo, topic: &str, batch: &mut Batch) {
        if self.sent.remove(topic).is_some() {
            batch.push(Op::Delete { family: Family::Meta, key: key_of(no, topic) });
        }
    }
}

fn key_of(no: SessionNo, topic: &str) -> KeyBuf {
    KeyBuf::from_slice(&[LAST_VALUES.prefix, &no.0.to_be_bytes(), topic.as_bytes()].concat())
}

impl Moving {
    /// Newer messages may overtake older ones from now on.
    pub(super) fn note_disorder(&mut self) {
        self.change().last_values.is_disordered = true;
    }

    #[inline]
    pub(in crate::shard) fn notes_last_values(&self) -> bool {
        self.remembers() || self.last_values.is_disordered || self.last_values.due.is_some()
    }
}

impl Session {
    /// Whether a retained publication that is being sent may be the last of its topic, and is outdated.
    pub(in crate::shard) fn sends_outdated(
        &self,
        sent: &Message,
        shared: &NodeShared,
        now: Now,
    ) -> bool {
        let kept = shared.retained.get(sent.topic.as_str());
        let Some(kept) = kept.filter(|kept| kept.stamp > sent.stamp) else { return false };
        let may_be_queued = kept.message.as_deref().is_some_and(|newer| {
            newer.qos != QoS::AtMostOnce && !shared.own_clock.has_passed(newer, now.wall)
        });
        // A full queue may have dropped it. One that is just being stored comes by itself.
        let is_last = self.outbound.len() == self.outbound.inflight_len();
        !may_be_queued || is_last && kept.stamp.wall() + SOON < now.wall
    }

    /// The retained publication in flight under `id` has been written to the client.
    #[cold]
    pub(in crate::shard) fn note_last_value(
        &mut self,
        id: PacketId,
        is_dup: bool,
        shared: &NodeShared,
        now: Now,
        batch: &mut Batch,
    ) {
        // A group's member is sent single messages, not a topic's state.
        let entry = self.outbound.inflight(id).map(|it| &it.entry);
        let Some(entry) = entry.filter(|it| it.share.is_none()) else { return };
        let (values, topic, stamp) =
            (&mut self.moving.change().last_values, &entry.message.topic, entry.message.stamp);
        let last = values.sent.get(topic);
        // The client may ignore it, having had it before.
        if is_dup && entry.qos == QoS::ExactlyOnce && last.is_some_and(|it| it.stamp <= stamp) {
            return;
        }
        let is_older = shared.retained.get(topic.as_str()).is_some_and(|kept| kept.stamp > stamp);
        if !is_older && (!values.is_disordered || values.sent.len() >= TOPICS_MAX) {
            return values.remove(self.no, topic.as_str(), batch);
        }
        let (topic, sent) = (topic.clone(), Sent { stamp, qos: entry.qos, is_behind: false });
        self.put_last_value(topic, sent, now.mono + if is_older { SOON } else { PERIOD }, batch);
    }

    /// An earlier owner has sent a publication in vain that the client had from another, and so gets no more.
    /// Out of order, that owner may have sent it an older value in between.
    pub(super) fn note_sent_in_vain(&mut self, entry: &TransferEntry, now: Now, batch: &mut Batch) {
        let is_in_doubt = entry.message.retain
            && entry.share.is_none()
            && self.moving.last_values.is_disordered
            && !self.outbound.contains(entry.name());
        if is_in_doubt
            && let Ok(topic) = TopicName::parse(&entry.message.topic)
            && let Some(qos) = QoS::from_bits(entry.qos)
        {
            let oldest = Sent { stamp: Hlc(0), qos, is_behind: false };
            self.put_last_value(topic, oldest, now.mono + SOON, batch);
        }
    }

    fn put_last_value(&mut self, topic: TopicName, sent: Sent, due: Millis, batch: &mut Batch) {
        if self.stored.header {
            let value = [&sent.stamp.0.to_be_bytes()[..], &[sent.qos.bits()]].concat().into();
            let key = key_of(self.no, topic.as_str());
            batch.push(Op::Put { family: Family::Meta, key, value });
        }
        let values = &mut self.moving.change().last_values;
        values.sent.insert(topic, sent);
        values.due = Some(values.due.map_or(due, |it| it.min(due)));
    }

    /// While order holds, the next owner sends these after all that was sent here.
    pub(super) fn note_handed_over(&mut self, entries: &[TransferEntry], batch: &mut Batch) {
        let values = self.moving.kept().map(|it| &mut it.last_values);
        let Some(values) = values.filter(|it| !it.is_disordered) else { return };
        for TransferEntry { message, .. } in entries.iter().filter(|it| it.share.is_none()) {
            if message.retain
                && values.sent.get(&*message.topic).is_some_and(|it| it.stamp < message.stamp)
            {
                values.remove(self.no, &message.topic, batch);
            }
        }
    }

    pub(in crate::shard) fn forget_last_values(&mut self, batch: &mut Batch) {
        let Some(moves) = self.moving.kept() else { return };
        for topic in std::mem::replace(&mut moves.last_values, LastValues::new()).sent.keys() {
            batch.push(Op::Delete { family: Family::Meta, key: key_of(self.no, topic.as_str()) });
        }
    }

    pub(in crate::shard) fn restore_last_values(&mut self, store: &dyn Store, now: Now) {
        let prefix = key_of(self.no, "");
        let mut rest = Some(KeyRange::prefix(&prefix));
        while let Some(page) = rest.and_then(|it| store.scan(Family::Meta, &it, TOPICS_MAX).ok()) {
            let rows = page.rows.iter().filter_map(|(key, value)| {
                let topic =
                    TopicName::parse(str::from_utf8(key.get(prefix.len()..)?).ok()?).ok()?;
                let (stamp, qos) = value.split_first_chunk()?;
                let (stamp, qos) =
                    (Hlc(u64::from_be_bytes(*stamp)), QoS::from_bits(*qos.first()?)?);
                Some((topic, Sent { stamp, qos, is_behind: false }))
            });
            for (topic, sent) in rows {
                let values = &mut self.moving.change().last_values;
                values.sent.insert(topic, sent);
                (values.is_disordered, values.due) = (true, Some(now.mono + PERIOD));
            }
            rest = page.rest;
        }
    }
}

/// Why the notes are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Check {
    Timer,
    /// The segment is about to lose its routes.
    Last,
}

/// Queues the kept value of each topic on which the client would otherwise end with an older one.
pub(in crate::shard) fn check(shard: &mut Shard, no: SessionNo, check: Check, now: Now) {
    let is_due = |it: &&Session| {
        it.moving.last_values.due.is_some_and(|due| due <= now.mono || check == Check::Last)
    };
    let Some(session) = shard.sessions.get(&no).filter(is_due) else { return };
    // A session that has returned has taken over the routes of its segments here.
    let target = shard.open_of(&session.client);
    let Shard { sessions, shared, planner, turn, .. } = shard;
    let Some(session) = sessions.get_mut(&no) else { return };
    let may_wait = check == Check::Timer;
    let is_filling = !session.is_sealed()
        && (session.outbound.first_away().is_some()
            || session.is_behind() && session.moving.hold_until.is_some());
    let queued = session.outbound.after(OrderKey::default()).map(|(entry, _)| entry);
    let queued =
        queued.filter(|it| it.message.retain && it.share.is_none() && !session.is_sealed());
    let queued: BTreeMap<_, _> =
        queued.map(|it| (it.message.topic.clone(), it.message.stamp)).collect();
    let is_moving = session.moving.remembers() || session.moving.may_doubt() || session.is_sealed();
    let values = &mut session.moving.change().last_values;
    let (mut overdue, mut is_any_older, mut wait) = (Vec::new(), false, PERIOD);
    for (topic, sent) in &mut values.sent {
        let Some(kept) = shared.retained.get(topic.as_str()).filter(|it| it.stamp > sent.stamp)
        else {
            continue;
        };
        is_any_older = true;
        if is_filling || queued.get(topic).is_some_and(|stamp| *stamp > sent.stamp) {
            sent.is_behind = false;
        } else if std::mem::replace(&mut sent.is_behind, true) || !may_wait {
            overdue.push((kept.restatement(topic, sent.qos, shared, now.wall), kept));
        } else {
            wait = SOON;
        }
    }
    let mut deliveries = Vec::new();
    for (message, kept) in overdue {
        let is_for = |it| it == no || Some(it) == target;
        deliveries.extend(
            planner.plan_restated(&message, &kept, is_for, now, &mut turn.batch).deliveries,
        );
        values.remove(no, message.topic.as_str(), &mut turn.batch);
    }
    values.due = (!values.sent.is_empty()).then_some(now.mono + wait);
    if !may_wait || !is_moving && !is_any_older && session.outbound.aside().next().is_none() {
        session.forget_last_values(&mut turn.batch);
    }
    shared.counters.retained_superseded(deliveries.len());
    deliveries.into_iter().for_each(|(_, delivery)| shard.take_delivery(delivery, now));
}
