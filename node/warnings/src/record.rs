//! The replicated value of one warning, intersection or road sign.
//!
//! A record has one last-writer-wins register for each [`Authority`], ordered by [`Rank`]. Which of
//! them is current follows from their contents and the [`Claims`] alone, so nodes agree in whatever
//! order they merge.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use verge_model::{Circle, Point, Reach, UnixMillis};
use verge_storage::record::MessageRecord;

pub use super::claims::Authority;
use super::claims::Claims;

/// Most authorities of one record.
const VERSIONS_MAX: usize = 8;

/// Most topics that a record remembers, and most bytes of them.
pub(super) const TOPICS_MAX: usize = 64;
const TOPICS_BYTES_MAX: usize = 4 << 10;

/// Validities are whole seconds, so an update that keeps the end of one may move it by this much.
const VALIDITY_STEP: Duration = Duration::from_secs(1);

/// The hash of a [`Key`].
pub type Id = u64;

/// Tells apart the versions of a record that differ for a vehicle.
pub type Tag = u32;

/// What a record is about, in the order in which a vehicle is sent them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A DENM.
    Warning,
    /// An IVIM.
    Sign,
    /// A MAPEM.
    Map,
    /// A SPATEM. It changes too often to be written or repaired.
    Signal,
}

impl Subject {
    /// Whether a later message can end it.
    pub(crate) fn has_ends(self) -> bool {
        matches!(self, Self::Warning | Self::Sign)
    }
}

/// Within which an action id is unique.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// The realm that the publisher's authentication names. A mountpoint is part of `prefix`.
    pub realm: Option<Box<str>>,
    /// The first levels of the topic.
    pub prefix: Box<str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    pub(crate) namespace: Namespace,
    pub subject: Subject,
    /// An action id, or the id of a site. Above the 48 bits of an action id is the number of a
    /// [namesake](crate::namesakes).
    pub number: u64,
}

impl Key {
    pub(crate) fn of_action(namespace: Namespace, station: u32, sequence: u16) -> Self {
        Self {
            namespace,
            subject: Subject::Warning,
            number: u64::from(station) << 16 | u64::from(sequence),
        }
    }

    pub fn action(&self) -> (u32, u16) {
        ((self.number >> 16) as u32, self.number as u16)
    }

    pub fn id(&self) -> Id {
        hash(self)
    }
}

/// Orders versions. At equal times the end wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// The reference time of a DENM, or the time stamp of an IVIM.
    pub time: u64,
    pub(crate) is_end: bool,
    /// When it was signed. For an unsigned site: when a node accepted it.
    pub(crate) renewed: u64,
}

impl Rank {
    /// What the repetitions of a DENM share.
    pub(crate) fn unsigned(self) -> Self {
        Self { renewed: 0, ..self }
    }

    /// That of a DENM of this rank.
    pub fn tag(self) -> Tag {
        (self.time << 1) as Tag | Tag::from(self.is_end)
    }
}

/// Whose quota a version counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Account {
    pub hash: u64,
    pub is_anonymous: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub(crate) authority: Authority,
    pub rank: Rank,
    /// When it was accepted, or repeated after a claim had excluded it.
    pub accepted: UnixMillis,
    /// The hash of a site's message.
    pub(crate) content: u64,
    /// An end need not have one.
    pub area: Option<Circle>,
    pub reach: Reach,
    /// By this node's clock.
    pub(crate) valid_until: UnixMillis,
    pub(crate) account: Account,
    /// Those of a MAPEM, which give a SPATEM its position.
    pub(crate) intersections: Vec<(u64, Point)>,
    pub message: MessageRecord,
}

impl Version {
    pub fn tag(&self) -> Tag {
        self.rank.tag().wrapping_add(self.content as Tag)
    }

    pub(crate) fn is_signed(&self) -> bool {
        matches!(self.authority, Authority::Signer(_))
    }

    /// Whether a station with this version's authority can have changed to a certificate of `account`.
    pub(crate) fn precedes(&self, authority: Authority, account: Account) -> bool {
        matches!((self.authority, authority), (Authority::Signer(_), Authority::Signer(_)))
            && self.account == account
            && !account.is_anonymous
    }

    /// Of two versions of one rank, the first that was accepted stays.
    fn precedence(&self) -> impl Ord + use<> {
        (self.rank, Reverse((self.message.stamp, self.message.id)))
    }

    fn merge(&mut self, other: Self) {
        let (_, accepted) = (self.rank, self.accepted).max((other.rank, other.accepted));
        if self.precedence() < other.precedence() {
            *self = other;
        }
        self.accepted = accepted;
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub key: Key,
    pub current: Version,
    /// The latest versions of other authorities.
    others: Vec<Version>,
    pub(crate) claims: Claims,
    /// The time and payload that `current` had before [`Self::withdraw_updates`].
    as_published: Option<(u64, Bytes)>,
    /// Where a vehicle may have got any version.
    pub covered: Option<Circle>,
    /// Since when, if any version but an end is known.
    pub raised: Option<UnixMillis>,
    /// Until when it may still hold one, by this node's clock.
    pub until: UnixMillis,
    /// Under which topics, each with the version that was last published there, and its authority.
    topics: Vec<(Arc<str>, Tag, Authority)>,
}

impl Record {
    pub fn new(key: Key, version: Version) -> Self {
        let topics = vec![(Arc::clone(&version.message.topic), version.tag(), version.authority)];
        let (covered, until) = (version.area, version.valid_until);
        let (others, claims, as_published) = <_>::default();
        let stated = (version.rank.time > 0).then_some(UnixMillis(version.rank.time));
        let raised = stated.into_iter().chain([version.accepted]).min();
        let raised = raised.filter(|_| !version.rank.is_end);
        Self { key, current: version, others, claims, as_published, covered, raised, until, topics }
    }

    pub fn versions(&self) -> impl Iterator<Item = &Version> + Clone {
        [&self.current].into_iter().chain(&self.others)
    }

    fn registers(&self) -> Vec<Version> {
        let mut all = Vec::from_iter(self.versions().cloned());
        if let Some(published) = self.as_published.clone() {
            (all[0].rank.time, all[0].message.payload) = published;
        }
        all
    }

    pub fn merged(&self, other: Self) -> Self {
        let mut all = self.registers();
        for version in other.registers() {
            match all.iter_mut().find(|it| it.authority == version.authority) {
                Some(known) => {
                    // Anybody can publish a signed DENM again. It stays that of who did so first.
                    let since = |it: &Self| it.claims.first_of(version.authority);
                    let first = [(since(self), known.account), (since(&other), version.account)]
                        .into_iter()
                        .filter_map(|(since, account)| Some((since?, account)))
                        .min()
                        .filter(|_| self.key.subject == Subject::Warning && version.is_signed());
                    known.merge(version);
                    known.account = first.map_or(known.account, |(_, account)| account);
                }
                None => all.push(version),
            }
        }
        let claims = self.claims.merged(other.claims);
        let excluded = Vec::from_iter(all.iter().filter_map(|it| {
            let owner = acting_as(all.iter(), &claims, (it.authority, it.account), it.accepted);
            owner.is_none().then_some(it.authority)
        }));
        all.sort_by_cached_key(|it| {
            (excluded.contains(&it.authority), Reverse(it.precedence()), it.authority)
        });
        // The version of an owner names the account that may succeed it.
        while all.len() > VERSIONS_MAX {
            let spare = all.iter().rposition(|it| claims.held_by(it.authority).is_none());
            all.remove(spare.filter(|place| *place > 0).unwrap_or(all.len() - 1));
        }
        let mut merged = Self {
            key: other.key,
            current: all.remove(0),
            others: all,
            claims,
            as_published: None,
            covered: cover(self.covered, other.covered),
            raised: self.raised.into_iter().chain(other.raised).min(),
            until: self.until.max(other.until),
            topics: self.topics.clone(),
        };
        merged.withdraw_updates();
        let topics = &mut merged.topics;
        for theirs in other.topics {
            match topics.iter_mut().find(|it| it.0 == theirs.0) {
                Some(known) if theirs.1 == merged.current.tag() => *known = theirs,
                Some(_) => {}
                None => topics.push(theirs),
            }
        }
        while topics.len() > TOPICS_MAX
            || topics.iter().map(|it| it.0.len()).sum::<usize>() > TOPICS_BYTES_MAX
        {
            topics.remove(0);
        }
        merged
    }

    /// Makes a withdrawal the negation of an update that its node had missed. Vehicles that have the
    /// update would ignore an earlier time.
    fn withdraw_updates(&mut self) {
        let Version { authority, rank, message, .. } = &mut self.current;
        if *authority == Authority::Operator
            && rank.is_end
            && let Some(update) = self.others.iter().max_by_key(|it| it.rank)
            && rank.time < update.rank.time
            && let Ok(payload) = verge_v2x::negation(&update.message.payload)
        {
            self.as_published =
                Some((rank.time, std::mem::replace(&mut message.payload, payload.into())));
            rank.time = update.rank.time;
        }
    }

    /// Whether the warning belongs to others than `authority` at present.
    pub(crate) fn excludes(&self, authority: Authority, now: UnixMillis) -> bool {
        self.claims.exclude(authority, now)
    }

    /// The authority in whose name a publisher may change the record at a time, if it may.
    pub(crate) fn admits(&self, sender: (Authority, Account), at: UnixMillis) -> Option<Authority> {
        acting_as(self.versions(), &self.claims, sender, at)
    }

    pub fn is_in_force(&self, now: UnixMillis) -> bool {
        !self.current.rank.is_end && now < self.current.valid_until
    }

    /// Whether the current version ends or shortens an earlier one, and so goes to every node.
    pub fn is_cut_short(&self) -> bool {
        self.current.rank.is_end
            || self.key.subject.has_ends() && self.current.valid_until + VALIDITY_STEP < self.until
    }

    pub(super) fn counts(&self, version: &Version) -> bool {
        self.admits((version.authority, version.account), version.accepted).is_some()
    }

    /// The topics of the current version. An end also has those of what it ends, but an unsigned one
    /// none that may require a signature.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        let Version { message, rank, authority, .. } = &self.current;
        let has = |(topic, tag, by): &&(Arc<str>, Tag, Authority)| {
            *topic != message.topic
                && (rank.is_end || *tag == self.current.tag())
                && (*authority != Authority::Anyone || *by == Authority::Anyone)
        };
        [&message.topic].into_iter().chain(self.topics.iter().filter(has).map(|(topic, ..)| topic))
    }

    /// Equal for two records that need no repair. It leaves out times by a node's own clock.
    pub fn digest(&self) -> u64 {
        let versions =
            self.versions().map(|it| (it.authority, it.rank, it.accepted, it.message.id));
        hash(&(Vec::from_iter(versions), &self.claims, self.raised))
    }

    /// Changes those times.
    pub(crate) fn retimed(mut self, change: impl Fn(UnixMillis) -> UnixMillis) -> Self {
        let versions = self.others.iter_mut().chain([&mut self.current]);
        versions
            .map(|it| &mut it.valid_until)
            .chain([&mut self.until])
            .for_each(|it| *it = change(*it));
        self
    }
}

/// A sender's own authority, or else that of an earlier certificate of the same account, unless the
/// claims exclude both.
fn acting_as<'a>(
    versions: impl Iterator<Item = &'a Version>,
    claims: &Claims,
    (authority, account): (Authority, Account),
    at: UnixMillis,
) -> Option<Authority> {
    let earlier = versions.filter(|it| it.precedes(authority, account)).map(|it| it.authority);
    [authority].into_iter().chain(earlier).find(|it| !claims.exclude(*it, at))
}

/// The first circle, widened until it holds the second.
pub fn cover(first: Option<Circle>, second: Option<Circle>) -> Option<Circle> {
    first.into_iter().chain(second).reduce(|first, second| {
        let apart = first.centre().degrees().distance_m(second.centre().degrees()).ceil() as u32;
        Circle::around(first.centre(), first.metres().max(second.metres().saturating_add(apart)))
    })
}

/// The same at every node. A publisher cannot choose it.
pub(super) fn hash(value: &impl Serialize) -> u64 {
    let hash = digest(&SHA256, &encode(value));
    hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("records hold nothing that postcard cannot encode")
}
