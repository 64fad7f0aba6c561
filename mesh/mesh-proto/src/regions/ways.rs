//! Chooses the relay (`carrier` in the code) through which a region is reached.
//!
//! One of a region's relays carries its messages for as long as it is linked. When the link ends,
//! the last messages may not have arrived, and messages through another relay would overtake them.
//! All classes except safety messages therefore wait for the same relay, for at most
//! [`WAY_PATIENCE`]. Most links return within that time, directly or through a common peer.
//!
//! ```text
//! relay is linked ──link ends──▶ later messages wait ──linked again──▶ same relay continues
//!        ▲                                │
//!        └── next relay ◀──WAY_PATIENCE───┘
//! ```
//!
//! A relay that is reachable only through other nodes is replaced by one with a direct link, once
//! its messages have had time to arrive.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{Class, Millis, Mutation, NodeKey};

use crate::effects::Effects;
use crate::limits::{DETOUR_MAX, DETOUR_SETTLES, WAY_PATIENCE};
use crate::output::{LinkKind, Output};

#[derive(Debug)]
pub(crate) struct Ways {
    own: NodeKey,
    carriers: BTreeMap<NodeKey, Carrier>,
    /// Regions whose carrier is waited for, or left: at most one for each region.
    turns: BTreeMap<NodeKey, Turn>,
}

#[derive(Debug, Clone, Copy)]
struct Carrier {
    node: NodeKey,
    /// Since when it is reached by way of others while another has a link.
    detour: Option<Millis>,
    /// Whether another has a link of its own.
    others: bool,
    /// Whether another is to go on.
    leaves: bool,
}

#[derive(Debug, Clone, Copy)]
struct Turn {
    until: Millis,
    /// Who is to go on if it is linked again; `None`: somebody else is to.
    waits_for: Option<NodeKey>,
}

impl Ways {
    pub(super) fn of(own: NodeKey) -> Self {
        Self { own, carriers: BTreeMap::new(), turns: BTreeMap::new() }
    }

    /// Who carries a message that need not be in order; `None`: nobody is linked who could.
    pub(crate) fn at_once(&self, region: NodeKey) -> Option<NodeKey> {
        self.carriers.get(&region).map(|carrier| carrier.node)
    }

    /// Who carries the next message of a class; `None`: nobody for now.
    pub(crate) fn in_order(&self, region: NodeKey, class: Class) -> Option<NodeKey> {
        let turns = class != Class::Safety && self.turns.contains_key(&region);
        if turns { None } else { self.at_once(region) }
    }

    /// Whether the way to some region waits for a node to be linked again.
    pub(crate) fn wait_for(&self, node: NodeKey) -> bool {
        self.turns.values().any(|turn| turn.waits_for == Some(node))
    }

    pub(super) fn peer_down(&mut self, peer: NodeKey, now: Millis) {
        for (region, carrier) in &self.carriers {
            let turns = Mutation::CarriersTurnAtOnce.is_on() || self.turns.contains_key(region);
            if carrier.node == peer && !turns {
                let turn = Turn { until: now + WAY_PATIENCE, waits_for: Some(peer) };
                self.turns.insert(*region, turn);
            }
        }
    }

    /// Ends what was to last until now, and leaves who is reached by way of others for too long.
    /// `true`: carriers are to be chosen.
    pub(super) fn handle_timeout(&mut self, now: Millis, fx: &Effects) -> bool {
        let before = self.turns.len();
        self.turns.retain(|region, turn| {
            let over = turn.until <= now;
            if let Some(carrier) = self.carriers.get_mut(region).filter(|_| over) {
                carrier.leaves = turn.waits_for.is_none();
            }
            !over
        });
        let over = self.turns.len() < before;
        for (region, carrier) in self.carriers.iter_mut().filter(|(_, carrier)| !carrier.leaves) {
            if !carrier.others || !fx.is_relayed(carrier.node, LinkKind::Fast) {
                carrier.detour = None;
            } else if now.since(*carrier.detour.get_or_insert(now)) >= DETOUR_MAX {
                let turn = Turn { until: now + DETOUR_SETTLES, waits_for: None };
                self.turns.entry(*region).or_insert(turn);
            }
        }
        over
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.turns.values().map(|turn| turn.until).min()
    }

    /// Chooses for each region one of `speakers`, by region, who speak for it.
    pub(super) fn choose(
        &mut self,
        speakers: impl Iterator<Item = (NodeKey, NodeKey)>,
        fx: &mut Effects,
    ) {
        let mut linked: BTreeMap<NodeKey, Vec<NodeKey>> = BTreeMap::new();
        for (region, node) in speakers.filter(|(_, node)| fx.established(*node, LinkKind::Fast)) {
            linked.entry(region).or_default().push(node);
        }
        let before = std::mem::take(&mut self.carriers);
        let straight = |node: &NodeKey| fx.is_direct(*node, LinkKind::Fast);
        for (region, nodes) in linked {
            let last = before.get(&region).filter(|last| !last.leaves);
            let turn = self.turns.get(&region).and_then(|turn| turn.waits_for);
            let stays = turn.or(last.map(|carrier| carrier.node));
            // Each node has an order of its own, so that not all choose the same.
            let order = |node: &NodeKey| (node.0 ^ self.own.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let rank = |node: &NodeKey| (stays == Some(*node), straight(node), order(node), *node);
            let Some(node) = nodes.iter().copied().max_by_key(rank) else { continue };
            let others = nodes.iter().any(|other| *other != node && straight(other));
            let detour = last.filter(|last| last.node == node).and_then(|last| last.detour);
            self.carriers.insert(region, Carrier { node, detour, others, leaves: false });
            if turn == Some(node) {
                self.turns.remove(&region);
            }
        }
        let all: BTreeSet<NodeKey> = before.keys().chain(self.carriers.keys()).copied().collect();
        for region in all {
            let reachable = self.carriers.contains_key(&region);
            if reachable != before.contains_key(&region) {
                fx.push(Output::RegionReach { region, reachable });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::{LinkState, Way};

    const REGION: NodeKey = NodeKey(90);
    /// Both speak for the region. At first the first carries.
    const FIRST: NodeKey = NodeKey(2);
    const SECOND: NodeKey = NodeKey(1);

    struct Bed {
        ways: Ways,
        fx: Effects,
        now: Millis,
    }

    impl Bed {
        fn new() -> Self {
            let mut bed =
                Self { ways: Ways::of(NodeKey(0)), fx: Effects::default(), now: Millis(0) };
            for node in [FIRST, SECOND] {
                bed.link(node, LinkState::Established);
            }
            assert_eq!(bed.carriers(), [Some(FIRST); 2]);
            bed
        }

        fn link(&mut self, node: NodeKey, state: LinkState) {
            self.fx.set_link(node, LinkKind::Fast, state);
            if state == LinkState::Down {
                self.ways.peer_down(node, self.now);
            }
            self.choose();
        }

        /// A link by way of the other.
        fn detour(&mut self, node: NodeKey) {
            let way =
                Way { via: SECOND, link: 1, ours: true, hello: None, protection: <_>::default() };
            self.fx.open_way(node, LinkKind::Fast, way);
            self.link(node, LinkState::Established);
        }

        fn choose(&mut self) {
            self.ways.choose([(REGION, FIRST), (REGION, SECOND)].into_iter(), &mut self.fx);
        }

        fn wait(&mut self, time: std::time::Duration) {
            self.now = self.now + time;
            if self.ways.handle_timeout(self.now, &self.fx) {
                self.choose();
            }
        }

        /// Who carries a warning, and who anything else.
        fn carriers(&self) -> [Option<NodeKey>; 2] {
            [Class::Safety, Class::Telemetry].map(|class| self.ways.in_order(REGION, class))
        }

        fn reach(&mut self) -> Vec<bool> {
            let outputs = std::iter::from_fn(|| self.fx.poll());
            let reach = |output| {
                let Output::RegionReach { reachable, .. } = output else { return None };
                Some(reachable)
            };
            outputs.filter_map(reach).collect()
        }
    }

    #[test]
    fn all_but_warnings_wait_for_a_carrier_that_may_come_back() {
        let mut bed = Bed::new();
        bed.link(FIRST, LinkState::Down);
        assert_eq!(bed.carriers(), [Some(SECOND), None]);
        assert!(bed.ways.wait_for(FIRST) && !bed.ways.wait_for(SECOND));
        bed.wait(WAY_PATIENCE / 2);
        bed.link(FIRST, LinkState::Established);
        assert_eq!(bed.carriers(), [Some(FIRST); 2]);
        bed.link(FIRST, LinkState::Down);
        assert_eq!(bed.ways.poll_timeout(), Some(bed.now + WAY_PATIENCE));
        bed.wait(WAY_PATIENCE);
        assert_eq!(bed.carriers(), [Some(SECOND); 2]);
        bed.link(FIRST, LinkState::Established);
        assert_eq!(bed.carriers(), [Some(SECOND); 2], "it came too late");
        assert_eq!(bed.ways.poll_timeout(), None);
        assert_eq!(bed.reach(), [true], "the region was in reach all the time");
    }

    #[test]
    fn a_carrier_without_a_link_of_its_own_is_left_once_what_it_was_given_is_there() {
        let mut bed = Bed::new();
        bed.link(FIRST, LinkState::Down);
        bed.detour(FIRST);
        assert_eq!(bed.carriers(), [Some(FIRST); 2], "it is linked again");
        bed.wait(DETOUR_MAX / 2);
        bed.wait(DETOUR_MAX / 2);
        assert_eq!(bed.carriers(), [Some(FIRST); 2]);
        bed.wait(DETOUR_MAX / 2);
        assert_eq!(bed.carriers(), [Some(FIRST), None]);
        bed.wait(DETOUR_SETTLES);
        assert_eq!(bed.carriers(), [Some(SECOND); 2]);
        bed.wait(DETOUR_MAX);
        assert_eq!(bed.carriers(), [Some(SECOND); 2]);
        assert_eq!(bed.reach(), [true]);
    }
}
