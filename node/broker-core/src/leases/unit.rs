//! What a server keeps for one leaf.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use verge_access::readable::{Basis, Opening};
use verge_model::{ClientKey, Millis, UnixMillis};

use super::doubts::Doubt;
use super::frame::Cause;
use super::holders::{Identities, Identity};
use super::index::{Ends, Entry, Index, Validity};
use super::rights::{BackOffice, Reach, Rights};

/// How many minutes of its rate a leaf can save.
const CLAIMS_SAVED_MINUTES: u64 = 10;

const MINUTE_MILLIS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Unit {
    pub(super) leases: BTreeMap<ClientKey, Lease>,
    /// How many of them are released.
    pub(super) released: usize,
    pub(super) phase: Phase,
    /// Its logs when it last named its clients. `None` if it has not, since this server started.
    pub(super) presented_at: Option<Ends>,
    pub(super) clock: LinkedTime,
    pub(super) credit: Credit,
    pub(super) index: Index,
    /// What the index was made of, and when.
    pub(super) rights: Option<Arc<Rights>>,
    pub(super) granted: Vec<String>,
    pub(super) indexed_at: Millis,
    /// Whether the index has entries that no lease gives any more.
    pub(super) is_index_outdated: bool,
    pub(super) review_at: Option<Millis>,
    /// Its routes that take messages from others or refuse publishers.
    pub(super) routes: BTreeMap<Arc<str>, Route>,
    /// Whether a client of it is permitted topics that it is not sent.
    pub(super) has_partial: bool,
    /// Whether a log waits for a change.
    pub(super) is_waiting: bool,
    /// Whether it may lack retained values that match its routes.
    pub(super) has_missed: bool,
    /// Up to where other members have been given the messages of groups that it may not join.
    pub(super) reassigned: Ends,
    /// What it was told of this server's permissions on its link.
    pub(super) told_digest: Option<u64>,
    /// Its connections that keep a client out of another leaf.
    pub(super) doubts: BTreeMap<Identity, Doubt>,
}

/// How far the leaf has named its clients on its link.
#[derive(Debug)]
pub(super) enum Phase {
    /// It has not, since this time. `None` is before this server started.
    Absent(Option<Millis>),
    Presenting {
        absent_since: Option<Millis>,
        named: BTreeSet<ClientKey>,
    },
    Present,
}

impl Default for Phase {
    fn default() -> Self {
        Self::Absent(None)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    /// Whether the router has it.
    pub(super) is_admitted: bool,
    /// Since when no lease covers it, by the leaf's clock.
    pub(super) uncovered_since: Option<Millis>,
}

#[derive(Debug, Clone)]
pub(super) struct Lease {
    pub(super) mountpoint: Box<str>,
    pub(super) has_own_rights: bool,
    pub(super) standing: Standing,
    pub(super) connected_since: Option<Millis>,
    /// The leaf's logs when it asked.
    pub(super) from: Ends,
    /// Those under which it is among the holders.
    pub(super) identities: Identities,
    /// By the leaf's clock.
    pub(super) released_at: Option<Millis>,
    pub(super) recalled_at: Option<Millis>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Leased,
    /// Its client is of the back office.
    Kept,
    /// It is judged again until it is granted or released. Messages wait for it while `is_awaited`.
    Refused {
        cause: Cause,
        at: Millis,
        is_awaited: bool,
    },
    /// Its client has been far away since before this time.
    Ended(UnixMillis),
}

impl Lease {
    /// What it adds to the index.
    pub(super) fn entries(&self, mut reach: Reach) -> Vec<Entry> {
        let validity = match self.standing {
            Standing::Leased | Standing::Kept => Validity::Open,
            Standing::Refused { is_awaited: true, .. } => Validity::Awaited,
            Standing::Refused { .. } => Validity::Until(UnixMillis(0)),
            Standing::Ended(at) => Validity::Until(at),
        };
        if self.standing == Standing::Kept {
            reach.drop(Basis::Named);
            if reach.back_office != Some(BackOffice::ByRule) {
                reach.drop(Basis::Personal);
            }
        }
        for entry in reach.entries.iter_mut().filter(|it| it.opening.basis != Basis::Common) {
            entry.validity = validity;
            if entry.opening.basis == Basis::Personal {
                entry.from = self.from;
            }
        }
        reach.entries
    }
}

impl Unit {
    pub(super) fn is_present(&self) -> bool {
        matches!(self.phase, Phase::Present)
    }

    pub(super) fn is_indexed_by(&self, rights: &Arc<Rights>) -> bool {
        self.rights.as_ref().is_some_and(|own| Arc::ptr_eq(own, rights))
    }

    /// An index with what its grant lets it read.
    pub(super) fn granted_index(&self) -> Index {
        let mut index = Index::default();
        for filter in &self.granted {
            index.add(Entry::lasting(Opening::whole(filter.clone(), Basis::Common), true));
        }
        index
    }
}

/// A clock that runs while a leaf is linked, so that nothing ends of which it could not hear.
#[derive(Debug, Default)]
pub(super) struct LinkedTime {
    before: u64,
    since: Option<Millis>,
}

impl LinkedTime {
    pub(super) fn read(&self, now: Millis) -> Millis {
        Millis(self.before + self.since.map_or(0, |since| now.0.saturating_sub(since.0)))
    }

    pub(super) fn set_running(&mut self, is_running: bool, now: Millis) {
        *self = Self { before: self.read(now).0, since: is_running.then_some(now) };
    }

    pub(super) fn has_passed(&self, since: Millis, span: Duration, now: Millis) -> bool {
        since + span <= self.read(now)
    }
}

/// A token bucket for claims, which begins full.
#[derive(Debug, Default)]
pub(super) struct Credit {
    /// In sixty-thousandths of a claim.
    spent: u64,
    at: Millis,
}

impl Credit {
    pub(super) fn take(&mut self, per_minute: u32, now: Millis) -> bool {
        let earned = now.0.saturating_sub(self.at.0).saturating_mul(per_minute.into());
        (self.spent, self.at) = (self.spent.saturating_sub(earned), now);
        let limit = u64::from(per_minute) * CLAIMS_SAVED_MINUTES * MINUTE_MILLIS;
        let has_room = self.spent + MINUTE_MILLIS <= limit;
        self.spent += if has_room { MINUTE_MILLIS } else { 0 };
        has_room
    }
}
