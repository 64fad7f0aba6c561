//! Sends a message below QoS 2 to connected subscribers before its batch is committed.
//!
//! Only the acknowledgement promises anything. After a crash the publisher sends the message again,
//! and QoS 1 allows the duplicate. A delivery goes early only if its session sends it at once, because
//! a queue keeps little more than the positions of rows.
//!
//! Only a session's shard knows that. Other shards therefore mail it a [`Preview`], and still deliver
//! after the commit whatever it has not taken. Once a delivery waits, so do its publisher's later ones.

use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::QoS;

use crate::planner::Deliveries;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Delivery};
use crate::shard::turn::Effect;
use crate::shard::turn::publish_order::Behind;

/// Most deliveries of a message for which other shards get previews.
const PREVIEWS_MAX: usize = 1_024;

/// A delivery from another shard whose batch is not committed yet.
#[derive(Debug)]
pub struct Preview {
    pub(crate) delivery: Delivery,
    of: Previews,
}

impl Preview {
    /// The bytes of its message, as queues count them.
    pub(in crate::shard) fn bytes(&self) -> usize {
        self.delivery.message.queue_bytes()
    }
}

/// The previews of one publisher, for as long as any of its batches is uncommitted.
#[derive(Debug, Default, Clone)]
pub(in crate::shard) struct Previews(Arc<Mutex<Open>>);

#[derive(Debug, Default)]
struct Open {
    /// The queue positions that neither shard has taken.
    positions: FxHashSet<u64>,
    /// Sessions that get an earlier message after its commit.
    behind: FxHashSet<SessionNo>,
}

impl Previews {
    fn open(&self, position: u64) {
        self.0.lock().positions.insert(position);
    }

    /// For the session's shard: whether the delivery is made now.
    fn take(&self, (no, position): (SessionNo, u64), is_ready: bool) -> bool {
        let mut open = self.0.lock();
        let is_taken = is_ready && !open.behind.contains(&no) && open.positions.remove(&position);
        open.behind.extend((!is_taken).then_some(no));
        is_taken
    }

    /// For the publisher's shard: those that are left when their batch has ended.
    pub(in crate::shard) fn close(&self, mut deliveries: Deliveries) -> Deliveries {
        let mut open = self.0.lock();
        deliveries.retain(|(_, it)| open.positions.remove(&it.seq));
        deliveries
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subscriber {
    Ready,
    Busy,
    /// Its next CONNACK follows the commit.
    Offline,
}

fn subscriber(shard: &Shard, delivery: &Delivery) -> Subscriber {
    let session = shard.sessions.get(&delivery.session);
    let Some(session) = session.filter(|it| it.conn.is_some() || it.is_sealed()) else {
        return Subscriber::Offline;
    };
    let conn = session.conn.and_then(|id| shard.conns.get(&id));
    let is_ready = conn
        .is_some_and(|it| it.session().is_some() && it.out_len() < shard.config.output_bytes_high)
        && session.outbound.would_send()
        && session.moving.is_at_rest()
        && !shard.turn.replays.has(session.no)
        && !shard.fanout.has(session.no);
    if is_ready { Subscriber::Ready } else { Subscriber::Busy }
}

/// Makes the deliveries of a client's publication that need not wait for its batch, and defers the others.
pub(super) fn hand_out(shard: &mut Shard, publisher: ConnId, deliveries: Deliveries, now: Now) {
    let (mut later, mut previewed) = (Deliveries::new(), Deliveries::new());
    // A burst is a group of its own, and would only be mailed twice.
    let has_previews = deliveries.len() <= PREVIEWS_MAX && shard.turn.intake.is_sparse();
    // A plan of several messages may have two for one session.
    let is_single = deliveries.windows(2).all(|it| Arc::ptr_eq(&it[0].1.message, &it[1].1.message));
    let is_next = is_single && !shard.turn.order.defers(publisher);
    let mut is_awaited = false;
    for (to, delivery) in deliveries {
        // Retained messages of all publishers must arrive in the order in which they are kept.
        let may_go =
            is_next && delivery.message.qos != QoS::ExactlyOnce && !delivery.message.retain;
        match (to == shard.config.index).then(|| subscriber(shard, &delivery)) {
            Some(Subscriber::Ready) if may_go => shard.take_delivery(delivery, now),
            None if may_go && delivery.qos == QoS::AtMostOnce => shard.turn.mail(to, delivery),
            None if may_go && has_previews => previewed.push((to, delivery)),
            other => {
                is_awaited |= other != Some(Subscriber::Offline);
                later.push((to, delivery));
            }
        }
    }
    let (turn, behind) = (&mut shard.turn, Behind::Publisher(publisher));
    if !previewed.is_empty() {
        let of = turn.order.previews(publisher);
        for (to, delivery) in &previewed {
            of.open(delivery.seq);
            turn.preview(*to, Preview { delivery: delivery.clone(), of: of.clone() });
        }
        turn.when_durable(Effect::Previewed(publisher, of, previewed));
    }
    if is_awaited {
        turn.count_uncommitted(&later);
    }
    if !later.is_empty() {
        turn.when_durable(Effect::Deliver(behind, later));
    }
    if is_awaited {
        turn.order.defer(publisher);
        turn.patience.is_urgent = true;
    }
}

/// Takes the previews that their sessions can send at once.
pub(in crate::shard) fn take_previews(shard: &mut Shard, previews: Vec<Preview>, now: Now) {
    let mut last = None;
    for Preview { delivery, of } in previews {
        if last.replace(delivery.message.id) != Some(delivery.message.id) {
            shard.turn.end_cause();
        }
        let subscriber = subscriber(shard, &delivery);
        if of.take((delivery.session, delivery.seq), subscriber == Subscriber::Ready) {
            shard.take_delivery(delivery, now);
        } else if subscriber != Subscriber::Offline {
            shard.turn.patience.is_urgent = true;
        }
    }
    shard.turn.end_cause();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_has_missed_a_preview_takes_no_later_one() {
        let (of, [busy, late, quick]) = (Previews::default(), [1, 2, 3].map(SessionNo));
        [1, 2, 4, 5].into_iter().for_each(|position| of.open(position));
        assert_eq!([of.take((busy, 1), false), of.take((busy, 2), true)], [false, false]);
        assert_eq!([3, 4].map(|position| of.take((late, position), true)), [false, false]);
        assert_eq!([5, 5].map(|position| of.take((quick, position), true)), [true, false]);
    }
}
