//! What the permissions let a leaf read for a client, and for anybody.

use std::sync::Arc;

use verge_access::Policy;
use verge_access::readable::filters::{covers, intersection, overlap};
use verge_access::readable::{Basis, Opening, Readable, Survey, digest};
use verge_mesh_proto::grants::confinement::Confinement;
use verge_model::{ClientKey, NodeKey};
use verge_things::Reserved;

use super::Subscription;
use super::index::{Entry, Index};
use crate::router::parts::FilterParts;
use crate::shared::NodeShared;
use crate::things::ThingSettings;

/// Makes the rights again when the policy or the grants have changed.
#[derive(Debug, Default)]
pub(super) struct RightsCache {
    policy: Arc<Policy>,
    /// With the version of the grants.
    made: Option<(u64, Arc<Rights>)>,
}

impl RightsCache {
    pub(super) fn set_policy(&mut self, policy: Arc<Policy>) {
        *self = Self { policy, made: None };
    }

    pub(super) fn current(&mut self, shared: &NodeShared) -> Arc<Rights> {
        let version = shared.grants.version();
        self.made.take_if(|(made_at, _)| *made_at != version);
        let make = || (version, Arc::new(Rights::new(Arc::clone(&self.policy), shared)));
        Arc::clone(&self.made.get_or_insert_with(make).1)
    }
}

#[derive(Debug)]
pub(super) struct Rights {
    policy: Arc<Policy>,
    pub(super) survey: Survey,
    pub(super) terms: Arc<Confinement>,
    /// `None` if permissions alone decide about the topics of things.
    things: Option<ThingSettings>,
    /// What every leaf may read, because any client could be given it.
    pub(super) common: Index,
    /// Those of its filters that are meant for one client each, by a value of its login.
    pub(super) vague: Vec<String>,
    /// The same at two nodes that open the same topics.
    pub(super) digest: u64,
}

/// What a lease for one client opens beyond the common filters.
#[derive(Debug, Default)]
pub(super) struct Reach {
    pub(super) entries: Vec<Entry>,
    pub(super) back_office: Option<BackOffice>,
    /// Whether it is permitted topics that are not opened.
    pub(super) is_partial: bool,
    /// The filters of the wide rules that may apply to it.
    pub(super) wide: Vec<String>,
}

/// Why a client is no vehicle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackOffice {
    /// It is a superuser, or the operator has named it. Its name opens nothing.
    Listed,
    /// A rule lets it read all topics of others. Vehicles may be given that by mistake, so it keeps its own.
    ByRule,
}

impl Reach {
    pub(super) fn personal_filters(&self) -> impl Iterator<Item = &str> {
        let openings = self.entries.iter().map(|entry| &entry.opening);
        openings.filter(|it| it.basis == Basis::Personal).map(|it| it.filter.as_str())
    }

    pub(super) fn drop(&mut self, basis: Basis) {
        self.entries.retain(|entry| entry.opening.basis != basis);
    }
}

/// The filters that a node may read by its grant.
pub(super) fn granted(shared: &NodeShared, node: NodeKey) -> Vec<String> {
    shared.grants.get(node).map(|grant| grant.subscribe).unwrap_or_default()
}

impl Rights {
    fn new(policy: Arc<Policy>, shared: &NodeShared) -> Self {
        let terms = shared.grants.confinement();
        let survey = Survey::of(&policy, terms.back_office_roles.clone());
        // Without verified names any client may use any thing.
        let things = shared.things.settings().filter(|_| !policy.trusts_claimed_names).cloned();
        let (mut common, anybody) = (Index::default(), survey.readable(&policy, "", ""));
        for opening in anybody.openings {
            common.add(Entry::lasting(opening, false));
        }
        let of_things = things.as_ref().map_or(0, |it| 1 + u64::from(it.trusts_client_id));
        let digest = digest(&policy) ^ of_things;
        Self { policy, survey, terms, things, common, vague: anybody.vague, digest }
    }

    /// Whether only a thing's own lease opens a topic or filter.
    pub(super) fn is_of_things(&self, topic: &str) -> bool {
        self.things.is_some() && Reserved::of(topic).is_some()
    }

    pub(super) fn reach(&self, client: &ClientKey, mountpoint: &str, granted: &[String]) -> Reach {
        let found = self.survey.readable(&self.policy, &client.author(), mountpoint);
        let mut back_office = self.back_office(client, mountpoint, &found, granted);
        if back_office.is_none() && client.realm().is_some() && mountpoint.is_empty() {
            // A unit can name any realm, and only a mountpoint keeps a tenant's topics apart.
            back_office = self.reach(&client.without_realm(), "", granted).back_office;
        }
        let is_needed = |it: &Opening| it.basis == Basis::Personal || !self.common.has(it);
        let own = found.openings.into_iter().filter(is_needed).map(|it| Entry::lasting(it, false));
        let mut reach = Reach {
            entries: own.chain(self.thing_of(client, mountpoint)).collect(),
            back_office,
            is_partial: back_office.is_some() || !all_covered(&found.wide, granted),
            wide: [found.wide, found.perhaps_wide].concat(),
        };
        match back_office {
            Some(BackOffice::Listed) => {
                [Basis::Named, Basis::Personal].into_iter().for_each(|it| reach.drop(it))
            }
            Some(BackOffice::ByRule) => reach.drop(Basis::Named),
            None => {}
        }
        reach
    }

    /// Like [`Self::reach`], for a client that may have no connection at the leaf.
    ///
    /// A key does not tell a realm from a mountpoint. So the leaf takes it for one if all filters of the session
    /// begin with it, as they also do under a rule such as `${realm}/${username}/#`.
    pub(super) fn reach_of_session(
        &self,
        client: &ClientKey,
        mountpoint: &str,
        granted: &[String],
    ) -> Reach {
        let mut reach = self.reach(client, mountpoint, granted);
        if !mountpoint.is_empty() && reach.back_office.is_none() {
            let unmounted = self.reach(client, "", granted).entries.into_iter();
            reach.entries.extend(unmounted.filter(|it| it.opening.filter.starts_with(mountpoint)));
        }
        reach
    }

    /// The personal filters of the client whose name a mountpoint begins with, if a lease under it reaches them.
    pub(super) fn shadowed(&self, reach: &Reach, mountpoint: &str) -> Vec<String> {
        let Some((name, _)) = mountpoint.split_once('/') else { return Vec::new() };
        let other =
            self.reach(&ClientKey { principal: name.into(), client_id: name.into() }, "", &[]);
        let is_reached =
            |filter: &&str| reach.entries.iter().any(|it| overlap(&it.opening.filter, filter));
        other.personal_filters().filter(is_reached).map(str::to_owned).collect()
    }

    fn back_office(
        &self,
        client: &ClientKey,
        mountpoint: &str,
        found: &Readable,
        granted: &[String],
    ) -> Option<BackOffice> {
        let has_role = |listed: &[String]| found.roles.iter().any(|role| listed.contains(role));
        let name = client.name().unwrap_or_default();
        let is_back_end = self.things.as_ref().is_some_and(|things| {
            things.backends.contains(&[mountpoint, name].concat())
                || has_role(&things.backend_roles)
        });
        let is_listed = found.is_superuser
            || is_back_end
            || self.terms.back_office.iter().any(|it| it == name)
            || has_role(&self.terms.back_office_roles);
        let by_rule = (!all_covered(&found.back_office, granted)).then_some(BackOffice::ByRule);
        is_listed.then_some(BackOffice::Listed).or(by_rule)
    }

    fn thing_of(&self, client: &ClientKey, mountpoint: &str) -> Option<Entry> {
        let name = match self.things.as_ref()?.trusts_client_id {
            true => &client.client_id,
            false => client.name()?,
        };
        let filter = format!("{mountpoint}$aws/things/{name}/#");
        // A tenant without a mountpoint has no thing.
        let is_plain =
            !name.contains(['/', '+', '#']) && (client.realm().is_none() || !mountpoint.is_empty());
        is_plain.then(|| Entry::lasting(Opening::whole(filter, Basis::Personal), true))
    }

    /// Whether a leaf with these rights gets all that a subscription asks for.
    pub(super) fn covers(&self, reach: &Reach, granted: &[String], parts: FilterParts<'_>) -> bool {
        let FilterParts { filter, shared, .. } = parts;
        let is_of_things = self.is_of_things(filter)
            || self.things.is_some() && reach.back_office.is_some() && filter.starts_with("$aws/");
        let opens = |Entry { opening, has_things, .. }: &Entry| {
            covers(&opening.filter, filter)
                && opening.may_share >= shared
                && *has_things >= is_of_things
        };
        is_always_covered(parts, granted)
            || self.common.covers(filter, shared, is_of_things)
            || reach.entries.iter().any(opens)
    }

    /// Whether a subscription that is not [covered](Self::covers) may be permitted messages that are withheld.
    pub(super) fn may_miss(&self, reach: &Reach, filter: &str, has_own_rights: bool) -> bool {
        has_own_rights
            || reach.back_office.is_some()
            || reach.wide.iter().any(|it| overlap(it, filter))
    }

    /// Whether servers send all that a permitted subscription is to get.
    pub(super) fn serves(&self, asked: Subscription<'_>, granted: &[String]) -> bool {
        let Subscription { client, mountpoint, has_own_rights, filter } = asked;
        let reach = self.reach(client, mountpoint, granted);
        self.covers(&reach, granted, filter)
            || self.survey.filters_at_delivery
                && !filter.shared
                && !self.may_miss(&reach, filter.filter, has_own_rights)
    }

    /// The filters whose messages a subscription gets under these permissions, without those that need no lease.
    pub(super) fn delivered(&self, asked: Subscription<'_>, granted: &[String]) -> Vec<String> {
        let Subscription { client, mountpoint, filter: parts, .. } = asked;
        if is_always_covered(parts, granted) {
            return Vec::new();
        } else if !self.survey.filters_at_delivery || parts.shared {
            return vec![parts.text.to_owned()];
        }
        let opened = self.survey.readable(&self.policy, &client.author(), mountpoint).openings;
        opened.iter().filter_map(|it| intersection(&it.filter, parts.filter)).collect()
    }

    /// Whether a built-in user has a password that no leaf with this grant is to know.
    pub(super) fn hides_user(&self, name: &str, granted: &[String]) -> bool {
        let client = ClientKey { principal: name.into(), client_id: "".into() };
        let is_its = |backend: &String| backend.rsplit('/').next() == Some(name);
        self.policy.directory.user(name).is_some_and(|user| user.password.is_some())
            && (self.things.iter().flat_map(|it| &it.backends).any(is_its)
                || self.reach(&client, "", granted).back_office.is_some())
    }
}

/// Whether a subscription needs no lease. Each node has its own system topics.
fn is_always_covered(parts: FilterParts<'_>, granted: &[String]) -> bool {
    parts.is_local()
        || parts.filter.starts_with("$SYS/")
        || granted.iter().any(|it| covers(it, parts.filter))
}

fn all_covered(filters: &[String], granted: &[String]) -> bool {
    filters.iter().all(|filter| granted.iter().any(|it| covers(it, filter)))
}
