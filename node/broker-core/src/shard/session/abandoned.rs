//! Keeps a CONNECT whose socket is closed from evicting anybody.
//!
//! A client that gives up on a stalled node connects elsewhere, or again. When the node wakes, it finds
//! the old CONNECT, which would take the session from the live connection. Such a CONNECT is still
//! served if it replaces nothing, because a script may publish and close without reading CONNACK.

use verge_model::{ClientKey, Now};
use verge_mqtt_proto::ReasonCode;

use crate::shard::Shard;
use crate::shard::api::ConnId;

impl Shard {
    /// The client has closed its side of the transport. What it sent before may be unread.
    pub fn handle_input_ended(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get(&id).filter(|conn| conn.is_waiting()) else { return };
        self.abandoned.insert(id);
        let client = conn.client.clone();
        let session = client.and_then(|client| self.sessions.get(&self.open_of(&client)?));
        // A waiting connection would make this node claim the session beyond any later owner.
        if session.and_then(|it| it.pending.as_ref()).is_some_and(|it| it.conn == id) {
            self.close_abandoned(id, now);
        }
    }

    /// Whether a connection has no CONNACK yet, and is not known to be closed.
    #[must_use]
    pub fn may_be_abandoned(&self, id: ConnId) -> bool {
        self.conns.get(&id).is_some_and(|conn| conn.is_waiting()) && !self.is_abandoned(id)
    }

    /// Whether a client closed its side before CONNACK.
    pub(in crate::shard) fn is_abandoned(&self, id: ConnId) -> bool {
        self.abandoned.contains(&id)
    }

    /// Whether a connection that is still open has the client's session here, or waits for it.
    pub(in crate::shard) fn is_wanted(&self, client: &ClientKey) -> bool {
        let session = self.open_of(client).and_then(|no| self.sessions.get(&no));
        let waiting = session.and_then(|it| it.pending.as_ref()).map(|pending| pending.conn);
        let conns = [session.and_then(|it| it.conn), waiting, self.seeker_of(client)];
        conns.into_iter().flatten().any(|id| self.conns.contains_key(&id) && !self.is_abandoned(id))
    }

    pub(in crate::shard) fn close_abandoned(&mut self, id: ConnId, now: Now) {
        let words = "the connection was closed before it could take over the session";
        self.disconnect_saying(id, ReasonCode::UnspecifiedError, words, now);
    }
}
