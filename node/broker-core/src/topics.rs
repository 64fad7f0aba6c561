//! A per-thread cache of recent topics, with each topic's rules and recipients.
//!
//! Publishers repeat their topics, and a router result stays valid until a subscription changes.
//! The router is asked again only when its [generation](crate::router::Router::generation) has
//! advanced, or when the result depends on the publisher or on a group's state.

use std::fmt;

use verge_broker_types::scope::Scope;
use verge_model::{Circle, ClientId};
use verge_mqtt_proto::TopicName;

use crate::router::narrow::Whence;
use crate::router::{Matches, Origin};
use crate::rules::Interest;
use crate::shared::NodeShared;
use crate::topic_policy::RuleOutcome;

/// Places for topics: a few times as many as one thread of a roadside unit meets, 8 B each while
/// empty. Topics that share a place take turns.
const PLACES: u16 = 4_096;

/// Matches kept for all topics together: 40 B each, about 2.5 MB. Beyond it all are forgotten.
const MATCHES_KEPT_MAX: usize = 65_536;

/// A subscription that selects takes as much as so many matches, and one session can have many for a topic.
const SELECTING_WEIGHT: usize = 4;

/// The longest topic that is kept, in bytes.
pub(crate) const TOPIC_BYTES_MAX: usize = 512;

#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: TopicName,
    /// What the rules say of it.
    pub(crate) rules: RuleOutcome,
    /// The reloads of the topic rules that `rules` reflects.
    reloads: u32,
    /// What SQL rules, functions and V2X routing need of its messages.
    pub(crate) interest: Interest,
    /// Who gets a message published to it at this node now.
    pub(crate) matches: Matches,
    /// The router's generation that `matches` is of.
    generation: Option<u64>,
    /// Where it is kept, so that its name is hashed once for each message.
    place: u16,
    /// What `matches` counts towards [`MATCHES_KEPT_MAX`].
    weight: usize,
}

impl Topic {
    /// Whether no subscription or route has changed since it was matched.
    pub(crate) fn is_current(&self, shared: &NodeShared) -> bool {
        self.generation == Some(shared.router.generation())
    }

    /// Whether only sessions of this node receive the topic's messages: a condition of the fast paths.
    #[inline]
    pub(crate) fn is_local_only(&self) -> bool {
        self.matches.remotes.is_empty()
            && !self.rules.needs_planner()
            && self.interest == Interest::None
    }
}

/// Topics lately seen, each at the one place its hash names.
pub(crate) struct Topics {
    places: Box<[Option<Box<Topic>>]>,
    /// Matches in all of them.
    kept: usize,
}

impl Topics {
    pub(crate) fn new() -> Self {
        Self { places: Box::new([]), kept: 0 }
    }

    /// A topic, with who gets what `publisher` publishes to it now, where `client` says; to be given
    /// back with [`keep`](Self::keep).
    pub(crate) fn take(
        &mut self,
        name: &str,
        publisher: &ClientId,
        client: impl Fn() -> Option<Circle>,
        shared: &NodeShared,
    ) -> Box<Topic> {
        let place = place_of(name);
        let found = self.places.get_mut(usize::from(place)).and_then(Option::take);
        if let Some(topic) = &found {
            self.kept -= topic.weight;
        }
        let known = found.filter(|topic| topic.name.as_str() == name);
        let mut topic = known.unwrap_or_else(|| unmatched(name, place, shared));
        let generation = Some(shared.router.generation());
        if topic.matches.varies || topic.generation != generation {
            if topic.reloads != shared.rules.reloads() {
                (topic.reloads, topic.rules) =
                    (shared.rules.reloads(), shared.rules.for_topic(name));
            }
            // A group of a topic that stays is served by members of this node.
            let stays = topic.rules.scope == Scope::Node;
            let origin = if stays { Origin::Node } else { Origin::Here };
            let here = || shared.places.position_of(shared.node).map(|at| Circle::around(at, 0));
            let area = || client().or_else(here);
            let whence = Whence::of_area(&|| true, &area, &shared.places);
            shared.router.matches_from(name, origin, publisher, &whence, &mut topic.matches);
            let v2x = &shared.extensions.v2x;
            topic.interest = match shared.sql.interest_in(name) {
                _ if shared.work.is_on() && !shared.work.of_topic(name).is_empty() => {
                    Interest::Stores
                }
                _ if shared.things.is_on() && is_request(name) => Interest::Stores,
                Interest::None if v2x.reads(name) || v2x.signed.verifies(name) => Interest::Reads,
                Interest::None if !topic.matches.selecting.is_empty() => Interest::Reads,
                // The routes do not tell yet whether another node wants it.
                Interest::None if shared.leaves.holds_qos0() => Interest::Reads,
                interest @ (Interest::None | Interest::Reads | Interest::Stores) => interest,
            };
            topic.generation = generation;
            topic.weight =
                topic.matches.locals.len() + SELECTING_WEIGHT * topic.matches.selecting.len();
        } else {
            topic.matches.take_turns(shared.router.pressure());
        }
        topic
    }

    /// A topic as it was kept, if it is of the router's generation: no group has taken a turn for it.
    pub(crate) fn take_known(&mut self, name: &str, shared: &NodeShared) -> Option<Box<Topic>> {
        let generation = Some(shared.router.generation());
        let place = self.places.get_mut(usize::from(place_of(name)))?;
        let topic = place.take_if(|it| it.generation == generation && it.name.as_str() == name)?;
        self.kept -= topic.weight;
        Some(topic)
    }

    /// Keeps a topic for its next message.
    #[inline(always)]
    pub(crate) fn keep(&mut self, topic: Box<Topic>) {
        if topic.name.as_str().len() > TOPIC_BYTES_MAX {
            return;
        }
        if self.places.is_empty() || self.kept + topic.weight > MATCHES_KEPT_MAX {
            self.forget_all();
        }
        if topic.weight <= MATCHES_KEPT_MAX {
            self.kept += topic.weight;
            let place = usize::from(topic.place);
            self.places[place] = Some(topic);
        }
    }

    #[cold]
    fn forget_all(&mut self) {
        let places = std::iter::repeat_with(|| None).take(PLACES.into()).collect();
        *self = Self { places, kept: 0 };
    }
}

impl fmt::Debug for Topics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topics").field("kept", &self.kept).finish_non_exhaustive()
    }
}

/// A topic that is not kept, yet without recipients.
#[inline(never)]
fn unmatched(name: &str, place: u16, shared: &NodeShared) -> Box<Topic> {
    Box::new(Topic {
        name: TopicName::parse_within(name, usize::MAX).expect("the codec checked it"),
        reloads: shared.rules.reloads(),
        rules: shared.rules.for_topic(name),
        interest: Interest::None,
        matches: Matches::default(),
        generation: None,
        place,
        weight: 0,
    })
}

fn place_of(name: &str) -> u16 {
    use std::hash::{BuildHasher, Hasher};
    let mut hasher = rustc_hash::FxBuildHasher.build_hasher();
    hasher.write(name.as_bytes());
    hasher.finish() as u16 % PLACES
}

#[inline(never)]
fn is_request(topic: &str) -> bool {
    verge_things::Reserved::of(topic).is_some_and(|it| it.request().is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use verge_broker_types::ids::{SessionNo, ShardIndex};
    use verge_model::NodeKey;
    use verge_mqtt_proto::session::{StreamTag, Subscription};
    use verge_mqtt_proto::{QoS, TopicFilter};

    use super::*;
    use crate::router::Subscriber;
    use crate::topic_policy::TopicRules;

    #[test]
    fn an_answer_holds_until_a_subscription_changes() {
        let shared = shared();
        let mut topics = Topics::new();
        assert!(sessions(&mut topics, &shared, "a/b").is_empty());
        subscribe(&shared, "a/+", 1);
        assert_eq!(sessions(&mut topics, &shared, "a/b"), [1]);
        subscribe(&shared, "a/b", 2);
        assert_eq!(sessions(&mut topics, &shared, "a/b"), [1, 2]);
        assert_eq!(sessions(&mut topics, &shared, "a/b"), [1, 2]);
        assert_eq!(sessions(&mut topics, &shared, "a/c"), [1]);
        shared.router.unsubscribe(&filter("a/b"), SessionNo(2), StreamTag::CONTROL);
        assert_eq!(sessions(&mut topics, &shared, "a/b"), [1]);
    }

    #[test]
    fn the_turns_of_a_group_are_taken() {
        let shared = shared();
        let mut topics = Topics::new();
        subscribe(&shared, "$share/g/a", 1);
        subscribe(&shared, "$share/g/a", 2);
        let turns: Vec<_> = (0..4).flat_map(|_| sessions(&mut topics, &shared, "a")).collect();
        assert_eq!(turns, [1, 2, 1, 2]);
        // The router is asked again only for what is not known of the group itself.
        let topic = topics.take("a", &"p".into(), || None, &shared);
        assert!(!topic.matches.varies);
        topics.keep(topic);
        shared.router.set_online(SessionNo(1), [filter("$share/g/a")].iter(), false);
        let turns: Vec<_> = (0..2).flat_map(|_| sessions(&mut topics, &shared, "a")).collect();
        assert_eq!(turns, [2, 2], "who is away has none while another is there");
        subscribe(&shared, "#", 3);
        assert_eq!(sessions(&mut topics, &shared, "a"), [2, 3], "beside a subscription of its own");
        shared.router.unsubscribe(&filter("$share/g/a"), SessionNo(2), StreamTag::CONTROL);
        assert_eq!(sessions(&mut topics, &shared, "a"), [1, 3]);
    }

    #[test]
    fn a_publisher_that_wants_no_own_messages_gets_none_after_another_published() {
        let shared = shared();
        let mut topics = Topics::new();
        let no_local = Subscription { no_local: true, ..Subscription::with_qos(QoS::AtMostOnce) };
        let own = Subscriber { options: no_local, ..subscriber(1) };
        shared.router.subscribe(&filter("a"), own);
        assert_eq!(sessions(&mut topics, &shared, "a"), [1], "another's message");
        let topic = topics.take("a", &"c1".into(), || None, &shared);
        assert!(topic.matches.is_empty(), "its own [MQTT-3.8.3-3]");
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let shared = shared();
        let mut topics = Topics::new();
        for session in 0..200 {
            subscribe(&shared, "#", session);
        }
        for number in 0..2_000 {
            assert_eq!(sessions(&mut topics, &shared, &format!("t/{number}")).len(), 200);
            assert!(topics.kept <= MATCHES_KEPT_MAX);
            let counted = topics.places.iter().flatten().map(|topic| topic.matches.locals.len());
            assert_eq!(counted.sum::<usize>(), topics.kept);
        }
    }

    fn shared() -> NodeShared {
        NodeShared::new(NodeKey(1), 1, TopicRules::default())
    }

    fn sessions(topics: &mut Topics, shared: &NodeShared, name: &str) -> Vec<u64> {
        let topic = topics.take(name, &"p".into(), || None, shared);
        let mut found: Vec<_> = topic.matches.locals.iter().map(|found| found.session.0).collect();
        found.sort_unstable();
        topics.keep(topic);
        found
    }

    fn subscribe(shared: &NodeShared, text: &str, session: u64) {
        shared.router.subscribe(&filter(text), subscriber(session));
    }

    fn subscriber(session: u64) -> Subscriber {
        Subscriber {
            shard: ShardIndex(0),
            session: SessionNo(session),
            client: Some(Box::new(format!("c{session}").into())),
            options: Subscription::with_qos(QoS::AtMostOnce),
            durable: false,
            online: true,
            tag: StreamTag::CONTROL,
        }
    }

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::try_from(Arc::from(text)).unwrap()
    }
}
