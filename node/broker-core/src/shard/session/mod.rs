//! A session of this node, connected or not, from CONNECT to its end.
//!
//! Owns the `Shard` fields `sessions`, `open`, `takeovers`, `abandoned` and `seed`. Called by `dispatch` with
//! CONNECT, DISCONNECT, timers and commits, by `access` after authentication, by `connection` when
//! a connection ends, and by the driver after a final read. `registry`, `handover`, `offline` and
//! `replication` call it to find, start or end a session; `publish`, `subscribe` and `delivery` for
//! a session's durability level.
//!
//! | file | responsibility |
//! |---|---|
//! | `connect` | CONNECT: creates, resumes or looks up a session |
//! | `attach` | gives a session its connection, and sends CONNACK |
//! | `abandoned` | a CONNECT whose socket is closed evicts nobody |
//! | `takeover` | the final read of a connection that is being replaced |
//! | `lifecycle` | the end of connections and sessions, Wills, timers |
//! | `index` | finds a session by client |
//! | `subscriptions` | a session's subscriptions, by filter |
//! | `outbound` | a session's pending deliveries |
//! | `will` | a session's Will, and what bans can name of its author |
//! | `records` | the header, client and timer rows |

mod abandoned;
mod attach;
pub(super) mod connect;
mod extras;
pub(super) mod index;
mod lifecycle;
pub(super) mod outbound;
pub(super) mod records;
mod subscriptions;
pub(super) mod takeover;
pub(super) mod will;

use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashSet;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::Cursor;
use verge_model::{Claim, ClientKey, MessageId, Millis, Now, UnixMillis};
use verge_mqtt_proto::session::{Inbound, OrderKey, StreamTag};
use verge_mqtt_proto::topic::share::SHARE_PREFIX;
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::Batch;
use verge_storage::record::{SessionRecord, SessionState};

use crate::shard::api::{ConnId, ShardConfig};
use crate::shard::connection::streams::session::SessionStreams;
pub(crate) use crate::shard::handover::sealed::Sealed;
use crate::shard::handover::state::Moving;
use crate::shard::offline::evict::Leave;
use crate::shard::registry::update::Replica;
use crate::shard::session::connect::PendingConnect;
use crate::shard::session::outbound::Owed;
use crate::shard::session::records::Stored;
use crate::shard::session::subscriptions::Subscriptions;
use crate::shard::session::will::SessionWill;
use crate::shard::turn::deadline::{Due, Moment};
use crate::shared::NodeShared;
use crate::spread::Numbered;

/// How many settled messages a session remembers, and for how long: a copy of one may still be
/// under way to the next owner by another link. So many in that time are more than a client in a car is
/// sent, and take half a megabyte.
const SETTLED_MAX: usize = 16_384;
const SETTLED_AGE: Duration = Duration::from_secs(10);

/// Who owns the session's log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// This node.
    Open,
    /// The owner of a greater claim; the log is kept until that owner has it. Boxed: few are.
    Sealed(Box<Sealed>),
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) no: SessionNo,
    pub(crate) client: ClientKey,
    pub(crate) claim: Claim,
    /// Session Expiry Interval in seconds; `None` never expires, 0 ends with its connection.
    pub(crate) expiry_secs: Option<u32>,
    pub(crate) protocol_version: u8,
    pub(crate) conn: Option<ConnId>,
    /// A connection that waits for an earlier owner's answer.
    pub(crate) pending: Option<Box<PendingConnect>>,
    pub(in crate::shard) will: Option<Box<SessionWill>>,
    /// When the Will is published, unless the client is back before.
    pub(crate) will_due: Due,
    pub(crate) disconnected_at: Moment,
    /// When the session ends, if nobody connects.
    pub(crate) expires_due: Due,
    /// Those of the control stream, and those that were made on other streams of an earlier
    /// connection.
    pub(crate) subscriptions: Subscriptions,
    /// What it keeps of streams beside the control stream.
    pub(in crate::shard) streams: Option<Box<SessionStreams>>,
    /// What the homes of the session are told; absent where no other node exists.
    pub(crate) entry: Option<Box<Replica>>,
    pub(crate) outbound: Owed,
    pub(crate) inbound: Inbound,
    pub(crate) ownership: Ownership,
    /// What it keeps while logs of it are on their way.
    pub(crate) moving: Moving,
    pub(in crate::shard) extras: extras::Extras,
    /// The timer that stands for this session.
    pub(crate) armed: Due,
    /// What is stored of it.
    pub(in crate::shard) stored: Stored,
    /// The due of its timer's row.
    pub(in crate::shard) timer: Moment,
    /// Its way out of memory.
    pub(in crate::shard) leave: Leave,
    /// Whether it is among those that are sent to in their turn.
    pub(in crate::shard) ready: bool,
    /// Whether it is among those with packet ids that are not stored.
    pub(in crate::shard) unmarked: bool,
}

impl Numbered for Session {
    type Number = SessionNo;

    fn number(&self) -> SessionNo {
        self.no
    }

    fn touched(&mut self) {
        self.leave.stop();
    }
}

impl Session {
    /// A session without history.
    pub(crate) fn new(
        no: SessionNo,
        client: ClientKey,
        claim: Claim,
        expiry_secs: Option<u32>,
        protocol_version: u8,
        config: &ShardConfig,
    ) -> Self {
        let limits = config.queue_in_memory();
        Self {
            no,
            client,
            claim,
            expiry_secs,
            protocol_version,
            conn: None,
            pending: None,
            will: None,
            will_due: Due::NEVER,
            disconnected_at: Moment::NONE,
            expires_due: Due::NEVER,
            subscriptions: Subscriptions::default(),
            streams: None,
            entry: None,
            outbound: Owed::new(claim.epoch, limits),
            inbound: Inbound::default(),
            ownership: Ownership::Open,
            moving: Moving::default(),
            extras: <_>::default(),
            armed: Due::NEVER,
            stored: Stored::default(),
            timer: Moment::NONE,
            leave: Leave::default(),
            ready: false,
            unmarked: false,
        }
    }

    /// Whether a SUBSCRIBE to `filter` on this stream replaces a subscription [MQTT-3.8.4-3].
    pub(crate) fn has_subscription(&self, tag: StreamTag, filter: &TopicFilter) -> bool {
        let live = self.streams.as_ref().and_then(|streams| streams.live.get(&tag));
        self.subscriptions.contains_key(filter)
            || live.is_some_and(|live| live.contains_key(filter))
    }

    /// Whether the session outlives its connection, and so has rows.
    pub(crate) fn is_durable(&self) -> bool {
        self.expiry_secs != Some(0)
    }

    /// Its shared subscriptions.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &TopicFilter> {
        self.subscriptions.keys().filter(|filter| filter.as_str().starts_with(SHARE_PREFIX))
    }

    /// Whether only its log is still here.
    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.ownership, Ownership::Sealed(_))
    }

    /// The sealed state, if it is sealed.
    pub(crate) fn sealed_mut(&mut self) -> Option<&mut Sealed> {
        match &mut self.ownership {
            Ownership::Open => None,
            Ownership::Sealed(sealed) => Some(sealed),
        }
    }

    /// The header row, but for what it says of the node's lives.
    fn record(&self) -> SessionRecord {
        let state = match &self.ownership {
            Ownership::Open => SessionState::Open,
            Ownership::Sealed(sealed) => {
                SessionState::Sealed { to: sealed.to, sealed_at: sealed.at }
            }
        };
        SessionRecord {
            client: self.client.clone(),
            claim: self.claim,
            session_expiry_secs: self.expiry_secs,
            protocol_version: self.protocol_version,
            will: self.will.as_deref().map(SessionWill::to_record),
            disconnected_at: self.disconnected_at.at(),
            state,
            open_fragments: self.moving.records(),
            subscription_clock: self.encoded_entry(),
            confirmed_in: 0,
            written_in: (0, 0),
        }
    }

    /// The session's registry entry, for the header row and the next owner; no bytes if there is
    /// none, or it has outgrown what its homes take.
    pub(crate) fn encoded_entry(&self) -> Bytes {
        match self.entry.as_ref().map(|entry| entry.encode()) {
            Some(Ok(bytes)) => bytes,
            Some(Err(error)) => {
                tracing::warn!(%error, "a session's registry entry is skipped");
                Bytes::new()
            }
            None => Bytes::new(),
        }
    }

    /// From now on messages are remembered: a log that may hold copies of them is merged.
    pub(crate) fn remember_from(&mut self, now: Now) {
        if !self.moving.remembers() {
            let settled = self.extras.settled().into_iter().flatten().map(|(_, id)| *id);
            let owed = self.outbound.after(OrderKey::default());
            let owed = owed.map(|(entry, _)| entry.name());
            self.moving.remember(settled.clone().chain(owed), now.mono);
            settled.for_each(|id| self.moving.note_completed(id));
        }
    }

    /// Remembers that a message was settled a moment ago.
    pub(crate) fn note_settled(&mut self, id: MessageId, wall: UnixMillis) {
        self.forget_settled(wall, SETTLED_AGE);
        let settled = &mut self.extras.change().settled;
        if settled.len() == SETTLED_MAX {
            settled.pop_front();
        }
        settled.push_back((wall, id));
    }

    /// Messages the next owner must not take again: settled within the last moments, or while a
    /// copy might still come from an older log.
    ///
    /// They do not age here: after a pause of this node, a replica may still hold the last of them.
    pub(crate) fn over(&self) -> Vec<MessageId> {
        let owed: FxHashSet<MessageId> =
            self.outbound.after(OrderKey::default()).map(|(entry, _)| entry.name()).collect();
        let settled = self.extras.settled().into_iter().flatten().map(|(_, id)| *id);
        // What is only in the store may be any of them.
        let knows_all = self.outbound.is_recalled();
        let seen = self.moving.all_seen().filter(|id| knows_all || self.moving.is_completed(*id));
        let known = settled.chain(seen);
        let mut over: Vec<MessageId> = known.filter(|id| !owed.contains(id)).collect();
        over.sort_unstable();
        over.dedup();
        over
    }

    /// Writes anew what it has seen.
    pub(crate) fn put_all_seen(&self, wall: UnixMillis, batch: &mut Batch) {
        if !self.moving.remembers() {
            return;
        }
        let owed: FxHashSet<MessageId> =
            self.outbound.after(OrderKey::default()).map(|(entry, _)| entry.name()).collect();
        // What is only in the store may be any of them.
        let knows_all = self.outbound.first_away().is_none();
        for name in self.moving.all_seen() {
            match (knows_all || self.moving.is_completed(name)) && !owed.contains(&name) {
                true => batch.put_over(self.no.0, name),
                false => batch.put_seen(self.no.0, name, wall),
            }
        }
    }

    /// Forgets what was to be remembered for a while only.
    pub(in crate::shard) fn tidy(&mut self, shared: &NodeShared, now: Now) {
        // A new owner may hold a replica's stale QoS 2 messages until it hears from this node.
        let has_qos2 = || self.subscriptions.iter().any(|(_, it)| it.qos == QoS::ExactlyOnce);
        let may_be_doubted =
            self.extras.settled().is_some() && shared.copies.are_made() && has_qos2();
        let age = if may_be_doubted { shared.doubt.limit } else { SETTLED_AGE };
        self.forget_settled(now.wall, age.max(SETTLED_AGE));
        self.moving.tidy();
    }

    /// Whether its rows say all that is known of it, once they are written.
    pub(in crate::shard) fn is_on_disk(&self) -> bool {
        let told = self.entry.as_ref().is_none_or(|replica| replica.is_said());
        self.extras.settled().is_none()
            && self.streams.is_none()
            && self.outbound.is_stored()
            && told
    }

    fn forget_settled(&mut self, wall: UnixMillis, age: Duration) {
        if self.extras.settled().is_none() {
            return;
        }
        let settled = &mut self.extras.change().settled;
        while settled.front().is_some_and(|(at, _)| wall.since(*at) > age) {
            settled.pop_front();
        }
        if settled.is_empty() {
            self.extras.shrink();
        }
    }

    /// The earliest moment at which something about this session is due.
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        let imports = self.moving.imports_due().filter(|_| !self.is_sealed());
        let sealed = match &self.ownership {
            Ownership::Open => None,
            Ownership::Sealed(sealed) => sealed.poll_timeout(),
        };
        let pending = self.pending.as_ref().map(|pending| pending.deadline);
        let put = self.entry.as_ref().and_then(|replica| replica.due());
        let fixed = [
            self.will_due.at(),
            self.expires_due.at(),
            self.moving.poll_timeout(self.pending.is_some()),
            imports,
            sealed,
            pending,
            put,
        ];
        fixed.into_iter().flatten().min()
    }
}

/// A place in the queue, as it is named in the handover.
pub(crate) fn cursor_of(order: OrderKey) -> Cursor {
    Cursor { lane: order.lane, seq: order.seq }
}

/// The place a cursor names.
pub(crate) fn order_of(cursor: Cursor) -> OrderKey {
    OrderKey { lane: cursor.lane, seq: cursor.seq }
}
