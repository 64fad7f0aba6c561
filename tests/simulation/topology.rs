//! Which nodes link to each other. Every plan can run in each topology.

use std::collections::BTreeSet;

use rand::RngExt as _;
use rand::rngs::StdRng;
use verge_mesh_proto::Stance;
use verge_model::Role;

use crate::plan::Site;
use crate::world::Act;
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
    /// Two servers, which choose leaves during the trouble.
    ToLeaves,
    /// Two servers, which choose the full mesh during the trouble.
    ToFull,
    /// Two servers, which change their minds three times, and units with neighbours.
    ToAndFro,
}

impl Topology {
    const ALL: [Self; 8] = [
        Self::Full,
        Self::Leaves,
        Self::TwoServers,
        Self::Neighbours,
        Self::NeighboursAndTwoServers,
        Self::ToLeaves,
        Self::ToFull,
        Self::ToAndFro,
    ];

    pub(crate) fn of(seed: u64) -> Self {
        Self::ALL[(seed / TOPOLOGY_SEEDS) as usize]
    }

    /// The seed that runs the plan of `seed` in this topology.
    pub(crate) const fn seed(self, seed: u64) -> u64 {
        self as u64 * TOPOLOGY_SEEDS + seed
    }

    pub(crate) fn begins_with_leaves(self) -> bool {
        !matches!(self, Self::Full | Self::ToLeaves | Self::ToAndFro)
    }

    /// A node's `mesh.topology` at the start.
    pub(crate) fn first_stance(self, role: Role) -> Stance {
        if role == Role::Regional && !self.begins_with_leaves() {
            Stance::Full
        } else {
            Stance::Open
        }
    }

    /// When the servers choose the other topology, within so long.
    pub(crate) fn changes(self, within: u64, rng: &mut StdRng) -> Vec<(u64, Act)> {
        let count = match self {
            Self::ToLeaves | Self::ToFull => 1,
            Self::ToAndFro => 3,
            Self::Full
            | Self::Leaves
            | Self::TwoServers
            | Self::Neighbours
            | Self::NeighboursAndTwoServers => 0,
        };
        let mut times = Vec::from_iter((0..count).map(|_| rng.random_range(0..within)));
        times.sort_unstable();
        let first = !self.begins_with_leaves();
        let choices = [first, !first].into_iter().cycle();
        times.into_iter().zip(choices.map(|has_leaves| Act::Choose { has_leaves })).collect()
    }

    pub(crate) fn has_neighbours(self) -> bool {
        matches!(self, Self::Neighbours | Self::NeighboursAndTwoServers | Self::ToAndFro)
    }

    /// Adds the sites that no plan names.
    pub(crate) fn extend(self, sites: &mut Vec<Site>) {
        let regions = BTreeSet::from_iter(sites.iter().map(|site| site.region));
        let spare = |region| Site { role: Role::Regional, region, reads_v2x: false };
        let has_spare = !matches!(self, Self::Full | Self::Leaves | Self::Neighbours);
        sites.extend(regions.into_iter().map(spare).filter(|_| has_spare));
    }
}

impl Node {
    pub(crate) fn is_leaf(&self) -> bool {
        self.has_leaves && self.role == Role::Rsu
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
