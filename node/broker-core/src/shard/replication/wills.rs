//! Replicates Wills to other nodes, and publishes those of a dead node.
//!
//! The shard sends a Will to the session's registry replicas when the client connects, and
//! withdraws it once the event that ended it is stored. See [`verge_mesh_proto::wills`].

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::{KeptWill, WILL_ISOLATED_WAIT};
use verge_model::{ClientKey, MessageId, NodeKey, Now};
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::Will;

use crate::ledger::Settled;
use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::Output;
use crate::shard::session::Session;
use crate::shard::session::will::SessionWill;
use crate::shard::turn::Effect;
use crate::shard::turn::deadline::Due;

/// How long a recovered Will stays stored: longer than the hub takes to decide on it.
const RECOVERED_WITHIN: Duration = WILL_ISOLATED_WAIT.saturating_add(Duration::from_secs(30));

/// What a shard is asked about Wills of other nodes' clients.
#[derive(Debug)]
pub enum WillMail {
    /// The node of this client is dead: say [`WillSaid::Held`] if it is connected here.
    Asked {
        /// Who asks.
        from: NodeKey,
        client: ClientKey,
    },
    /// Publish the Will of a client whose node is dead, unless it is connected here.
    Publish { client: ClientKey, will: Box<KeptWill> },
}

/// What a shard says about Wills to the rest of the mesh.
#[derive(Debug)]
pub enum WillSaid {
    /// Keep the Will of a client that is connected here; `None`: it is over.
    Keep { client: ClientKey, will: Option<Box<KeptWill>> },
    /// This node has restarted, and found the Will of a session that ended with its connection.
    Recovered { client: ClientKey, will: Box<KeptWill> },
    /// The client of [`WillMail::Asked`] is here.
    Held {
        /// Who asked.
        to: NodeKey,
        client: ClientKey,
    },
    /// The Will of [`WillMail::Publish`] is published, durably.
    Published(MessageId),
}

impl Shard {
    /// Stores a session that ends with its connection for the sake of its Will, which is due if the node
    /// is killed. Other nodes keep it too, but only in memory, and they may fail at the same time.
    pub(in crate::shard) fn keep_last_words(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.will.is_some() && !session.is_durable() {
            self.turn.put_session(session);
        }
    }

    /// Gives the hub the Will of a session that was stored for its Will only. The hub asks the mesh
    /// whether it is still due; the session keeps the row until then.
    pub(in crate::shard) fn recover_will(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.will_due = Due::NEVER;
        session.expires_due = (now.mono + RECOVERED_WITHIN).into();
        if let Some(will) = kept_will(session) {
            let said = WillSaid::Recovered { client: session.client.clone(), will };
            self.turn.outputs.push_back(Output::Hub(HubMail::Will(said)));
        }
    }

    /// Whether a session was stored for its Will only, and its node was killed: it is over then, and its Will
    /// is published.
    pub(in crate::shard) fn ended_with_its_node(&mut self, no: SessionNo, now: Now) -> bool {
        let is_over = self.sessions.get(&no).is_some_and(|session| {
            let is_alone = session.conn.is_none() && session.pending.is_none();
            is_alone && !session.is_durable() && !session.moving.is_importing()
        });
        if is_over {
            self.end_session(no, Settled::Expired, now);
        }
        is_over
    }

    /// Brings what others keep of a session's Will up to date.
    pub(in crate::shard) fn tell_will(&mut self, no: SessionNo) {
        if !self.config.mesh {
            return;
        }
        let Some(session) = self.sessions.get(&no) else { return };
        let will = session.will.as_deref().filter(|_| !session.is_sealed());
        let Some(id) = will.and_then(|will| will.id) else {
            return self.will_over(no, session.client.clone());
        };
        if self.wills_told.insert(no, id) != Some(id) {
            let said = WillSaid::Keep { client: session.client.clone(), will: kept_will(session) };
            self.turn.outputs.push_back(Output::Hub(HubMail::Will(said)));
        }
    }

    /// The Will of a session is over; others hear of it when that is stored.
    pub(in crate::shard) fn will_over(&mut self, no: SessionNo, client: ClientKey) {
        if self.wills_told.remove(&no).is_none() {
            return;
        }
        if self.turn.is_waiting() {
            self.turn.promise(self.storage_promise());
            return self.turn.when_durable(Effect::WillOver(client));
        }
        self.forget_will(client);
    }

    /// Whether a session's Will is for other nodes to publish: this one goes down, and its client has
    /// done nothing wrong and may go to another.
    pub(in crate::shard) fn is_left_to_others(&self, no: SessionNo) -> bool {
        let goes = self.shutting_down || self.drain.ends();
        goes && !self.peers.is_empty() && self.wills_told.contains_key(&no)
    }

    pub(in crate::shard) fn forget_will(&mut self, client: ClientKey) {
        let mail = HubMail::Will(WillSaid::Keep { client, will: None });
        self.turn.outputs.push_back(Output::Hub(mail));
    }

    /// Whether a Will is published for the first time, as far as this node knows.
    pub(in crate::shard) fn is_first(&mut self, will: &Will, now: Now) -> bool {
        let Some(id) = will.id else { return true };
        let first = self.shared.wills.publish(id, now.wall, &mut self.turn.batch);
        if !first {
            self.shared.counters.duplicate_suppressed(1);
        }
        first
    }

    /// The node of a client is dead: is the client here?
    pub(in crate::shard) fn will_asked(&mut self, from: NodeKey, client: ClientKey) {
        if self.is_with_us(&client) {
            let mail = HubMail::Will(WillSaid::Held { to: from, client });
            self.turn.outputs.push_back(Output::Hub(mail));
        }
    }

    /// Publishes the Will of a client whose node is dead.
    pub(in crate::shard) fn publish_kept_will(
        &mut self,
        client: &ClientKey,
        kept: &KeptWill,
        now: Now,
    ) {
        if self.is_with_us(client) {
            return self.close_if_published(client, kept.id, now);
        }
        let will = match SessionWill::from_record(&kept.will) {
            Ok(will) => SessionWill { message: Will { id: Some(kept.id), ..will.message }, ..will },
            Err(error) => return tracing::warn!(%error, "a Will of a dead node was not read"),
        };
        // If this node recovered the Will, its row goes in the batch that publishes it.
        let is_recovered =
            |no: &SessionNo| self.sessions.get(no).is_some_and(|it| it.entry.is_none());
        if let Some(no) = self.open_of(client).filter(is_recovered) {
            self.ended_with_its_node(no, now);
        }
        if self.shared.wills.is_published(kept.id) {
            return;
        }
        tracing::debug!(client_id = &*client.client_id, "the Will of a client of a dead node");
        self.publish_will(client.author(), &will, now);
        self.turn.when_durable(Effect::WillPublished(kept.id));
    }

    /// Subscribers take a client whose Will was published for gone, and it has no Will any more.
    /// Closing its connection makes it connect and announce itself again.
    fn close_if_published(&mut self, client: &ClientKey, id: MessageId, now: Now) {
        let session = self.open_of(client).and_then(|no| self.sessions.get(&no));
        let session =
            session.filter(|_| id.node == self.config.node && self.shared.wills.is_published(id));
        if let Some(conn) = session.and_then(|session| session.conn) {
            let words = "this node was unreachable, and another published the Will";
            self.disconnect_saying(conn, ReasonCode::UnspecifiedError, words, now);
        }
    }

    pub(in crate::shard) fn will_published(&mut self, id: MessageId) {
        let mail = HubMail::Will(WillSaid::Published(id));
        self.turn.outputs.push_back(Output::Hub(mail));
    }

    fn is_with_us(&self, client: &ClientKey) -> bool {
        let session = self.open_of(client).and_then(|no| self.sessions.get(&no));
        session.is_some_and(|session| session.conn.is_some() || session.pending.is_some())
    }
}

/// A session's Will as other nodes keep it.
fn kept_will(session: &Session) -> Option<Box<KeptWill>> {
    let will = session.will.as_deref()?;
    Some(Box::new(KeptWill {
        id: will.id?,
        claim: session.claim,
        delay_secs: will.delay_secs.min(session.expiry_secs.unwrap_or(u32::MAX)),
        will: will.to_record(),
    }))
}
