//! Encodes messages for a client, and identifies those that must not be sent to it.

use bytes::Bytes;
use verge_model::{Class, Millis, Mutation, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Entry, Inflight};
use verge_mqtt_proto::topic::alias::{AliasUse, SET_BYTES_MAX};
use verge_mqtt_proto::{Ack, AckKind, Encode, PacketId, Publish, PublishParts, QoS, ReasonCode};

use crate::debts;
use crate::ledger::{DropReason, Settled};
use crate::own_clock::HOLD_STEP;
use crate::shard::api::StreamNo;
use crate::shard::connection::Conn;
use crate::shard::connection::vectored_output::is_shared;
use crate::shard::delivery::sent_commands::packet_of;
use crate::shard::session::Session;
use crate::shard::turn::counters::Tally;
use crate::shard::turn::timers::{Timer, Timers};
use crate::shard::turn::{Effect, Turn};
use crate::shared::NodeShared;

/// More than a PUBLISH adds to topic and payload when it has no properties of its own.
const SLACK: usize = 64;

/// Why an entry that waited must not be sent, if it must not.
pub(in crate::shard) fn undue(
    conn: &Conn,
    entry: &Entry,
    shared: &NodeShared,
    now: Now,
) -> Option<Settled> {
    let settled = unsendable(conn, entry, shared.own_clock.now_for(&entry.message, now));
    let too_old = settled.is_none() && shared.is_too_old(shared.queues(), entry, now);
    if too_old { Some(Settled::Dropped(DropReason::TooOld)) } else { settled }
}

/// Whether an entry waits, because only a clock that no peer has confirmed makes it too old.
#[inline]
pub(in crate::shard) fn awaits_clock(
    conn: &Conn,
    entry: &Entry,
    shared: &NodeShared,
    timers: &mut Timers,
    now: Now,
) -> bool {
    let waits = shared.own_clock.holds(&entry.message, now)
        && undue(conn, entry, shared, now).is_some_and(is_overdue);
    if waits {
        // All attempts within a step set the same timer.
        let step = HOLD_STEP.as_millis() as u64;
        timers.set(Millis((now.mono.0 / step + 1) * step), Timer::Paced(conn.id));
    }
    waits
}

/// Whether that reason is the time that it has waited.
pub(in crate::shard) fn is_overdue(settled: Settled) -> bool {
    matches!(settled, Settled::Expired | Settled::Dropped(DropReason::TooOld))
}

/// Why an entry must not be sent, if it must not.
pub(super) fn unsendable(conn: &Conn, entry: &Entry, now: Now) -> Option<Settled> {
    if entry.message.is_expired(now.wall) {
        Some(Settled::Expired)
    } else if !fits(conn, &entry.message, entry, now) {
        Some(Settled::Dropped(DropReason::TooLarge))
    } else {
        None
    }
}

fn fits(conn: &Conn, message: &Message, entry: &Entry, now: Now) -> bool {
    let limit = conn.machine.client_packet_bytes_max();
    // Far below the limit there is nothing to measure.
    if message.queue_bytes() + SLACK < limit && message.properties.is_empty() {
        return true;
    }
    let any_id = PacketId::new(1);
    let parts = parts_of(message, entry, any_id, false, now);
    parts.encoded_len(conn.version()) <= limit
}

pub(super) fn parts_of<'a>(
    message: &'a Message,
    entry: &'a Entry,
    packet_id: Option<PacketId>,
    dup: bool,
    now: Now,
) -> PublishParts<'a> {
    PublishParts {
        dup,
        qos: entry.qos,
        retain: entry.retain,
        packet_id,
        topic: message.topic.as_str(),
        subscription_ids: &entry.subscription_ids,
        topic_alias: None,
        message_expiry_interval: message.expiry_interval_left(now.wall),
        properties: &message.properties,
        payload: &message.payload,
    }
}

/// Sends an entry that was just given its packet id; at QoS 2 when that is stored. Returns the
/// stream it was written to.
pub(in crate::shard) fn first_publish(
    session: &mut Session,
    conn: &mut Conn,
    packet_id: PacketId,
    turn: &mut Turn,
    (tally, shared): (&mut Tally, &NodeShared),
    now: Now,
) -> Option<StreamNo> {
    let inflight = session.outbound.inflight(packet_id)?;
    let qos = inflight.entry.qos;
    // One that ends with its connection has no next incarnation, and newer messages would pass what waited for the disk.
    if inflight.entry.stored.is_stored() && session.is_durable() {
        if qos == QoS::ExactlyOnce {
            debts::put_inflight(session.no, &inflight.entry, packet_id, false, &mut turn.batch);
            session.outbound.mark(packet_id);
            if !Mutation::PublishBeforeCommit.is_on() {
                // Should the node end here, the next incarnation must know the id the client has seen; a
                // PUBLISH waits for it.
                turn.promise(shared.rules.packet_id_promise(conn.listener.promise));
                let (conn, session) = (conn.id, session.no);
                turn.when_durable(Effect::Publish { conn, session, packet_id });
                return None;
            }
        } else {
            turn.marks.await_ack(&mut session.unmarked, session.no, inflight.entry.order, now);
        }
    }
    let sent = send_inflight(session, conn, packet_id, turn, shared, now);
    tally.sent(qos);
    if let Some(inflight) = session.outbound.inflight(packet_id) {
        tally.note_sent((&session.client, qos), &inflight.entry.message, shared);
    }
    sent
}

/// Writes the PUBLISH of an entry in flight, if it is still due; returns the stream it was written
/// to.
pub(in crate::shard) fn send_inflight(
    session: &mut Session,
    conn: &mut Conn,
    packet_id: PacketId,
    turn: &mut Turn,
    shared: &NodeShared,
    now: Now,
) -> Option<StreamNo> {
    let dup = session.outbound.publishing(packet_id)?;
    let Inflight { entry, .. } = session.outbound.inflight(packet_id)?;
    let stream = conn.stream_of(session, entry.tag)?;
    let now = shared.own_clock.now_for(&entry.message, now);
    let parts = parts_of(&entry.message, entry, Some(packet_id), dup, now);
    let Message { class, payload, retain, .. } = &*entry.message;
    let is_written = write_publish(conn, stream, *class, &mut packet_of(&parts), Some(payload));
    if *retain
        && (session.moving.notes_last_values()
            || session.sends_outdated(&entry.message, shared, now))
    {
        session.note_last_value(packet_id, dup, shared, now, &mut turn.batch);
        turn.when_durable(Effect::Arm(session.no));
    }
    is_written.then_some(stream)
}

/// Writes a PUBREL once more, on the control stream.
pub(in crate::shard) fn write_pubrel(conn: &mut Conn, packet_id: PacketId) -> bool {
    conn.write(&Ack::new(AckKind::Pubrel, packet_id, ReasonCode::Success))
}

/// Writes a PUBLISH to a stream, if the client takes packets of its size. `kept` is its payload, if that
/// outlives the packet.
pub(in crate::shard) fn write_publish(
    conn: &mut Conn,
    stream: StreamNo,
    class: Class,
    publish: &mut Publish<'_>,
    kept: Option<&Bytes>,
) -> bool {
    if stream.is_control() {
        conn.grown.note_class(class);
    }
    let Some(topic) = conn.unmounted(publish.topic) else { return false };
    publish.topic = topic;
    let shared = kept.filter(|payload| is_shared(payload));
    match shared {
        // On other streams than the control stream none are used: aliases are a stream's own.
        _ if conn.aliases.is_some() && stream.is_control() => write_aliased(conn, publish, shared),
        Some(payload) if stream.is_control() => conn.write_shared(publish, payload),
        Some(payload) => conn.write_shared_on((stream, class), publish, payload),
        None => {
            let (version, limit) = (conn.version(), conn.machine.client_packet_bytes_max());
            let out = conn.output_for(stream, class);
            let written = out.is_some_and(|out| publish.encode_within(version, limit, out).is_ok());
            conn.count(|traffic| traffic.messages_out += u64::from(written));
            written
        }
    }
}

#[inline(never)]
fn write_aliased(conn: &mut Conn, publish: &mut Publish<'_>, shared: Option<&Bytes>) -> bool {
    let (version, limit) = (conn.version(), conn.machine.client_packet_bytes_max());
    let Some(aliases) = &mut conn.aliases else { return false };
    let size = publish.encoded_len(version);
    if size > limit {
        return false;
    }
    // Chosen as the packet is written: in the order of the output, each alias is set before it
    // stands alone. [MQTT-3.3.2-7]
    match aliases.choose(publish.topic, size + SET_BYTES_MAX <= limit) {
        AliasUse::Topic => {}
        AliasUse::Set(alias) => publish.properties.topic_alias = Some(alias),
        AliasUse::Known(alias) => {
            publish.topic = "";
            publish.properties.topic_alias = Some(alias);
        }
    }
    let written = match shared {
        Some(payload) => conn.write_shared(publish, payload),
        None => {
            let written = publish.encode(version, &mut conn.out).is_ok();
            conn.count(|traffic| traffic.messages_out += u64::from(written));
            written
        }
    };
    if !written && let Some(aliases) = &mut conn.aliases {
        aliases.forget_all();
    }
    written
}
