//! Decides whether a leaf gets the lease that it asks for.

use std::time::Duration;

use verge_access::readable::filters::covers;
use verge_broker_types::report::logged;
use verge_mesh_proto::RegistryEntry;
use verge_mesh_proto::grants::Violation;
use verge_model::{ClientKey, Millis, NodeKey};

use super::doubts::{Occupant, blame};
use super::frame::{Ask, Cause, LeaseFrame};
use super::holders::{Identities, Identity, identities};
use super::index::{Ends, Validity};
use super::rights::{Reach, Rights, granted};
use super::table::{Output, Table};
use super::unit::{Lease, Phase, Standing};
use crate::router::parts::FilterParts;
use crate::shared::NodeShared;

/// What the mesh core knows.
pub(crate) trait Facts {
    fn ends(&self, leaf: NodeKey) -> Ends;
    fn are_neighbours(&self, one: NodeKey, other: NodeKey) -> bool;
    fn may_be_abroad(&self, client: &ClientKey, leaf: NodeKey) -> bool;
    /// A client's session, if another node than `leaf` is known to own it.
    fn session(&self, client: &ClientKey, leaf: NodeKey) -> Option<Elsewhere>;
}

#[derive(Debug, Clone)]
pub(crate) struct Elsewhere {
    pub(crate) owner: NodeKey,
    pub(crate) filters: Vec<String>,
}

impl Elsewhere {
    /// A living session, unless `leaf` owns it.
    pub(crate) fn of(entry: &RegistryEntry, leaf: NodeKey) -> Option<Self> {
        (!entry.is_ended() && entry.owner_node() != leaf).then(|| Self {
            owner: entry.owner_node(),
            filters: entry.subscriptions().into_keys().collect(),
        })
    }
}

/// A leaf's claim to a client.
pub(super) struct Claim<'a> {
    pub(super) leaf: NodeKey,
    pub(super) client: &'a ClientKey,
    pub(super) mountpoint: &'a str,
    pub(super) has_own_rights: bool,
    /// See [`Table::claimed_at`].
    pub(super) at: Option<Millis>,
}

pub(super) struct Verdict {
    /// `Leased` or `Kept`, if it is granted.
    pub(super) standing: Standing,
    pub(super) refusal: Option<Cause>,
    occupant: Option<Occupant>,
    pub(super) reach: Reach,
    pub(super) identities: Identities,
}

impl Table {
    pub(super) fn ask(&mut self, leaf: NodeKey, ask: Ask, facts: &dyn Facts, shared: &NodeShared) {
        let Ask { client, mountpoint, is_connected, has_own_rights } = ask;
        let (stored_max, now) = (self.stored_max(shared), self.now.mono);
        let is_exact = !self.rights.current(shared).survey.filters_at_delivery;
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        let mut is_late = false;
        if let Phase::Presenting { named, .. } = &mut unit.phase {
            is_late = true;
            named.extend((named.len() < stored_max).then(|| client.clone()));
        }
        let is_offer = !is_connected && !is_late;
        // The backlog may be for the sessions that it names now.
        let has_backlog = is_late && (unit.presented_at.is_none() || !is_exact);
        let known = unit.leases.get(&client).cloned();
        let is_full = known.is_none() && unit.leases.len() >= stored_max;
        let is_repeated = known.as_ref().is_some_and(|it| {
            is_late && it.mountpoint == mountpoint && it.connected_since.is_some() >= is_connected
        });
        if is_repeated {
            return self.change(leaf, &client, |lease| {
                lease.released_at = None;
                lease.connected_since.take_if(|_| !is_connected);
            });
        }
        if is_full || mountpoint.contains(['+', '#', '\0']) {
            self.drop_released(leaf, Duration::ZERO);
            if !is_full || self.units.get(&leaf).is_none_or(|it| it.leases.len() >= stored_max) {
                self.refuse(leaf, &client, (Cause::Quota, None), is_offer, shared);
                return;
            }
        }
        let claim = Claim {
            leaf,
            client: &client,
            mountpoint: &mountpoint,
            has_own_rights,
            at: self.claimed_at(leaf),
        };
        let verdict = self.judge(&claim, facts, shared);
        // A stored session of the back office stays where it is.
        let refusal =
            verdict.refusal.filter(|it| is_connected || !is_late || *it != Cause::BackOffice);
        let refusal = refusal
            .filter(|it| self.refuse(leaf, &client, (*it, verdict.occupant), is_offer, shared));
        let is_current = |it: &&Lease| {
            matches!(
                it.standing,
                Standing::Leased | Standing::Kept | Standing::Refused { is_awaited: true, .. }
            )
        };
        let from = known.as_ref().filter(is_current).map(|it| it.from);
        let mut lease = Lease {
            standing: verdict.standing,
            connected_since: is_connected.then_some(now),
            from: from
                .unwrap_or_else(|| if has_backlog { Ends::default() } else { facts.ends(leaf) }),
            identities: verdict.identities,
            released_at: None,
            recalled_at: known.as_ref().and_then(|it| it.recalled_at),
            mountpoint,
            has_own_rights,
        };
        if let Some(cause) = refusal.filter(|cause| *cause != Cause::BackOffice) {
            if known.is_some_and(|it| it.mountpoint == lease.mountpoint) {
                // Only this connection is refused.
                return self.change(leaf, &client, |lease| lease.released_at = None);
            }
            lease.standing = Standing::Refused { cause, at: now, is_awaited: true };
            lease.identities.clear();
            self.schedule(leaf, Duration::from_secs(1));
        }
        self.grant(leaf, &client, lease, verdict.reach, shared);
    }

    /// Stores a lease that was judged, and puts it into effect.
    pub(super) fn grant(
        &mut self,
        leaf: NodeKey,
        client: &ClientKey,
        lease: Lease,
        reach: Reach,
        shared: &NodeShared,
    ) {
        let was_refused = |it: &Lease| matches!(it.standing, Standing::Refused { .. });
        if self.lease(leaf, client).is_some_and(was_refused) && !was_refused(&lease) {
            self.outputs.push_back(Output::Send(leaf, LeaseFrame::Granted(client.clone())));
        }
        let (is_partial, entries) = (reach.is_partial, lease.entries(reach));
        let present = lease.connected_since.map(|_| lease.identities.clone()).unwrap_or_default();
        self.put(leaf, client, Some(lease));
        present.into_iter().for_each(|identity| self.overtake(identity, leaf, shared));
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        unit.has_partial |= is_partial;
        let mut opened = Vec::new();
        for entry in entries {
            if unit.has_missed
                && entry.validity == Validity::Open
                && !unit.index.has(&entry.opening)
            {
                opened.push(entry.opening.filter.clone());
            }
            unit.index.add(entry);
        }
        self.outputs.extend((!opened.is_empty()).then_some(Output::Opened(leaf, opened)));
        if unit.routes.values().any(|route| route.uncovered_since.is_some()) {
            self.admit_routes(leaf, shared);
        }
        self.note_widened(leaf);
    }

    pub(super) fn judge(
        &mut self,
        claim: &Claim<'_>,
        facts: &dyn Facts,
        shared: &NodeShared,
    ) -> Verdict {
        let (rights, leaf) = (self.rights.current(shared), claim.leaf);
        let own = granted(shared, leaf);
        let reach = rights.reach_of_session(claim.client, claim.mountpoint, &own);
        let identities = identities(claim.client, &reach);
        let mut verdict = Verdict {
            standing: Standing::Leased,
            refusal: None,
            occupant: None,
            reach,
            identities,
        };
        if !shared.grants.confines(leaf) {
            return verdict;
        }
        let session = facts.session(claim.client, leaf);
        let would_miss =
            |it: &Elsewhere| would_miss(claim, it, &verdict.reach, (&rights, &own), shared);
        if verdict.reach.back_office.is_some() || session.as_ref().is_some_and(would_miss) {
            verdict.identities.clear();
            let is_taken = session.is_some() || facts.may_be_abroad(claim.client, leaf);
            let refusal = is_taken.then_some(Cause::BackOffice);
            return Verdict { standing: Standing::Kept, refusal, ..verdict };
        }
        let distance = Distance { leaf, metres: rights.terms.roaming_distance_m, shared };
        let shadowed = rights.shadowed(&verdict.reach, claim.mountpoint);
        let shadowed = shadowed.iter().map(|it| Identity::of_filter(it));
        let mut contested = verdict.identities.iter().copied().chain(shadowed);
        let occupant = contested.find_map(|it| self.occupant(it, claim.at, distance));
        drop(contested);
        verdict.occupant = occupant;
        let is_near =
            |other| other == leaf || facts.are_neighbours(leaf, other) || distance.is_near(other);
        let is_at_hand = |identity| {
            self.holders
                .of(identity)
                .any(|(at, holder)| holder.overtaken_at.is_none() && is_near(at))
        };
        let is_free = verdict.identities.split_first().is_none_or(|(key, personal)| {
            let is_unused = session.is_none() && self.holders.of(*key).next().is_none();
            (is_unused || is_at_hand(*key)) && personal.iter().copied().all(is_at_hand)
        });
        let Some(unit) = self.units.get_mut(&leaf) else { return verdict };
        let is_first =
            unit.presented_at.is_none() && matches!(unit.phase, Phase::Presenting { .. });
        let known = unit.leases.get(claim.client).filter(|it| it.released_at.is_none());
        let others = unit.leases.len() - unit.released - usize::from(known.is_some());
        let needs_room = known.is_none_or(|it| matches!(it.standing, Standing::Refused { .. }));
        verdict.refusal = if verdict.occupant.is_some() {
            Some(Cause::Present)
        } else if needs_room && others >= rights.terms.leases_max as usize {
            Some(Cause::Quota)
        } else if is_free
            || is_first
            || unit.credit.take(rights.terms.claims_per_minute, self.now.mono)
        {
            None
        } else {
            Some(Cause::Rate)
        };
        verdict
    }

    /// A far leaf at which a client has been connected since before a claim.
    fn occupant(
        &self,
        identity: Identity,
        at: Option<Millis>,
        distance: Distance<'_>,
    ) -> Option<Occupant> {
        let is_occupant = |other: NodeKey, since: Option<Millis>| {
            since.zip(at).is_some_and(|(since, at)| since <= at)
                && self.units.get(&other).is_some_and(|unit| unit.is_present())
                && distance.is_far(other)
        };
        let mut holders = self.holders.of(identity);
        let found = holders.find(|(other, it)| is_occupant(*other, it.connected_since));
        found.map(|(leaf, _)| Occupant { leaf, identity })
    }

    /// A client has connected at a leaf. The leases of far ones will be recalled.
    fn overtake(&mut self, identity: Identity, leaf: NodeKey, shared: &NodeShared) {
        let metres = self.rights.current(shared).terms.roaming_distance_m;
        let (distance, mut overtaken) = (Distance { leaf, metres, shared }, Vec::new());
        for (other, holder) in self.holders.of_mut(identity) {
            if other == leaf {
                holder.overtaken_at = None;
            } else if holder.overtaken_at.is_none() && distance.is_far(other) {
                holder.overtaken_at = self.units.get(&other).map(|it| it.clock.read(self.now.mono));
                overtaken.push(other);
            }
        }
        overtaken.into_iter().for_each(|other| self.schedule(other, super::review::RECALL_AFTER));
    }

    /// Counts a violation. Returns whether it is refused, which the leaf is then told.
    ///
    /// `is_offer`: the client is not at the leaf, which is not to blame for a session that it is offered.
    fn refuse(
        &mut self,
        leaf: NodeKey,
        client: &ClientKey,
        (cause, occupant): (Cause, Option<Occupant>),
        is_offer: bool,
        shared: &NodeShared,
    ) -> bool {
        let (grants, name) = (&shared.grants, logged(client.name().unwrap_or(&client.client_id)));
        if !grants.confines(leaf) {
            return false;
        }
        let is_refused = grants.enforces_leases();
        let why = match cause {
            Cause::Present | Cause::BackOffice => "a back-office client whose session is not there",
            Cause::Rate => "beyond its claims per minute",
            Cause::Quota => "beyond its number of leases",
        };
        match occupant {
            _ if is_offer => grants.count_unleased(leaf, Violation::Claim),
            Some(occupant) if is_refused => {
                grants.count_unleased(leaf, Violation::Claim);
                self.doubt(occupant, leaf, client);
            }
            Some(occupant) => blame(leaf, client, occupant.leaf, shared),
            None => {
                _ = grants.refuses(
                    leaf,
                    Violation::Claim,
                    format_args!("it claimed {name:?}, {why}"),
                )
            }
        }
        let frame = is_refused.then(|| LeaseFrame::Refused(client.clone(), cause));
        self.outputs.extend(frame.map(|frame| Output::Send(leaf, frame)));
        is_refused
    }
}

/// Whether a leaf must leave a session where it is. For one that its own servers do not know.
pub(super) fn must_stay(
    claim: &Claim<'_>,
    session: &Elsewhere,
    rights: &Rights,
    shared: &NodeShared,
) -> bool {
    let own = granted(shared, claim.leaf);
    let reach = rights.reach_of_session(claim.client, claim.mountpoint, &own);
    reach.back_office.is_some() || would_miss(claim, session, &reach, (rights, &own), shared)
}

/// Whether a session has a subscription that is served where it is, and would not be at a leaf with this grant.
fn would_miss(
    claim: &Claim<'_>,
    session: &Elsewhere,
    reach: &Reach,
    (rights, own): (&Rights, &[String]),
    shared: &NodeShared,
) -> bool {
    // An honest leaf tells of a login's rights. Any other filter may be left from a permission that was withdrawn.
    let has_own_rights = |filter: &str| {
        let unmounted = filter.strip_prefix(claim.mountpoint).unwrap_or(filter);
        claim.has_own_rights
            || rights.survey.has_login_rights
                && !rights.survey.filters_at_delivery
                && rights.survey.reaches_others(unmounted)
    };
    let is_served = |filter: &str| {
        !shared.grants.confines(session.owner)
            || granted(shared, session.owner).iter().any(|it| covers(it, filter))
    };
    session.filters.iter().map(|filter| FilterParts::of(filter)).any(|parts| {
        !rights.covers(reach, own, parts)
            && rights.may_miss(reach, parts.filter, has_own_rights(parts.filter))
            && is_served(parts.filter)
    })
}

/// Compares the granted areas of leaves. One without an area is neither near nor far.
#[derive(Clone, Copy)]
struct Distance<'a> {
    leaf: NodeKey,
    metres: u32,
    shared: &'a NodeShared,
}

impl Distance<'_> {
    fn is_near(self, other: NodeKey) -> bool {
        self.gap(other).is_some_and(|gap| gap <= f64::from(self.metres))
    }

    fn is_far(self, other: NodeKey) -> bool {
        self.gap(other).is_some_and(|gap| gap > f64::from(self.metres))
    }

    fn gap(self, other: NodeKey) -> Option<f64> {
        self.shared.grants.gap_m(self.leaf, other)
    }
}
