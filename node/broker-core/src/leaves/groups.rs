//! What a server tells its leaves of shared subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_mesh_proto::MeshCore;
use verge_model::NodeKey;
use verge_mqtt_proto::topic::share::SHARE_PREFIX;

use crate::router::Router;
use crate::router::presence::Presence;
use crate::router::remote::Standing;

/// Tells each leaf with a member of a shared subscription whether other nodes have members too.
#[derive(Debug, Default)]
pub(crate) struct LeafGroups {
    /// What each of a group's leaves was told, if anything.
    told: BTreeMap<Arc<str>, BTreeMap<NodeKey, Option<Presence>>>,
    changed: BTreeSet<Arc<str>>,
}

impl LeafGroups {
    /// These routes have been added or removed.
    pub(crate) fn note_routes<'a>(&mut self, routes: impl IntoIterator<Item = &'a str>) {
        for route in routes.into_iter().filter(|route| route.starts_with(SHARE_PREFIX)) {
            self.changed.insert(Presence::parse(route).map_or(route, |(_, group)| group).into());
        }
    }

    /// A node has come into reach, or gone out of it.
    pub(crate) fn note_reach(&mut self) {
        self.changed.extend(self.told.keys().cloned());
    }

    /// The groups of which [`Self::tell`] may have news.
    pub(crate) fn changed(&self) -> impl Iterator<Item = &str> {
        self.changed.iter().map(AsRef::as_ref)
    }

    pub(crate) fn tell(&mut self, router: &Router, core: &mut MeshCore) {
        while let Some(group) = self.changed.pop_first() {
            let members = router.members_of(&group);
            let count = members.elsewhere.len() + usize::from(members.here.is_some());
            let online =
                members.elsewhere.iter().filter(|(_, standing)| *standing == Standing::Online);
            let online = online.count() + usize::from(members.here == Some(Presence::Online));
            let leaves = members.elsewhere.iter().filter(|(node, _)| core.is_leaf(*node));
            let due = BTreeMap::from_iter(leaves.map(|(leaf, standing)| {
                let is_online = online > usize::from(*standing == Standing::Online);
                let others = if is_online { Presence::Online } else { Presence::Offline };
                (*leaf, (count > 1).then_some(others))
            }));
            let before = self.told.remove(&group).unwrap_or_default();
            for leaf in BTreeSet::from_iter(before.keys().chain(due.keys())) {
                let [was, is] = [&before, &due].map(|told| told.get(leaf).copied().flatten());
                if was != is {
                    // A group without a marker counts as online.
                    let marker = Presence::Offline.marker(&group).into_iter();
                    marker.for_each(|it| {
                        core.set_leaf_route(*leaf, it, is == Some(Presence::Offline))
                    });
                    core.set_leaf_route(*leaf, Arc::clone(&group), is.is_some());
                }
            }
            if !due.is_empty() {
                self.told.insert(group, due);
            }
        }
    }
}
