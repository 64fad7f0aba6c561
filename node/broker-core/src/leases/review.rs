//! Ends leases, judges refused ones again, and keeps each leaf's index and routes up to date.

use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::report::logged;
use verge_mesh_proto::grants::Violation;
use verge_model::{ClientKey, Millis, NodeKey};

use super::frame::{Cause, LeaseFrame};
use super::holders::identities;
use super::judge::{Claim, Facts};
use super::rights::{BackOffice, Rights, granted};
use super::table::{Output, Table};
use super::unit::{Lease, Route, Standing, Unit};
use crate::full_routes::Marker;
use crate::router::parts::FilterParts;
use crate::router::presence::Presence;
use crate::shared::NodeShared;

/// How long a released lease stays.
pub(super) const RELEASED_KEPT: Duration = Duration::from_secs(60);

/// How long after its client has connected far away a lease is recalled, and how much later it ends.
pub(super) const RECALL_AFTER: Duration = Duration::from_secs(300);
const END_AFTER: Duration = Duration::from_secs(300);

/// How long messages wait for a lease whose client is connected elsewhere. Two servers may briefly disagree on that.
const PRESENCE_DOUBTED: Duration = Duration::from_secs(30);

/// The shortest time between two indexes of a leaf, and between two reviews.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The time between reviews of a leaf that has nothing urgent.
const PERIOD: Duration = Duration::from_secs(10);

/// Most refused leases of a leaf that are judged in one review.
const JUDGED_AT_ONCE: usize = 1_024;

impl Table {
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.reviews.first().map(|(due, _)| *due)
    }

    /// Reviews the next leaf that is due.
    pub(crate) fn handle_timeout(&mut self, facts: &dyn Facts, shared: &NodeShared) {
        if self.poll_timeout().is_some_and(|due| due <= self.now.mono)
            && let Some((_, leaf)) = self.reviews.pop_first()
        {
            self.review(leaf, facts, shared);
        }
    }

    /// The permissions or the grants may have changed. The leaves follow one after the other.
    pub(crate) fn follow_rights(&mut self, shared: &NodeShared) {
        let (rights, now) = (self.rights.current(shared), self.now.mono);
        let outdated =
            self.units.iter().filter(|(_, it)| it.rights.is_some() && !it.is_indexed_by(&rights));
        let period = if self.units.len() > 100 { PERIOD } else { PAUSE_MIN };
        let waits = outdated
            .map(|(leaf, unit)| (*leaf, (unit.indexed_at + period).0.saturating_sub(now.0)));
        for (turn, (leaf, wait)) in (0..).zip(Vec::from_iter(waits)) {
            self.schedule(leaf, Duration::from_millis(wait + turn));
        }
    }

    pub(super) fn schedule(&mut self, leaf: NodeKey, within: Duration) {
        let (Some(unit), due) = (self.units.get_mut(&leaf), self.now.mono + within) else { return };
        if unit.review_at.is_none_or(|known| due < known) {
            if let Some(known) = unit.review_at.replace(due) {
                self.reviews.remove(&(known, leaf));
            }
            self.reviews.insert((due, leaf));
        }
    }

    fn review(&mut self, leaf: NodeKey, facts: &dyn Facts, shared: &NodeShared) {
        let (rights, now) = (self.rights.current(shared), self.now.mono);
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        unit.review_at = None;
        if now < unit.indexed_at + PAUSE_MIN {
            return self.schedule(leaf, PAUSE_MIN / 2);
        }
        if unit.is_present() {
            self.drop_released(leaf, RELEASED_KEPT);
            self.recall(leaf, shared);
            self.judge_again(leaf, facts, shared);
        }
        self.settle_doubts(leaf, shared);
        let Some(unit) = self.units.get(&leaf) else { return };
        match unit.is_index_outdated || !unit.is_indexed_by(&rights) {
            true => self.reindex(leaf, shared),
            false => self.admit_routes(leaf, shared),
        }
    }

    pub(super) fn drop_released(&mut self, leaf: NodeKey, after: Duration) {
        let Some(unit) = self.units.get(&leaf).filter(|unit| unit.released > 0) else { return };
        let is_over = |at| unit.clock.has_passed(at, after, self.now.mono);
        for client in clients_with(unit, |lease| lease.released_at.is_some_and(is_over)) {
            self.put(leaf, &client, None);
        }
        if self.units.get(&leaf).is_some_and(|unit| unit.released > 0) {
            self.schedule(leaf, RELEASED_KEPT);
        }
    }

    fn recall(&mut self, leaf: NodeKey, shared: &NodeShared) {
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        let is_on = shared.grants.enforces_leases() && shared.grants.confines(leaf);
        let (time, mut ended, mut next) = (unit.clock.read(self.now.mono), Vec::new(), None);
        for (client, lease) in &mut unit.leases {
            let holders = lease.identities.iter().filter_map(|it| self.holders.get(*it, leaf));
            let overtaken = holders.filter_map(|holder| holder.overtaken_at).min();
            let Some(due) = overtaken.filter(|_| is_on).map(|at| at + RECALL_AFTER) else {
                lease.recalled_at = None;
                continue;
            };
            let wait = Duration::from_millis(due.0.saturating_sub(time.0)).max(PERIOD);
            next = Some(next.map_or(wait, |known| wait.min(known)));
            if due <= time && *lease.recalled_at.get_or_insert(time) + END_AFTER <= time {
                ended.push(client.clone());
            } else if due <= time && lease.released_at.is_none() {
                self.outputs.push_back(Output::Send(leaf, LeaseFrame::Recalled(client.clone())));
            }
        }
        let standing = Standing::Ended(self.now.wall);
        for client in ended {
            self.change(leaf, &client, |lease| {
                (lease.standing, lease.identities, lease.recalled_at) =
                    (standing, <_>::default(), None);
            });
        }
        next.into_iter().for_each(|within| self.schedule(leaf, within));
    }

    /// Judges the leases that are refused, and those whose clients may be of the back office no more.
    fn judge_again(&mut self, leaf: NodeKey, facts: &dyn Facts, shared: &NodeShared) {
        let Some(unit) = self.units.get(&leaf) else { return };
        let is_open = |it: &Lease| {
            it.released_at.is_none()
                && matches!(it.standing, Standing::Refused { .. } | Standing::Kept)
        };
        let (open, now) = (clients_with(unit, is_open), self.now.mono);
        let start = (now.0 / 1_000) as usize * JUDGED_AT_ONCE % open.len().max(1);
        for client in open.iter().cycle().skip(start).take(open.len().min(JUDGED_AT_ONCE)) {
            let Some(mut lease) = self.lease(leaf, client).cloned() else { continue };
            let claim = Claim {
                leaf,
                client,
                mountpoint: &lease.mountpoint,
                has_own_rights: lease.has_own_rights,
                at: Some(now),
            };
            let verdict = self.judge(&claim, facts, shared);
            let is_refused =
                |it: &Cause| *it != Cause::BackOffice && shared.grants.enforces_leases();
            match (lease.standing, verdict.refusal.filter(is_refused)) {
                (Standing::Refused { at, is_awaited, .. }, Some(cause)) => {
                    let is_awaited =
                        is_awaited && (cause != Cause::Present || now < at + PRESENCE_DOUBTED);
                    self.change(leaf, client, |it| {
                        it.standing = Standing::Refused { cause, at, is_awaited }
                    });
                    self.schedule(leaf, if is_awaited { PAUSE_MIN } else { PERIOD });
                }
                (before, None) if before != verdict.standing => {
                    if !matches!(before, Standing::Refused { is_awaited: true, .. }) {
                        lease.from = facts.ends(leaf);
                    }
                    lease.connected_since = lease.connected_since.map(|_| now);
                    (lease.standing, lease.identities) = (verdict.standing, verdict.identities);
                    self.grant(leaf, client, lease, verdict.reach, shared);
                }
                _ => {}
            }
        }
        if open.len() > JUDGED_AT_ONCE {
            self.schedule(leaf, PAUSE_MIN);
        }
    }

    /// Makes a leaf's index anew, by the current permissions.
    pub(super) fn reindex(&mut self, leaf: NodeKey, shared: &NodeShared) {
        let rights = self.rights.current(shared);
        let unit = self.units.entry(leaf).or_default();
        unit.granted = granted(shared, leaf);
        let (mut index, is_confined) = (unit.granted_index(), shared.grants.confines(leaf));
        let mut has_kept = false;
        unit.has_partial = false;
        for (client, lease) in &mut unit.leases {
            let reach = rights.reach_of_session(client, &lease.mountpoint, &unit.granted);
            unit.has_partial |= reach.is_partial;
            if lease.standing == Standing::Leased {
                let mut identities = identities(client, &reach);
                if reach.back_office == Some(BackOffice::Listed) && is_confined {
                    lease.standing = Standing::Kept;
                    identities.clear();
                }
                self.holders.add(leaf, &identities, lease.connected_since);
                let before = std::mem::replace(&mut lease.identities, identities);
                self.holders.remove(leaf, &before, lease.connected_since.is_some());
            }
            has_kept |= lease.standing == Standing::Kept;
            lease.entries(reach).into_iter().for_each(|entry| index.add(entry));
        }
        let is_changed = !unit.is_indexed_by(&rights);
        if unit.has_missed {
            let common = unit.rights.iter().flat_map(|it| rights.common.opened_since(&it.common));
            let opened = Vec::from_iter(index.opened_since(&unit.index).into_iter().chain(common));
            self.outputs.extend((!opened.is_empty()).then_some(Output::Opened(leaf, opened)));
        }
        (unit.index, unit.rights, unit.is_index_outdated) = (index, Some(rights), false);
        unit.indexed_at = self.now.mono;
        self.outputs.extend(is_changed.then_some(Output::Reindexed(leaf)));
        if is_changed && has_kept {
            self.schedule(leaf, PAUSE_MIN);
        }
        self.tell_permissions(leaf, shared);
        self.admit_routes(leaf, shared);
        self.note_widened(leaf);
    }

    /// Takes the routes that the router is not to have out of a leaf's changes.
    pub(crate) fn screen_routes(
        &mut self,
        leaf: NodeKey,
        added: &mut Vec<Arc<str>>,
        removed: &mut Vec<Arc<str>>,
        shared: &NodeShared,
    ) {
        let unit = self.units.entry(leaf).or_default();
        removed.retain(|route| unit.routes.remove(route).is_none_or(|it| it.is_admitted));
        let is_screened =
            |route: &Arc<str>| FilterParts::of(route).shared && Presence::parse(route).is_none();
        let screened = Vec::from_iter(added.iter().filter(|it| is_screened(it)).cloned());
        if screened.is_empty() {
            return;
        }
        let (rights, time) = (self.rights.current(shared), unit.clock.read(self.now.mono));
        let mut is_any_uncovered = false;
        for text in screened {
            let route = unit.judge_route(&text, None, (leaf, &rights, time), shared);
            is_any_uncovered |= route.uncovered_since.is_some();
            unit.routes.insert(text, route);
        }
        added.retain(|route| unit.routes.get(route).is_none_or(|it| it.is_admitted));
        if is_any_uncovered {
            self.schedule(leaf, PAUSE_MIN);
        }
    }

    /// Whether a node's claim on an exclusive filter counts: not if it may not read that filter.
    pub(crate) fn may_claim(&mut self, node: NodeKey, filter: &str, shared: &NodeShared) -> bool {
        let rights = self.rights.current(shared);
        self.units.get(&node).is_none_or(|unit| {
            unit.judge_route(filter, None, (node, &rights, self.now.mono), shared).is_admitted
        })
    }

    /// Judges a leaf's routes again.
    pub(super) fn admit_routes(&mut self, leaf: NodeKey, shared: &NodeShared) {
        let rights = self.rights.current(shared);
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        let (time, mut routes) = (unit.clock.read(self.now.mono), std::mem::take(&mut unit.routes));
        let mut is_any_unreported = false;
        for (text, route) in &mut routes {
            let before = std::mem::replace(
                route,
                unit.judge_route(text, Some(*route), (leaf, &rights, time), shared),
            );
            if before.is_admitted != route.is_admitted {
                let (route, is_admitted) = (Arc::clone(text), route.is_admitted);
                self.outputs.push_back(Output::Route { leaf, route, is_admitted });
            }
            // An honest leaf may only have heard of a change first.
            match route.uncovered_since.map(|since| since + PERIOD <= time) {
                Some(true) if !shared.grants.is_offender(leaf) => {
                    let what =
                        format_args!("it joined {:?}, which no client of it may", logged(text));
                    shared.grants.refuses(leaf, Violation::Read, what);
                }
                Some(false) => is_any_unreported = true,
                Some(true) | None => {}
            }
        }
        unit.routes = routes;
        if is_any_unreported && unit.is_present() {
            self.schedule(leaf, PERIOD);
        }
    }
}

impl Unit {
    /// Every route counts until the leaf has first named its clients.
    fn judge_route(
        &self,
        route: &str,
        before: Option<Route>,
        (leaf, rights, time): (NodeKey, &Arc<Rights>, Millis),
        shared: &NodeShared,
    ) -> Route {
        let marked = Marker::parse(route);
        let parts = FilterParts::of(marked.as_ref().map_or(route, |it| &it.filter));
        // Every node announces a work queue.
        let is_covered = !shared.grants.confines(leaf)
            || self.presented_at.is_none()
            || shared.work.of_group(parts.text).is_some()
            || rights.survey.filters_at_delivery && !parts.shared
            || self.covers(parts, rights);
        let uncovered_since =
            (!is_covered).then(|| before.and_then(|it| it.uncovered_since).unwrap_or(time));
        Route { is_admitted: is_covered || !shared.grants.enforces_leases(), uncovered_since }
    }
}

fn clients_with(unit: &Unit, test: impl Fn(&Lease) -> bool) -> Vec<ClientKey> {
    unit.leases.iter().filter(|(_, lease)| test(lease)).map(|(client, _)| client.clone()).collect()
}
