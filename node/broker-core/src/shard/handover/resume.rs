//! Asks the registry, in the background, whether a client that resumes its session here was served by
//! another node meanwhile. Until the answer, some of its QoS 2 messages are
//! [in doubt](crate::shard::handover::doubt).

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::sessions::{FragmentState, RegistryEntry};
use verge_model::{Claim, ClientKey, Now};

use crate::shard::api::Answered;
use crate::shard::handover::doubt::Resume;
use crate::shard::handover::unreachable::prefers_waiting;
use crate::shard::registry::lookup::Lookup;
use crate::shard::{Shard, Timer};

/// How soon replicas that did not answer are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

impl Shard {
    /// A client resumes a session that is open here.
    pub(in crate::shard) fn verify_resume(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no).filter(|it| it.entry.is_some()) else {
            return;
        };
        let epoch = session.claim.epoch;
        let own_before = self.shared.next_queue_seq();
        let resume = Resume { since: now.mono, epoch, own_before, ticket: None, keeps_order: true };
        // The doubt of an earlier connection goes on.
        session.moving.change().doubt.resume.get_or_insert(resume).own_before = own_before;
        let client = session.client.clone();
        self.ask_about_resume(client, None, now);
    }

    /// Asks again unless `after`, the question that was to be repeated, is outdated.
    pub(in crate::shard) fn ask_about_resume(
        &mut self,
        client: ClientKey,
        after: Option<u64>,
        now: Now,
    ) {
        let (ticket, is_crowded) = (self.number(), self.has_clean_lookups_max());
        let is_due = |resume: &&mut Resume| after.is_none() || resume.ticket == after;
        let Some(resume) = self.resume_of(&client).filter(is_due) else { return };
        let earlier = resume.ticket.replace(ticket);
        resume.keeps_order &= !is_crowded;
        if let Some(earlier) = earlier {
            self.take_lookup(earlier);
        }
        match is_crowded {
            true => self.ask_about_resume_later(client, ticket, now),
            false => self.ask_registry(ticket, Lookup::Verify(client), now),
        }
    }

    fn ask_about_resume_later(&mut self, client: ClientKey, ticket: u64, now: Now) {
        self.lookups.insert(ticket, Lookup::VerifyAgain(client));
        self.timers.set(now.mono + ASK_AGAIN, Timer::Lookup(ticket));
    }

    fn resume_of(&mut self, client: &ClientKey) -> Option<&mut Resume> {
        let no = self.open_of(client)?;
        self.sessions.get_mut(&no)?.moving.kept()?.doubt.resume.as_mut()
    }

    /// The replicas have answered, or will not.
    pub(in crate::shard) fn resume_answered(
        &mut self,
        (client, ticket): (ClientKey, u64),
        entry: Option<&RegistryEntry>,
        answered: Answered,
        now: Now,
    ) {
        let (again, is_cut_off) = (self.number(), self.peers.is_empty());
        let hold = self.config.handover_hold;
        let is_any_silent =
            self.shared.silences.latest().is_some() && !prefers_waiting(&self.config);
        let Some(resume) = self.resume_of(&client).filter(|it| it.ticket == Some(ticket)) else {
            return;
        };
        resume.ticket = Some(again);
        // On a long or lossy path the answer is only late.
        let is_late = answered == Answered::Nobody && !is_cut_off && !is_any_silent;
        resume.keeps_order &= is_late && now.mono < resume.since + hold;
        if is_cut_off {
            // A node that is cut off serves its own publishers.
            resume.own_before = 0;
        }
        let epoch = resume.epoch;
        let Some(no) = self.open_of(&client) else { return };
        if let Some(entry) = entry {
            self.learn_conflicts(no, entry, epoch, now);
        }
        let is_heard = match answered {
            Answered::All => true,
            // Without a link, the only answer is this node's own.
            Answered::Living | Answered::Some => !is_cut_off,
            Answered::Nobody => false,
        };
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(moves) = session.moving.kept() else { return };
        if moves.superseded().is_none() && is_heard {
            moves.doubt.resume = None;
        } else if moves.superseded().is_none() && session.conn.is_some() {
            self.ask_about_resume_later(client, again, now);
        }
        self.review_doubt(no, now);
        if let Some(session) = self.sessions.get_mut(&no) {
            session.moving.tidy();
        }
    }

    /// Takes note of other nodes that have claimed the session since it had `epoch` here.
    fn learn_conflicts(&mut self, no: SessionNo, entry: &RegistryEntry, epoch: u64, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let (client, claim, owner) = (session.client.clone(), session.claim, entry.owner_claim());
        if owner > claim && !entry.is_ended() {
            return self.give_way(&client, owner, entry.owner.val.clean, now);
        }
        let is_over = |log: &Claim| {
            let ours = session.entry.as_ref();
            ours.is_some_and(|ours| ours.fragments.get(log) == Some(&FragmentState::Drained))
        };
        let rivals =
            entry.open_fragments().filter(|log| log.epoch >= epoch && log.node != claim.node);
        for log in rivals.filter(|log| !is_over(log)).collect::<Vec<_>>() {
            self.learn_segment(&client, log, claim, now);
        }
    }
}
