//! What the connection of a radio has that of no other client.

use std::sync::Arc;

use verge_model::wire::PUBLISHER_PROPERTY;
use verge_model::{Now, Principal};
use verge_mqtt_proto::OwnedPublishProperties;
use verge_warnings::v2x::Radio;

use crate::shard::Shard;
use crate::shard::api::Delivery;
use crate::shard::connection::Conn;
use crate::shared::NodeShared;

/// The radio that a connection is, if any.
pub(super) fn of<'a>(conn: &Conn, shared: &'a NodeShared) -> Option<&'a Radio> {
    let client = conn.client.as_ref().filter(|_| conn.is_radio())?;
    shared.extensions.v2x.radios().iter().find(|it| *it.client_id == *client.client_id)
}

/// Returns false for what comes too late for a radio, as after an outage. Otherwise the radio is told the publisher,
/// so that it can share its rate.
#[cold]
pub(super) fn screen(shard: &Shard, delivery: &mut Delivery, now: Now) -> bool {
    let (shared, Delivery { session, message, .. }) = (&*shard.shared, delivery);
    let conn = shard.sessions.get(session).and_then(|it| shard.conns.get(&it.conn?));
    let Some(radio) = conn.and_then(|it| of(it, shared)) else { return true };
    let origin = message.id.node;
    let offset = if origin == shared.node { Some(0) } else { shared.peer_clocks.offset(origin) };
    if radio.refuses_late((origin, message.stamp.wall()), offset, now) {
        return false;
    }
    let (client_id, Principal { name, realm, .. }) = Principal::of_author(&message.publisher);
    let publisher = format!("{:?}", (realm, name.ok_or(client_id)));
    let mut properties = OwnedPublishProperties::clone(&message.properties);
    properties.user_properties.retain(|(name, _)| &**name != PUBLISHER_PROPERTY);
    properties.user_properties.push((PUBLISHER_PROPERTY.into(), publisher.into()));
    Arc::make_mut(message).properties = properties.into();
    true
}
