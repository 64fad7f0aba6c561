//! Sends a target's requests for log segments within the
//! [`PullWindow`](crate::shard::handover::pull_window::PullWindow), and the next ones when answers
//! arrive.

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::Body;
use verge_model::{Claim, ClientKey, NodeKey, Now};

use crate::shard::Shard;
use crate::shard::handover::pull_window::{Answer, Kind};

impl Shard {
    /// No link leads to a node any more. What is wanted of it is asked for again when one does.
    pub(in crate::shard) fn peer_down(&mut self, peer: NodeKey, now: Now) {
        if self.peers.remove(&peer) {
            self.partition.lose(peer);
        }
        self.pull_window.reset(peer);
        self.trails_lose(peer, now);
    }

    /// Whether this may be said to the node of a segment now. If not, it is when others were answered.
    pub(super) fn may_ask(&mut self, no: SessionNo, log: Claim, body: &Body, now: Now) -> bool {
        let Some(session) = self.sessions.get(&no) else { return false };
        let moves = &session.moving;
        let is_caught_up = || moves.segments.get(&log).is_some_and(|it| it.import.is_caught_up());
        let is_awaited = moves.claiming().is_some() || moves.hold_until.is_some();
        let kind = if matches!(body, Body::Pull { .. }) {
            if is_caught_up() { Kind::Rest } else { Kind::Part }
        } else if matches!(body, Body::Takeover) && !is_awaited {
            Kind::Header
        } else {
            return true;
        };
        let pull = (session.client.clone(), log);
        self.pull_window.begin(kind, pull, session.conn.is_some(), now.mono)
    }

    /// If a segment's question waits for its turn, that comes with the answers to others: it needs no timer soon.
    pub(super) fn wait_for_turn(&mut self, no: SessionNo, log: Claim, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if self.pull_window.is_waiting(&(session.client.clone(), log))
            && let Some(segment) = session.moving.segment_mut(log)
        {
            segment.import.put_off(now.mono);
        }
    }

    /// An answer came: others are asked for.
    pub(in crate::shard) fn answered(
        &mut self,
        answer: Answer,
        client: ClientKey,
        log: Claim,
        now: Now,
    ) {
        self.pull_window.end(answer, &(client, log));
        while let Some((kind, (client, log))) = self.pull_window.next(log.node) {
            // It may have gone elsewhere meanwhile, or have asked by itself.
            let Some(no) = self.open_of(&client) else { continue };
            let Some(session) = self.sessions.get_mut(&no) else { continue };
            let Some(segment) = session.moving.segment_mut(log) else { continue };
            if segment.import.is_asking() == (kind == Kind::Header) {
                let actions = segment.import.handle_peer_up(now.mono);
                self.act(no, log, actions, now);
                self.arm(no);
            }
        }
    }
}
