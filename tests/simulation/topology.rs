//! Which nodes link to each other. Every plan can run in each topology.

use std::collections::BTreeSet;

use verge_model::Role;

use crate::plan::Site;
use crate::world::node::Node;

/// The seeds of a topology begin at a multiple of this, and run the plans of the seeds below it.
pub(crate) const TOPOLOGY_SEEDS: u64 = 100_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    /// Every node links to every other.
    Full,
    /// Units are leaves, and reach only regional nodes.
    Leaves,
    /// The same, and each region has one more regional node, which the plan leaves alone.
    TwoServers,
    /// As [`Self::Leaves`], and the units of a region are neighbours.
    Neighbours,
    /// As [`Self::TwoServers`], and the units of a region are neighbours.
    NeighboursAndTwoServers,
}

impl Topology {
    const ALL: [Self; 5] = [
        Self::Full,
        Self::Leaves,
        Self::TwoServers,
        Self::Neighbours,
        Self::NeighboursAndTwoServers,
    ];

    pub(crate) fn of(seed: u64) -> Self {
        Self::ALL[(seed / TOPOLOGY_SEEDS) as usize]
    }

    /// The seed that runs the plan of `seed` in this topology.
    pub(crate) const fn seed(self, seed: u64) -> u64 {
        self as u64 * TOPOLOGY_SEEDS + seed
    }

    pub(crate) fn has_leaves(self) -> bool {
        self != Self::Full
    }

    pub(crate) fn has_neighbours(self) -> bool {
        matches!(self, Self::Neighbours | Self::NeighboursAndTwoServers)
    }

    /// Adds the sites that no plan names.
    pub(crate) fn extend(self, sites: &mut Vec<Site>) {
        let regions = BTreeSet::from_iter(sites.iter().map(|site| site.region));
        let spare = |region| Site { role: Role::Regional, region, reads_v2x: false };
        let has_spare = matches!(self, Self::TwoServers | Self::NeighboursAndTwoServers);
        sites.extend(regions.into_iter().map(spare).filter(|_| has_spare));
    }
}

impl Node {
    pub(crate) fn is_leaf(&self) -> bool {
        self.topology.has_leaves() && self.role == Role::Rsu
    }

    /// Whether the two are to have links.
    pub(crate) fn is_peer_of(&self, other: &Self) -> bool {
        let leaves = usize::from(self.is_leaf()) + usize::from(other.is_leaf());
        let links_in_region = leaves == 1 || self.topology.has_neighbours();
        self.id != other.id && (leaves == 0 || links_in_region && self.region == other.region)
    }

    /// Whether this node is to have the other among its members.
    pub(crate) fn knows(&self, other: &Self) -> bool {
        self.id != other.id && (!(self.is_leaf() && other.is_leaf()) || self.is_peer_of(other))
    }
}
