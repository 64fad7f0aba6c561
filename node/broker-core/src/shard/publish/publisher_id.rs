//! Identifies the publisher of a message.
//!
//! Different users may use the same ClientId, each with a separate session. A message therefore
//! carries the full name of its publisher's session as one string, [`ClientKey::author`], and No
//! Local withholds it from that session only [MQTT-3.8.3-3].

use verge_broker_types::ids::SessionNo;
use verge_model::ClientId;

use crate::shard::session::Session;

/// Authors' texts of sessions with a principal. Clients publish in bursts, so the last one asked
/// for is often the next.
#[derive(Debug, Default)]
pub(in crate::shard) struct Authors {
    last: Option<(SessionNo, ClientId)>,
}

impl Authors {
    /// The author of what a session publishes.
    pub(super) fn of<'a>(&'a mut self, session: &'a Session) -> &'a ClientId {
        if session.client.principal.is_empty() {
            return &session.client.client_id;
        }
        let no = session.no;
        let (known, author) = self.last.get_or_insert_with(|| (no, session.client.author()));
        if *known != no {
            (*known, *author) = (no, session.client.author());
        }
        author
    }
}
