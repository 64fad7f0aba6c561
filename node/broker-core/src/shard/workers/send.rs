//! Sends offered messages to workers, and disconnects a worker that does not answer.

use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::message_from_record;
use verge_model::{Millis, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::packet::publish::OwnedPublishProperties;
use verge_mqtt_proto::{PacketId, PublishParts, QoS, ReasonCode};
use verge_queues::{Declared, Failure, Offer, Outcome};

use super::{connection_ended, membership, tell_hub};
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::ConnId;
use crate::shard::connection::streams::api::Via;
use crate::shard::delivery::encode::write_publish;
use crate::shard::delivery::pacing::Load;
use crate::shard::turn::timers::Timer;
use crate::work_queues::{QueueMail, groups_of};

/// How often unacknowledged messages are checked.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// How often an offer tries a connection without room again, and for how long.
const RETRY_PERIOD: Duration = Duration::from_millis(10);
const OFFER_WAIT: Duration = Duration::from_secs(1);

/// The User Property that tells a worker which attempt it makes, from 1.
const ATTEMPT_PROPERTY: &str = "verge-attempt";

enum Attempt {
    /// With whether the subscription allows a retry after a refusal.
    Sent(PacketId, bool),
    Ended(Outcome),
    Later,
}

pub(in crate::shard) fn take_offer(shard: &mut Shard, offer: Offer, now: Now) {
    let Offer { queue, worker, lease, message, attempt, .. } = offer;
    let conn = shard.workers.conns.get(&worker).copied();
    let client = conn.and_then(|conn| shard.workers.clients.get_mut(&conn));
    let outcome = match (conn.zip(client), message_from_record(message)) {
        (Some((conn, client)), Ok(mut message)) => {
            let mut properties = OwnedPublishProperties::clone(&message.properties);
            properties.user_properties.retain(|(name, _)| &**name != ATTEMPT_PROPERTY);
            properties.user_properties.push((ATTEMPT_PROPERTY.into(), attempt.to_string().into()));
            message.properties = properties.into();
            client.offers.push_back((worker, lease, message.into(), now.mono + OFFER_WAIT));
            return send_offers(shard, conn, now);
        }
        (None, Ok(_)) => Outcome::Returned,
        (_, Err(_)) => Outcome::Dead(Failure::Invalid),
    };
    tell_hub(QueueMail::Outcome(queue, worker, lease, outcome), &mut shard.turn);
}

#[cold]
pub(in crate::shard) fn handle_timeout(shard: &mut Shard, is_late: bool, now: Now) {
    shard.workers.armed = <_>::default();
    if is_late {
        // The process was paused, and acknowledgements may be unread.
        return arm(shard, now.mono + CHECK_PERIOD);
    }
    for no in std::mem::take(&mut shard.workers.undecided) {
        membership::review(shard, no, now);
    }
    for conn in shard.workers.clients.keys().copied().collect::<Vec<_>>() {
        send_offers(shard, conn, now);
        check_answers(shard, conn, now);
    }
}

pub(super) fn send_offers(shard: &mut Shard, conn: ConnId, now: Now) {
    let Some(mut client) = shard.workers.clients.remove(&conn) else { return };
    while let Some((id, lease, message, until)) = client.offers.front()
        && let Some(worker) = client.workers.get_mut(id)
    {
        let outcome = match attempt(shard, (conn, client.session), &worker.queue, message, now) {
            Attempt::Later if *until > now.mono => {
                arm(shard, now.mono + RETRY_PERIOD);
                break;
            }
            Attempt::Later => Some(Outcome::Returned),
            Attempt::Ended(outcome) => Some(outcome),
            Attempt::Sent(packet_id, retries) => {
                worker.since = if worker.sent.is_empty() { now.mono } else { worker.since };
                worker.sent.push_back((packet_id, *lease, retries));
                arm(shard, now.mono + CHECK_PERIOD);
                None
            }
        };
        if let Some(outcome) = outcome {
            tell_hub(worker.outcome(*id, *lease, outcome), &mut shard.turn);
        }
        client.offers.pop_front();
    }
    shard.workers.clients.insert(conn, client);
}

pub(super) fn arm(shard: &mut Shard, due: Millis) {
    shard.timers.rearm(&mut shard.workers.armed, due, Timer::Workers);
}

fn check_answers(shard: &mut Shard, conn: ConnId, now: Now) {
    let Some(client) = shard.workers.clients.get(&conn) else { return };
    let firsts = client.workers.values().filter_map(|it| {
        let due = Millis(it.since.0 + it.queue.spec.ack_timeout_ms);
        Some((due, it.sent.front()?.1, Arc::clone(&it.queue.name)))
    });
    let Some((due, lease, queue)) = firsts.min() else { return };
    if due > now.mono {
        return arm(shard, now.mono + CHECK_PERIOD);
    }
    let client_id =
        shard.sessions.get(&client.session).map(|it| format!("{:.64}", it.client.client_id));
    let cause = "a message was not acknowledged within the queue's ack_timeout";
    tracing::warn!(queue = &*queue, client_id, cause, "a worker was disconnected");
    connection_ended(shard, conn, super::End::Overdue(lease));
    shard.disconnect_saying(conn, ReasonCode::ImplementationSpecificError, cause, now);
}

fn attempt(
    shard: &mut Shard,
    (id, no): (ConnId, SessionNo),
    queue: &Declared,
    message: &Message,
    now: Now,
) -> Attempt {
    let Shard { sessions, conns, shared, config, tally, spare, authz, workers, .. } = shard;
    let (Some(session), Some(conn)) = (sessions.get_mut(&no), conns.get_mut(&id)) else {
        return Attempt::Later;
    };
    let joined = groups_of(queue).into_iter().find_map(|group| {
        let (tag, options) = session.subscription_to(group)?;
        Some((conn.stream_of(session, tag)?, options, *group == queue.queue_group))
    });
    let Some((stream, options, retries)) = joined else { return Attempt::Later };
    if message.is_expired(now.wall) {
        return Attempt::Ended(Outcome::Returned);
    }
    let qos = options.qos.min(QoS::AtLeastOnce);
    match authz.may_receive(conn, message.topic.as_str(), qos) {
        Check::Deny => return Attempt::Ended(Outcome::Failed(Failure::Denied)),
        Check::Allow if conn.output_len(stream) < config.output_bytes_high => {}
        Check::Allow | Check::Pending | Check::Unavailable => return Attempt::Later,
    }
    session.outbound.tell_time(now.mono);
    let place =
        workers.places.entry(session.client.stable_hash() % 4_096).or_insert(now.wall.0 as u16);
    let packet_id = match (qos == QoS::AtLeastOnce).then(|| session.outbound.reserve(place)) {
        Some(None) => return Attempt::Later,
        reserved => reserved.flatten(),
    };
    if conn.is_paced() && !conn.takes(Load::of(message), None, now) {
        packet_id.into_iter().for_each(|it| session.outbound.unpass(it));
        return Attempt::Later;
    }
    let subscription_id = options.id.map(u32::from);
    let parts = PublishParts {
        dup: false,
        qos,
        retain: false,
        packet_id,
        topic: message.topic.as_str(),
        subscription_ids: subscription_id.as_slice(),
        topic_alias: None,
        message_expiry_interval: message.expiry_interval_left(now.wall),
        properties: &message.properties,
        payload: &message.payload,
    };
    if stream.is_control() {
        spare.lend(&mut conn.out);
    }
    if !write_publish(conn, stream, message.class, &mut parts.to_publish(), Some(&message.payload))
    {
        spare.take_back(&mut conn.out);
        packet_id.into_iter().for_each(|it| session.outbound.unpass(it));
        return Attempt::Ended(Outcome::Failed(Failure::TooLarge));
    }
    tally.sent(qos);
    tally.note_sent((&session.client, qos), message, shared);
    shard.mark_grown(Via { conn: id, stream });
    packet_id.map_or(Attempt::Ended(Outcome::Done), |it| Attempt::Sent(it, retries))
}
