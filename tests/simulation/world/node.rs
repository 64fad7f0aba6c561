//! A node: the real shards and hub, the reference store, and a disk that outlives the process.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_broker_core::hub::{Hub, HubConfig};
use verge_broker_core::mail::{HubMail, Mail};
use verge_broker_core::shard::api::{
    Admission, Answer, ConnId, Query, ShardConfig, SteeringTerms, Terms, Ticket,
};
use verge_broker_core::shard::{Shard, restore};
use verge_broker_core::shared::NodeShared;
use verge_broker_types::ids::ShardIndex;
use verge_broker_types::options::{Copying, TakeoverWill};
use verge_broker_types::queue::{QueuePolicy, QueueSettings};
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{
    Lane, LinkKind, MeshConfig, MeshCore, Restored, Service, Stance, StoredTopology,
};
use verge_model::{ClientKey, NodeId, NodeKey, Now, Role};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::session::Held;
use verge_storage::memory::MemoryDisk;
use verge_storage::{Batch, LogKey, MemoryStore, Promise, Store};

use super::honest::Honesty;
use crate::power::Power;

/// The times of `[handover]`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waits {
    hold: Duration,
    unreachable_wait: Duration,
    lookup: Duration,
    linger: Duration,
}

impl Waits {
    /// The defaults, but that old routes go sooner than many cuts end.
    pub(crate) const USUAL: Self = Self {
        hold: Duration::from_secs(2),
        unreachable_wait: Duration::from_secs(2),
        lookup: Duration::from_millis(300),
        linger: Duration::from_secs(5),
    };

    /// An `unreachable_wait` above the default: a CONNECT waits for a silent owner, which keeps the order.
    pub(crate) const ORDERLY: Self =
        Self { unreachable_wait: Duration::from_millis(2_001), ..Self::USUAL };

    /// Those of the storms of real processes: nobody is given up, and logs close while their sessions move on.
    pub(crate) const PATIENT: Self = Self {
        hold: Duration::from_secs(20),
        unreachable_wait: Duration::from_secs(20),
        lookup: Duration::from_secs(10),
        linger: Duration::from_secs(1),
    };
}

/// A vehicle goes on as soon as it is nearer to another node, and back if it must.
const STEERING: SteeringTerms =
    SteeringTerms { margin_m: 50, dwell: Duration::from_millis(100), rest: Duration::from_secs(2) };

/// A node, alive or not.
pub(crate) struct Node {
    /// Its name.
    pub(crate) id: NodeId,
    /// What it is.
    pub(crate) role: Role,
    /// Its region.
    pub(crate) region: &'static str,
    /// Whether it has V2X topics.
    pub(crate) reads_v2x: bool,
    pub(crate) enforces_grants: bool,
    pub(crate) usage_interval: Option<Duration>,
    pub(crate) subscribers: verge_broker_core::subscribers::SubscriberSettings,
    /// The node that no grant confines.
    pub(crate) issuer: Option<NodeId>,
    /// Whether it speaks to nodes without a link by way of others.
    pub(crate) relays: bool,
    pub(crate) topology: crate::topology::Topology,
    /// Its `mesh.topology`.
    pub(crate) stance: Stance,
    /// Whether the regional nodes have chosen leaves.
    pub(crate) has_leaves: bool,
    /// Whom it asks to join.
    pub(crate) join: Vec<SocketAddr>,
    /// How many shards it has.
    pub(crate) shards: u16,
    /// How well it keeps sessions.
    pub(crate) copying: Copying,
    /// A small bound for its sessions' queues, which then reject.
    pub(crate) queue_bound: Option<usize>,
    /// How long it waits for others.
    pub(crate) waits: Waits,
    /// What it does with the Will of a connection that another node takes over.
    pub(crate) takeover_will: TakeoverWill,
    /// What its disk keeps when it ends.
    pub(crate) power: Power,
    /// What is left of it while it does not run.
    pub(crate) disk: MemoryDisk,
    /// The name of its logs.
    pub(crate) log_id: u64,
    /// Whether it will never run again.
    pub(crate) is_lost: bool,
    /// When it was last killed.
    pub(crate) killed_at: u64,
    /// The process, while it runs.
    pub(crate) process: Option<Process>,
    /// How many processes there have been.
    pub(crate) life: u64,
    /// What is wrong with the machine it runs on.
    pub(crate) faults: Faults,
    pub(crate) files: Option<crate::components::files::Host>,
    pub(crate) things: Option<crate::components::things::Host>,
}

/// What is wrong with a machine.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// How far its wall clock is off, in milliseconds.
    pub(crate) skew: i64,
    /// Until when its process stands still.
    pub(crate) paused_until: u64,
    /// Until when commits take long, and how long.
    pub(crate) slow_until: u64,
    pub(crate) commit: u64,
    /// Whether its operator is emptying it.
    pub(crate) draining: bool,
}

/// A thread of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Thread {
    /// A shard.
    Shard(usize),
    /// The hub.
    Hub,
}

/// What a shard's thread is woken by.
pub(crate) enum ShardIn {
    /// A transport was accepted.
    Open(ConnId, Option<Box<Admission>>),
    /// Bytes of a client.
    Bytes(ConnId, Bytes),
    /// A transport ended.
    Closed(ConnId),
    /// What had arrived on the connection of a client was offered, in an earlier turn.
    Heard(ClientKey),
    /// Mail.
    Mail(Mail),
    /// A commit.
    Committed(Ticket),
}

/// What the hub's thread is woken by.
pub(crate) enum HubIn {
    /// Mail.
    Mail(HubMail),
    /// A link stands.
    LinkUp(NodeId, LinkKind, SocketAddr),
    /// A greeting.
    Hello(NodeId, LinkKind, Bytes),
    /// A dial led to a linked node.
    DialAnswered(NodeId, SocketAddr),
    /// A link is gone.
    LinkDown(NodeKey, LinkKind),
    /// A frame.
    Frame(NodeKey, Lane, Bytes),
    /// A datagram.
    Datagram(NodeKey, Bytes),
    /// The peer has acknowledged nothing for this long.
    Unanswered(NodeKey, Option<Duration>),
    /// A commit of the hub.
    Committed(Ticket),
    /// Rows of logs.
    Appended(Vec<(LogKey, u64, Bytes)>),
    /// How the node serves.
    Service(Service),
    /// A node will not come back.
    Forget(NodeKey),
    /// A setting that this node issues.
    Issue(Setting),
}

/// A running process.
pub(crate) struct Process {
    /// The shards.
    pub(crate) shards: Vec<Shard>,
    /// The hub.
    pub(crate) hub: Hub,
    /// What they share.
    pub(crate) shared: Arc<NodeShared>,
    /// The store.
    pub(crate) store: Arc<MemoryStore>,
    /// What shards have not yet been told.
    pub(crate) shard_in: Vec<VecDeque<ShardIn>>,
    /// What the hub has not yet been told.
    pub(crate) hub_in: VecDeque<HubIn>,
    /// Batches handed to the writer, in order.
    pub(crate) writer: VecDeque<(Thread, Ticket, Batch, Promise)>,
    /// Whether the writer is at work.
    pub(crate) writing: bool,
    /// When each thread is to be woken, so that it is woken once.
    pub(crate) wake_at: BTreeMap<Thread, u64>,
    /// Bytes that shards did not consume.
    pub(crate) unread: BTreeMap<ConnId, Vec<u8>>,
    /// What may be acknowledged.
    pub(crate) honesty: Honesty,
}

/// Where a node stands: some kilometres from the one before.
pub(crate) fn position(node: usize) -> String {
    format!("48,11.{node}")
}

/// The address of a node.
pub(crate) fn addr(node: usize) -> SocketAddr {
    let [third, last] = u16::try_from(node + 1).expect("a mesh has fewer nodes").to_be_bytes();
    SocketAddr::from(([10, 0, third, last], 14_600))
}

impl Node {
    /// Starts a process on what the disk holds.
    pub(crate) fn boot(&mut self, index: usize, now: Now, seed: u64) {
        let disk = std::mem::take(&mut self.disk);
        let store = MemoryStore::open(disk, &self.id, self.log_id).expect("the disk is its own");
        let store = Arc::new(store);
        let identity = store.identity().clone();
        let rules = self.power.rules();
        let mut shared = NodeShared::new(self.id.key(), identity.incarnation, rules);
        let filters =
            verge_mqtt_proto::TopicFilter::parse("+/v2x/#").into_iter().filter(|_| self.reads_v2x);
        shared.extensions.v2x = verge_warnings::v2x::V2x::new(filters.collect(), 0);
        let shared = shared.with_store(Arc::clone(&store) as Arc<dyn Store>);
        let shared = Arc::new(shared.with_copies(self.copying));
        let stored =
            StoredTopology::load(&*store, self.role == Role::Rsu).expect("memory can be read");
        shared.use_leaves(self.role, &stored);
        shared.realms.set_usage_interval(self.usage_interval);
        shared.subscribers().configure(self.subscribers.clone());
        if self.queue_bound.is_some() {
            shared.set_queues(QueueSettings { policy: QueuePolicy::Reject, age_max: None });
        }
        let settings = Setting::load_all(&*store).expect("memory can be read");
        settings.iter().for_each(|it| shared.apply_queue_setting(it));
        self.things.iter_mut().for_each(|it| it.start(&shared, &settings));
        let restored = restore::load(&*store, &shared, self.shards).expect("memory can be read");
        assert_eq!(restored.damaged, 0, "no row of {} is damaged", self.id);
        let mesh_restored = Restored::load(&*store).expect("memory can be read");
        assert_eq!(mesh_restored.corrupt, 0);
        let mut shards: Vec<Shard> = (0..self.shards)
            .map(|shard| Shard::new(self.shard_config(shard), Arc::clone(&shared), seed))
            .collect();
        for session in restored.sessions {
            shards[usize::from(session.shard(self.shards).0)].restore(session, now);
        }
        for delayed in restored.delayed {
            let shard = usize::from(delayed.shard(self.shards).0);
            shards[shard].restore_delayed(delayed, now).expect("it was written by a node");
        }
        shards.iter_mut().for_each(|shard| shard.start(now));
        let config = MeshConfig {
            node_id: self.id.clone(),
            role: self.role,
            region: self.region.into(),
            advertise: addr(index),
            position: position(index).parse().ok(),
            listeners: vec![format!("tcp://{}", addr(index))],
            admin: None,
            incarnation: identity.incarnation,
            log_id: identity.log_id,
            dials_only: false,
            join: self.join.clone(),
            lookup_timeout: MeshConfig::LOOKUP_TIMEOUT,
            forget_after: None,
        };
        let mut core = MeshCore::new(config, mesh_restored, now, seed);
        core.use_leaves(self.stance, stored, now);
        core.take_neighbours(if self.topology.has_neighbours() { u8::MAX } else { 0 });
        shared.grants.configure(self.issuer.as_slice(), self.enforces_grants);
        core.obey(Arc::clone(&shared.grants));
        core.open_settings(settings, Arc::new(crate::settings::Issuers));
        for shard in shards.iter_mut().filter(|_| self.enforces_grants) {
            shard.handle_mail(Mail::Policy(Arc::default()), now);
        }
        if !self.relays {
            core.stay_direct();
        }
        for filter in shared.router.routes() {
            core.add_route(filter.shared_text(), now);
        }
        let config = HubConfig { shards: self.shards, promise: self.power.promise() };
        let mut hub = Hub::new(config, core, Arc::clone(&shared)).awaiting_routes();
        if let Some(files) = &mut self.files {
            hub = hub.with_file_host(files.start(self.id.key(), self.role));
        }
        self.process = Some(Process {
            shard_in: shards.iter().map(|_| VecDeque::new()).collect(),
            honesty: Honesty::new(shards.len()),
            shards,
            hub,
            shared,
            store,
            hub_in: VecDeque::new(),
            writer: VecDeque::new(),
            writing: false,
            wake_at: BTreeMap::new(),
            unread: BTreeMap::new(),
        });
    }

    /// Ends the process; what was committed survives, or what was synced.
    pub(crate) fn kill(&mut self) {
        self.life += 1;
        if let Some(process) = self.process.take() {
            self.disk = process.store.durable_copy(self.power.crash());
        }
    }

    /// How often this process has served a session without its owner's word.
    pub(crate) fn served_without_owner(&self) -> u64 {
        let counters = self.process.as_ref().map(|process| process.shared.counters.snapshot());
        counters.map_or(0, |counters| counters.handovers_unreachable + counters.handovers_unheard)
    }

    /// How many messages this process gave up with nodes that were forgotten.
    pub(crate) fn forgotten(&self) -> u64 {
        let counters = self.process.as_ref().map(|process| process.shared.counters.snapshot());
        counters.map_or(0, |counters| counters.forgotten[1])
    }

    fn shard_config(&self, shard: u16) -> ShardConfig {
        ShardConfig {
            index: ShardIndex(shard),
            count: self.shards,
            node: self.id.key(),
            mesh: true,
            packet_bytes_max: 64 * 1024,
            receive_maximum: 16,
            inflight_max: 8,
            topic_alias_maximum: 8,
            keep_alive_secs_max: 0,
            connect_timeout: Duration::from_secs(10),
            session_expiry_secs_max: None,
            v3_session_expiry_secs: None,
            park_after: Duration::from_millis(100),
            queue_messages_max: self.queue_bound.unwrap_or(10_000),
            queue_bytes_max: 16 * 1024 * 1024,
            output_bytes_high: 4 * 1024,
            promise: self.power.promise(),
            qos_max: QoS::ExactlyOnce,
            handover_hold: self.waits.hold,
            handover_unreachable_wait: self.waits.unreachable_wait,
            handover_lookup: self.waits.lookup,
            handover_linger: self.waits.linger,
            handovers_max: 64,
            terms: Terms {
                steering: Some(STEERING),
                takeover_will: self.takeover_will,
                ..Terms::default()
            },
        }
    }
}

impl Process {
    /// Asks every shard.
    pub(crate) fn query(&mut self, query: &Query, now: Now) -> Vec<Answer> {
        let mut answers = Vec::new();
        for shard in &mut self.shards {
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            let reply = Box::new(move |answer| sender.send(answer).expect("somebody asked"));
            shard.handle_mail(Mail::Query(query.clone(), reply), now);
            answers.push(receiver.recv().expect("questions are answered at once"));
        }
        answers
    }

    /// What the sessions hold.
    pub(crate) fn held(&mut self, now: Now) -> Held {
        let mut held = Held::default();
        for answer in self.query(&Query::Held, now) {
            if let Answer::Held(of_shard) = answer {
                held += of_shard;
            }
        }
        held
    }
}
