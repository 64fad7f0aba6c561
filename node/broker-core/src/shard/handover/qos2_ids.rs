//! Transfers the packet ids of a client's unreleased QoS 2 publications between owners.
//!
//! The target needs the ids from the node that served the client last. With one missing it accepts
//! a message twice, and with one too many it drops the next message under that id [MQTT-4.3.3-10].
//! That node need not be the last owner, which the client may have left before CONNACK. Such an
//! owner reports this, and the ids of the owner before it apply.

use verge_mesh_proto::handover::SealedHeader;
use verge_model::{Claim, Mutation, Now};
use verge_mqtt_proto::PacketId;
use verge_storage::Batch;

use crate::shard::Shard;
use crate::shard::api::SessionNo;
use crate::shard::session::Session;
use crate::shard::turn::Effect;

/// What the header of an older log says of them.
#[derive(Debug)]
pub(crate) struct Received {
    /// As in [`SealedHeader::received`].
    ids: Vec<u16>,
    /// The latest of the logs that its owner was pulling.
    before: Option<Claim>,
}

impl Received {
    fn of(header: &SealedHeader) -> Self {
        Self { ids: header.received.clone(), before: header.open_fragments.iter().max().copied() }
    }

    /// Whether they are all that the client may repeat, whatever is known of earlier owners.
    fn is_all(&self) -> bool {
        self.ids.iter().filter(|id| **id == 0).count() > 1
    }

    fn add_to(&self, session: &mut Session, batch: &mut Batch) {
        let mut ids = self.ids.iter().copied();
        for id in ids.by_ref().map_while(PacketId::new) {
            session.inbound.handle_publish(id);
            batch.put_received(session.no.0, id.get());
        }
        let on_streams: Vec<PacketId> = ids.filter_map(PacketId::new).collect();
        for id in &on_streams {
            batch.put_received_on_stream(session.no.0, id.get());
        }
        session.restore_received(on_streams);
    }

    /// The log for whose header its owner was still waiting.
    fn awaited(&self) -> Option<Claim> {
        self.before.filter(|_| !self.is_all() && self.ids.last() == Some(&0))
    }
}

/// [`SealedHeader::received`] of a session.
pub(in crate::shard) fn received_of(session: &Session) -> Vec<u16> {
    let mut received: Vec<u16> = session.inbound.iter().map(|id| id.get()).collect();
    received.push(0);
    received.extend(session.received_on_streams().iter().map(|id| id.get()));
    if session.moving.fragments.values().all(|older| older.headed) {
        received.push(0);
    }
    received
}

impl Shard {
    /// The next owner says PUBREC for each id of a log that was just sealed. Under `strict` it is not told
    /// them before this node would have said so itself.
    pub(super) fn await_vouching(&mut self, no: SessionNo) {
        let waits = self.shared.copies.is_strict() && self.turn.is_any_order_held();
        let Some(session) = self.sessions.get_mut(&no).filter(|_| waits) else { return };
        if received_of(session).iter().any(|id| *id != 0)
            && let Some(sealed) = session.sealed_mut()
        {
            sealed.unvouched = true;
            self.turn.put_session(session);
            self.turn.when_durable(Effect::Vouch(no));
        }
    }

    /// Now it would.
    pub(in crate::shard) fn vouch(&mut self, no: SessionNo, now: Now) {
        let Some(sealed) = self.sessions.get_mut(&no).and_then(|it| it.sealed_mut()) else {
            return;
        };
        sealed.unvouched = false;
        let to = sealed.to;
        self.give_again(no, to.node, to, now);
    }

    /// A second copy has none of these ids. If the owner that it stood in for was only slow, they are still in time.
    pub(super) fn take_received_after_copy(
        &mut self,
        no: SessionNo,
        log: Claim,
        header: &SealedHeader,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let search = session.moving.fragment_mut(log).and_then(|state| state.search.as_ref());
        if search.and_then(|search| search.ids_until).is_some_and(|until| now.mono < until) {
            let received = Received::of(header);
            if received.awaited().is_none() {
                received.add_to(session, &mut self.turn.batch);
            }
        }
    }

    /// The header of `log` came while the session's client is not served. If the one that decides is here now,
    /// its ids are taken, and the client waits only for this batch.
    pub(super) fn take_received(&mut self, no: SessionNo, log: Claim, header: &SealedHeader) {
        let Self { sessions, sealed, turn, config, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return };
        if let Some(state) = session.moving.fragment_mut(log) {
            state.received = Some(Box::new(Received::of(header)));
        }
        while let Some(decides) = session.moving.claiming
            && let Some(state) = session.moving.fragment_mut(decides).filter(|it| !it.headed)
            && let Some(received) = state.received.take()
        {
            state.headed = true;
            // What this node received before its client went elsewhere is over there, unless it was not served.
            let went_on = received.before.is_some_and(|log| log.node != config.node);
            if received.is_all() || went_on && !session.moving.passed_on {
                session.forget_all_received();
                turn.batch.delete_received_of(no.0);
            }
            received.add_to(session, &mut turn.batch);
            // A session that never left this node has its ids here.
            let is_a_log =
                |log: &Claim| went_on || sealed.contains(&(session.client.clone(), *log));
            let earlier = received.awaited().filter(|log| *log < decides && is_a_log(log));
            let moves = session.moving.change();
            match earlier.and_then(|log| moves.fragments.get_mut(&log)) {
                Some(state) if !Mutation::UnservedOwnerDecides.is_on() => {
                    (state.headed, moves.claiming, moves.passed_on) = (false, earlier, true);
                }
                Some(_) | None => moves.claiming = Some(log),
            }
        }
    }
}
