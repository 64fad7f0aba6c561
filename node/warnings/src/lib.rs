//! Warnings, and the sites that MAPEMs, SPATEMs and IVIMs describe: a replicated map of [records](record).
//!
//! The accepting node attaches each new version to its message, and forwards that to the nodes of
//! its area, or for an end to all. [`repair`] brings a node whatever it has missed. Whenever the
//! current version changes, the planner sends it to the subscribers that lack it.
//!
//! | file | responsibility |
//! |---|---|
//! | `record`, `claims` | the CRDT |
//! | `table`, `index`, `quota` | records by place, expiry, change and principal, and their rows |
//! | `settings`, `accept`, `sites` | which publications change a record |
//! | `renewal`, `succession`, `namesakes` | repeated signatures, changed certificates, and one action id in several places |
//! | `repair` | the exchange between two nodes |
//! | `replay`, `holders` | what a session is due, and what it has had |
//! | `restore`, `legacy` | stored rows, and the retained messages of commit `8e8271c` |
//! | `view` | warnings for the admin API |
//! | `v2x` | which topics are decoded and verified |
//! | `host` | what all of these need to know of their node |
//!
//! This crate is internal: its paths can change in any release. `verge-broker-core` re-exports
//! what is public.

pub mod accept;
mod claims;
pub mod holders;
mod host;
mod index;
pub mod legacy;
mod namesakes;
mod quota;
pub mod record;
mod renewal;
pub mod repair;
pub mod replay;
pub mod restore;
mod settings;
pub mod sites;
mod succession;
mod table;
pub mod v2x;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use verge_model::{NodeKey, Now, Reach, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;

use self::accept::{Draft, YEAR};
use self::holders::Holders;
pub use self::host::{Host, Retained};
use self::namesakes::Candidate;
use self::quota::Limits;
use self::record::{Authority, Id, Rank, Record, Subject, Version};
pub use self::settings::Settings;
use self::table::Table;
pub use self::view::{SiteView, WarningView};

/// Most records that expire in one turn of the hub.
const EXPIRED_AT_ONCE: usize = 2_048;

/// The records of a node, shared by its threads.
#[derive(Debug, Default)]
pub struct Warnings {
    pub settings: Settings,
    table: RwLock<Table>,
    pub holders: Mutex<Holders>,
    counts: [AtomicU64; Event::NAMES.len()],
    /// By how much this node's clock is ahead of the mesh's, and so of the times that stations state.
    clock_lead: Mutex<Duration>,
}

/// What is counted.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    Stored,
    Cancelled,
    Expired,
    Replayed,
    Outdated,
    OverQuota,
    NotOwner,
    OtherTopic,
    Repaired,
    NoRoom,
    Unsigned,
}

impl Event {
    const NAMES: [&str; 11] = [
        "stored",
        "cancelled",
        "expired",
        "replayed",
        "outdated",
        "over_quota",
        "not_owner",
        "other_topic",
        "repaired",
        "no_room",
        "unsigned",
    ];
}

/// How a message relates to the record of its warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It is the current version, or a repetition of it.
    Current,
    /// A later version is known.
    Outdated,
    /// Its publisher may not change the warning.
    Foreign,
    /// It is later than an owned warning, and does not say whose it is. If it counts, its record follows.
    Unproven,
    /// It is later than a warning that anybody may change.
    Ahead(Rank),
}

impl Standing {
    fn of(rank: Rank, valid_until: Option<UnixMillis>, record: &Record, now: UnixMillis) -> Self {
        let order = match record.key.subject == Subject::Warning {
            true => rank.unsigned().cmp(&record.current.rank.unsigned()),
            false => rank.cmp(&record.current.rank),
        };
        match order {
            // A recording that is played again can mislead nobody.
            _ if valid_until.max(Some(record.until)) <= Some(now) => Self::Current,
            std::cmp::Ordering::Less => Self::Outdated,
            std::cmp::Ordering::Equal => Self::Current,
            std::cmp::Ordering::Greater => Self::Foreign,
        }
    }
}

/// A record before and after a message, or a record of another node.
#[derive(Debug)]
pub struct Change {
    pub id: Id,
    pub before: Option<Arc<Record>>,
    pub after: Arc<Record>,
    pub standing: Standing,
    /// What other nodes need, if this node has accepted the message.
    pub delta: Option<Record>,
}

impl Change {
    /// That of a message which leaves its record as it is.
    fn none(id: Id, record: Arc<Record>, standing: Standing) -> Self {
        Self { id, before: Some(Arc::clone(&record)), after: record, standing, delta: None }
    }

    /// Whether subscribers have another version to learn.
    pub fn is_news(&self) -> bool {
        self.before.as_ref().is_none_or(|it| it.current.tag() != self.after.current.tag())
    }

    /// Whether a known end turns out to concern more sessions, or for longer.
    pub fn reaches_further(&self) -> bool {
        let after = &self.after;
        let is_less = |it: &Arc<Record>| after.raised < it.raised || it.until < after.until;
        after.is_cut_short() && self.before.as_ref().is_some_and(is_less)
    }
}

impl Warnings {
    pub fn new(settings: Settings) -> Self {
        Self { settings, ..Self::default() }
    }

    pub fn set_clock_lead(&self, lead: Duration) {
        *self.clock_lead.lock() = lead;
    }

    /// A time that a station states, by this node's clock.
    fn local_time(&self, stated: u64) -> UnixMillis {
        UnixMillis(stated) + *self.clock_lead.lock()
    }

    /// The counts by their names in metrics.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Event::NAMES.into_iter().zip(self.counts.iter().map(|it| it.load(Ordering::Relaxed)))
    }

    /// What counts against `warnings.stored_max`.
    #[must_use]
    pub fn units(&self) -> usize {
        self.table.read().usage.total
    }

    /// Whether that limit is reached.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.units() >= self.settings.stored_max
    }

    pub(crate) fn count_of(&self, event: Event) -> u64 {
        self.counts[event as usize].load(Ordering::Relaxed)
    }

    pub fn note(&self, event: Event) {
        self.counts[event as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Other nodes have acknowledged their records, so those get more room.
    fn replicated_max(&self) -> usize {
        self.settings.stored_max.saturating_mul(2)
    }

    fn limits(&self, total: usize) -> Limits {
        Limits { each: usize::MAX, total, stored_max: self.settings.stored_max }
    }

    /// Merges the record of another node. `None` if there is no room.
    pub fn learn(&self, mut record: Record, now: UnixMillis, batch: &mut Batch) -> Option<Change> {
        let Version { rank, valid_until, authority, accepted, account, .. } = record.current;
        let mut table = self.table.write();
        if let Some(placement) = Candidate::of(&record).place(&table, &record.key, now) {
            record.key = placement.key;
        }
        let id = record.key.id();
        let (before, rows) = (table.record(id), batch.len());
        let limits = self.limits(self.replicated_max());
        if before.is_none() && !table.usage.has_room(record.key.subject, &record.current, 1, limits)
        {
            tracing::warn!(
                "twice warnings.stored_max is reached; a warning of another node is not stored"
            );
            self.note(Event::NoRoom);
            return None;
        }
        let after = table.merge(id, record, batch);
        if batch.len() == rows {
            // It may come again because its batch has failed.
            table.write(id, batch);
        }
        let standing = match after.admits((authority, account), accepted).is_none() {
            true => Standing::Foreign,
            false => Standing::of(rank, Some(valid_until), &after, now),
        };
        Some(Change { id, before, after, standing, delta: None })
    }

    /// Compares a DENM, or a signed site, that another node has forwarded without a record.
    pub fn compare(
        &self,
        (draft, message): (&Draft, &Message),
        host: &dyn Host,
        now: UnixMillis,
    ) -> Option<Change> {
        let record = self.table.read().record(draft.id)?;
        if draft.key.subject != Subject::Warning {
            return draft.is_replay.then(|| Change::none(draft.id, record, Standing::Outdated));
        }
        let is_owned =
            record.excludes(Authority::Anyone, now) && record.concerns(host.node(), host);
        let is_known = |it: &Version| {
            it.message.publisher == message.publisher
                || verge_v2x::unframed(&it.message.payload) == verge_v2x::unframed(&message.payload)
        };
        let is_of_owner = || {
            record.versions().any(|it| record.counts(it) && it.rank >= draft.rank && is_known(it))
        };
        let is_latest = || record.versions().all(|it| it.rank < draft.rank);
        let standing = match Standing::of(draft.rank, draft.valid_until, &record, now) {
            _ if is_owned && is_latest() => Standing::Unproven,
            _ if is_owned && !is_of_owner() => Standing::Foreign,
            Standing::Foreign => Standing::Ahead(draft.rank),
            other @ (Standing::Current
            | Standing::Outdated
            | Standing::Unproven
            | Standing::Ahead(_)) => other,
        };
        Some(Change::none(draft.id, record, standing))
    }

    /// Retires what has expired. A step of the clock expires nothing, and a site lasts while it is retained.
    pub fn expire(&self, host: &dyn Host, now: Now, batch: &mut Batch) {
        let renewed = |record: &Record| {
            if now.wall < host.adjust(record.until) {
                return Some(record.clone().retimed(|it| host.adjust(it)));
            }
            let message = &record.current.message;
            (message.expires_at.is_none()
                && record.key.subject != Subject::Sign
                && record.is_retained(host) == Some(true))
            .then(|| record.clone().retimed(|_| now.wall + record.key.subject.lifetime()))
        };
        self.table.write().expire(now.wall, EXPIRED_AT_ONCE, renewed, batch);
    }
}

impl Record {
    /// Whether a node's vehicles can have been in its area.
    pub fn concerns(&self, node: NodeKey, host: &dyn Host) -> bool {
        self.covered.is_some_and(|area| host.serves(node, area))
    }

    /// Whether the scope of its topic includes another node.
    pub fn may_reach(&self, node: NodeKey, host: &dyn Host) -> bool {
        match self.current.reach {
            Reach::Mesh => true,
            Reach::Region => host.in_region(node),
            Reach::Node => false,
            Reach::Radius(metres) => {
                (self.current.area.zip(host.position_of(node))).is_some_and(|(area, at)| {
                    verge_model::Circle::around(area.centre(), metres).holds(at)
                })
            }
        }
    }

    /// With the times of a peer by this node's clock.
    pub fn translated(self, peer: NodeKey, host: &dyn Host, now: Now) -> Self {
        self.retimed(|time| {
            let here = host.translate(time, peer, now);
            // A peer that has started in 1970 has stored times from when its clock was right.
            here.filter(|it| *it < now.wall + 2 * YEAR).unwrap_or(time)
        })
    }

    /// For a site that was published with RETAIN: true while it is the topic's retained message, and
    /// false once that is removed.
    fn is_retained(&self, host: &dyn Host) -> Option<bool> {
        let message = Some(&self.current.message).filter(|it| it.retain)?;
        let kept = host.retained(&message.topic).filter(|it| it.stamp >= message.stamp)?;
        kept.message.map_or(Some(false), |it| (it.payload == message.payload).then_some(true))
    }
}
