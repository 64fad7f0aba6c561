//! A shared-subscription group that rotates among its local members, as cached in a plan: the
//! chosen member changes with every message, but the member list does not.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use verge_model::hash::split_mix;

use super::matches::Match;
use crate::pressure::Pressure;

/// The connected members of a group of this node, and its count of turns.
#[derive(Debug, Clone)]
pub struct GroupTurns {
    /// They are shared by all plans until one comes, goes or changes.
    pub(super) members: Arc<[Match]>,
    /// The group's own.
    pub(super) turn: Arc<AtomicU32>,
    /// There if chance decides: what makes it unpredictable.
    pub(super) seed: Option<u64>,
}

impl GroupTurns {
    /// Who gets the next message: whose turn it is, or the next one after that who keeps up.
    pub(super) fn next(&self, pressure: &Pressure) -> Option<&Match> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let first = self.number_of(turn);
        let count = self.members.len();
        let chosen = self.members.get(first.checked_rem(count)?)?;
        if pressure.has_room(chosen.session) {
            return Some(chosen);
        }
        let others = (1..count).map(|step| &self.members[(first + step) % count]);
        others.into_iter().find(|other| pressure.has_room(other.session)).or(Some(chosen))
    }

    /// Who may get a message.
    pub(crate) fn members(&self) -> &[Match] {
        &self.members
    }

    /// Who gets each of the next so many messages, if all keep up.
    pub(crate) fn take(&self, count: usize) -> impl Iterator<Item = &Match> {
        let first = self.turn.fetch_add(count as u32, Ordering::Relaxed);
        let numbers = (0..count as u32).map(move |step| self.number_of(first.wrapping_add(step)));
        numbers.filter_map(|number| self.members.get(number.checked_rem(self.members.len())?))
    }

    fn number_of(&self, turn: u32) -> usize {
        self.seed.map_or(turn, |seed| chance(seed, turn)) as usize
    }
}

/// The number of a turn that chance decides.
pub(super) fn chance(seed: u64, turn: u32) -> u32 {
    (split_mix(seed ^ u64::from(turn)) >> 32) as u32
}

impl PartialEq for GroupTurns {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.turn, &other.turn) && Arc::ptr_eq(&self.members, &other.members)
    }
}

impl Eq for GroupTurns {}
