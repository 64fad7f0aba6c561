//! Reads a connection one final time before a newer connection of its client, here or at another
//! node, replaces it.
//!
//! A client may publish, send DISCONNECT and reconnect. It does so in order, but on two
//! connections, which the driver may read in any order. An immediate takeover [MQTT-3.1.4-3] would
//! lose what has arrived on the first connection and publish a Will that was withdrawn
//! [MQTT-3.14.4-3].

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::Refusal;
use verge_model::{Claim, ClientKey, NodeKey, Now};

use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};
use crate::shard::session::connect::PendingConnect;

/// How many wait for one connection. With one more the first goes on, whatever is unread.
pub(in crate::shard) const TAKERS_MAX: usize = 8;

/// The clients of which a connection is heard out: no more than the driver has yet to answer [`Output::HearOut`] for.
pub(in crate::shard) type Takeovers = FxHashMap<ClientKey, Takeover>;

/// A connection that is heard out, and who waits for that, the first first.
#[derive(Debug)]
pub(in crate::shard) struct Takeover {
    conn: ConnId,
    takers: VecDeque<Taker>,
}

impl Takeover {
    /// Whether a clean start elsewhere has seen this segment, which ends after the final read.
    pub(in crate::shard) fn replaces(&self, segment: Claim) -> bool {
        self.takers.iter().any(|it| matches!(it, Taker::Replaced { log, .. } if *log == segment))
    }
}

/// What would end a client's connection.
#[derive(Debug)]
pub(in crate::shard) enum Taker {
    /// A CONNECT at this node.
    Connect(PendingConnect),
    /// Another node claims the session, and asks for its log `fragment`.
    Claim { from: NodeKey, fragment: Claim, claim: Claim },
    /// The session whose log is `log` was replaced at another node, under the claim `by`.
    Replaced { log: Claim, by: Claim },
    /// The session with this number, which nobody keeps, was followed by one at another node.
    Followed(SessionNo),
}

impl Shard {
    /// Finds, makes or seeks the session of a CONNECT.
    pub(in crate::shard) fn place(&mut self, pending: PendingConnect, now: Now) {
        if self.shared.leaves.may_be_leaf() {
            crate::shard::access::leases::hold(self, &pending);
        }
        let client = pending.client.clone();
        self.take_when_heard(&client, Taker::Connect(pending), now);
    }

    /// Lets a taker go on: at once, or when the client's connection is heard out. None passes an earlier one.
    pub(in crate::shard) fn take_when_heard(&mut self, client: &ClientKey, taker: Taker, now: Now) {
        self.take_unless_unheard(client, taker, None, now);
    }

    /// Answers [`Output::HearOut`]: those who wait for this client's connection go on.
    pub fn handle_heard(&mut self, client: &ClientKey, now: Now) {
        let Some(Takeover { conn, takers }) = self.takeovers.remove(client) else { return };
        for taker in takers {
            self.take_unless_unheard(client, taker, Some(conn), now);
        }
    }

    /// Whether a client is connected, and its session has this claim.
    pub(in crate::shard) fn is_served_under(&self, client: &ClientKey, claim: Claim) -> bool {
        self.served(client).is_some_and(|(_, ours)| ours == claim)
    }

    fn served(&self, client: &ClientKey) -> Option<(ConnId, Claim)> {
        let session = self.sessions.get(&self.open_of(client)?)?;
        let conn = session.conn.filter(|id| self.session_of(*id).is_some())?;
        Some((conn, session.claim))
    }

    fn take_unless_unheard(
        &mut self,
        client: &ClientKey,
        taker: Taker,
        heard: Option<ConnId>,
        now: Now,
    ) {
        if let Some(Takeover { takers, .. }) = self.takeovers.get_mut(client) {
            takers.push_back(taker);
            if takers.len() > TAKERS_MAX
                && let Some(first) = takers.pop_front()
            {
                self.take_now(client, first, now);
            }
        } else if let Some((conn, _)) = self.served(client).filter(|it| Some(it.0) != heard) {
            self.takeovers.insert(client.clone(), Takeover { conn, takers: [taker].into() });
            self.turn.outputs.push_back(Output::HearOut { conn, client: client.clone() });
        } else {
            self.take_now(client, taker, now);
        }
    }

    fn take_now(&mut self, client: &ClientKey, taker: Taker, now: Now) {
        match taker {
            Taker::Connect(pending) => {
                if self.conns.contains_key(&pending.conn)
                    && let Some(pending) = self.let_rival_be(pending, now)
                {
                    self.place_now(pending, now);
                }
            }
            Taker::Claim { from, fragment, claim } => {
                self.handle_takeover(from, client, fragment, claim, now);
            }
            Taker::Replaced { log, by } => {
                self.end_refused(client, (log, by), Refusal::Unknown, now);
            }
            Taker::Followed(no) => self.taken_over(client, no, now),
        }
    }
}
