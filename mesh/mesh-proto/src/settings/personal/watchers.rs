//! A server's side: answers leaves, and tells them when what they watch has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use verge_model::NodeKey;
use verge_model::personal::{Group, GroupsOf, Kind};

use super::groups::Groups;
use super::rows::Fact;
use super::{
    KEYS_A_FRAME, PERSONAL_KIND_MAX, PERSONAL_WATCHES_MAX, PINNED_USERS_MAX, PersonalFrame,
    StoredCopies, send,
};
use crate::effects::Effects;
use crate::settings::Setting;
use crate::settings::table::{PAGE_BYTES, Table};

#[derive(Debug)]
pub(crate) struct Watchers {
    groups: Groups,
    /// Whether this node has had all settings. Before that it would report as absent what it only lacks.
    is_open: bool,
    leaves: BTreeMap<NodeKey, Watched>,
    /// Each watch, by the hash of its key.
    by_key: BTreeSet<(u64, NodeKey)>,
    by_group: BTreeMap<Group, BTreeSet<NodeKey>>,
    /// Keyed, so that no chosen name can end the watch of another.
    hasher: RandomState,
    /// What leaves have not been told yet.
    changed: BTreeMap<NodeKey, BTreeSet<String>>,
}

#[derive(Debug, Default)]
struct Watched {
    keys: BTreeSet<u64>,
    groups: usize,
    /// The keys that it was told have no value, because it may not have them.
    withheld: BTreeSet<String>,
}

/// The leaf watches more than it may.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("it watches over {PERSONAL_WATCHES_MAX} users and rules")]
pub(crate) struct TooManyWatches;

impl Watchers {
    pub(in crate::settings) fn new(
        groups_of: GroupsOf,
        stored: &StoredCopies,
        table: &Table,
    ) -> Self {
        let (groups, is_open) = (Groups::new(groups_of, table), stored.was_whole);
        let (leaves, by_key, by_group, hasher, changed) = Default::default();
        Self { groups, is_open, leaves, by_key, by_group, hasher, changed }
    }

    pub(crate) fn open(&mut self, fx: &mut Effects) {
        if !std::mem::replace(&mut self.is_open, true) {
            Fact::Whole.store(true, &mut fx.batch);
            self.leaves.keys().for_each(|leaf| send(*leaf, &PersonalFrame::Open, fx));
        }
    }

    pub(crate) fn link_up(&mut self, leaf: NodeKey, fx: &mut Effects) {
        self.link_down(leaf);
        self.leaves.insert(leaf, Watched::default());
        if self.is_open {
            send(leaf, &PersonalFrame::Open, fx);
        }
    }

    pub(crate) fn link_down(&mut self, leaf: NodeKey) {
        let Some(watched) = self.leaves.remove(&leaf) else { return };
        watched.keys.into_iter().for_each(|key| _ = self.by_key.remove(&(key, leaf)));
        self.by_group.retain(|_, leaves| !leaves.remove(&leaf) || !leaves.is_empty());
        self.changed.remove(&leaf);
    }

    /// A key's setting is replaced. Call [`Self::flush`] after the last one.
    pub(crate) fn note_change(&mut self, old: Option<&Setting>, new: &Setting, fx: &mut Effects) {
        let hash = self.hasher.hash_one(&new.key);
        let watches = self.by_key.range((hash, NodeKey(0))..=(hash, NodeKey(u64::MAX)));
        let mut leaves = Vec::from_iter(watches.map(|(_, leaf)| *leaf));
        for group in self.groups.replace(old, Some(new)) {
            if !self.is_too_large(&group) {
                leaves.extend(self.by_group.get(&group).into_iter().flatten());
                continue;
            }
            for leaf in self.by_group.remove(&group).into_iter().flatten() {
                send(leaf, &PersonalFrame::TooMany(group.clone()), fx);
            }
        }
        for leaf in leaves {
            self.changed.entry(leaf).or_default().insert(new.key.clone());
        }
    }

    pub(crate) fn flush(&mut self, fx: &mut Effects) {
        while let Some((leaf, keys)) = self.changed.pop_first() {
            for part in Vec::from_iter(keys).chunks(KEYS_A_FRAME) {
                send(leaf, &PersonalFrame::Changed(part.to_vec()), fx);
            }
        }
    }

    pub(crate) fn offer_withheld(&mut self, leaf: NodeKey, fx: &mut Effects) {
        let Some(watched) = self.leaves.get_mut(&leaf) else { return };
        self.changed.entry(leaf).or_default().append(&mut watched.withheld);
        self.flush(fx);
    }

    pub(in crate::settings) fn handle_frame(
        &mut self,
        leaf: NodeKey,
        frame: PersonalFrame,
        table: &Table,
        withholds_user: impl Fn(&str) -> bool,
        fx: &mut Effects,
    ) -> Result<(), TooManyWatches> {
        let Some(watched) = self.leaves.get_mut(&leaf).filter(|_| self.is_open) else {
            return Ok(());
        };
        if watched.keys.len() + watched.groups > PERSONAL_WATCHES_MAX {
            return Err(TooManyWatches);
        }
        match frame {
            PersonalFrame::Watch(keys) => {
                let (mut answered, mut settings, mut bytes) = (0, Vec::new(), 0);
                let mut outdated = Vec::new();
                for (key, has) in keys.iter().take(KEYS_A_FRAME) {
                    if bytes >= PAGE_BYTES {
                        break;
                    }
                    answered += 1;
                    let hash = self.hasher.hash_one(key);
                    watched.keys.insert(hash);
                    self.by_key.insert((hash, leaf));
                    let differs = Kind::of(key).is_some() && table.hash_of(key) != *has;
                    let mut setting = table.get(key).filter(|_| differs);
                    let is_withheld = |_: &mut _| matches!(Kind::of(key), Some((Kind::User, it)) if withholds_user(it));
                    if setting.take_if(is_withheld).is_some() {
                        watched.withheld.insert(key.clone());
                        outdated.extend((*has != 0).then(|| key.clone()));
                    }
                    bytes += setting.map_or(0, Setting::bytes);
                    settings.extend(setting.cloned());
                }
                if !outdated.is_empty() {
                    send(leaf, &PersonalFrame::Withheld(outdated), fx);
                }
                send(leaf, &PersonalFrame::Values { answered, settings }, fx);
            }
            PersonalFrame::Unwatch(keys) => {
                for hash in keys.iter().map(|key| self.hasher.hash_one(key)) {
                    watched.keys.remove(&hash);
                    self.by_key.remove(&(hash, leaf));
                }
            }
            PersonalFrame::List { group, digest, after } => {
                watched.groups += usize::from(after.is_empty());
                let answer = self.list(leaf, group, digest, &after);
                send(leaf, &answer, fx);
            }
            PersonalFrame::Open
            | PersonalFrame::Values { .. }
            | PersonalFrame::Listed { .. }
            | PersonalFrame::TooMany(_)
            | PersonalFrame::Changed(_)
            | PersonalFrame::Withheld(_) => {}
        }
        Ok(())
    }

    fn list(&mut self, leaf: NodeKey, group: Group, digest: u64, after: &str) -> PersonalFrame {
        if self.is_too_large(&group) {
            return PersonalFrame::TooMany(group);
        }
        self.by_group.entry(group.clone()).or_default().insert(leaf);
        let count = if digest == self.groups.digest(&group) { 0 } else { KEYS_A_FRAME };
        let keys = Vec::from_iter(self.groups.following(&group, after).take(count).map(Into::into));
        PersonalFrame::Listed { more: keys.len() == KEYS_A_FRAME, keys, group }
    }

    fn is_too_large(&self, group: &Group) -> bool {
        self.groups.len(group)
            > match group {
                Group::Kind(_) => PERSONAL_KIND_MAX,
                Group::Role(_) => PINNED_USERS_MAX,
            }
    }
}
