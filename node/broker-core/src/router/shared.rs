//! A shared-subscription group (MQTT 5.0, 4.8.2): each message goes to one member.
//!
//! Candidates are ranked in tiers. A tier is used only when all earlier ones are empty:
//!
//! | tier | local-first strategy | any other strategy |
//! |---|---|---|
//! | 1 | connected local members | connected local members and online nodes |
//! | 2 | online nodes | online regions |
//! | 3 | online regions | offline local members |
//! | 4 | offline local members | offline nodes, then offline regions |
//! | 5 | offline nodes, then offline regions | unreachable candidates |
//! | 6 | unreachable candidates | |
//!
//! A reachable node or region is online unless it [announces](super::presence) that all its members
//! are offline.
//!
//! Nodes advertise that they have members, not how many or which. A remote node therefore counts as
//! one candidate, and chooses among its own members when the message reaches it. The hash
//! strategies use rendezvous hashing, so every node chooses the same member for a key, and a member
//! that joins or leaves moves no other member's keys.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use smallvec::SmallVec;
use verge_broker_types::strategy::{ShareStrategy, SharedSettings};
use verge_model::hash::{fnv1a, split_mix};
use verge_model::{ClientId, NodeKey};
use verge_mqtt_proto::TopicFilter;

use super::Subscriber;
use super::group_turns::{GroupTurns, chance};
use super::matches::Match;
use super::narrow::{Narrow, Whence};
use super::presence::Presence;
use super::remote::{RemoteNodes, Standing};
use super::subscribers::{Subscribers, Who, who};
use crate::pressure::Pressure;
use crate::refusals::Tried;

/// A ShareName with a filter, and everyone in the mesh who is in it.
#[derive(Debug)]
pub struct Group {
    /// The whole filter, `$share/<group>/<filter>`, that names the group.
    pub tag: Arc<TopicFilter>,
    /// From where its messages come; it has no remote members if that is this node.
    pub narrow: Narrow,
    /// Members at this node.
    members: Subscribers,
    /// How many of them are connected.
    online: usize,
    /// Nodes that have members, sorted.
    remotes: SmallVec<[NodeKey; 2]>,
    strategy: ShareStrategy,
    /// Whose turn it is: a count of turns, taken by all threads.
    turn: Arc<AtomicU32>,
    /// Members that are connected, for plans to keep; made when one is, and again after a change.
    awake: OnceLock<Arc<[Match]>>,
    /// Who has all of it, of a sticky group. A lock, since it changes under the router's read lock;
    /// other groups have none.
    stuck: Option<Box<Mutex<Option<Stuck>>>>,
}

/// What a group is asked with.
#[derive(Debug, Clone, Copy)]
pub struct Ask<'a> {
    /// Where the message was published.
    pub topic: &'a str,
    /// By whom.
    pub publisher: &'a ClientId,
    /// From where.
    pub whence: &'a Whence<'a>,
    /// Which nodes are in reach.
    pub nodes: &'a RemoteNodes,
    /// What was configured.
    pub settings: &'a SharedSettings,
    /// Which members do not keep up.
    pub pressure: &'a Pressure,
    /// Who may have it.
    pub whom: Whom,
    /// Whether only who is connected, or in reach, may have it.
    pub awake: bool,
    /// Nodes that may not.
    pub not: &'a [NodeKey],
}

/// Who may have a message of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Whom {
    /// Members at this node.
    pub members: bool,
    /// Other nodes of this region.
    pub nodes: bool,
    /// Other regions.
    pub regions: bool,
}

impl Whom {
    /// Members at this node only.
    pub const HERE: Self = Self { members: true, nodes: false, regions: false };
    /// Anybody.
    pub const ANYWHERE: Self = Self { members: true, nodes: true, regions: true };
    /// Whoever is in this region.
    pub const IN_REGION: Self = Self { members: true, nodes: true, regions: false };
    /// Whoever is in another region.
    pub const BEYOND: Self = Self { members: false, nodes: false, regions: true };
}

/// Who gets a message of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Chosen<'a> {
    /// A member at this node.
    Member(&'a Subscriber),
    /// A member of this node.
    Node(NodeKey),
}

/// Who gets all messages of a sticky group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stuck {
    Member(Who),
    Node(NodeKey),
}

/// The candidates of one tier.
#[derive(Debug, Clone, Copy)]
struct Tier {
    /// Which members: connected ones, those that are away, or none.
    members: Option<bool>,
    /// Which nodes, if any.
    nodes: Option<Standing>,
    /// Which regions, if any.
    regions: Option<Standing>,
}

impl Tier {
    const NOBODY: Self = Self { members: None, nodes: None, regions: None };

    fn is_asleep(&self) -> bool {
        let mut others = self.nodes.into_iter().chain(self.regions);
        self.members == Some(false) || others.any(|standing| standing != Standing::Online)
    }
}

impl Group {
    /// A group without members.
    #[must_use]
    pub fn new(name: &str, narrow: Narrow, settings: &SharedSettings) -> Self {
        let tag = TopicFilter::try_from(Arc::from(name)).expect("a group is named by a filter");
        let strategy = settings.strategy_of(name);
        Self {
            tag: Arc::new(tag),
            narrow,
            members: Subscribers::default(),
            online: 0,
            remotes: SmallVec::new(),
            strategy,
            turn: Arc::default(),
            awake: OnceLock::new(),
            stuck: (strategy == ShareStrategy::Sticky).then(Box::default),
        }
    }

    /// The whole filter that names it.
    #[must_use]
    pub fn name(&self) -> &str {
        self.tag.as_str()
    }

    /// Whether it is only for what is published at this node.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.narrow == Narrow::Node
    }

    /// Adds a member; true if it was one.
    pub fn insert(&mut self, subscriber: Subscriber) -> bool {
        self.awake.take();
        let online = subscriber.online;
        let before = self.members.get(who(&subscriber)).is_some_and(|member| member.online);
        self.online = self.online + usize::from(online) - usize::from(before);
        self.members.insert(subscriber)
    }

    /// Removes a member; true if it was one.
    pub fn remove(&mut self, of: Who) -> bool {
        self.awake.take();
        let online = self.members.get(of).is_some_and(|member| member.online);
        self.online -= usize::from(online);
        self.members.remove(of)
    }

    /// Says whether a member is connected.
    pub(crate) fn set_online(&mut self, of: Who, online: bool) {
        self.awake.take();
        if let Some(member) = self.members.get_mut(of) {
            let before = std::mem::replace(&mut member.online, online);
            self.online = self.online + usize::from(online) - usize::from(before);
        }
    }

    /// A member, to change what does not say whether it is connected.
    pub fn get_mut(&mut self, of: Who) -> Option<&mut Subscriber> {
        self.awake.take();
        self.members.get_mut(of)
    }

    /// Whether this node has a member.
    #[must_use]
    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Whether a member of this node is connected; `None` if it has none.
    pub(super) fn presence(&self) -> Option<Presence> {
        let presence = if self.online > 0 { Presence::Online } else { Presence::Offline };
        self.has_members().then_some(presence)
    }

    /// Who gets a message.
    #[must_use]
    pub fn choose(&self, ask: &Ask<'_>) -> Option<Chosen<'_>> {
        let Whom { members, nodes, regions } = ask.whom;
        let (here, away) = (members.then_some(true), members.then_some(false));
        let near = |standing| nodes.then_some(standing);
        let far = |standing| regions.then_some(standing);
        let first = match self.strategy {
            ShareStrategy::LocalFirst => [
                Tier { members: here, ..Tier::NOBODY },
                Tier { nodes: near(Standing::Online), ..Tier::NOBODY },
            ],
            ShareStrategy::RoundRobin
            | ShareStrategy::Random
            | ShareStrategy::Sticky
            | ShareStrategy::HashClient
            | ShareStrategy::HashTopic => {
                [Tier { members: here, nodes: near(Standing::Online), regions: None }, Tier::NOBODY]
            }
        };
        let then = [
            Tier { regions: far(Standing::Online), ..Tier::NOBODY },
            Tier { members: away, ..Tier::NOBODY },
            Tier { nodes: near(Standing::Offline), ..Tier::NOBODY },
            Tier { regions: far(Standing::Offline), ..Tier::NOBODY },
            Tier {
                nodes: near(Standing::Unreachable),
                regions: far(Standing::Unreachable),
                members: None,
            },
        ];
        let tiers = first.into_iter().chain(then);
        tiers.filter(|tier| !(ask.awake && tier.is_asleep())).find_map(|tier| self.pick(tier, ask))
    }

    /// Who gets a message that members were denied. Each other node may get it twice: first for its
    /// connected members, then for those that are away.
    pub(super) fn choose_untried(&self, ask: &Ask<'_>, tried: &Tried) -> Option<Chosen<'_>> {
        let list = self.members.as_slice();
        let first = self.turn.load(Ordering::Relaxed) as usize % list.len().max(1);
        let member = |online: bool| {
            let mut all = list[first..].iter().chain(&list[..first]);
            all.find(|it| it.online == online && !tried.members.contains(&it.session))
        };
        let node = |times: usize, must_be_online: bool| {
            self.remotes.iter().copied().filter(|_| ask.whom.nodes).find(|node| {
                let is_online = || ask.nodes.standing(*node, self.name()) == Standing::Online;
                tried.nodes.iter().filter(|it| *it == node).count() < times
                    && (!must_be_online || is_online())
            })
        };
        (member(true).map(Chosen::Member))
            .or_else(|| node(1, true).map(Chosen::Node))
            .or_else(|| member(false).map(Chosen::Member))
            .or_else(|| node(2, false).map(Chosen::Node))
    }

    /// The members that take turns for a message, if nobody else may have it: a plan keeps them.
    #[must_use]
    pub fn turns(&self, ask: &Ask<'_>) -> Option<GroupTurns> {
        let seed = match self.strategy {
            ShareStrategy::LocalFirst => None,
            ShareStrategy::RoundRobin | ShareStrategy::Random
                if ask.whom.nodes && !self.remotes.is_empty() =>
            {
                return None;
            }
            ShareStrategy::RoundRobin => None,
            ShareStrategy::Random => Some(ask.settings.seed),
            ShareStrategy::Sticky | ShareStrategy::HashClient | ShareStrategy::HashTopic => {
                return None;
            }
        };
        if self.online == 0 {
            return None;
        }
        let members = self.awake.get_or_init(|| {
            let share = || Some(Arc::clone(&self.tag));
            let awake = self.members.as_slice().iter().filter(|member| member.online);
            awake.map(|member| Match { share: share(), ..Match::of(member) }).collect()
        });
        Some(GroupTurns { members: Arc::clone(members), turn: Arc::clone(&self.turn), seed })
    }

    /// The nodes that have members, sorted.
    pub(super) fn remotes(&self) -> &[NodeKey] {
        &self.remotes
    }

    /// Takes note that a node has members.
    pub(crate) fn add_remote(&mut self, node: NodeKey) {
        if let Err(place) = self.remotes.binary_search(&node) {
            self.remotes.insert(place, node);
        }
    }

    /// Takes note that a node has members no more.
    pub(crate) fn remove_remote(&mut self, node: NodeKey) {
        if let Ok(place) = self.remotes.binary_search(&node) {
            self.remotes.remove(place);
        }
    }

    /// Whether a member here is connected, or one at a reachable node.
    #[must_use]
    pub(crate) fn is_awake(&self, nodes: &RemoteNodes) -> bool {
        let is_online = |node: &NodeKey| nodes.standing(*node, self.name()) == Standing::Online;
        self.online > 0 || self.remotes.iter().any(is_online)
    }

    /// Whether nobody in the mesh is in the group.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.remotes.is_empty()
    }

    fn pick(&self, tier: Tier, ask: &Ask<'_>) -> Option<Chosen<'_>> {
        let members = match tier.members {
            None => 0,
            Some(true) => self.online,
            Some(false) => self.members.as_slice().len() - self.online,
        };
        let nodes = self.nodes_of(tier, ask).count();
        let count = u32::try_from(members + nodes).ok().filter(|count| *count > 0)?;
        let turn = || self.turn.fetch_add(1, Ordering::Relaxed);
        let at = |place: u32| self.candidate(tier, members, ask, (place % count) as usize);
        let chance = || chance(ask.settings.seed, turn());
        match self.strategy {
            ShareStrategy::LocalFirst | ShareStrategy::RoundRobin => {
                with_room(ask.pressure, count, turn(), at)
            }
            ShareStrategy::Random => with_room(ask.pressure, count, chance(), at),
            ShareStrategy::HashClient => {
                self.heaviest(tier, members, ask, text_hash(ask.publisher))
            }
            ShareStrategy::HashTopic => self.heaviest(tier, members, ask, text_hash(ask.topic)),
            ShareStrategy::Sticky => {
                let Some(stuck) = self.stuck.as_deref() else { return at(chance()) };
                let mut stuck = stuck.lock();
                let kept = stuck.and_then(|stuck| self.still(stuck, tier, ask));
                let chosen = kept.or_else(|| at(chance()))?;
                *stuck = Some(match chosen {
                    Chosen::Member(member) => Stuck::Member(who(member)),
                    Chosen::Node(node) => Stuck::Node(node),
                });
                Some(chosen)
            }
        }
    }

    /// Who has had all so far, if they may go on.
    fn still(&self, stuck: Stuck, tier: Tier, ask: &Ask<'_>) -> Option<Chosen<'_>> {
        match stuck {
            Stuck::Member(of) => {
                let member = self.members.get(of)?;
                (tier.members == Some(member.online)).then_some(Chosen::Member(member))
            }
            Stuck::Node(node) => {
                self.nodes_of(tier, ask).find(|other| *other == node).map(Chosen::Node)
            }
        }
    }

    fn candidate(
        &self,
        tier: Tier,
        members: usize,
        ask: &Ask<'_>,
        place: usize,
    ) -> Option<Chosen<'_>> {
        if place >= members {
            return self.nodes_of(tier, ask).nth(place - members).map(Chosen::Node);
        }
        let list = self.members.as_slice();
        let member = if members == list.len() {
            list.get(place)
        } else {
            list.iter().filter(|member| Some(member.online) == tier.members).nth(place)
        };
        member.map(Chosen::Member)
    }

    fn heaviest(&self, tier: Tier, members: usize, ask: &Ask<'_>, key: u64) -> Option<Chosen<'_>> {
        let weight = |node: &NodeKey| split_mix(key ^ split_mix(node.0));
        let here = (members > 0).then_some(ask.settings.node);
        let node = self.nodes_of(tier, ask).chain(here).max_by_key(weight)?;
        if here != Some(node) {
            return Some(Chosen::Node(node));
        }
        let list = self.members.as_slice().iter();
        let list = list.filter(|member| Some(member.online) == tier.members);
        let name = |member: &Subscriber| member.client.as_deref().map_or(0, |name| text_hash(name));
        let weight = |member: &&Subscriber| (split_mix(key ^ name(member)), who(member));
        list.max_by_key(weight).map(Chosen::Member)
    }

    fn nodes_of<'a>(
        &'a self,
        tier: Tier,
        ask: &'a Ask<'_>,
    ) -> impl Iterator<Item = NodeKey> + use<'a> {
        let wanted = move |node: &NodeKey| {
            let kind = if ask.nodes.is_region(*node) { tier.regions } else { tier.nodes };
            kind.is_some_and(|kind| kind == ask.nodes.standing(*node, self.name()))
                && !ask.not.contains(node)
        };
        self.remotes.iter().copied().filter(wanted)
    }
}

/// The candidate at `first`, or the next one after it that keeps up.
fn with_room<'a>(
    pressure: &Pressure,
    count: u32,
    first: u32,
    at: impl Fn(u32) -> Option<Chosen<'a>>,
) -> Option<Chosen<'a>> {
    if !pressure.is_any() {
        return at(first);
    }
    let keeps_up = |chosen: &Chosen<'_>| match chosen {
        Chosen::Member(member) => pressure.has_room(member.session),
        Chosen::Node(_) => true,
    };
    let mut all = (0..count).filter_map(|step| at(first.wrapping_add(step)));
    all.find(keeps_up).or_else(|| at(first))
}

#[cfg(test)]
#[path = "shared_tests.rs"]
mod tests;

/// A hash that is the same on every node.
fn text_hash(text: &str) -> u64 {
    split_mix(fnv1a(text.bytes()))
}
