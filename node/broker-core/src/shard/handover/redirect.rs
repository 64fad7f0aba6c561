//! Closes the connection of a client that is to go on elsewhere, or later.

use verge_model::{ClientKey, Now, Point};
use verge_mqtt_proto::{CloseReason, Farewell, FarewellWords, ReasonCode};

use crate::places::advertised::{Entrance, is_loopback};
use crate::places::{Places, Target};
use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shard::connection::{Conn, reason_strings};

/// How a client has come, if its listener is still open.
pub(super) fn entrance_of(conn: &Conn, places: &Places) -> Option<Entrance> {
    places.entrance(&conn.listener.name, is_loopback(conn.peer.ip()))
}

impl Shard {
    /// The best other node of the region for a client of this one.
    pub(super) fn target_of(
        &self,
        (id, client): (ConnId, &ClientKey),
        at: Option<Point>,
        not: &[verge_model::NodeKey],
    ) -> Option<Target> {
        let entrance = entrance_of(self.conns.get(&id)?, &self.shared.places);
        self.shared.places.drain_target(client, entrance.as_ref(), at, not)
    }

    /// Ends a connection because the node stops.
    pub(in crate::shard) fn send_away(&mut self, id: ConnId, now: Now) {
        let code = match self.config.terms.server_reference {
            Some(_) => ReasonCode::UseAnotherServer,
            None => ReasonCode::ServerShuttingDown,
        };
        self.dismiss(id, code, ReasonCode::ServerShuttingDown, None, now);
    }

    /// Ends a connection because its client is to use another node, whose address may be unknown.
    pub(in crate::shard) fn send_to(&mut self, id: ConnId, reference: Option<&str>, now: Now) {
        let code = ReasonCode::UseAnotherServer;
        self.dismiss(id, code, code, reference, now);
    }

    /// Whether a client is closed without a packet, so that it comes back when the node does.
    pub(super) fn is_closed_silently(&self, id: ConnId) -> bool {
        (self.shutting_down || self.drain.ends())
            && self.shared.departure.is_silent_to(self.steering.has_asked(id))
    }

    /// `cause` selects the Reason String.
    fn dismiss(
        &mut self,
        id: ConnId,
        code: ReasonCode,
        cause: ReasonCode,
        reference: Option<&str>,
        now: Now,
    ) {
        let is_silent = self.is_closed_silently(id);
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let reason = conn.machine.close(code);
        let reason =
            if is_silent { CloseReason { farewell: Farewell::None, ..reason } } else { reason };
        let configured = self.config.terms.server_reference.clone();
        let words = FarewellWords {
            reason_string: reason_strings::of_close(cause),
            server_reference: reference.or(configured.as_deref()),
        };
        self.close_saying(id, &reason, words, now);
    }
}
