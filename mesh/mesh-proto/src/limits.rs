//! The limits of the mesh, and the reasons for their values.

use std::time::Duration;

/// The version of the wire that this program speaks.
pub const WIRE_VERSION: u16 = 2;

/// Sessions that left for other regions whose logs wait until nothing can arrive any more; of others
/// that is not waited for.
pub const ABROAD_FLUSHES_MAX: usize = 65_536;

/// Largest frame on any lane. A forwarded record holds one MQTT message, so brokers that forward
/// keep their maximum packet size below it.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Largest SWIM packet. An initial QUIC datagram leaves 1,162 bytes at an MTU of 1,200, and all
/// nodes must agree on it.
pub const SWIM_PACKET_BYTES_MAX: usize = 1_100;

/// Most members of a mesh: eight regions of 2,000 units.
pub const MEMBERS_MAX: usize = 16_384;

/// Most messages in a log of a unit that begins to change between leaf and peer.
pub(crate) const CHANGE_BACKLOG_MAX: u64 = 4_096;

/// For how long after it has announced that change its links may end for it.
pub(crate) const CHANGE_ANNOUNCED_FOR: Duration = Duration::from_secs(4);

/// Most bytes of QoS 0 messages that a node holds for links that end for such changes.
pub(crate) const TRANSIENTS_HELD_BYTES_MAX: usize = 16 << 20;

/// For how long a former leaf's messages wait for a leaf that has linked to it, and not to their server.
pub(crate) const LEAF_REACHES_SERVER_WITHIN: Duration = Duration::from_secs(10);

/// Longest region name, as a node id.
pub const REGION_BYTES_MAX: usize = 63;

/// Most listeners a node may announce.
pub const LISTENERS_MAX: usize = 16;

/// How long a peer that broke the protocol is not talked to.
pub const QUARANTINE: Duration = Duration::from_secs(60);

/// First wait before a dial is repeated.
pub const DIAL_BACKOFF_MIN: Duration = Duration::from_millis(200);

/// Longest wait before a dial is repeated.
pub const DIAL_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// First wait before a peer that keeps refusing this node is dialled again.
pub(crate) const REFUSAL_BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The longest such wait. Each attempt costs about 20 kB.
pub(crate) const REFUSAL_BACKOFF_MAX: Duration = Duration::from_secs(300);

/// So many nodes may dial one roadside unit at once. Where there are more they wait, for as long again with each
/// so many: a dial in vain is some 8 KB, and it is enough that one member finds it.
pub const DIALLERS_AT_ONCE: usize = 16;

/// The others dial it so far apart, all together: the links of a pair then take 80 kbit/s of its backhaul.
pub const DIALLERS_APART: Duration = Duration::from_secs(1);

/// For how long after its first link a node is the one that has come, and holds no dial back.
pub const NEWCOMER_FOR: Duration = Duration::from_secs(120);

/// How long the node with the greater id leaves dialling to the other.
pub const DIAL_COURTESY: Duration = Duration::from_secs(1);

/// How often an unanswered join address is reported.
pub const JOIN_REPORT_PERIOD: Duration = Duration::from_secs(60);

/// How often a linked peer that is no member is announced to.
pub const ANNOUNCE_PERIOD: Duration = Duration::from_secs(2);

/// How long a linked member has to answer before it is believed to be down. A suspect is asked within an
/// [`ANNOUNCE_PERIOD`], so that this is over when the shortest suspicion is.
pub const HEARSAY_PATIENCE: Duration = Duration::from_secs(3);

/// Most own route operations kept for peers that were away; one that missed more gets a snapshot.
pub const ROUTE_OPS_KEPT: usize = 65_536;

/// Most filters that one origin tells others; wider ones stand for the rest.
pub const ROUTES_PER_ORIGIN_MAX: usize = 8_000_000;

/// The same where some unit holds all routes of its region.
pub(crate) const FULL_MESH_ROUTES_MAX: usize = 1_000_000;

/// So many of them are told as they are. The other places are for covers, and for groups, which have none.
pub const ROUTES_EXACT_MAX: usize = 7_950_000;

/// Covers that keep the first level of what they stand for.
pub const ROUTE_COVERS_MAX: usize = 4_096;

/// Filters by which a roadside unit knows what is wanted beyond its region: some 400 KB.
pub const BEYOND_FILTERS_MAX: usize = 4_096;

/// How long a member that lives is unlinked before others are asked to pass on.
pub const RELAY_AFTER: Duration = Duration::from_secs(3);

/// The same for one to which messages are owed.
pub const RELAY_AFTER_OWED: Duration = Duration::from_millis(500);

/// How long one that is asked to pass on has before the next is.
pub const RELAY_OPENING: Duration = Duration::from_secs(3);

/// Most ways by which others pass on that are sought in a [`RELAY_PERIOD`], some hundred bytes each: half of
/// a large region may be away.
pub const RELAY_SEEKS_MAX: usize = 32;

/// How often members without a link are looked for.
pub const RELAY_PERIOD: Duration = Duration::from_secs(1);

/// How long what a region is owed waits for who carried it last, so that messages keep their order.
/// Several ways by a common peer can be tried in that time.
pub const WAY_PATIENCE: Duration = Duration::from_secs(3);

/// How long a node that is reached by way of others alone carries to another region, while one with a
/// link could.
pub const DETOUR_MAX: Duration = Duration::from_secs(10);

/// How long what it was given has to arrive before the next goes by another.
pub const DETOUR_SETTLES: Duration = Duration::from_millis(500);

/// Messages of a class that may wait at one node which is to carry them to another region. The others
/// stay where any such node can have them. Twice what 20 ms there and back take at 5,000 a second.
pub const CARRIED_MAX: u64 = 256;

/// Filters that a regional node sums up before others have their turn: about a millisecond.
pub const FILTERS_SUMMED_AT_ONCE: usize = 512;

/// Most routes of one snapshot that are reported as late: some megabytes, for a moment.
pub const LATE_ROUTES_MAX: usize = 65_536;

/// How often peers of a region are told this node's clock. Two quartzes part by 30 ms in that time.
pub const CLOCK_PERIOD: Duration = Duration::from_secs(300);

/// Size at which a frame of route operations or a snapshot chunk is full.
pub const ROUTE_FRAME_BYTES: usize = 32 * 1024;

/// Route operations a peer may have before it acknowledged the first of them.
pub const ROUTE_OPS_IN_FLIGHT: u64 = 16_384;

/// The same in bytes, for long filters: an eighth of a lane.
pub const ROUTE_BYTES_IN_FLIGHT: usize = 1024 * 1024;

/// Snapshot chunks a peer may have before it acknowledged the first of them.
pub const SNAPSHOT_CHUNKS_IN_FLIGHT: u64 = 8;

/// Homes of a session.
pub const HOMES: usize = 3;

/// Groups of buckets of the registry; a group has its homes in common.
pub const REGISTRY_GROUPS: usize = 256;

/// Buckets of a group, each with a digest.
pub const BUCKETS_PER_GROUP: usize = 256;

/// Most subscriptions of one registry entry.
pub const ENTRY_SUBSCRIPTIONS_MAX: usize = 1_024;

/// Most fragments of one registry entry.
pub const ENTRY_FRAGMENTS_MAX: usize = 64;

/// Drained fragments of one registry entry that are remembered; the oldest are forgotten first.
pub const ENTRY_DRAINED_KEPT: usize = 16;

/// Largest encoded registry entry.
pub const ENTRY_BYTES_MAX: usize = 60 * 1024;

/// Most registry entries put here of which it is known which homes have not acknowledged them. Others wait for
/// their turn.
pub const DIRTY_ENTRIES_MAX: usize = 65_536;

/// Entries that a home is sent of those it lacks before it has acknowledged them: a second of 500 kbit/s.
pub const REGISTRY_PORTION_BYTES: usize = 64 * 1024;

/// Puts that a home has not acknowledged from which on those wait that can.
pub const PUTS_UNANSWERED_MAX: usize = 512;

/// Bytes of them from which on all wait: some thousand puts a second go at once over a path of 300 ms.
pub const PUTS_UNANSWERED_BYTES_MAX: usize = 256 * 1024;

/// Entries that a node is no home of any more, and takes up at once to give them to their homes.
pub const STRAYS_AT_ONCE: usize = 4_096;

/// Most sessions that nobody keeps of which a home remembers where they began: some 3 MB.
pub const BEGUN_MAX: usize = 65_536;

/// So many more for each leaf of its region.
pub(crate) const BEGUN_PER_LEAF: usize = 1_024;

/// How many of them one frame tells another home: some 25 KB.
pub const BEGUN_FRAME: usize = 1_000;

/// Most look-ups waiting for answers.
pub const LOOKUPS_MAX: usize = 65_536;

/// How long a look-up goes on waiting for linked homes when none that answered knows the session:
/// several round trips of 300 ms, with losses on the way.
pub const LOOKUP_PATIENCE: Duration = Duration::from_secs(2);

/// How long it waits after that if no linked home has answered at all: about as long as a shard lets
/// a CONNECT wait.
pub(crate) const LOOKUP_SILENCE: Duration = Duration::from_secs(3);

/// How long after its start a node waits for homes of which it has not heard: they may start at the same time.
pub const MEMBERS_HEARD_WITHIN: Duration = Duration::from_secs(10);

/// How long the first entry of a session may take to its homes, over a link that holds.
pub const FIRST_ENTRY_WITHIN: Duration = Duration::from_secs(10);

/// How long a home waits for the node that may have that entry: less than [`LOOKUP_PATIENCE`].
pub const FIRST_ENTRY_WAIT: Duration = Duration::from_millis(1_500);

/// Most such nodes that a home remembers, and most questions that wait for them: a second of a crowd.
pub const FIRST_ASKERS_MAX: usize = 16_384;

/// How often homes compare digests.
pub const REPAIR_PERIOD: Duration = Duration::from_secs(30);

/// Size at which a repair frame is full.
pub const REPAIR_FRAME_BYTES: usize = 64 * 1024;

/// Bytes that wait on a lane beyond which it is given nothing that [may be left out](crate::wire::may_be_left_out):
/// a part of what any lane holds.
pub const LANE_BUSY_BYTES: usize = 4 * 1024 * 1024;

/// Those beyond which it is given nothing [of a CONNECT](crate::wire::is_of_a_connect): more than repair can make
/// wait, and the rest of a lane is for what must arrive.
pub const LANE_CROWDED_BYTES: usize = 5 * 1024 * 1024;

/// Groups repaired in one round, so that a round is some thousand entries of a full registry.
pub const REPAIR_GROUPS_PER_ROUND: usize = 8;

/// Forwarded bytes a peer may have in one class before it took custody of the first of them.
pub const FORWARD_IN_FLIGHT_BYTES: usize = 1024 * 1024;

/// The same of all nodes together that reach it by way of a common peer. They meet in one lane of that peer, which
/// cannot hold them back, and know nothing of each other: so each has its share, as if all others were among them.
pub const RELAYED_IN_FLIGHT_BYTES: usize = 2 * 1024 * 1024;

/// How long a peer waits to hear of custody, so that one frame tells of many messages: nobody but its log
/// waits for it.
pub const CUSTODY_SAID_AFTER: Duration = Duration::from_millis(5);

/// Messages of which a peer hears at once: a small part of what it may have under way.
pub const CUSTODY_UNSAID_MAX: usize = 64;

/// Forwarded bytes of one peer and class kept in memory for sending; the rest is read from disk.
pub const FORWARD_BACKLOG_BYTES: usize = 1024 * 1024;

/// How long a peer whose answer did not do is left alone before it is asked to flush again.
pub const FLUSH_PERIOD: Duration = Duration::from_secs(2);

/// How long after one sweep of a region or of the mesh began a node begins the next, at the earliest.
pub const SWEEP_PERIOD: Duration = Duration::from_secs(2);

/// How long the log of a session that crossed a border waits for nodes of all regions. Among a country's nodes
/// one may always be away.
pub const SWEEP_PATIENCE: Duration = Duration::from_secs(3_600);

/// How long a peer may take to answer before it is asked to flush again.
pub const FLUSH_PATIENCE: Duration = Duration::from_secs(30);

/// Size of one page asked for by `ReadForward`.
pub const FORWARD_PAGE_BYTES: usize = 256 * 1024;

/// Logs of one origin whose last sequence is remembered: it has a new one when it lost its disk.
pub const LOGS_PER_ORIGIN_MAX: usize = 4;

/// How often the table of members is compared with SWIM's.
pub const RECONCILE_PERIOD: Duration = Duration::from_secs(60);

/// How many lives of this node a peer may know that its disk does not: a node boots some times a day.
pub const INCARNATION_AHEAD_MAX: u32 = 1 << 20;

/// Nodes that keep the Will of a client, beside its own: one may be dead, too.
pub const WILL_KEEPERS: usize = 2;

/// Bytes of Wills kept for other nodes, about: 100,000 of a usual size.
pub const WILLS_KEPT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// So many more for each leaf of its region.
pub(crate) const WILLS_KEPT_BYTES_PER_LEAF: usize = 512 * 1024;

/// Size at which a frame of Wills is full.
pub const WILL_FRAME_BYTES: usize = 32 * 1024;

/// Wills that are known to be published, so that they are not again: a few hours of a busy region.
pub const WILLS_PUBLISHED_KEPT: usize = 65_536;

/// How long after its node is declared dead, beyond its delay, a Will waits: clients that find
/// another node do so within this time.
pub const WILL_GRACE: Duration = Duration::from_secs(5);

/// How long the second keeper waits for the first.
pub const WILL_RANK_WAIT: Duration = Duration::from_secs(3);

/// How much longer a node that has restarted waits with the Wills of its own lost clients while it
/// reaches none of their keepers. The clients may be connected behind a backhaul that is not up yet.
pub const WILL_ISOLATED_WAIT: Duration = Duration::from_secs(60);

/// How long other nodes have to say that a client is with them.
pub const WILL_ASK_WAIT: Duration = Duration::from_secs(1);

/// How often keepers look after those whose Wills they keep.
pub const WILL_WATCH_PERIOD: Duration = Duration::from_secs(1);

/// Wills asked about at once.
pub const WILLS_ASKED_AT_ONCE: usize = 256;

/// How long a member outside SWIM stays up after the last link to it has ended.
pub(crate) const ROSTER_GRACE: Duration = Duration::from_secs(5);

/// Most nodes in one frame of a roster: about 50 kB.
pub(crate) const ROSTER_LISTINGS_MAX: usize = 256;

/// How often a server tells a leaf again of a node that the leaf still deals with.
pub(crate) const CONTACT_REFRESHED: Duration = Duration::from_secs(60);

/// How long a leaf remembers such a node after it was last told of it.
pub(crate) const CONTACT_KEPT: Duration = Duration::from_secs(150);

/// How long its server reports changes: until the leaf, which looks every [`REPAIR_PERIOD`], has forgotten it.
pub(crate) const WATCH_KEPT: Duration = Duration::from_secs(180);

/// Most nodes that a leaf remembers so.
pub(crate) const CONTACTS_MAX: usize = 4_096;

/// Most pairs of a leaf and such a node that a server remembers: about 50 MB.
pub(crate) const WATCHES_MAX: usize = 1_000_000;

/// Most neighbours that a leaf can ask for.
pub(crate) const NEIGHBOURS_MAX: u8 = 32;

/// Most servers that pass one frame on: two in the sender's region, and two in the receiver's.
pub(crate) const ROUTED_HOPS_MAX: u8 = 4;

/// No incarnation has this number. A route head of it names no routes, and asks for a sweep.
pub const NO_INCARNATION: verge_model::Incarnation = 0;
