//! Runs this node's steps of a [sweep](crate::forward::sweep).

use verge_model::{Class, Millis, NodeKey, Role};

use super::MeshCore;
use crate::config::NodeInfo;
use crate::regions::{BEYOND, region_key};
use crate::wire::{RouteHead, Sweep};

/// What is to be so before this node is swept; the last of a list first.
#[derive(Debug, Clone, Copy)]
pub(super) enum Awaited {
    /// All that was planned is in the logs.
    Planned,
    /// The log of a region has gone to carriers up to here.
    Carried(NodeKey, Class, u64),
    /// A regional node has custody of its logs as they were when their turn came.
    Custody(NodeKey, Option<[u64; Class::ALL.len()]>),
    /// A node has this node's routes up to here.
    Routes(NodeKey, u64),
    /// A node has what it is told of regions, as that was when it could first be told.
    Regions(NodeKey, Option<u64>),
}

impl MeshCore {
    pub(super) fn want_sweep(&mut self, owner: NodeKey, head: RouteHead, now: Millis) {
        let is_leaf = self.is_own_leaf();
        match self.leaves.as_mut().filter(|_| is_leaf) {
            Some(leaves) => leaves.fences.ask_for_sweep(owner, head),
            None => self.sweeps.want(owner, head, now),
        }
    }

    /// Goes on with sweeps, and flushes for owners that are swept.
    pub(super) fn sweep(&mut self) {
        // A leaf's fence is a sweep of that one node.
        while self.leaves.as_mut().is_some_and(|leaves| leaves.fences.run())
            && self.sweep_node()
            && let Some(leaves) = &mut self.leaves
        {
            for sweep in leaves.fences.pass() {
                self.sweeps.want(sweep.owner, sweep.head, leaves.now.mono);
            }
        }
        if self.sweeps.sweeps_node() && self.sweep_node() {
            self.sweeps.node_swept(&mut self.fx);
        }
        let Self { sweeps, membership, own, fx, .. } = self;
        let routers = || membership.infos().filter(|info| !membership.is_leaf(info.key()));
        sweeps.push(|of| asked(of, own, routers()), fx);
        let mut mark = None;
        while let Some(owner) = self.sweeps.poll_swept() {
            // Its routes are known here as those of its region: a mark among this node's stands for them.
            let mark = *mark.get_or_insert_with(|| {
                self.own_routes.mark();
                self.own_routes.push(&mut self.fx);
                self.own_routes.head()
            });
            self.flushes.want_marked((self.own.key(), mark), owner);
        }
    }

    /// True when it is done. Only the next thing is looked at: a node that is away is waited for long.
    fn sweep_node(&mut self) -> bool {
        if self.unswept.is_empty() {
            self.flushes.ask_barrier();
            self.unswept.push(Awaited::Planned);
        }
        while let Some(mut next) = self.unswept.pop() {
            if !self.is_so(&mut next) {
                self.unswept.push(next);
                return false;
            }
            if matches!(next, Awaited::Planned) {
                self.unswept = self.to_be_swept();
            }
        }
        true
    }

    fn to_be_swept(&self) -> Vec<Awaited> {
        let mut all = Vec::new();
        let brokers = self.membership.infos().filter(|info| info.serves_clients());
        for info in brokers.filter(|info| !self.membership.is_leaf(info.key())) {
            all.push(Awaited::Routes(info.key(), self.own_routes.head().seq));
            all.push(Awaited::Regions(
                info.key(),
                self.regions.told(info).map(|told| told.head().seq),
            ));
            if info.role == Role::Regional {
                all.push(Awaited::Custody(info.key(), None));
            }
        }
        for (region, class, left) in self.carries.held() {
            let carries = |info: &NodeInfo| {
                let beyond = region == BEYOND && info.region == self.own.region;
                info.role == Role::Regional && (beyond || region == region_key(&info.region))
            };
            if self.membership.infos().any(carries) {
                all.push(Awaited::Carried(region, class, self.carries.moved(region, class) + left));
            }
        }
        all
    }

    fn is_so(&self, awaited: &mut Awaited) -> bool {
        match awaited {
            Awaited::Planned => self.flushes.is_barrier_passed(),
            Awaited::Carried(region, class, upto) => self.carries.moved(*region, *class) >= *upto,
            Awaited::Custody(node, ends) => {
                self.senders.reached(*node, ends.get_or_insert_with(|| self.senders.ends(*node)))
            }
            Awaited::Routes(node, upto) => {
                let shares =
                    self.membership.info(*node).is_some_and(|info| self.shares_sessions_with(info));
                !shares || self.own_routes.has_reached(*node, *upto)
            }
            Awaited::Regions(node, upto) => {
                let info = self.membership.info(*node).filter(|info| self.regions.tells(info));
                info.is_none_or(|info| {
                    self.regions.told(info).is_some_and(|told| {
                        told.has_reached(*node, *upto.get_or_insert(told.head().seq))
                    })
                })
            }
        }
    }
}

/// Who is asked for the steps of a sweep.
fn asked<'a>(
    of: Sweep,
    own: &'a NodeInfo,
    others: impl Iterator<Item = &'a NodeInfo>,
) -> Vec<NodeKey> {
    let all = others.chain([own]).filter(|info| info.serves_clients());
    let near = |info: &&NodeInfo| info.region == own.region;
    let regional = |info: &&NodeInfo| info.role == Role::Regional;
    match of {
        Sweep::Node => Vec::new(),
        Sweep::Region => all.filter(near).map(NodeInfo::key).collect(),
        Sweep::Mesh => all.filter(regional).map(NodeInfo::key).collect(),
        // The same for a whole region, so that one sweep serves it.
        Sweep::Logs => {
            all.filter(near).filter(regional).map(NodeInfo::key).min().into_iter().collect()
        }
    }
}
