//! Matches topics to their recipients.
//!
//! One [`Router`] serves all shards of a node. It holds the subscriptions of local sessions and the
//! routes of other nodes, and returns the recipients of a message published to a topic.
//!
//! | part | holds | cost of a change | cost of a match |
//! |---|---|---|---|
//! | [`exact`] | filters without wildcards | one hash lookup | one hash lookup |
//! | [`trie`] | filters with `+` or `#` | the filter's levels | the topic's levels and each `+` |
//! | [`shared`] | `$share/<group>/<filter>` | a search among its groups | one member per group |
//! | [`remote`] | the filters of other nodes | as a subscription | one entry per node |
//! | [`presence`] | whether a group has connected members | one hash lookup | one per candidate |
//!
//! A filter may begin with one of the first two prefixes below, then with one of the others:
//!
//! - `$share/<group>/<filter>`: one member of the group gets each message (MQTT 5.0, 4.8.2). A
//!   group spans the mesh: the node that accepts a message delivers it to a local member or
//!   forwards it to one node that has members, according to the group's [`strategy`].
//! - `$exclusive/<filter>`, in first position: matches as `<filter>` does. The limit of one
//!   subscriber at a time is enforced when a client subscribes.
//! - `$local/<filter>`: only messages published at this node. The route is not advertised.
//! - `$region/<filter>`: only messages published in this node's region.
//! - `$geo/<lat>,<lon>,<metres>/<filter>`: only messages published within that circle. Nodes
//!   advertise the whole text, so a message with no subscriber in range is not forwarded.
//! - `$near/<metres>/<filter>`, alone: only messages published that near to the subscriber. The
//!   route does not change as the subscriber moves: senders go by the position of its node.

mod collect;
pub mod entry;
pub mod exact;
pub mod group_turns;
pub mod matches;
pub mod narrow;
pub mod parts;
pub mod presence;
pub mod remote;
pub mod shared;
mod soles;
pub mod subscribers;
mod table;
pub mod trie;

#[cfg(test)]
mod narrow_tests;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use smallvec::SmallVec;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_broker_types::strategy::SharedSettings;
use verge_mesh_proto::RouteHead;
use verge_model::{ClientId, NodeKey};
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::{StreamTag, Subscription};

use self::entry::Entry;
use self::matches::Sources;
pub(crate) use self::matches::{Audience, Selecting};
pub use self::matches::{ForwardTargets, Match, Matches, Origin, RemoteMatch};
use self::narrow::Whence;
use self::parts::FilterParts;
use self::presence::Presence;
pub use self::remote::RemoteOutcome;
use self::shared::{Ask, Chosen, Whom};
use self::table::Table;
use crate::full_routes::Marker;
use crate::pressure::Pressure;
use crate::refusals::Tried;
use crate::selection::Selection;

/// Routes of another node that are changed before those who plan messages have their turn: some 100 µs.
const REMOTE_CHANGES_AT_ONCE: usize = 256;

/// How far nodes' routes are known, as many as a message goes to.
pub(crate) type Heads = SmallVec<[Option<RouteHead>; 4]>;

/// The text of a route. One that is shared already is not copied.
pub trait RouteText: AsRef<str> + Clone + Into<Arc<str>> {}

impl<S: AsRef<str> + Clone + Into<Arc<str>>> RouteText for S {}

/// One subscription of one session of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    /// The shard that serves the session.
    pub shard: ShardIndex,
    pub session: SessionNo,
    /// The stream of the session's client that the subscription was made on. Each has its own.
    pub tag: StreamTag,
    /// The session's client, where it matters who that is: its
    /// [author](verge_model::ClientKey::author) if it asked for No Local, its ClientId in a group.
    /// Boxed: for most it does not.
    pub client: Option<Box<ClientId>>,
    /// What the client asked for.
    pub options: Subscription,
    /// Whether the session outlives its connection, so that what it is owed has rows.
    pub durable: bool,
    /// Whether its client is connected. Kept up for members of groups only.
    pub online: bool,
}

/// Who may have a message of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupMember {
    /// A session of this node.
    Here(Match),
    /// A member of this node.
    Node(NodeKey),
    /// A member somewhere in this region, or in any other than this one.
    Region(NodeKey),
}

/// What [`Router::subscribe`] did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscribeOutcome {
    /// Whether the session had this subscription; its options were replaced.
    pub existed: bool,
    /// The route other nodes must now be told of: the filter, with any `$share/…` prefix.
    pub advertise: Option<TopicFilter>,
}

/// What [`Router::unsubscribe`] did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsubscribeOutcome {
    /// Whether the session had this subscription.
    pub existed: bool,
    /// The route other nodes must now be told is gone.
    pub withdraw: Option<TopicFilter>,
}

/// Subscriptions of this node and routes of others, shared by all shards.
#[derive(Debug, Default)]
pub struct Router {
    /// How groups choose.
    settings: SharedSettings,
    /// A lock, and not one copy per shard: every shard reads it for every PUBLISH, while changes
    /// are as rare as SUBSCRIBE; copies would cost each subscription once per shard.
    table: RwLock<Table>,
    /// Bumped inside the write lock by every change, so that a plan made under a generation is
    /// valid for as long as that generation is the current one.
    generation: AtomicU64,
    /// Who does not keep up: groups go past them.
    pressure: Pressure,
}

impl Router {
    /// A router that knows nobody.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A router that knows nobody, whose groups choose as configured.
    #[must_use]
    pub fn with_shared(settings: SharedSettings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// What is configured of shared subscriptions.
    #[must_use]
    pub(crate) fn shared_settings(&self) -> &SharedSettings {
        &self.settings
    }

    /// Subscribers that do not keep up.
    #[must_use]
    pub fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    /// Adds a subscription, or replaces its options.
    pub fn subscribe(&self, filter: &TopicFilter, subscriber: Subscriber) -> SubscribeOutcome {
        self.subscribe_selecting(filter, subscriber, None)
    }

    /// The same for one that may want only some messages.
    pub(crate) fn subscribe_selecting(
        &self,
        filter: &TopicFilter,
        subscriber: Subscriber,
        selection: Option<Arc<Selection>>,
    ) -> SubscribeOutcome {
        let (parts, who) = (FilterParts::of(filter.as_str()), (subscriber.session, subscriber.tag));
        let mut table = self.table.write();
        let entry = table.entry_or_insert(&parts, || filter.shared_text());
        let change = entry.subscribe(&parts, subscriber, &self.settings);
        if let Some(selection) = selection {
            entry.select(&parts, who, selection);
        }
        table.subscriptions += usize::from(!change.existed);
        self.changed();
        SubscribeOutcome {
            existed: change.existed,
            advertise: if change.edge { parts.route(filter) } else { None },
        }
    }

    /// Adds the subscriptions a node begins with: nobody is told of them, one by one.
    pub fn fill(&self, subscriptions: impl IntoIterator<Item = (TopicFilter, Subscriber)>) {
        let mut table = self.table.write();
        for (filter, subscriber) in subscriptions {
            let parts = FilterParts::of(filter.as_str());
            let entry = table.entry_or_insert(&parts, || filter.shared_text());
            let change = entry.subscribe(&parts, subscriber, &self.settings);
            table.subscriptions += usize::from(!change.existed);
        }
        self.changed();
    }

    /// Removes a subscription.
    pub fn unsubscribe(
        &self,
        filter: &TopicFilter,
        session: SessionNo,
        tag: StreamTag,
    ) -> UnsubscribeOutcome {
        let parts = FilterParts::of(filter.as_str());
        let mut table = self.table.write();
        let who = (session, tag);
        let change = table.update(parts.filter, |entry| entry.unsubscribe(&parts, who));
        let Some(change) = change.filter(|change| change.existed) else {
            return UnsubscribeOutcome { existed: false, withdraw: None };
        };
        table.subscriptions -= 1;
        self.changed();
        UnsubscribeOutcome {
            existed: true,
            withdraw: if change.edge { parts.route(filter) } else { None },
        }
    }

    /// Moves a session's subscription from one stream to another: a message finds either the one or
    /// the other. Returns the route other nodes must now be told of, if the one was not there.
    pub(crate) fn retag(
        &self,
        filter: &TopicFilter,
        from: StreamTag,
        subscriber: Subscriber,
        selection: Option<Arc<Selection>>,
    ) -> Option<TopicFilter> {
        let parts = FilterParts::of(filter.as_str());
        let (session, to) = (subscriber.session, subscriber.tag);
        let mut table = self.table.write();
        let entry = table.entry_or_insert(&parts, || filter.shared_text());
        let added = entry.subscribe(&parts, subscriber, &self.settings);
        let removed = entry.unsubscribe(&parts, (session, from));
        if let Some(selection) = selection {
            entry.select(&parts, (session, to), selection);
        }
        table.subscriptions += usize::from(!added.existed);
        table.subscriptions -= usize::from(removed.existed);
        self.changed();
        (added.edge && !parts.is_local()).then(|| filter.clone())
    }

    /// Says whether a session outlives its connection from now on, for the filters its control
    /// stream has.
    pub fn set_durable(&self, session: SessionNo, filters: &[TopicFilter], durable: bool) {
        let mut table = self.table.write();
        for filter in filters {
            let parts = FilterParts::of(filter.as_str());
            if let Some(entry) = table.entry_mut(parts.filter) {
                entry.set_durable(&parts, session, durable);
            }
        }
        self.changed();
    }

    /// Says whether a session's client is connected, to the groups it is a member of.
    pub(crate) fn set_online<'f>(
        &self,
        session: SessionNo,
        groups: impl Iterator<Item = &'f TopicFilter>,
        online: bool,
    ) {
        let mut groups = groups.peekable();
        if groups.peek().is_none() {
            return;
        }
        let mut table = self.table.write();
        for filter in groups {
            let parts = FilterParts::of(filter.as_str());
            if let Some(entry) = table.entry_mut(parts.filter) {
                entry.set_online(&parts, session, online);
            }
        }
        self.changed();
    }

    /// Another member for a message of a group: one that is `awake`, connected here or of a node in
    /// reach, or else any; and `not` of some nodes.
    #[must_use]
    pub fn choose(
        &self,
        group: &TopicFilter,
        topic: &str,
        publisher: &ClientId,
        awake: bool,
        not: &[NodeKey],
    ) -> Option<GroupMember> {
        self.choose_by(group, (topic, publisher), (awake, not), None)
    }

    /// Another member for a message of a group that some may not read. Another node is noted as tried.
    pub(crate) fn choose_untried(
        &self,
        group: &TopicFilter,
        tried: &mut Tried,
    ) -> Option<GroupMember> {
        let member =
            self.choose_by(group, ("", &ClientId::default()), (false, &[]), Some(tried))?;
        if let GroupMember::Node(node) | GroupMember::Region(node) = member {
            tried.nodes.push(node);
        }
        Some(member)
    }

    fn choose_by(
        &self,
        group: &TopicFilter,
        (topic, publisher): (&str, &ClientId),
        (awake, not): (bool, &[NodeKey]),
        tried: Option<&Tried>,
    ) -> Option<GroupMember> {
        let parts = FilterParts::of(group.as_str());
        let table = self.table.read();
        let found = table.entry(parts.filter)?.group(parts.text)?;
        let (nodes, settings) = (&table.remotes, &self.settings);
        let whom = if parts.is_local() { Whom::HERE } else { Whom::ANYWHERE };
        let pressure = &self.pressure;
        // It is the group's already, wherever it was published.
        let whence = &Whence::new(&|| true, &|| None);
        let ask = Ask { topic, publisher, whence, nodes, settings, pressure, whom, awake, not };
        match tried.map_or_else(|| found.choose(&ask), |tried| found.choose_untried(&ask, tried))? {
            Chosen::Member(member) => {
                let share = Some(Arc::clone(&found.tag));
                Some(GroupMember::Here(Match { share, ..Match::of(member) }))
            }
            Chosen::Node(node) if nodes.is_region(node) => Some(GroupMember::Region(node)),
            Chosen::Node(node) => Some(GroupMember::Node(node)),
        }
    }

    /// Whether somebody of a group, named by its whole filter, is connected here or at a node in reach.
    #[must_use]
    pub(crate) fn is_awake(&self, group: &str) -> bool {
        let parts = FilterParts::of(group);
        let table = self.table.read();
        let found = table.entry(parts.filter).and_then(|entry| entry.group(parts.text));
        found.is_some_and(|group| group.is_awake(&table.remotes))
    }

    /// Whether a group, named by its whole filter, has a member anywhere.
    pub(crate) fn has_group(&self, group: &str) -> bool {
        let parts = FilterParts::of(group);
        self.table.read().entry(parts.filter).is_some_and(|it| it.group(parts.text).is_some())
    }

    /// Whether a member of a group, named by its whole filter, is connected here. `None` if the
    /// group has no member here, or takes only this node's publications.
    #[must_use]
    pub fn presence(&self, group: &str) -> Option<Presence> {
        let parts = FilterParts::of(group);
        let table = self.table.read();
        table.entry(parts.filter)?.group(parts.text).filter(|it| !it.is_local())?.presence()
    }

    /// Takes note of what another node wants, and then of what it wants no more. Applying a change twice is
    /// the same as once. A long one is seen in parts.
    pub(crate) fn set_remote<S: RouteText>(
        &self,
        node: NodeKey,
        added: &[S],
        removed: &[S],
    ) -> RemoteOutcome {
        let mut table = self.table.write();
        let mut outcome = RemoteOutcome::default();
        for part in added.chunks(REMOTE_CHANGES_AT_ONCE) {
            for filter in part {
                match Marker::parse(filter.as_ref()) {
                    Some(marker) => self.pressure().add_marker(node, marker),
                    None => {
                        outcome.count(table.add_remote(node, filter.clone().into(), &self.settings))
                    }
                }
            }
            self.changed();
            RwLockWriteGuard::bump(&mut table);
        }
        for part in removed.chunks(REMOTE_CHANGES_AT_ONCE) {
            for filter in part {
                match Marker::parse(filter.as_ref()) {
                    Some(marker) => self.pressure().remove_marker(node, &marker),
                    None => table.remove_remote(node, filter.as_ref()),
                }
            }
            self.changed();
            RwLockWriteGuard::bump(&mut table);
        }
        outcome
    }

    /// Takes note how far another node's routes are known. No plan depends on it.
    pub(crate) fn set_head(&self, node: NodeKey, head: RouteHead) {
        self.table.write().remotes.set_head(node, head);
    }

    /// How far the routes of these nodes are known.
    pub(crate) fn heads(&self, nodes: impl Iterator<Item = NodeKey>) -> Heads {
        let table = self.table.read();
        nodes.map(|node| table.remotes.head(node)).collect()
    }

    /// As [`set_remote`](Self::set_remote), for what another region wants, or all others together.
    pub(crate) fn set_region<S: RouteText>(&self, region: NodeKey, added: &[S], removed: &[S]) {
        self.table.write().remotes.is_a_region(region);
        self.set_remote(region, added, removed);
    }

    /// Says whether a node can be reached now. What is for all of its subscribers is sent to it in
    /// any case; a shared group's message goes rather to a node in reach.
    pub(crate) fn set_reachable(&self, node: NodeKey, reachable: bool) {
        self.table.write().remotes.set_reachable(node, reachable);
        self.changed();
    }

    /// Adds everyone who is to get a message published to `topic` to `out`, which it clears first.
    /// The message has no position, and if it was forwarded is of another region.
    pub fn matches(
        &self,
        topic: &str,
        origin: Origin<'_>,
        publisher: &ClientId,
        out: &mut Matches,
    ) {
        self.matches_from(topic, origin, publisher, &Whence::new(&|| false, &|| None), out);
    }

    /// As [`matches`](Self::matches), of a message from somewhere.
    pub(crate) fn matches_from(
        &self,
        topic: &str,
        origin: Origin<'_>,
        publisher: &ClientId,
        whence: &Whence<'_>,
        out: &mut Matches,
    ) {
        out.clear();
        let table = self.table.read();
        let mut sources = Sources::default();
        let (nodes, settings) = (&table.remotes, &self.settings);
        let whom = match origin {
            Origin::Here => Whom::ANYWHERE,
            Origin::Node | Origin::Forwarded(_) => Whom::HERE,
            Origin::Leaving(_) => Whom::BEYOND,
            Origin::Entering(_) => Whom::IN_REGION,
        };
        let pressure = &self.pressure;
        if origin == Origin::Here && nodes.is_wanted_above(topic) {
            out.add_remote(verge_mesh_proto::regions::BEYOND, true);
        }
        let awake = false;
        let ask =
            Ask { topic, publisher, whence, nodes, settings, pressure, whom, awake, not: &[] };
        let mut collect = |entry: &Entry| sources += entry.collect(origin, &ask, out);
        table.exact.matching(topic, &mut collect);
        out.steps = table.wild.filters_matching(topic, |entry| collect(entry));
        drop(table);
        out.finish(origin, sources);
        out.take_turns(&self.pressure);
    }

    /// Whether another node wants all that is published to a topic.
    #[must_use]
    pub(crate) fn is_wanted_by(&self, node: NodeKey, topic: &str) -> bool {
        let table = self.table.read();
        let mut wanted = false;
        table.exact.matching(topic, |entry| wanted = entry.has_remote(node));
        table.wild.filters_matching(topic, |entry| wanted |= entry.has_remote(node));
        wanted
    }

    /// Grows with every change of what [`matches`](Self::matches) may answer.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The routes of this node: what other nodes are to know, sorted. Of what changes meanwhile some may be missed.
    #[must_use]
    pub fn routes(&self) -> Vec<TopicFilter> {
        let mut texts = Vec::new();
        self.in_parts(|table, part| {
            table.exact.for_each_of(part, |filter, entry| entry.routes(filter, &mut texts))
                | table
                    .wild
                    .for_each_of(part, |filter, entry| entry.routes(&filter.into(), &mut texts))
        });
        texts.sort_unstable();
        let filter =
            |text: Arc<str>| TopicFilter::try_from(text).expect("it was given as a valid filter");
        texts.into_iter().map(filter).collect()
    }

    /// Whether this node wants a route to be known now.
    ///
    /// Shards tell the hub of edges through separate mailboxes, so that it may hear of them in
    /// another order than they happened; what it tells other nodes is this.
    #[must_use]
    pub fn advertises(&self, route: &TopicFilter) -> bool {
        let parts = FilterParts::of(route.as_str());
        let table = self.table.read();
        table.entry(parts.filter).is_some_and(|entry| entry.has_route(&parts))
    }

    /// Visits the routes of other nodes, in no order. Of what changes meanwhile some may be missed.
    pub fn remote_routes(&self, mut visit: impl FnMut(NodeKey, &str)) {
        self.in_parts(|table, part| {
            table.exact.remote_routes_of(part, &mut visit)
                | table
                    .wild
                    .for_each_of(part, |filter, entry| entry.remote_routes(filter, &mut visit))
        });
    }

    /// Looks at part after part while there are any. Who waits to subscribe does so in between: all who plan a
    /// message wait behind that one, and a million filters take half a second.
    fn in_parts(&self, mut look: impl FnMut(&Table, usize) -> bool) {
        let (mut table, mut part) = (self.table.read(), 0);
        while look(&table, part) {
            RwLockReadGuard::bump(&mut table);
            part += 1;
        }
    }

    /// Subscriptions of sessions of this node.
    #[must_use]
    pub fn subscription_count(&self) -> usize {
        self.table.read().subscriptions
    }

    /// Different filters that this node's sessions or other nodes want, without their prefixes.
    #[must_use]
    pub fn filter_count(&self) -> usize {
        let table = self.table.read();
        table.exact.len() + table.wild.len()
    }

    /// Makes shards match every topic again.
    pub(crate) fn changed(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }
}
