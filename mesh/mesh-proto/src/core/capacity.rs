//! Raises a server's limits to those of a city while all units are [leaves](crate::leaves).
//!
//! A unit that is no leaf holds all routes and settings.

use verge_model::Role;

use super::MeshCore;
use crate::settings::{FULL_MESH_SETTINGS_MAX, SETTINGS_MAX};

impl MeshCore {
    /// How many settings this node may issue.
    #[must_use]
    pub fn settings_max(&self) -> usize {
        match self.leaves.as_ref().is_some_and(|leaves| leaves.topology.has_only_leaves) {
            true => SETTINGS_MAX,
            false => FULL_MESH_SETTINGS_MAX,
        }
    }

    /// The members may have changed. `allows_leaves`: no key keeps units from being leaves.
    pub(super) fn review_capacity(&mut self, allows_leaves: bool) {
        let Some(state) = self.leaves.as_mut().filter(|_| self.own.role == Role::Regional) else {
            return;
        };
        let (mut own_leaves, mut has_only_leaves) = (0, allows_leaves);
        for unit in self.membership.infos().filter(|info| info.role == Role::Rsu) {
            let is_leaf = self.membership.is_leaf(unit.key());
            own_leaves += usize::from(is_leaf && unit.region == self.own.region);
            has_only_leaves &= is_leaf;
        }
        state.topology.has_only_leaves = has_only_leaves;
        self.own_routes.set_for_servers(has_only_leaves);
        self.regions.set_for_servers(has_only_leaves);
        self.registry.make_room_for(own_leaves);
        self.wills.make_room_for(own_leaves);
    }
}
