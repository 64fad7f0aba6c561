//! A server's leases, and what its leaves say about them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_mesh_proto::grants::confinement::Tenure;
use verge_model::{ClientKey, Millis, NodeKey, Now};

use super::frame::{Change, LeaseFrame};
use super::holders::Holders;
use super::judge::Facts;
use super::review::RELEASED_KEPT;
use super::rights::RightsCache;
use super::unit::{Lease, Phase, Standing, Unit};
use crate::shared::NodeShared;

/// For so long before a server notices, a leaf may have been cut off.
const CUT_UNNOTICED_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(super) rights: RightsCache,
    pub(super) units: BTreeMap<NodeKey, Unit>,
    pub(super) holders: Holders,
    pub(super) reviews: BTreeSet<(Millis, NodeKey)>,
    pub(super) outputs: VecDeque<Output>,
    /// The time of the hub's latest input.
    pub(super) now: Now,
}

/// What the hub does for the table.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Send(NodeKey, LeaseFrame),
    /// Look at the leaf's logs again.
    Resume(NodeKey),
    /// It may read more than before.
    Widened(NodeKey),
    /// The permissions or its grant have changed.
    Reindexed(NodeKey),
    /// Tell it of the retained values that match these.
    Opened(NodeKey, Vec<String>),
    /// Put a route of it into the router, or take it out.
    Route {
        leaf: NodeKey,
        route: Arc<str>,
        is_admitted: bool,
    },
    /// Give the message of a record to other members of these groups.
    Reassign {
        leaf: NodeKey,
        record: Bytes,
        groups: Vec<Arc<str>>,
    },
}

impl Table {
    pub(crate) fn set_time(&mut self, now: Now) {
        self.now = now;
    }

    pub(crate) fn take_outputs(&mut self) -> VecDeque<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// A peer is a leaf, whether or not it has a fast link.
    pub(crate) fn note_leaf(&mut self, leaf: NodeKey) {
        self.units.entry(leaf).or_default();
    }

    /// The fast link of a leaf has begun or ended.
    pub(crate) fn handle_link(&mut self, leaf: NodeKey, is_up: bool) {
        let (unit, now) = (self.units.entry(leaf).or_default(), self.now.mono);
        unit.clock.set_running(is_up, now);
        unit.told_digest = None;
        unit.phase = Phase::Absent(match unit.phase {
            Phase::Present => Some(now),
            Phase::Absent(since) | Phase::Presenting { absent_since: since, .. } => since,
        });
    }

    /// A node is no leaf of this server any more. Returns its routes that the router lacks.
    pub(crate) fn forget(&mut self, leaf: NodeKey) -> Vec<Arc<str>> {
        let Some(unit) = self.units.remove(&leaf) else { return Vec::new() };
        for lease in unit.leases.values() {
            self.holders.remove(leaf, &lease.identities, lease.connected_since.is_some());
        }
        unit.routes.into_iter().filter(|(_, it)| !it.is_admitted).map(|(route, _)| route).collect()
    }

    pub(crate) fn handle_frame(
        &mut self,
        leaf: NodeKey,
        frame: LeaseFrame,
        facts: &dyn Facts,
        shared: &NodeShared,
    ) {
        let unit = self.units.entry(leaf).or_default();
        match frame {
            LeaseFrame::Presenting => {
                if let Phase::Absent(absent_since) = unit.phase {
                    unit.phase = Phase::Presenting { absent_since, named: BTreeSet::new() };
                }
                if unit.rights.is_none() {
                    self.reindex(leaf, shared);
                }
                self.tell_permissions(leaf, shared);
            }
            LeaseFrame::Presented => self.end_presentation(leaf, facts, shared),
            LeaseFrame::Changes(changes) => {
                for change in changes {
                    match change {
                        Change::Ask(ask) => self.ask(leaf, ask, facts, shared),
                        Change::Left(client) => {
                            self.change(leaf, &client, |it| it.connected_since = None)
                        }
                        Change::Release(client) => self.release(leaf, &client),
                    }
                }
            }
            LeaseFrame::Question(question) => self.answer(leaf, question, shared),
            LeaseFrame::Refused(..)
            | LeaseFrame::Granted(_)
            | LeaseFrame::Recalled(_)
            | LeaseFrame::Permissions(_)
            | LeaseFrame::Answer(_)
            | LeaseFrame::Probe { .. } => {}
        }
    }

    pub(super) fn tenure(&self, leaf: NodeKey, client: &ClientKey) -> Tenure {
        let Some(unit) = self.units.get(&leaf) else { return Tenure::Pending };
        match unit.leases.get(client).map(|lease| lease.standing) {
            Some(Standing::Leased) => Tenure::Leased,
            Some(Standing::Kept | Standing::Ended(_)) => Tenure::Kept,
            None if unit.is_present() => Tenure::None,
            Some(Standing::Refused { .. }) | None => Tenure::Pending,
        }
    }

    /// When the client of a claim may have come to a leaf, at the earliest. `None` is before this server started.
    pub(super) fn claimed_at(&self, leaf: NodeKey) -> Option<Millis> {
        match self.units.get(&leaf)?.phase {
            Phase::Presenting { absent_since, .. } => {
                Some(Millis(absent_since?.0.checked_sub(CUT_UNNOTICED_MAX.as_millis() as u64)?))
            }
            Phase::Absent(_) | Phase::Present => Some(self.now.mono),
        }
    }

    fn end_presentation(&mut self, leaf: NodeKey, facts: &dyn Facts, shared: &NodeShared) {
        let stored_max = self.stored_max(shared);
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        let Phase::Presenting { named, .. } = &unit.phase else { return };
        if named.len() >= stored_max {
            // Some have found no room, and their messages must wait.
            return;
        }
        let gone = Vec::from_iter(unit.leases.keys().filter(|it| !named.contains(it)).cloned());
        (unit.phase, unit.presented_at) = (Phase::Present, Some(facts.ends(leaf)));
        gone.iter().for_each(|client| self.release(leaf, client));
        self.admit_routes(leaf, shared);
        self.note_widened(leaf);
        self.schedule(leaf, Duration::from_secs(1));
    }

    /// Most leases of a leaf, with those that are refused or released.
    pub(super) fn stored_max(&mut self, shared: &NodeShared) -> usize {
        2 * self.rights.current(shared).terms.leases_max as usize + 1_000
    }

    /// A released lease stays for a while: for the messages on their way, and the last frames of its session.
    fn release(&mut self, leaf: NodeKey, client: &ClientKey) {
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        let time = unit.clock.read(self.now.mono);
        match unit.leases.get(client).map(|lease| lease.standing) {
            Some(Standing::Refused { .. }) => {
                self.put(leaf, client, None);
                self.schedule(leaf, Duration::ZERO);
            }
            Some(_) => {
                self.change(leaf, client, |lease| {
                    lease.connected_since = None;
                    lease.released_at.get_or_insert(time);
                });
                self.schedule(leaf, RELEASED_KEPT);
            }
            None => {}
        }
    }

    pub(super) fn lease(&self, leaf: NodeKey, client: &ClientKey) -> Option<&Lease> {
        self.units.get(&leaf)?.leases.get(client)
    }

    pub(super) fn change(
        &mut self,
        leaf: NodeKey,
        client: &ClientKey,
        change: impl FnOnce(&mut Lease),
    ) {
        if let Some(mut lease) = self.lease(leaf, client).cloned() {
            change(&mut lease);
            self.put(leaf, client, Some(lease));
        }
    }

    /// Replaces or removes a lease, and keeps the holders and counts in step.
    pub(super) fn put(&mut self, leaf: NodeKey, client: &ClientKey, lease: Option<Lease>) {
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        let standing = lease.as_ref().map(|lease| lease.standing);
        let before = match lease {
            Some(lease) => {
                self.holders.add(leaf, &lease.identities, lease.connected_since);
                unit.released += usize::from(lease.released_at.is_some());
                unit.leases.insert(client.clone(), lease)
            }
            None => unit.leases.remove(client),
        };
        if let Some(before) = before {
            self.holders.remove(leaf, &before.identities, before.connected_since.is_some());
            unit.released -= usize::from(before.released_at.is_some());
            unit.is_index_outdated |= standing != Some(before.standing);
        }
    }

    /// What has waited for a leaf may go on.
    pub(super) fn note_widened(&mut self, leaf: NodeKey) {
        if self.units.get_mut(&leaf).is_some_and(|unit| std::mem::take(&mut unit.is_waiting)) {
            self.outputs.push_back(Output::Resume(leaf));
        }
        if self.outputs.back() != Some(&Output::Widened(leaf)) {
            self.outputs.push_back(Output::Widened(leaf));
        }
    }
}
