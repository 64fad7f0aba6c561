//! Makes a version of a publication, and merges it if its publisher may.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_broker_types::message::message_to_record;
use verge_model::principal::RULE_PRINCIPAL;
use verge_model::{Circle, ClientId, Point, Reach, UnixMillis};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_v2x::{Decoded, Kind, Signer, Termination};

use super::claims::{Claim, Claims};
use super::namesakes::{Candidate, Placement};
use super::quota::Limits;
use super::record::{
    Account, Authority, Id, Key, Namespace, Rank, Record, Subject, TOPICS_MAX, Version, cover,
};
use super::renewal::Fresher;
use super::table::{DAY, Table};
use super::{Change, Event, Standing, Warnings, renewal, sites, succession};
use crate::Host;

/// An end is active for at least this long, so that it counts against its publisher's quota.
const END_MIN: Duration = Duration::from_secs(60);

/// The shortest time for which a withdrawn warning cannot be raised again: a DENM's default validity.
const WITHDRAWN_MIN: Duration = Duration::from_secs(600);

/// Longest topic of a message that is stored.
const TOPIC_BYTES_MAX: usize = 1_024;

/// All who may sign a site share it, because a roadside unit changes its certificate every few days.
pub(super) const ANY_SIGNER: Authority = Authority::Signer([0; 8]);

/// The longest validity of a site.
pub(super) const YEAR: Duration = Duration::from_secs(366 * 86_400);

/// What a publisher may do beyond others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Privilege {
    #[default]
    None,
    /// It has one of `warnings.roles`.
    Role,
    /// It is the admin API, whose ends are withdrawals.
    Api,
}

/// Who answers for a message. For that of a rule, it is the publisher of the rule's input.
#[derive(Debug, Clone)]
pub struct Publisher {
    pub author: ClientId,
    pub signer: Option<Signer>,
    pub privilege: Privilege,
    /// Whether it relays what other stations have signed.
    pub is_gateway: bool,
    /// Whether anybody can have sent its unsigned messages.
    pub needs_signature: bool,
}

impl Publisher {
    pub fn of(message: &Message) -> Self {
        Self::named(&message.publisher)
    }

    /// A bridge is a gateway.
    pub fn named(author: &ClientId) -> Self {
        let is_gateway = author.ends_with(RULE_PRINCIPAL);
        Self {
            author: Arc::clone(author),
            signer: None,
            privilege: Privilege::None,
            is_gateway,
            needs_signature: false,
        }
    }

    /// The certificates of one account are taken for those of one station. So a gateway has an account
    /// for each, and negations, which are another station's by definition, have one of their own.
    fn account(&self, draft: &Draft) -> Account {
        let own = Account::of(&self.author);
        match self.signer {
            Some(signer) if self.is_gateway => own.on_behalf_of(signer),
            Some(_) if draft.is_negation => own.negating(),
            None if self.needs_signature => own.overheard(),
            Some(_) | None => own,
        }
    }

    fn authority(
        &self,
        draft: &Draft,
        known: Option<&Record>,
        now: UnixMillis,
    ) -> Result<Authority, Refusal> {
        let authority = match (self.signer, self.privilege) {
            (None, Privilege::None) => Authority::Anyone,
            _ if draft.key.subject != Subject::Warning => ANY_SIGNER,
            _ => self.over_warning(known, draft, now),
        };
        if known.is_some_and(|it| it.admits((authority, self.account(draft)), now).is_none()) {
            Err(Refusal::NotOwner)
        } else {
            Ok(authority)
        }
    }

    fn over_warning(&self, known: Option<&Record>, draft: &Draft, now: UnixMillis) -> Authority {
        let own = self.signer.map_or(Authority::Anyone, Authority::Signer);
        // A gateway with the role leaves a station its own warning.
        let relays = self.signer.is_some()
            && !draft.rank.is_end
            && !known.is_some_and(|it| it.excludes(own, now));
        match self.privilege {
            Privilege::Api => Authority::Operator,
            Privilege::Role if !relays => Authority::Role,
            Privilege::Role | Privilege::None => own,
        }
    }
}

/// Why a V2X message is not published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("warnings.per_principal_max or warnings.stored_max is reached")]
    Quota,
    #[error("what it changes belongs to another signer or to the operator")]
    NotOwner,
    #[error("the topic of a warning has at most {TOPIC_BYTES_MAX} bytes")]
    LongTopic,
    #[error("its place is outside the area of this node's grant")]
    OutsideArea,
}

/// What a payload says of a record.
#[derive(Debug)]
pub struct Draft {
    pub(super) id: Id,
    pub key: Key,
    pub(super) rank: Rank,
    pub(super) content: u64,
    pub area: Option<Circle>,
    /// That area, with those of the versions that it replaces.
    pub(crate) concerned: Option<Circle>,
    pub(super) valid_until: Option<UnixMillis>,
    intersections: Vec<(u64, Point)>,
    /// Of a SPATEM, the node that accepted its first MAPEM.
    pub map_origin: Option<verge_model::NodeKey>,
    is_negation: bool,
    /// When it says that it was signed.
    signed_at: Option<u64>,
    /// Whether it is a site that was signed before the stored one, and differs from it.
    pub(super) is_replay: bool,
}

impl Subject {
    pub fn of(kind: Kind) -> Option<Self> {
        match kind {
            Kind::Denm => Some(Self::Warning),
            Kind::Ivim => Some(Self::Sign),
            Kind::Mapem => Some(Self::Map),
            Kind::Spatem => Some(Self::Signal),
            Kind::Cam | Kind::Cpm => None,
        }
    }

    /// How long a site is valid if its message does not say.
    pub(super) fn lifetime(self) -> Duration {
        if self == Self::Signal { Duration::from_secs(10) } else { DAY }
    }
}

impl Draft {
    /// Makes it a version of the record of a key.
    fn attach(&mut self, key: Key, table: &Table, now: UnixMillis) {
        (self.id, self.key) = (key.id(), key);
        let entry = table.get(self.id);
        let known = entry.map(|it| &it.record).filter(|it| now < it.until);
        self.area = self.area.or(known.and_then(|it| it.current.area));
        let rank = self.rank;
        let replaced = known.filter(|it| it.current.rank < rank || rank.time == 0);
        let earlier =
            replaced.and_then(|it| if rank.is_end { it.covered } else { it.current.area });
        self.concerned = cover(self.area, earlier);
        self.is_replay = entry.zip(self.signed_at).is_some_and(|(entry, signed_at)| {
            let stored = &entry.record.current;
            stored.authority == ANY_SIGNER
                && stored.content != self.content
                && signed_at < entry.signed_at()
                && rank.time <= stored.rank.time
        });
    }

    /// Attaches a warning to the [namesake](crate::namesakes) that it is a version of, if any.
    fn place(&mut self, table: &Table, authority: Authority, account: Account, now: UnixMillis) {
        let (area, is_end) = (self.area, self.rank.is_end);
        let candidate = Candidate { authority, account, area, is_end, is_replicated: false };
        let Some(Placement { key, area }) = candidate.place(table, &self.key, now) else { return };
        self.area = area;
        self.attach(key, table, now);
    }

    /// When a DENM is no longer worth delivering. One that ends a warning always is.
    pub fn expiry(&self, now: UnixMillis) -> Option<UnixMillis> {
        self.valid_until.filter(|until| !self.rank.is_end && now < *until)
    }

    pub(super) fn version(
        &self,
        message: &Message,
        author: &str,
        reach: Reach,
        now: UnixMillis,
    ) -> Version {
        let usual = now + self.key.subject.lifetime();
        Version {
            authority: Authority::Anyone,
            rank: self.rank,
            accepted: now,
            content: self.content,
            area: self.area,
            reach,
            valid_until: self.valid_until.or(message.expires_at).unwrap_or(usual).min(now + YEAR),
            account: Account::of(author),
            intersections: self.intersections.clone(),
            message: message_to_record(message),
        }
    }
}

impl Warnings {
    /// `None` for a message that names nothing to be stored.
    pub fn draft(
        &self,
        namespace: Namespace,
        (decoded, signed_at): (&Decoded, Option<u64>),
        relevance_default_m: u32,
        now: UnixMillis,
    ) -> Option<Draft> {
        let (table, mut area, mut map_origin) = (self.table.read(), decoded.extent(), None);
        let (key, rank, valid_until) = if let Some(it) = decoded.summary.warning {
            area = area.map(|area| area.widened(it.relevance_m.unwrap_or(relevance_default_m)));
            let time = decoded.stated_time.unwrap_or(it.detection_time);
            (
                Key::of_action(namespace, it.originating_station_id, it.sequence_number),
                Rank { time, is_end: it.termination.is_some(), renewed: 0 },
                Some(
                    self.local_time(it.detection_time).min(now)
                        + Duration::from_secs(it.validity_secs.into()),
                ),
            )
        } else {
            let (site, subject) = (decoded.site.as_ref()?, Subject::of(decoded.summary.kind)?);
            let key;
            sites::Located { key, area, map_origin } =
                sites::locate(&table, (namespace, subject), site, decoded);
            let time = site.stamp.unwrap_or(0);
            (
                key,
                Rank { time, is_end: site.is_end, renewed: now.0 },
                site.valid_to.map(|it| self.local_time(it)),
            )
        };
        let site = decoded.site.as_ref();
        let mapped =
            site.iter().flat_map(|it| &it.intersections).filter_map(|(it, at)| Some((*it, (*at)?)));
        let termination = decoded.summary.warning.and_then(|it| it.termination);
        let mut draft = Draft {
            id: 0,
            key: key.clone(),
            rank,
            content: site.map_or(0, |it| it.content),
            area,
            concerned: None,
            map_origin,
            valid_until,
            intersections: mapped
                .flat_map(|(it, at)| sites::names(it, decoded).map(|name| (name, at)))
                .collect(),
            is_negation: termination == Some(Termination::Negation),
            signed_at,
            is_replay: false,
        };
        draft.attach(key, &table, now);
        draft.place(&table, Authority::Anyone, Account { hash: 0, is_anonymous: true }, now);
        Some(draft)
    }

    /// Finds the record of a warning once its signer is known.
    pub(crate) fn assign(&self, draft: &mut Draft, publisher: &Publisher, now: UnixMillis) {
        // A role changes any warning, wherever that is.
        if let Some(signer) = publisher.signer.filter(|_| publisher.privilege == Privilege::None) {
            let account = publisher.account(draft);
            draft.place(&self.table.read(), Authority::Signer(signer), account, now);
        }
    }

    /// What [`Self::accept`] will say of a site, for a caller that has to retain it first.
    pub fn permits(
        &self,
        draft: &Draft,
        publisher: &Publisher,
        host: &dyn Host,
        now: UnixMillis,
    ) -> Result<(), Refusal> {
        let known = self.table.read().record(draft.id);
        let authority = publisher.authority(draft, known.as_deref(), now);
        authority.inspect_err(|_| self.note(Event::NotOwner))?;
        check_area(draft, known.as_deref(), host)
    }

    /// Merges a publication at this node. `None` if it is only delivered.
    pub fn accept(
        &self,
        (draft, message, reach): (&Draft, &Message, Reach),
        publisher: &Publisher,
        host: &dyn Host,
        now: UnixMillis,
        batch: &mut Batch,
    ) -> Result<Option<Change>, Refusal> {
        let (id, is_warning, is_end) =
            (draft.id, draft.key.subject == Subject::Warning, draft.rank.is_end);
        let mut table = self.table.write();
        let before = table.record(id);
        let (known, mut version) =
            (before.as_deref(), draft.version(message, &publisher.author, reach, now));
        version.authority =
            publisher.authority(draft, known, now).inspect_err(|_| self.note(Event::NotOwner))?;
        version.account = publisher.account(draft);
        if version.account.is_overheard()
            && (is_warning || !sites::takes_overheard(&version, known, host, now))
        {
            self.note(Event::Unsigned);
            return Ok(None);
        }
        check_area(draft, known, host)?;
        let signed_at = draft.signed_at.filter(|_| publisher.signer.is_some());
        if let Some(known) = before.clone().filter(|_| draft.is_replay && signed_at.is_some()) {
            return Ok(Some(Change::none(id, known, Standing::Outdated)));
        }
        let repeats = self.rank(&mut version, draft, known, signed_at, now);
        let claims = Claims::of(claim(&version, known, now));
        let holder = known.and_then(|it| succession::holder(it, &mut version, signed_at, now));
        if message.topic.as_str().len() > TOPIC_BYTES_MAX {
            return if is_warning { Err(Refusal::LongTopic) } else { Ok(None) };
        }
        if version.area.is_none() && !is_end {
            return Ok(None);
        }

        let is_same = |it: &&Version| (it.authority, it.rank) == (version.authority, version.rank);
        let repeated =
            known.and_then(|it| it.versions().find(is_same).filter(|first| it.counts(first)));
        let in_force = known.filter(|it| it.is_in_force(now)).map(|it| &it.current);
        let limits = match publisher.privilege {
            Privilege::None => Limits {
                each: self.settings.per_principal_max,
                ..self.limits(self.settings.stored_max)
            },
            Privilege::Role | Privilege::Api => self.limits(self.replicated_max()),
        };
        let is_new = repeated.is_none() && !repeats;
        if is_new && !table.usage.admits((draft.key.subject, &version), in_force, limits) {
            self.note(Event::OverQuota);
            return if is_warning { Err(Refusal::Quota) } else { Ok(None) };
        }
        // A rule may copy a message to another topic, whose subscribers want it stored too.
        let is_copy = |(known, first): (&Record, &Version)| {
            let is_new = known.topics().all(|it| *it != version.message.topic);
            let has_room = known.topics().count() < TOPICS_MAX && known.current.rank == first.rank;
            is_new && has_room && first.message.payload == message.payload
        };
        let is_merged = known.zip(repeated).is_none_or(is_copy);
        let (rank, valid_until) = (version.rank, version.valid_until);
        version.account = holder.unwrap_or(version.account);
        let mut delta = Record::new(draft.key.clone(), version);
        delta.claims = claims;
        delta.covered = draft.concerned.or(delta.covered);
        if let Some(known) = known {
            delta.raised = known.raised.into_iter().chain(delta.raised).min();
        }
        if let Some(known) = known.filter(|it| is_end || it.current.rank < rank) {
            delta.until = delta.until.max(known.until);
        }
        if is_end {
            delta.until = delta.until.max(now + END_MIN);
        }
        let after = match before.clone().filter(|_| !is_merged) {
            Some(known) => known,
            None => table.merge(id, delta.clone(), batch),
        };
        let is_changed = before.as_ref().is_none_or(|it| !Arc::ptr_eq(it, &after));
        if let Some(signed_at) = signed_at.filter(|_| repeats && after.current.rank == rank) {
            let payload = Bytes::copy_from_slice(&message.payload);
            table.note_repetition(id, Fresher { signed_at, payload });
        }
        if !is_changed && is_warning && message.qos != QoS::AtMostOnce {
            // The first one may have been refused after all, for its batch.
            table.write(id, batch);
        }
        let was_served =
            known.and_then(|it| it.current.area).is_some_and(|it| host.serves(host.node(), it));
        if is_changed && is_warning && !is_end && !was_served {
            table.hint(id);
        }
        let standing = Standing::of(rank, Some(valid_until), &after, now);
        let change = Change { id, before, after, standing, delta: is_changed.then_some(delta) };
        if is_warning {
            self.count(&change, now);
        }
        Ok(Some(change))
    }

    /// Gives a version its rank. Returns whether it is a signed repetition of a stored one.
    fn rank(
        &self,
        version: &mut Version,
        draft: &Draft,
        known: Option<&Record>,
        signed_at: Option<u64>,
        now: UnixMillis,
    ) -> bool {
        let subject = draft.key.subject;
        let is_repeated = |it: &&Version| {
            let [first, again] = [it, &*version].map(|it| verge_v2x::unframed(&it.message.payload));
            signed_at.is_some() && it.authority == version.authority && first == again
        };
        let repeated = known.and_then(|it| Some((it, it.versions().find(is_repeated)?)));
        if let Some(((record, stored), signed_at)) = repeated.zip(signed_at) {
            let rank = renewal::rank(record, stored, signed_at, self.settings.renewal_period_max);
            if stored.account != version.account {
                // Whoever hears a message can publish it again, with any expiry and scope.
                (version.valid_until, version.reach) =
                    (version.valid_until.max(stored.valid_until), stored.reach);
            }
            let is_extended = subject != Subject::Warning
                && (stored.account == version.account || stored.rank.renewed < signed_at)
                && !sites::is_covered(version, stored, now);
            let extended = Rank { renewed: signed_at.max(stored.rank.renewed + 1), ..stored.rank };
            version.rank = if is_extended { extended } else { rank };
            return true;
        }
        if subject == Subject::Warning {
            // Another DENM with the same reference time counts as a repetition too.
            let is_same = |it: &&Version| {
                (it.authority, it.rank.unsigned()) == (version.authority, draft.rank)
            };
            let stored = known.and_then(|it| it.versions().find(is_same));
            version.rank.renewed = stored.map_or(signed_at.unwrap_or(0), |it| it.rank.renewed);
        } else {
            // What is signed does not count from an unsigned version, which it excludes.
            let stored =
                known.map(|it| &it.current).filter(|it| signed_at.is_none() || it.is_signed());
            version.rank.renewed = signed_at.unwrap_or(now.0);
            version.rank = sites::rank((version, subject), stored, now);
        }
        false
    }

    /// The area of what is stored under a key.
    pub fn area_of(&self, key: &Key) -> Option<Circle> {
        self.table.read().record(key.id())?.current.area
    }

    fn count(&self, change: &Change, now: UnixMillis) {
        if change.standing == Standing::Outdated {
            self.note(Event::Outdated);
        } else if change.after.current.rank.is_end {
            change.is_news().then(|| self.note(Event::Cancelled));
        } else if !change.after.is_in_force(now) {
            self.note(Event::Expired);
        } else if change.is_news() {
            self.note(Event::Stored);
        }
    }
}

/// A signer, a role or the operator owns what it raises.
fn claim(version: &Version, known: Option<&Record>, now: UnixMillis) -> Option<Claim> {
    let owner = known.and_then(|it| it.admits((version.authority, version.account), now));
    let (by, until) = (owner.unwrap_or(version.authority), version.valid_until);
    if version.rank.is_end {
        let until = known.map_or(now, |it| it.until).max(now + WITHDRAWN_MIN);
        return (by == Authority::Operator).then_some(Claim::withdrawal(until));
    }
    let first = Claim { since: now, by, until };
    (by != Authority::Anyone && now < until)
        .then(|| known.map_or(first, |it| it.claims.next(by, now, until)))
}

/// A node's grant must have the area of a version, and that of the one it replaces.
fn check_area(draft: &Draft, known: Option<&Record>, host: &dyn Host) -> Result<(), Refusal> {
    let mut areas = draft.area.into_iter().chain(known.and_then(|it| it.current.area));
    if areas.all(|area| host.may_warn(area)) { Ok(()) } else { Err(Refusal::OutsideArea) }
}
