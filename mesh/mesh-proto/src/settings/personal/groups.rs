//! The keys of each group of personal settings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use verge_model::personal::{Group, GroupsOf, Kind};

use crate::settings::Setting;
use crate::settings::table::{Table, hash};

#[derive(Debug)]
pub(super) struct Groups {
    groups_of: GroupsOf,
    all: BTreeMap<Group, Members>,
}

#[derive(Debug, Default)]
struct Members {
    keys: BTreeSet<Arc<str>>,
    /// The exclusive or of their hashes.
    digest: u64,
}

impl Groups {
    pub(super) fn new(groups_of: GroupsOf, table: &Table) -> Self {
        let mut this = Self { groups_of, all: BTreeMap::new() };
        table.iter().for_each(|setting| _ = this.replace(None, Some(setting)));
        this
    }

    /// One key has changed. Returns the groups that it is in now.
    pub(super) fn replace(&mut self, old: Option<&Setting>, new: Option<&Setting>) -> Vec<Group> {
        let (left, joined) = (self.of(old), self.of(new));
        let Some(setting) = old.or(new).filter(|_| left != joined) else { return joined };
        let (key, digest) = (Arc::<str>::from(&*setting.key), hash(setting.key.as_bytes()));
        for group in &left {
            let Some(members) = self.all.get_mut(group) else { continue };
            members.digest ^= if members.keys.remove(&key) { digest } else { 0 };
            if members.keys.is_empty() {
                self.all.remove(group);
            }
        }
        for group in &joined {
            let members = self.all.entry(group.clone()).or_default();
            members.digest ^= if members.keys.insert(Arc::clone(&key)) { digest } else { 0 };
        }
        joined
    }

    pub(super) fn len(&self, group: &Group) -> usize {
        self.all.get(group).map_or(0, |members| members.keys.len())
    }

    pub(super) fn digest(&self, group: &Group) -> u64 {
        self.all.get(group).map_or(0, |members| members.digest)
    }

    pub(super) fn contains(&self, group: &Group, key: &str) -> bool {
        self.all.get(group).is_some_and(|members| members.keys.contains(key))
    }

    pub(super) fn following(&self, group: &Group, after: &str) -> impl Iterator<Item = &str> {
        let range = (Bound::Excluded(after), Bound::Unbounded);
        let keys = self.all.get(group).map(|members| members.keys.range::<str, _>(range));
        keys.into_iter().flatten().map(|key| &**key)
    }

    fn of(&self, setting: Option<&Setting>) -> Vec<Group> {
        let personal = setting.and_then(|it| Some((Kind::of(&it.key)?, it.value.as_deref()?)));
        personal.map_or_else(Vec::new, |((kind, _), value)| (self.groups_of)(kind, value))
    }
}
