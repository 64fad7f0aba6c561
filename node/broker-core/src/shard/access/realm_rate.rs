//! Holds the clients of a realm to the rates at which all of them together may publish.
//!
//! MQTT 3.1.1 cannot refuse a message above QoS 0, and a terminal may not hear of a refusal. So such a message is taken,
//! and its client is not read until the realm has room again. Those clients take turns, each with one message.
//! Meanwhile the others take turns too, or they would never find room.

use std::time::Duration;

use verge_model::{Class, Now};
use verge_mqtt_proto::QoS;

use crate::admission::Publication;
use crate::shard::api::{ConnId, Output};
use crate::shard::{Shard, Timer};

/// The longest pause. Beyond it a message is refused, in MQTT 3.1.1 by closing its connection, and its client sends it again.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Takes a message from the rates of its client's realm. False if it must be refused.
#[inline(never)]
pub(super) fn admits(
    shard: &mut Shard,
    id: ConnId,
    publication: &Publication<'_>,
    now: Now,
) -> bool {
    let Some(conn) = shard.conns.get_mut(&id) else { return true };
    let Some(usage) = conn.usage().filter(|usage| usage.has_rates()) else { return true };
    if shard.shared.rules.for_topic(publication.topic()).class == Class::Safety {
        return true;
    }
    let bytes = publication.named.len() + publication.payload.len() + publication.property_bytes();
    let can_refuse =
        publication.qos == QoS::AtMostOnce || conn.version().is_v5() && !conn.is_terminal();
    let has_had_turn = conn.guard.as_ref().is_some_and(|guard| now.mono < guard.turn_ends_at);
    let mut rates = usage.rates.lock();
    let wait = rates.buckets.wait_for(bytes, now.mono);
    let may_overdraw = !can_refuse || now.mono <= rates.lent_until && !has_had_turn;
    if wait > if may_overdraw { PAUSE_MAX } else { Duration::ZERO } {
        usage.note_refusal();
        return false;
    }
    rates.buckets.take(bytes, now.mono);
    if !can_refuse && !wait.is_zero() {
        rates.lent_until = now.mono + wait;
    }
    drop(rates);
    if let Some(guard) = conn.guard.as_mut().filter(|_| !wait.is_zero()) {
        guard.turn_ends_at = now.mono + wait;
        if !can_refuse {
            guard.is_throttled = true;
            shard.timers.set(guard.turn_ends_at, Timer::Throttle(id));
        }
    }
    true
}

/// A client's pause is over.
pub(in crate::shard) fn resume(shard: &mut Shard, id: ConnId, now: Now) {
    let Some(conn) = shard.conns.get_mut(&id) else { return };
    conn.guard.iter_mut().for_each(|guard| guard.is_throttled = false);
    conn.machine.on_packet(now.mono);
    shard.turn.outputs.push_back(Output::Feed(id));
    shard.feed_streams(id);
}
