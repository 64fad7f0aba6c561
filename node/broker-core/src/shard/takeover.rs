//! A CONNECT for a session that has a connection: that one is heard out first.
//!
//! A client that publishes, says DISCONNECT and connects again has said these things in order, but on two connections,
//! and nothing makes a driver read them so. If the second took over at once [MQTT-3.1.4-3], what has arrived on the
//! first would be lost, and a Will published that was withdrawn [MQTT-3.14.4-3].

use rustc_hash::FxHashMap;
use verge_model::{ClientKey, Now};

use super::Shard;
use super::api::Output;
use super::connect::PendingConnect;

/// The CONNECTs that wait for that, one for a client at most.
pub(super) type Takeovers = FxHashMap<ClientKey, PendingConnect>;

impl Shard {
    /// Finds, makes or seeks the session of a CONNECT.
    pub(super) fn place(&mut self, pending: PendingConnect, now: Now) {
        // No CONNECT passes an earlier one.
        self.handle_heard(&pending.client, now);
        let session = self.open_of(&pending.client).and_then(|no| self.sessions.get(&no));
        let served = session.and_then(|it| it.conn).filter(|id| self.session_of(*id).is_some());
        let Some(conn) = served else { return self.place_heard(pending, now) };
        let client = pending.client.clone();
        self.takeovers.insert(client.clone(), pending);
        self.turn.outputs.push_back(Output::HearOut { conn, client });
    }

    /// Answers [`Output::HearOut`]: the CONNECT of this client goes on.
    pub fn handle_heard(&mut self, client: &ClientKey, now: Now) {
        if !self.takeovers.is_empty()
            && let Some(pending) = self.takeovers.remove(client)
            && self.conns.contains_key(&pending.conn)
        {
            self.place_heard(pending, now);
        }
    }

    fn place_heard(&mut self, pending: PendingConnect, now: Now) {
        if let Some(pending) = self.let_rival_be(pending, now) {
            self.place_now(pending, now);
        }
    }
}
