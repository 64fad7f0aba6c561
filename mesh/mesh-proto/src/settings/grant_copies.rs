//! Gives a leaf the [grants](crate::grants) of only the nodes that it may link to.
//!
//! ```text
//! leaf                                   regional node or cloud tier
//!   |--HeldGrants(nodes, hashes)---------->|  on a new link, and when it holds others
//!   |<-Grant-------------------------------|  each that differs, or that the leaf needs
//!   |<-Grant-------------------------------|  and each later change of those
//! ```
//!
//! The leaf names every grant that it holds, so none stays in force there after it was narrowed or deleted.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{NodeId, NodeKey};
use verge_storage::{Family, Op};

use super::table::Table;
use super::{Setting, Settings};
use crate::MEMBERS_MAX;
use crate::effects::Effects;
use crate::grants::{DRAINED_PREFIX, GRANT_PREFIX, subject_of};
use crate::output::Lane;
use crate::wire::{Frame, HeldGrant};

/// The settings that make up a node's grant.
const PARTS: [&str; 2] = [GRANT_PREFIX, DRAINED_PREFIX];

#[derive(Debug, Default)]
pub(super) struct GrantCopies {
    /// At a leaf, the linked peers that tell it of changes.
    sources: BTreeSet<NodeKey>,
    /// Whether it has taken a grant that they have not been told of.
    is_untold: bool,
    /// At a source, the nodes whose grants each linked leaf holds.
    held: BTreeMap<NodeKey, BTreeSet<NodeKey>>,
}

impl GrantCopies {
    pub(super) fn link_down(&mut self, peer: NodeKey) {
        self.sources.remove(&peer);
        self.held.remove(&peer);
    }

    /// A part of the grant of `node` is about to be replaced. `is_new`: there was none.
    pub(super) fn note_change(
        &mut self,
        node: &NodeId,
        setting: &Setting,
        is_new: bool,
        fx: &mut Effects,
    ) {
        self.is_untold |= is_new && !self.sources.is_empty();
        for (leaf, _) in self.held.iter().filter(|(_, nodes)| nodes.contains(&node.key())) {
            send(*leaf, setting, fx);
        }
    }
}

/// A leaf's side.
impl Settings {
    /// A link to a source is up. The leaf forgets the grants that it does not `need`.
    pub(crate) fn follow_grants(
        &mut self,
        source: NodeKey,
        needs: impl Fn(NodeKey) -> bool,
        fx: &mut Effects,
    ) {
        let is_spare = |setting: &&Setting| {
            crate::grants::is_about_a_grant(&setting.key)
                && subject_of(&setting.key).is_none_or(|node| !needs(node.key()))
        };
        let spare = Vec::from_iter(self.table.iter().filter(is_spare).map(|it| it.key.clone()));
        for key in &spare {
            self.table.forget(key);
            subject_of(key).inspect(|node| self.grants.forget(node.key()));
            fx.batch.push(Op::Delete { family: Family::Meta, key: Setting::row_key(key) });
        }
        self.grant_copies.sources.insert(source);
        self.grant_copies.is_untold |= !spare.is_empty();
        match self.grant_copies.is_untold {
            true => self.tell_held_grants(fx),
            false => fx.send_encoded(source, Lane::Control, self.held_grants()),
        }
    }

    /// Tells all sources which grants this leaf holds, if that has changed.
    pub(super) fn tell_held_grants(&mut self, fx: &mut Effects) {
        if std::mem::take(&mut self.grant_copies.is_untold) {
            let frame = self.held_grants();
            for source in &self.grant_copies.sources {
                fx.send_encoded(*source, Lane::Control, frame.clone());
            }
        }
    }

    fn held_grants(&self) -> bytes::Bytes {
        let nodes = BTreeSet::from_iter(self.table.iter().filter_map(|it| subject_of(&it.key)));
        let held = |node| HeldGrant { hash: hash_of(&node, &self.table), node };
        Frame::HeldGrants(nodes.into_iter().map(held).collect()).encode()
    }
}

/// A source's side.
impl Settings {
    /// A leaf says which grants it holds.
    pub(crate) fn take_held_grants(&mut self, leaf: NodeKey, held: &[HeldGrant], fx: &mut Effects) {
        if !self.on_demand.contains(&leaf) {
            return;
        }
        let held = &held[..held.len().min(MEMBERS_MAX)];
        self.grant_copies.held.insert(leaf, held.iter().map(|it| it.node.key()).collect());
        for HeldGrant { node, .. } in
            held.iter().filter(|it| it.hash != hash_of(&it.node, &self.table))
        {
            parts_of(node, &self.table).for_each(|part| send(leaf, part, fx));
        }
    }

    /// Gives a leaf the grant of a node, unless it holds that, or has yet to say what it holds.
    pub(crate) fn share_grant(&mut self, leaf: NodeKey, node: &NodeId, fx: &mut Effects) {
        if self.grant_copies.held.get_mut(&leaf).is_some_and(|held| held.insert(node.key())) {
            parts_of(node, &self.table).for_each(|part| send(leaf, part, fx));
        }
    }
}

fn parts_of<'a>(node: &NodeId, table: &'a Table) -> impl Iterator<Item = &'a Setting> {
    PARTS.into_iter().filter_map(move |prefix| table.get(&format!("{prefix}{node}")))
}

fn hash_of(node: &NodeId, table: &Table) -> u64 {
    PARTS.iter().fold(0, |hash, prefix| hash ^ table.hash_of(&format!("{prefix}{node}")))
}

fn send(leaf: NodeKey, setting: &Setting, fx: &mut Effects) {
    let body = postcard::to_stdvec(setting).expect("a vector can grow");
    fx.send(leaf, Lane::Control, &Frame::Grant(body.into()));
}
