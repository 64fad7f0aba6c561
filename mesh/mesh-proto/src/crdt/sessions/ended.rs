//! Removes the entries of ended sessions from all their registry replicas.
//!
//! An entry's first replica does this once a period, while all replicas are up and nothing is in
//! transit. A fleet's sessions may all expire in one night and each takes a few microseconds, so
//! the work is done in chunks. A replica that misses the removal restores the entry in the next
//! repair, and is told again.

use std::ops::Bound;
use std::time::Duration;

use smallvec::SmallVec;
use verge_model::{ClientKey, Millis, NodeKey};

use super::registry::Registry;
use super::repair::lane;
use crate::effects::Effects;
use crate::limits::HOMES;
use crate::output::LinkKind;
use crate::wire::{Frame, RegistryForget};

/// Entries that are dropped in a portion, and that are looked at: a millisecond's work.
const DROPPED_MAX: usize = 64;
const LOOKED_MAX: usize = 1_024;

/// From one portion to the next: 12,800 entries a second, and half a megabyte for each other home.
const PORTION_EVERY: Duration = Duration::from_millis(5);

/// A pass over the entries of ended sessions.
#[derive(Debug)]
pub(super) struct Pass {
    /// The last that was looked at.
    after: Bound<ClientKey>,
    /// When it goes on.
    pub(super) due: Millis,
}

impl Registry {
    /// Begins a pass, unless the last is under way still.
    pub(super) fn begin_forgetting(&mut self, now: Millis, fx: &mut Effects) {
        self.forgetting.get_or_insert(Pass { after: Bound::Unbounded, due: now });
        self.forget_ended(now, fx);
    }

    /// Does a portion, if it is time.
    pub(super) fn forget_ended(&mut self, now: Millis, fx: &mut Effects) {
        let Some(Pass { after, .. }) = self.forgetting.take_if(|pass| pass.due <= now) else {
            return;
        };
        let mut due = Vec::new();
        for (looked, client) in (1..).zip(self.ended.range((after, Bound::Unbounded))) {
            if self.may_forget(client, fx) {
                due.push(client.clone());
            }
            if due.len() == DROPPED_MAX || looked == LOOKED_MAX {
                let after = Bound::Excluded(client.clone());
                self.forgetting = Some(Pass { after, due: now + PORTION_EVERY });
                break;
            }
        }
        for client in due {
            self.forget(client, fx);
        }
    }

    pub(crate) fn handle_forget(&mut self, forget: &RegistryForget, fx: &mut Effects) {
        let Some(row) = self.table.get(&forget.client) else { return };
        let same = row.digest().to_be_bytes() == forget.digest;
        if same && self.entry(&forget.client).is_some_and(|entry| entry.is_ended()) {
            self.drop_entry(&forget.client, fx);
        }
    }

    fn may_forget(&self, client: &ClientKey, fx: &Effects) -> bool {
        let homes = self.homes_of(client);
        homes.first() == Some(&self.own)
            && homes[1..].iter().all(|home| fx.established(*home, LinkKind::Fast))
            && !self.is_dirty(client)
    }

    fn forget(&mut self, client: ClientKey, fx: &mut Effects) {
        let digest = self.table.get(&client).map(|row| row.digest().to_be_bytes());
        let others: SmallVec<[NodeKey; HOMES]> = self.homes_of(&client)[1..].into();
        self.drop_entry(&client, fx);
        let Some(digest) = digest else { return };
        let forget = Frame::RegistryForget(RegistryForget { client, digest });
        for home in others {
            // By the lane of repairs, which would otherwise pass it and bring the entry back.
            fx.send(home, lane(home, fx), &forget);
        }
    }
}
