//! Sends a session's entry to its registry replicas, and decides when.
//!
//! An update carries the whole entry: owner, log segments and subscriptions. A session with many
//! subscriptions does not send one for each change. It waits until a good share has changed, or for
//! a time proportional to their number. The cost of a SUBSCRIBE thus stays constant, and the
//! replicas still learn of it soon. A new owner gets all subscriptions from the old owner, and
//! their rows are always stored before SUBACK.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::Unsubscribed;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::handover::SealedHeader;
use verge_model::{Claim, ClientKey, Millis, Now, UnixMillis};
use verge_mqtt_proto::TopicFilter;
use verge_storage::record::SessionRecord;
use verge_storage::{StoreError, StoreRows as _};

use crate::mail::HubMail;
use crate::parked::Counted;
use crate::record::subscription_to_entry;
use crate::shard::Shard;
use crate::shard::api::Output;
use crate::shard::offline::restored::{read_subscriptions, readable};
use crate::shard::session::Session;
use crate::shard::subscribe::selecting;
use crate::shard::turn::Effect;

/// Up to so many subscriptions are put with every change: an entry of some kilobytes.
const AT_ONCE_MAX: usize = 32;

/// More are put when one of so many has changed: each change carries as many with it.
const PART: usize = 16;

/// For each subscription, how long a change waits at most: a thousand are put once a second.
const WAIT_EACH: Duration = Duration::from_millis(1);

/// The registry entry of a session of this node.
#[derive(Debug)]
pub(crate) struct Replica {
    entry: RegistryEntry,
    /// Filters whose subscriptions may differ from the entry's. Bounded by the session's
    /// subscriptions, and by those that were changed since the last put, one of [`PART`].
    unsaid: BTreeSet<TopicFilter>,
    /// Those of them that are to be recorded even if they do not.
    anew: BTreeSet<TopicFilter>,
    /// Those of them that get a tombstone.
    ended: BTreeMap<String, Unsubscribed>,
    /// When the connection began that last changed one, by the median clock.
    changed_at: UnixMillis,
    /// Whether the session was served without its last owner, who may have given up what the entry still has.
    pub(in crate::shard) may_be_stale: bool,
    /// When the homes are told of them at the latest.
    due: Option<Millis>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum Change {
    Subscribed,
    Unsubscribed(Unsubscribed),
}

impl Replica {
    /// An entry that says what the session is.
    pub(crate) fn new(entry: RegistryEntry) -> Box<Self> {
        Box::new(Self {
            entry,
            unsaid: BTreeSet::new(),
            anew: BTreeSet::new(),
            ended: BTreeMap::new(),
            changed_at: UnixMillis(0),
            may_be_stale: false,
            due: None,
        })
    }

    /// The entry, to be told to others.
    pub(crate) fn entry(&self) -> Box<RegistryEntry> {
        Box::new(self.entry.clone())
    }

    /// Notes that the session's subscription to a filter may have changed.
    pub(crate) fn note(&mut self, filter: TopicFilter) {
        self.unsaid.insert(filter);
    }

    /// Notes a SUBSCRIBE or UNSUBSCRIBE. `is_apart`: other owners may have done what the entry lacks.
    pub(super) fn note_change(
        &mut self,
        filter: &TopicFilter,
        change: Change,
        is_apart: bool,
        at: UnixMillis,
    ) {
        self.changed_at = at;
        self.ended.remove(filter.as_str());
        self.note(filter.clone());
        match change {
            Change::Subscribed if is_apart || self.may_be_stale => {
                self.anew.insert(filter.clone());
            }
            Change::Subscribed => {}
            // No node can know that no isolated one has served the client.
            Change::Unsubscribed(found) => _ = self.ended.insert(filter.to_string(), found),
        }
    }

    /// Filters that the client has unsubscribed from lately. It may have subscribed again since.
    pub(in crate::shard) fn unsubscribed(&self) -> impl Iterator<Item = &str> {
        self.ended.keys().map(String::as_str).chain(self.entry.buried())
    }

    /// Whether the homes were told of all, and the header holds it.
    pub(crate) fn is_said(&self) -> bool {
        self.unsaid.is_empty() && self.due.is_none() && self.entry.encode().is_ok()
    }

    /// When the homes are to be told.
    pub(crate) fn due(&self) -> Option<Millis> {
        self.due
    }
}

impl Deref for Replica {
    type Target = RegistryEntry;

    fn deref(&self) -> &RegistryEntry {
        &self.entry
    }
}

impl DerefMut for Replica {
    fn deref_mut(&mut self) -> &mut RegistryEntry {
        &mut self.entry
    }
}

impl Session {
    /// Brings the registry entry up to date with the session's subscriptions.
    pub(crate) fn say_all(&mut self) {
        let Some(replica) = &mut self.entry else { return };
        replica.due = None;
        let unsaid = std::mem::take(&mut replica.unsaid);
        if unsaid.is_empty() {
            return;
        }
        let mut replaced = replica.entry.selectors();
        replaced.retain(|selector| unsaid.contains(selector.subscription.filter.as_str()));
        let change = |filter: &TopicFilter| {
            let kept = self.kept(filter);
            kept.map(|(kept, on_stream)| subscription_to_entry(filter, &kept, on_stream))
        };
        let mut changes: BTreeMap<_, _> =
            unsaid.iter().map(|filter| (filter.as_str().to_owned(), change(filter))).collect();
        changes.extend(replaced.into_iter().map(|selector| (selector.into_member().filter, None)));
        let selectors = unsaid.iter().flat_map(|filter| self.selector_entries(filter));
        changes.extend(selectors.map(|member| (member.filter.clone(), Some(member))));
        if let Some(replica) = &mut self.entry {
            let anew = std::mem::take(&mut replica.anew).into_iter();
            let gone: BTreeMap<_, _> = anew.map(|it| (it.as_str().to_owned(), None)).collect();
            if !gone.is_empty() {
                replica.entry.change(self.claim, gone);
            }
            // Another stream may still have the filter.
            let mut ended = std::mem::take(&mut replica.ended);
            ended.retain(|filter, _| changes.get(filter).is_some_and(Option::is_none));
            replica.entry.change_at(self.claim, changes, replica.changed_at);
            replica.entry.bury(self.claim, ended, replica.changed_at);
        }
    }

    /// Notes that the entry, as it was stored, may be behind the rows of the session's
    /// subscriptions.
    pub(crate) fn doubt_entry(&mut self) {
        let Some(replica) = &mut self.entry else { return };
        let said = replica.entry.subscriptions().into_keys();
        replica.unsaid.extend(said.filter_map(|text| TopicFilter::try_from(Arc::from(text)).ok()));
        replica.unsaid.extend(self.subscriptions.keys().cloned());
    }
}

impl Shard {
    /// Tells a session's homes what this node knows of it.
    pub(in crate::shard) fn put_registry(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if self.shared.leaves.may_be_leaf() {
            self.shared.leaves.names.note_epoch(no, session.claim.epoch);
        }
        session.say_all();
        let Some(entry) = session.entry.as_ref().map(|replica| replica.entry()) else { return };
        if session.is_durable() {
            self.turn.put_session(session);
        }
        if session.moving.is_unverified() {
            // It may be long out of date, and they would answer that the session is to be discarded.
            return;
        }
        let client = session.client.clone();
        self.register(client, entry);
    }

    /// Tells a session's homes, once it is stored here: a dot of the entry that others know and
    /// this disk does not would be given twice.
    pub(in crate::shard) fn register(&mut self, client: ClientKey, entry: Box<RegistryEntry>) {
        if self.turn.is_waiting() {
            self.turn.promise(self.storage_promise());
            self.turn.when_durable(Effect::Registered { client, entry });
        } else {
            let mail = HubMail::PutRegistry { client, entry };
            self.turn.outputs.push_back(Output::Hub(mail));
        }
    }

    /// The claim for which the newest log of a client was sealed here.
    pub(in crate::shard) fn sealed_of(&self, client: &ClientKey) -> Option<Claim> {
        let logs = self.sealed.of_client(client, Claim::default());
        logs.filter_map(|no| match &self.sessions.get(&no)?.ownership {
            crate::shard::session::Ownership::Sealed(sealed) => Some(sealed.to),
            crate::shard::session::Ownership::Open => None,
        })
        .max()
    }

    /// What this node knows of a session whose log it still keeps for a later owner. Replicas that stand in
    /// for failed ones may not have heard of it.
    pub(super) fn entry_of_sealed(&self, client: &ClientKey) -> Option<Box<RegistryEntry>> {
        let logs = self.sealed.of_client(client, Claim::default());
        let last = logs.filter_map(|no| self.sessions.get(&no)).last()?;
        let mut entry = last.entry.as_ref()?.entry();
        entry.claim(self.sealed_of(client)?, false);
        Some(entry)
    }

    pub(in crate::shard) fn pointer_of(&self, client: &ClientKey) -> Option<Claim> {
        self.pointers.get(client)
    }

    /// Tells a session's homes what is stored of it; what the entry lacked is stored first.
    pub(super) fn tell_of(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(before) = session.entry.as_ref().map(|replica| replica.entry()) else { return };
        session.say_all();
        let Some(entry) = session.entry.as_ref().map(|replica| replica.entry()) else { return };
        if *entry != *before {
            return self.put_registry(no);
        }
        let client = session.client.clone();
        self.register(client, entry);
    }

    /// Tells a session's homes what is stored of it: without its queue, if all that they are told is in its
    /// header.
    pub(in crate::shard) fn tell_stored(
        &mut self,
        no: SessionNo,
        header: &SessionRecord,
        now: Now,
    ) -> Result<(), StoreError> {
        let shared = Arc::clone(&self.shared);
        let (store, mut bad) = (shared.store(), 0);
        let named = readable(store.open_session(&header.client), &mut bad)?.flatten();
        let rests = !self.sessions.contains_key(&no) && !self.parking.is_gone(no);
        if rests && named == Some(no.0) && !header.subscription_clock.is_empty() {
            let (expiry, version) = (header.session_expiry_secs, header.protocol_version);
            let client = header.client.clone();
            let mut session =
                Session::new(no, client.clone(), header.claim, expiry, version, &self.config);
            let (subscriptions, on_streams) = read_subscriptions(store, no.0, &mut bad)?;
            session.subscriptions = subscriptions.into_iter().collect();
            session.restore_selections(selecting::load(no, &shared)?, &mut self.turn.batch);
            session.set_detached(on_streams);
            session.entry = self.restored_entry(header, &session);
            let stored = session.entry.as_ref().map(|replica| replica.entry());
            session.doubt_entry();
            session.say_all();
            let entry = session.entry.as_ref().map(|replica| replica.entry());
            if let Some(entry) = entry.filter(|entry| Some(entry) == stored.as_ref()) {
                shared.parked.add(Counted::Damaged, bad);
                self.register(client, entry);
                return Ok(());
            }
        }
        if self.wake(no, now)? {
            self.tell_of(no);
        }
        Ok(())
    }

    /// Tells a session's homes of changed subscriptions, now or soon.
    pub(in crate::shard) fn put_subscriptions(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let count = session.subscription_count();
        let Some(replica) = &mut session.entry else { return };
        if replica.unsaid.is_empty() {
            return;
        }
        if count <= AT_ONCE_MAX || replica.unsaid.len() * PART >= count {
            return self.put_registry(no);
        }
        if replica.due.is_none() {
            let wait = WAIT_EACH * u32::try_from(count).unwrap_or(u32::MAX);
            replica.due = Some(now.mono + wait);
            self.arm(no);
        }
    }
}

/// Joins what the giver knew of the session's subscriptions with what is known here; a removal
/// that either has seen wins.
pub(in crate::shard) fn merge_entry(session: &mut Session, header: &SealedHeader) {
    let theirs = match RegistryEntry::decode(&header.subscriptions) {
        Ok(entry) => entry,
        Err(error) => return tracing::warn!(%error, "a session's subscriptions were not read"),
    };
    session.moving.note_filters(header, &theirs);
    session.say_all();
    let Some(entry) = &mut session.entry else { return };
    if let Err(error) = entry.merge(theirs) {
        tracing::warn!(%error, "a session's subscriptions were not merged");
    }
}
