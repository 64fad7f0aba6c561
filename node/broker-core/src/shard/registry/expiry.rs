//! Asks the registry before a session of a mesh expires.
//!
//! While this node was slow or cut off, the client may have been connected at another one, which
//! still needs the queue and the list of completed messages. The session waits for an answer, or for
//! that node, for at most `handover.doubt_max`. It also waits while the node [doubts its clock](crate::own_clock).

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_model::{ClientKey, Millis, Now};

use crate::ledger::Settled;
use crate::own_clock::LEAD_MIN;
use crate::shard::Shard;
use crate::shard::api::Answered;
use crate::shard::registry::lookup::Lookup;
use crate::shard::session::{Ownership, Session};

/// How soon the registry is asked again: after the longest wait for an answer.
const ASK_AGAIN: Duration = Duration::from_secs(6);

impl Session {
    /// For how long it has been past its Session Expiry Interval, as far as this node knows.
    fn overdue(&self, now: Now) -> Option<Duration> {
        let since = match &self.ownership {
            Ownership::Sealed(sealed) => Some(sealed.at),
            Ownership::Open => self.disconnected_at.at(),
        };
        let interval = self.expiry_secs.filter(|secs| *secs > 0)?;
        Some(now.wall.since(since?).saturating_sub(Duration::from_secs(interval.into())))
    }
}

impl Shard {
    /// A session's interval is over. Returns whether it stays for now.
    pub(in crate::shard) fn puts_off_expiry(&mut self, no: SessionNo, now: Now) -> bool {
        let session = self.sessions.get_mut(&no).filter(|it| it.entry.is_some());
        let Some(session) = session else { return false };
        if self.wall_clock.is_doubted && session.overdue(now) >= Some(LEAD_MIN) {
            session.expires_due = (now.mono + ASK_AGAIN).into();
            return true;
        }
        let left = session.overdue(now).map(|it| self.shared.doubt.limit.saturating_sub(it));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return false };
        let is_claimed = session.is_sealed() || session.moving.superseded().is_some();
        session.expires_due =
            (now.mono + if is_claimed { left } else { left.min(ASK_AGAIN) }).into();
        let (client, due) = (session.client.clone(), session.expires_due);
        if !is_claimed && !self.has_clean_lookups_max() {
            let ticket = self.number();
            self.ask_registry(ticket, Lookup::Expiry(client, due.at()), now);
        }
        true
    }

    /// The registry has answered about a session that was to be asked about again at `due`.
    pub(super) fn expiry_answered(
        &mut self,
        (client, due): (&ClientKey, Option<Millis>),
        entry: Option<&RegistryEntry>,
        answered: Answered,
        now: Now,
    ) {
        let session = self.found(client, now).and_then(|no| self.sessions.get(&no));
        // A client that has come since has changed that time.
        let is_waiting = |it: &&Session| it.expires_due.at() == due && it.pending.is_none();
        let Some(session) = session.filter(is_waiting) else { return };
        let (no, ours) = (session.no, session.claim);
        let later =
            entry.filter(|it| !it.is_ended()).map(|it| (it.owner_claim(), it.owner.val.clean));
        match later.filter(|(owner, _)| owner.node != self.config.node && *owner > ours) {
            Some((owner, clean)) => self.give_way(client, owner, clean, now),
            None if answered == Answered::All
                || answered != Answered::Nobody && !self.peers.is_empty() =>
            {
                self.end_with_logs(no, Settled::Expired, now);
            }
            None => {}
        }
    }
}
