//! State shared by the hub and all shards of a node, including the router, retained messages, the
//! ledger, counters and topic rules.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashSet;
use verge_access::failures::Failures;
use verge_broker_types::events::EventKind;
use verge_broker_types::histogram::Histogram;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::memory::Memory;
use verge_broker_types::options::Copying;
use verge_broker_types::queue::QueueSettings;
use verge_broker_types::spans::Spans;
use verge_broker_types::strategy::SharedSettings;
use verge_model::{Class, ClientKey, Hlc, Incarnation, MessageId, NodeKey, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, TopicName};
use verge_storage::{Health, MemoryStore, Store, meta};

use crate::arrivals::Arrivals;
use crate::copies::Copies;
use crate::doubt::DoubtLimit;
use crate::drops::{DropExamples, Dropped};
use crate::extension::Extensions;
use crate::late::Notices;
use crate::ledger::{Counters, Ledger, Settled};
use crate::liveness::Liveness;
use crate::own_clock::OwnClock;
use crate::parked::ParkedCounts;
use crate::peer_clocks::PeerClocks;
use crate::places::Places;
use crate::queue_settings::LiveQueueSettings;
use crate::rare_rows::RareRows;
use crate::realms::Realms;
use crate::refusals::Refusals;
use crate::retained::{Retained, RetainedLimits};
use crate::router::Router;
use crate::rules::Engine;
use crate::silences::Silences;
use crate::subscribers::Subscribers;
use crate::topic_policy::TopicRules;
use crate::wills::PublishedWills;

/// How far stamps stay ahead of a clock that was set back: ten seconds, in the unit of [`Hlc`].
const STAMP_LEAD_MAX: u64 = 10_000 << 16;

/// Bits of a queue position or session number below the incarnation: numbers given in one life of
/// a node lie above all of its earlier incarnations, without a look at what is stored.
pub(crate) const LIFE_BITS: u32 = 40;

/// Shared by reference count between the threads of a node. Everything in it is either read-mostly
/// behind a lock or an atomic counter.
#[derive(Debug)]
pub struct NodeShared {
    /// This node.
    pub node: NodeKey,
    /// Which life of it.
    pub incarnation: Incarnation,
    /// Who wants which topic.
    pub router: Router,
    /// Retained messages.
    pub retained: Retained,
    /// Debts taken on and settled.
    pub ledger: Ledger,
    /// What happened, for metrics.
    pub counters: Counters,
    /// How long it took until clients of sessions of other nodes were served.
    pub handover_served: Histogram,
    /// How long it took until all was here that such a session had been owed.
    pub handover_imported: Histogram,
    /// Examples of what was dropped.
    pub drops: DropExamples,
    /// Sessions on their way out of memory and back, counted.
    pub parked: ParkedCounts,
    /// Where nodes are.
    pub places: Places,
    /// The quotas of realms.
    pub realms: Realms,
    /// Logins that were refused lately.
    pub failed_logins: Failures,
    /// Members of groups that may not read a message.
    pub(crate) refusals: Refusals,
    /// What each node of the mesh may do.
    pub grants: Arc<verge_mesh_proto::grants::Grants>,
    /// Made from `extensions.queues` when it is first used.
    queues: OnceLock<LiveQueueSettings>,
    pub(crate) work: crate::work_queues::WorkQueues,
    /// Shadows and jobs.
    pub things: crate::things::ThingService,
    /// Which nodes do not answer.
    pub(crate) silences: Silences,
    /// How long QoS 2 messages wait for a silent node.
    pub doubt: DoubtLimit,
    pub(crate) peer_clocks: PeerClocks,
    pub(crate) custody: crate::custody::Custody,
    pub(crate) catch_up: crate::catch_up::SharedCatchUp,
    pub(crate) unrouted: crate::unrouted::Unrouted,
    pub(crate) own_clock: Arc<OwnClock>,
    /// Class, scope, promise and uplink by topic.
    pub rules: TopicRules,
    /// SQL rules and payload validations.
    pub sql: Engine,
    /// Spans for distributed traces.
    pub spans: Arc<Spans>,
    /// What goes beyond the standard.
    pub extensions: Extensions,
    /// Wills that were published, here or elsewhere.
    pub wills: PublishedWills,
    /// Sessions that came from other nodes.
    pub arrivals: Arrivals,
    pub(crate) leaves: crate::leaves::Leaves,
    pub(crate) leases: crate::leases::Leases,
    pub(crate) keep_alives: crate::keep_alive::KeepAlives,
    pub(crate) departure: crate::departure::Departure,
    /// Routes that came late.
    pub late: Notices,
    /// Where second copies of its sessions go.
    pub copies: Copies,
    /// How the store is.
    pub storage: Arc<Health>,
    /// How much memory is in use, and may be.
    pub memory: Memory,
    pub(crate) liveness: Liveness,
    pub(crate) command_rows: RareRows,
    pub(crate) selection_rows: RareRows,
    pub(crate) subscribers: Subscribers,
    /// Whether homes may be told of a page of stored sessions. The shard that does so takes it, and the hub gives it
    /// back while they keep up.
    pub(crate) may_tell_homes: AtomicBool,
    /// Sessions that ended and have rows in their queues still, which the shards they were of discard. Others
    /// know sessions by number only, and leave these alone. Bounded by the sessions that there were.
    pub(crate) discards: Mutex<FxHashSet<SessionNo>>,
    /// Nodes that keep retained messages with us. A lock because it changes with membership only
    /// and is read by PUBLISH with RETAIN only.
    peers: RwLock<Arc<[NodeKey]>>,
    message_seq: AtomicU64,
    queue_seq: AtomicU64,
    session_no: AtomicU64,
    stamp: AtomicU64,
    store: StoreRef,
}

/// A store, which says nothing of itself.
struct StoreRef(Arc<dyn Store>);

impl fmt::Debug for StoreRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StoreRef").field(self.0.identity()).finish()
    }
}

impl NodeShared {
    /// The state of a node that begins a life.
    #[must_use]
    pub fn new(node: NodeKey, incarnation: Incarnation, rules: TopicRules) -> Self {
        let life = u64::from(incarnation) << LIFE_BITS;
        let retained = Retained::default();
        Self {
            node,
            incarnation,
            router: Router::new(),
            own_clock: Arc::clone(&retained.own_clock),
            retained,
            ledger: Ledger::default(),
            counters: Counters::default(),
            handover_served: Histogram::default(),
            handover_imported: Histogram::default(),
            drops: DropExamples::default(),
            parked: ParkedCounts::default(),
            places: Places::default(),
            realms: Realms::default(),
            failed_logins: Failures::default(),
            refusals: Refusals::default(),
            grants: Arc::default(),
            queues: OnceLock::new(),
            work: <_>::default(),
            things: <_>::default(),
            silences: Silences::default(),
            doubt: DoubtLimit::new(DoubtLimit::DEFAULT),
            peer_clocks: PeerClocks::default(),
            custody: <_>::default(),
            catch_up: <_>::default(),
            unrouted: <_>::default(),
            rules,
            sql: Engine::default(),
            spans: Arc::default(),
            extensions: Extensions::default(),
            wills: PublishedWills::default(),
            arrivals: Arrivals::default(),
            leaves: <_>::default(),
            leases: <_>::default(),
            keep_alives: <_>::default(),
            departure: <_>::default(),
            late: Notices::default(),
            copies: Copies::default(),
            storage: Arc::default(),
            memory: Memory::default(),
            liveness: Liveness::default(),
            command_rows: RareRows::default(),
            selection_rows: RareRows::default(),
            subscribers: Subscribers::default(),
            may_tell_homes: AtomicBool::new(true),
            discards: Mutex::default(),
            peers: RwLock::new(Arc::from([])),
            message_seq: AtomicU64::new(1),
            queue_seq: AtomicU64::new(life + 1),
            session_no: AtomicU64::new(life + 1),
            stamp: AtomicU64::new(0),
            store: StoreRef(Arc::new(MemoryStore::new(&nobody(), 0))),
        }
    }

    /// The same, with what is stored. Without, nothing is.
    #[must_use]
    pub fn with_store(self, store: Arc<dyn Store>) -> Self {
        // Two disks of a node can have the same incarnation. Their ids begin at random among 2^48.
        let message_seq = AtomicU64::new(1 + (store.identity().log_id >> 16));
        self.own_clock.restore(&*store);
        let command_rows = RareRows::of(meta::SENT_COMMANDS, &*store);
        let selection_rows = RareRows::of(meta::SELECTIONS, &*store);
        Self { store: StoreRef(store), message_seq, command_rows, selection_rows, ..self }
    }

    /// The same, with sessions kept so well; to be said after [`NodeShared::with_store`].
    #[must_use]
    pub fn with_copies(self, copying: Copying) -> Self {
        let copies = Copies::restore(copying, self.store());
        Self { copies, ..self }
    }

    /// The same, with `handover.doubt_max` as configured.
    #[must_use]
    pub fn with_doubt_max(self, limit: std::time::Duration) -> Self {
        Self { doubt: DoubtLimit::new(limit), ..self }
    }

    /// The same, with these realms. Call it after [`NodeShared::with_retained`].
    #[must_use]
    pub fn with_realms(self, realms: Realms) -> Self {
        self.retained.set_quotas(realms.quotas());
        Self { realms, ..self }
    }

    /// What subscribers may ask for.
    #[must_use]
    pub fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// Takes over reloaded quotas. Each shard applies them at the end of its next turn.
    pub fn set_realm_quotas(&self, quotas: &[verge_broker_types::options::RealmQuota]) {
        self.realms.set_quotas(quotas.into());
        self.retained.set_quotas(self.realms.quotas());
    }

    /// What is stored, to be read: rows that were committed.
    #[must_use]
    pub fn store(&self) -> &dyn Store {
        &*self.store.0
    }

    /// The same, for who reads it on another thread.
    pub(crate) fn store_handle(&self) -> Arc<dyn Store> {
        Arc::clone(&self.store.0)
    }

    /// The first number of sessions, and position in queues, that this life gave.
    #[must_use]
    pub(crate) fn life_floor(&self) -> u64 {
        u64::from(self.incarnation) << LIFE_BITS
    }

    /// The same, with shared subscriptions as configured.
    #[must_use]
    pub fn with_shared(self, settings: SharedSettings) -> Self {
        let settings = SharedSettings { node: self.node, ..settings };
        Self { router: Router::with_shared(settings), ..self }
    }

    /// The same, with extensions as configured.
    #[must_use]
    pub fn with_extensions(self, extensions: Extensions) -> Self {
        Self { extensions, ..self }
    }

    /// The same, over a store that says how it is.
    #[must_use]
    pub fn with_storage(self, storage: Arc<Health>) -> Self {
        Self { storage, ..self }
    }

    /// The same, with a ceiling of memory.
    #[must_use]
    pub fn with_memory(self, memory: Memory) -> Self {
        Self { memory, ..self }
    }

    /// Replaces the topic rules for messages that are accepted from now on.
    pub fn set_topic_rules(&self, rules: TopicRules) {
        self.rules.replace(rules);
        self.router.changed();
    }

    #[inline]
    pub(crate) fn queues(&self) -> QueueSettings {
        self.queues.get_or_init(|| LiveQueueSettings::new(self.extensions.queues)).get()
    }

    /// Replaces them. Configure each shard afterwards.
    pub fn set_queues(&self, queues: QueueSettings) {
        self.queues.get_or_init(|| LiveQueueSettings::new(queues)).set(queues);
    }

    pub(crate) fn warnings(&self) -> &verge_warnings::Warnings {
        &self.extensions.v2x.warnings
    }

    /// Books the end of a debt of a client.
    pub(crate) fn settle(&self, settled: Settled, client: &ClientKey, message: &Message) {
        self.ledger.settle(settled, message.class, 1);
        if let Settled::Dropped(reason) = settled {
            self.note_dropped(Dropped::Debt(reason), client, message);
        }
    }

    /// Takes note of a message that a client does without; it is counted elsewhere.
    pub(crate) fn note_dropped(&self, dropped: Dropped, client: &ClientKey, message: &Message) {
        let topic = message.topic.as_str();
        self.note_example(dropped, message.class, client, topic, message.qos);
        self.note_unwanted(message);
    }

    /// Keeps who did without what as an example, if such is told.
    pub(crate) fn note_example(
        &self,
        dropped: Dropped,
        class: Class,
        client: &ClientKey,
        topic: &str,
        qos: QoS,
    ) {
        if self.extensions.events.is_on(EventKind::Dropped) {
            self.drops.note(dropped, class, &client.client_id, topic, qos);
        }
    }

    /// Counts a message that a session, or everyone, does without, if its topic is counted.
    pub(crate) fn note_unwanted(&self, message: &Message) {
        let metrics = &self.extensions.topic_metrics;
        if metrics.is_active() {
            metrics.dropped(message.topic.as_str());
        }
    }

    /// Counts a message that was sent, if its topic is counted.
    pub(crate) fn note_sent(&self, message: &Message, qos: QoS) {
        let metrics = &self.extensions.topic_metrics;
        if metrics.is_active() {
            metrics.sent(message.topic.as_str(), qos, message.payload.len());
        }
    }

    /// The same, with these bounds of retained messages.
    #[must_use]
    pub fn with_retained(self, limits: RetainedLimits) -> Self {
        let mut retained = Retained::new(limits);
        retained.own_clock = Arc::clone(&self.own_clock);
        Self { retained, ..self }
    }

    /// The name of the next message this node accepts.
    #[must_use]
    pub(crate) fn next_message_id(&self) -> MessageId {
        let seq = self.message_seq.fetch_add(1, Ordering::Relaxed);
        MessageId { node: self.node, incarnation: self.incarnation, seq }
    }

    /// A name that says nothing of order, as for a Will that other nodes keep as well.
    #[must_use]
    pub(crate) fn next_will_id(&self) -> MessageId {
        let id = self.next_message_id();
        MessageId { seq: id.seq | MessageId::WILL, ..id }
    }

    /// The next position in the queues of this node.
    #[must_use]
    pub(crate) fn next_queue_seq(&self) -> u64 {
        self.queue_seq.fetch_add(1, Ordering::Relaxed)
    }

    /// The last position that was given in the queues of this node.
    pub(crate) fn last_queue_seq(&self) -> u64 {
        self.queue_seq.load(Ordering::Relaxed) - 1
    }

    /// The first position this life of the node gives; what has an earlier one was planned in an
    /// earlier incarnation.
    #[must_use]
    pub fn first_queue_seq(&self) -> u64 {
        u64::from(self.incarnation) << LIFE_BITS
    }

    /// The number of the next session.
    #[must_use]
    pub(crate) fn next_session_no(&self) -> SessionNo {
        SessionNo(self.session_no.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether a session was stored here before this node knew realms.
    pub(crate) fn predates_realms(&self, no: SessionNo) -> bool {
        self.realms.is_before(no.0 >> LIFE_BITS)
    }

    /// A stamp greater than any this node gave before, unless its clock was set back by more than
    /// ten seconds: a clock that was corrected must not keep stamps in the future.
    #[must_use]
    pub fn stamp(&self, wall: UnixMillis) -> Hlc {
        let floor = Hlc::from_wall(wall).0;
        let next = |last: u64| {
            if last < floor || last - floor > STAMP_LEAD_MAX { floor } else { last + 1 }
        };
        let last =
            self.stamp.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
        Hlc(next(last.unwrap_or_else(|last| last)))
    }

    /// The stamp of a publication. A retained one is stamped above the value that is kept for its
    /// topic, whose clock may have been ahead. That lead affects no other topic.
    #[inline]
    pub(crate) fn stamp_for(&self, topic: &TopicName, retain: bool, now: Now) -> Hlc {
        let stamp = self.stamp(now.wall);
        if retain { self.above_kept(topic, stamp, now) } else { stamp }
    }

    fn above_kept(&self, topic: &TopicName, stamp: Hlc, now: Now) -> Hlc {
        let Some(kept) =
            self.retained.stamp_of(topic.as_str(), now.mono).filter(|kept| *kept >= stamp)
        else {
            return stamp;
        };
        // Two shards may read the same kept value, and must not give the same stamp.
        Hlc(kept.0.saturating_add(1 + self.next_queue_seq() % 1_024))
    }

    /// By how many milliseconds a peer's wall clock is ahead of this node's, less the delay of the path
    /// from it. `None` if it has not told its clock.
    #[must_use]
    pub fn clock_offset(&self, peer: NodeKey) -> Option<i64> {
        self.peer_clocks.offset(peer)
    }

    /// The nodes that keep retained messages with us.
    #[must_use]
    pub fn peers(&self) -> Arc<[NodeKey]> {
        self.peers.read().clone()
    }

    /// Replaces the nodes that keep retained messages with us.
    pub(crate) fn set_peers(&self, peers: Vec<NodeKey>) {
        *self.peers.write() = peers.into();
    }
}

fn nobody() -> verge_model::NodeId {
    "nobody".parse().expect("this is a node id")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_return_to_a_clock_that_was_corrected() {
        let shared = NodeShared::new(NodeKey(1), 1, TopicRules::default());
        assert_eq!(shared.stamp(UnixMillis(9_000_000)).wall(), UnixMillis(9_000_000));
        let first = shared.stamp(UnixMillis(1_000));
        assert_eq!(first.wall(), UnixMillis(1_000));
        assert!(first < shared.stamp(UnixMillis(1_000)));
    }

    #[test]
    fn a_retained_publication_is_stamped_above_the_kept_value_of_its_topic_only() {
        let shared = NodeShared::new(NodeKey(1), 1, TopicRules::default());
        let [topic, other] = ["t", "u"].map(|name| TopicName::parse(name).unwrap());
        let at = |millis| Now { mono: verge_model::Millis(millis), wall: UnixMillis(millis) };
        let (stamp, now) = (Hlc::from_wall(UnixMillis(9_000_000)), at(1_000));
        let extent = verge_model::Extent::default();
        let value =
            crate::retained::RetainedValue { stamp, node: NodeKey(2), message: None, extent };
        shared.retained.apply(&topic, value);
        let [one, two] = [(); 2].map(|()| shared.stamp_for(&topic, true, now));
        assert!(one > stamp && two > stamp && one != two);
        assert_eq!(shared.stamp_for(&topic, false, now).wall(), now.wall);
        assert_eq!(shared.stamp_for(&other, true, now).wall(), now.wall);
        shared.retained.note_set("t", stamp, now);
        assert_eq!(shared.stamp_for(&topic, true, at(6_000)).wall(), UnixMillis(9_005_000));
    }

    #[test]
    fn stamps_grow_and_numbers_of_a_later_life_are_greater() {
        let first = NodeShared::new(NodeKey(1), 1, TopicRules::default());
        let second = NodeShared::new(NodeKey(1), 2, TopicRules::default());
        assert!(first.stamp(UnixMillis(5)) < first.stamp(UnixMillis(5)));
        assert!(first.stamp(UnixMillis(9)) < first.stamp(UnixMillis(3)));
        assert!(first.next_queue_seq() < first.next_queue_seq());
        assert!(first.next_queue_seq() < second.next_queue_seq());
        assert!(first.next_session_no() < second.next_session_no());
    }
}
