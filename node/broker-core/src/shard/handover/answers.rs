//! Combines the answers of the source and of the registry, which the target asks at the same time.

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RegistryEntry;
use verge_model::{Claim, ClientKey, Now};

use super::machine::{MoveEvent, Registry};
use super::roaming_token::Unproven;
use crate::ledger::Settled;
use crate::shard::Shard;
use crate::shard::registry::update::Replica;

impl Shard {
    /// A session that no home knows is asked for where it once went from here. It has most likely ended since, so
    /// that it is present only if that node says so.
    pub(in crate::shard) fn doubt_pointer(&mut self, client: &ClientKey) {
        let session = self.open_of(client).and_then(|no| self.sessions.get_mut(&no));
        if let Some(moves) =
            session.and_then(|it| it.moving.kept()).filter(|it| it.claiming().is_some())
        {
            moves.unproven = Some(Unproven::default());
        }
    }

    /// The owner of a session that is claimed said whether it has it. If the session's registry replicas are still
    /// to be heard, they may know a later one.
    pub(super) fn source_answered(&mut self, no: SessionNo, held: bool, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let moves = session.moving.change();
        moves.state.apply(MoveEvent::SourceAnswered { held });
        if moves.state.registry() != Registry::Answered {
            return;
        }
        if !held && session.pending.is_none() {
            return self.end_session(no, Settled::Discarded, now);
        }
        if !held && session.moving.unheard().next().is_some() {
            // Another owner has not answered, and may have the session.
            session.moving.change().state.apply(MoveEvent::ServedWithoutRegistry);
        }
        self.admit_pending(no, held, now);
    }

    /// The registry replicas of a session that this node claims already said what they know of it, or will not.
    pub(in crate::shard) fn registry_answered(
        &mut self,
        no: SessionNo,
        entry: Option<Box<RegistryEntry>>,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(moves) =
            session.moving.kept().filter(|moves| moves.state.registry() != Registry::Answered)
        else {
            return;
        };
        let heard = moves.state.registry();
        moves.state.apply(MoveEvent::RegistryAnswered);
        let (client, claim, claiming) = (session.client.clone(), session.claim, moves.claiming());
        let owner = entry.as_ref().map(|entry| entry.owner_claim());
        let has_ended = owner >= claiming && entry.as_ref().is_some_and(|entry| entry.is_ended());
        moves
            .state
            .apply(MoveEvent::RegistrySays { has_ended: has_ended || moves.state.has_ended() });
        let mut is_unknown_here = owner > Some(claim);
        if let (Some(theirs), Some(ours)) = (entry, &mut session.entry)
            && let Err(error) = ours.merge((*theirs).clone())
        {
            tracing::warn!(%error, "a session's registry entry was not merged");
            if owner == Some(claim) {
                (*ours, is_unknown_here) = (Replica::new(*theirs), true);
            }
        }
        if let Some(by) = owner.filter(|by| by.node == self.config.node && is_unknown_here) {
            // An earlier incarnation of this node made that claim, and its disk does not know.
            session.moving.change().unproven = None;
            self.claim_beyond(no, by, now);
            if let Some(moves) = self.sessions.get_mut(&no).and_then(|it| it.moving.kept()) {
                moves.state.apply(MoveEvent::RegistrySays { has_ended });
            }
            return;
        }
        let later = owner.filter(|by| *by != claim && Some(*by) > claiming);
        if let Some(by) = later.filter(|by| by.node != self.config.node) {
            // Its client was there since.
            let is_untold = session.moving.change().unproven.take().is_some();
            self.claim_again(no, by, now);
            if let Some(moves) = self.sessions.get_mut(&no).and_then(|it| it.moving.kept()) {
                moves.state.apply(MoveEvent::RegistrySays { has_ended });
            }
            if is_untold {
                self.put_registry(no);
                // If its client has gone again, that owner is to come for what is here.
                self.give_way(&client, by, false, now);
            }
            return;
        }
        let logs = session.entry.iter().flat_map(|ours| ours.open_fragments());
        let older: Vec<Claim> = logs.filter(|log| *log < claim).collect();
        for log in older {
            self.learn_segment(&client, log, claim, now);
        }
        if let Registry::SourceFirst { held } = heard {
            self.adopt_subscriptions(no, now);
            self.source_answered(no, held, now);
        }
        self.check_token(no, owner, now);
    }
}
