//! A leaf's side: which keys it knows, and what it asks each server.
//!
//! Every known key is watched, or about to be, at every open server. A key is therefore evicted only while
//! no question about it is open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use verge_model::NodeKey;
use verge_model::personal::{CopyEvent, Group, GroupsOf, Kind, Lease};
use verge_storage::{Family, Op};

use super::groups::Groups;
use super::rows::Fact;
use super::{
    KEYS_A_FRAME, PERSONAL_COPIES_KEPT, PERSONAL_WATCHES_MAX, PersonalFrame, StoredCopies, send,
};
use crate::effects::Effects;
use crate::settings::table::Table;
use crate::settings::{KEY_BYTES_MAX, Setting};

/// Keys that no admitted client has used are evicted first, down to so many. Failed logins thus displace no
/// vehicle's.
const UNUSED_KEPT: usize = 256;

/// Most keys that are considered for eviction at a time.
const EVICTION_STEPS: usize = 2 * KEYS_A_FRAME;

/// Most open questions to one server. Further keys share later ones.
const ASKED_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Copies {
    known: BTreeMap<String, Arc<Lease>>,
    /// The known keys in the order of eviction: those that are new, and those that have been spared.
    new: VecDeque<String>,
    spared: VecDeque<String>,
    groups: Groups,
    complete: BTreeSet<Kind>,
    pinned_roles: Vec<Group>,
    servers: BTreeMap<NodeKey, Exchange>,
    pub(crate) events: VecDeque<CopyEvent>,
}

#[derive(Debug, Default)]
struct Exchange {
    /// Keys that a client waits for, and others.
    urgent: BTreeSet<String>,
    due: BTreeSet<String>,
    /// The keys of each open `Watch`. The server answers in order.
    asked: VecDeque<Vec<String>>,
    /// The groups that are to be listed, each with the last key so far.
    lists: BTreeMap<Group, String>,
    is_listing: bool,
    /// The kinds that are complete when nothing is due any more.
    listed: BTreeSet<Kind>,
    /// Whether pinned users may have been added since their rules were last asked for.
    lacks_rules: bool,
    /// Whether a setting was refused, so that no kind becomes complete on this link.
    has_refused: bool,
}

impl Exchange {
    fn concerns(&self, key: &String) -> bool {
        self.urgent.contains(key)
            || self.due.contains(key)
            || self.asked.iter().any(|keys| keys.contains(key))
    }

    fn add_due(&mut self, keys: impl IntoIterator<Item = String>) {
        let room = PERSONAL_WATCHES_MAX.saturating_sub(self.due.len());
        self.due.extend(keys.into_iter().filter(|key| is_valid(key)).take(room));
    }
}

fn is_valid(key: &str) -> bool {
    key.len() <= KEY_BYTES_MAX && Kind::of(key).is_some()
}

impl Copies {
    pub(in crate::settings) fn new(
        groups_of: GroupsOf,
        pinned_roles: Vec<String>,
        stored: StoredCopies,
        table: &Table,
    ) -> Self {
        let (known, new, spared, servers) = Default::default();
        let mut this = Self {
            groups: Groups::new(groups_of, table),
            pinned_roles: pinned_roles.into_iter().map(Group::Role).collect(),
            events: stored.complete.iter().map(|kind| CopyEvent::Complete(*kind, true)).collect(),
            complete: stored.complete,
            known,
            new,
            spared,
            servers,
        };
        let held = table.iter().map(|setting| setting.key.clone());
        held.chain(stored.absent).filter(|key| is_valid(key)).for_each(|key| this.know(key, table));
        this.spared = std::mem::take(&mut this.new);
        this
    }

    /// A client waits for these keys.
    pub(in crate::settings) fn want(&mut self, keys: &[String], table: &Table, fx: &mut Effects) {
        for key in keys.iter().filter(|key| is_valid(key) && !self.known.contains_key(*key)) {
            for exchange in self.servers.values_mut() {
                if exchange.urgent.len() < PERSONAL_COPIES_KEPT
                    && !exchange.asked.iter().any(|keys| keys.contains(key))
                {
                    exchange.urgent.insert(key.clone());
                }
            }
        }
        self.proceed(table, fx);
    }

    pub(crate) fn link_down(&mut self, server: NodeKey) {
        if self.servers.remove(&server).is_some() && self.servers.is_empty() {
            self.events.push_back(CopyEvent::Served(false));
        }
    }

    /// `is_genuine` verifies a setting.
    pub(in crate::settings) fn handle_frame(
        &mut self,
        server: NodeKey,
        frame: PersonalFrame,
        is_genuine: impl Fn(&Setting) -> bool,
        table: &mut Table,
        fx: &mut Effects,
    ) {
        if frame == PersonalFrame::Open {
            let groups = Kind::ALL.map(Group::Kind).into_iter().chain(self.pinned_roles.clone());
            let lists = groups.map(|group| (group, String::new())).collect();
            let due = self.known.keys().cloned().collect();
            self.servers.insert(server, Exchange { due, lists, ..Exchange::default() });
            self.events.push_back(CopyEvent::Served(true));
        }
        let Some(exchange) = self.servers.get_mut(&server) else { return };
        match frame {
            PersonalFrame::Values { answered, settings } => {
                let mut keys = exchange.asked.pop_front().unwrap_or_default();
                exchange.due.extend(keys.drain(answered.min(keys.len())..));
                for key in keys {
                    let sent = settings.iter().find(|it| it.key == key);
                    match sent.filter(|it| table.is_superseded_by(it)) {
                        Some(setting) if !is_genuine(setting) => {
                            self.servers.entry(server).and_modify(|it| it.has_refused = true);
                        }
                        newer => self.take_value(server, key, newer, table, fx),
                    }
                }
                self.evict(table, fx);
            }
            PersonalFrame::Listed { group, keys, more } => {
                (exchange.is_listing, exchange.lacks_rules) = (false, true);
                let last = keys.last().filter(|_| more).cloned();
                match (exchange.lists.remove(&group).and(last), &group) {
                    (Some(last), _) => _ = exchange.lists.insert(group.clone(), last),
                    (None, Group::Kind(kind)) => _ = exchange.listed.insert(*kind),
                    (None, Group::Role(_)) => {}
                }
                exchange.add_due(keys.into_iter().filter(|key| !self.groups.contains(&group, key)));
            }
            PersonalFrame::TooMany(group) => {
                // It also comes unasked, for a group that is listed already.
                if exchange.lists.keys().next() == Some(&group) {
                    exchange.lists.remove(&group);
                    exchange.is_listing = false;
                }
                exchange.lacks_rules = true;
                match group {
                    Group::Kind(kind) => {
                        self.servers.values_mut().for_each(|it| _ = it.listed.remove(&kind));
                        self.set_complete(kind, false, fx);
                    }
                    Group::Role(role) => {
                        tracing::warn!(role, "a role has too many users to be pinned")
                    }
                }
            }
            PersonalFrame::Changed(keys) => {
                exchange.lacks_rules = true;
                exchange.add_due(keys);
            }
            PersonalFrame::Withheld(keys) => {
                for key in keys {
                    if self.known.contains_key(&key) && self.forget(&key, table, fx) {
                        Fact::Absent(&key).store(true, &mut fx.batch);
                        self.know(key, table);
                    }
                }
            }
            PersonalFrame::Open
            | PersonalFrame::Watch(_)
            | PersonalFrame::Unwatch(_)
            | PersonalFrame::List { .. } => {}
        }
        self.proceed(table, fx);
    }

    /// A server has answered for a key, with a setting if it has a later one.
    fn take_value(
        &mut self,
        server: NodeKey,
        key: String,
        newer: Option<&Setting>,
        table: &mut Table,
        fx: &mut Effects,
    ) {
        let is_new = !self.known.contains_key(&key);
        if let Some(setting) = newer {
            self.groups.replace(table.get(&key), Some(setting));
            table.insert(setting.clone()).store(&mut fx.batch);
        } else if !is_new {
            return;
        }
        if is_new == newer.is_none() {
            Fact::Absent(&key).store(is_new, &mut fx.batch);
        }
        let others = self.servers.iter_mut().filter(|(other, _)| is_new && **other != server);
        for (_, exchange) in others.filter(|(_, exchange)| !exchange.concerns(&key)) {
            exchange.due.insert(key.clone());
        }
        self.know(key, table);
    }

    /// Deletes the copy of a setting. Returns whether there was one.
    fn forget(&mut self, key: &str, table: &mut Table, fx: &mut Effects) -> bool {
        let Some(old) = table.forget(key) else { return false };
        self.groups.replace(Some(&old), None);
        fx.batch.push(Op::Delete { family: Family::Meta, key: Setting::row_key(key) });
        true
    }

    fn know(&mut self, key: String, table: &Table) {
        let lease = self.known.entry(key.clone()).or_insert_with(|| {
            self.new.push_back(key.clone());
            Arc::default()
        });
        let value = table.get(&key).and_then(|setting| setting.value.as_deref()).map(Vec::from);
        self.events.push_back(CopyEvent::Known { key, value, lease: Arc::downgrade(lease) });
    }

    /// Sends the next questions. Those that nobody waits for go one at a time.
    fn proceed(&mut self, table: &Table, fx: &mut Effects) {
        for server in Vec::from_iter(self.servers.keys().copied()) {
            self.end_lists(server, fx);
            let Some(exchange) = self.servers.get_mut(&server) else { continue };
            while exchange.asked.len() < ASKED_MAX {
                let is_urgent = !exchange.urgent.is_empty() || !exchange.asked.is_empty();
                let from = if is_urgent { &mut exchange.urgent } else { &mut exchange.due };
                let keys =
                    Vec::from_iter(std::iter::from_fn(|| from.pop_first()).take(KEYS_A_FRAME));
                if keys.is_empty() {
                    break;
                }
                let with_hashes = keys.iter().map(|key| (key.clone(), table.hash_of(key)));
                send(server, &PersonalFrame::Watch(with_hashes.collect()), fx);
                exchange.asked.push_back(keys);
            }
            if let Some((group, after)) = exchange.lists.first_key_value()
                && exchange.due.is_empty()
                && !std::mem::replace(&mut exchange.is_listing, true)
            {
                let (digest, after) = (self.groups.digest(group), after.clone());
                send(server, &PersonalFrame::List { group: group.clone(), digest, after }, fx);
            }
        }
    }

    /// When all that was listed is here, its kinds are complete, and pinned users need their other rules.
    fn end_lists(&mut self, server: NodeKey, fx: &mut Effects) {
        let is_done =
            |it: &&mut Exchange| it.lists.is_empty() && it.due.is_empty() && it.asked.is_empty();
        let Some(exchange) = self.servers.get_mut(&server).filter(is_done) else { return };
        let (listed, lacks_rules) =
            (std::mem::take(&mut exchange.listed), std::mem::take(&mut exchange.lacks_rules));
        if !exchange.has_refused {
            listed.into_iter().for_each(|kind| self.set_complete(kind, true, fx));
        }
        let Some(exchange) = self.servers.get_mut(&server).filter(|_| lacks_rules) else { return };
        let users = self.pinned_roles.iter().flat_map(|role| self.groups.following(role, ""));
        for (_, name) in users.filter_map(Kind::of) {
            let kinds = Kind::ALL.into_iter().filter(|kind| !self.complete.contains(kind));
            let keys = kinds.map(|kind| kind.key(name));
            exchange.add_due(keys.filter(|key| !self.known.contains_key(key)));
        }
    }

    fn set_complete(&mut self, kind: Kind, is_complete: bool, fx: &mut Effects) {
        let is_news =
            if is_complete { self.complete.insert(kind) } else { self.complete.remove(&kind) };
        if is_news {
            Fact::Complete(kind).store(is_complete, &mut fx.batch);
            self.events.push_back(CopyEvent::Complete(kind, is_complete));
        }
    }

    /// Whether a key belongs to a kind that is or may become complete, or to a pinned user.
    fn is_pinned(&self, key: &str) -> bool {
        let Some((kind, name)) = Kind::of(key) else { return false };
        let (group, user) = (Group::Kind(kind), Kind::User.key(name));
        let is_listed = |it: &Exchange| it.listed.contains(&kind) || it.lists.contains_key(&group);
        self.groups.contains(&group, key)
            && (self.complete.contains(&kind) || self.servers.values().any(is_listed))
            || self.pinned_roles.iter().any(|role| self.groups.contains(role, &user))
    }

    fn evict(&mut self, table: &mut Table, fx: &mut Effects) {
        let of_kinds = self.complete.iter().map(|kind| self.groups.len(&Group::Kind(*kind)));
        let of_roles = self.pinned_roles.iter().map(|it| Kind::ALL.len() * self.groups.len(it));
        let (most, mut evicted) =
            (PERSONAL_COPIES_KEPT + of_kinds.chain(of_roles).sum::<usize>(), Vec::new());
        for _ in 0..EVICTION_STEPS {
            let from = if self.new.len() > UNUSED_KEPT { &mut self.new } else { &mut self.spared };
            let Some(key) = from.pop_front_if(|_| self.known.len() > most) else { break };
            let Some(lease) = self.known.remove(&key) else { continue };
            let is_needed = lease.take_use()
                || self.is_pinned(&key)
                || self.servers.values().any(|exchange| exchange.concerns(&key));
            // No client can take the lease after it has been unwrapped.
            if let Err(lease) = if is_needed { Err(lease) } else { Arc::try_unwrap(lease) } {
                self.known.insert(key.clone(), lease);
                self.spared.push_back(key);
                continue;
            }
            if !self.forget(&key, table, fx) {
                Fact::Absent(&key).store(false, &mut fx.batch);
            }
            self.events.push_back(CopyEvent::Dropped(key.clone()));
            evicted.push(key);
        }
        for part in evicted.chunks(KEYS_A_FRAME) {
            let frame = PersonalFrame::Unwatch(part.to_vec());
            self.servers.keys().for_each(|server| send(*server, &frame, fx));
        }
    }
}
