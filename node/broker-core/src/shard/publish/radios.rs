//! What the connection of a radio has that of no other client.

use std::time::Duration;

use verge_model::Now;
use verge_warnings::Host as _;
use verge_warnings::v2x::Radio;

use crate::shard::Shard;
use crate::shard::api::Delivery;
use crate::shard::connection::Conn;
use crate::shared::NodeShared;

/// An older message is not put on the air.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The radio that a connection is, if any.
pub(super) fn of<'a>(conn: &Conn, shared: &'a NodeShared) -> Option<&'a Radio> {
    let client = conn.client.as_ref().filter(|_| conn.is_radio())?;
    shared.extensions.v2x.radios().iter().find(|it| *it.client_id == *client.client_id)
}

/// Drops and counts what comes too late for a radio, as after an outage.
#[cold]
pub(super) fn drop_late(shard: &Shard, deliveries: &mut Vec<Delivery>, now: Now) {
    let shared = &*shard.shared;
    deliveries.retain(|Delivery { session, message, .. }| {
        let conn = shard.sessions.get(session).and_then(|it| shard.conns.get(&it.conn?));
        let Some(radio) = conn.and_then(|it| of(it, shared)) else { return true };
        let accepted = shared.translate(message.stamp.wall(), message.id.node, now);
        let is_late = accepted.is_some_and(|at| at + AGE_MAX < now.wall);
        if is_late {
            radio.note_too_old();
        }
        !is_late
    });
}
