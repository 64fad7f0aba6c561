//! Holds delayed messages: `$delayed/<seconds>/<topic>`.
//!
//! ```text
//!  PUBLISH ──▶ row stored ──▶ acknowledged, waits ──due──▶ planned, row deleted ──▶ published
//!                                  ▲                            │ not stored
//!                                  └──────────a while───────────┘
//! ```
//!
//! One batch deletes the row and writes all of the message's pending deliveries, so it is published
//! once even across a crash. A QoS 0 message has no row: it waits in memory and is lost when the
//! process ends. Delayed messages stay on the node that accepted them, even if their client moves.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use verge_access::Policy;
use verge_access::directory::copies::Pin;
use verge_broker_types::ids::ShardIndex;
use verge_broker_types::message::{BadRecord, message_from_record, message_to_record};
use verge_model::{MessageId, Millis, Now, UnixMillis, client_id_of};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::key::DelayedKey;
use verge_storage::record::DelayedRecord;

use crate::extension::Extensions;
use crate::extension::counts::Counted;
use crate::own_clock::{LEAD_MIN, OwnClock};
use crate::realms::Charge;
use crate::shard::access::provenance::Provenance;
use crate::shard::api::DelayedView;
use crate::shard::turn::deadline::Due;
use crate::shard::turn::timers::{Timer, Timers};
use crate::shared::NodeShared;
use crate::things::ThingService;

/// Messages published in one turn; more that are due at once wait for the next, so that other
/// clients are served in between.
const PUBLISHED_PER_TURN_MAX: usize = 256;

/// How long after a publication that could not be stored it is tried again.
const RETRY: Duration = Duration::from_secs(5);

/// How often requests for shadows and jobs look for room.
const HELD_PERIOD: Duration = Duration::from_millis(20);

/// How often a message that may be due looks whether a peer has told the time.
const DOUBT_PERIOD: Duration = Duration::from_millis(500);

/// A message that waits.
#[derive(Debug)]
pub(in crate::shard) struct DelayedMessage {
    /// Without an expiry; its stamp says when it was accepted.
    pub(super) message: Arc<Message>,
    /// Message Expiry Interval in seconds, counted from when it is published.
    pub(super) expiry_secs: Option<u32>,
    /// When it is published, by the clock of the wall.
    due_at: UnixMillis,
    /// The same, by the clock of this process.
    due: Millis,
    /// When it was read from the store, until peers have confirmed the clock that gave `due`.
    restored_at: Option<Now>,
    /// Whether a row stands for it.
    pub(super) stored: bool,
    /// Its connection. That of a stored message has a row too.
    pub(super) origin: Provenance,
    /// At a leaf, keeps the copy of its user.
    pub(super) user: Option<Arc<Pin>>,
    /// Its share of its realm's `queued_bytes_max`.
    pub(super) charge: Option<Charge>,
}

impl DelayedMessage {
    pub(super) fn key(&self) -> DelayedKey {
        DelayedKey { due_at: self.due_at, message: self.message.id }
    }

    pub(super) fn record(&self) -> DelayedRecord {
        let message = message_to_record(&self.message);
        DelayedRecord { message, message_expiry_secs: self.expiry_secs }
    }

    /// A later time for it, if only a clock that was ahead at the start, or may have been, makes it due.
    pub(super) fn postponement(&mut self, clock: &OwnClock, now: Now) -> Option<Millis> {
        let start = self.restored_at?;
        let was_overdue = self.due_at + LEAD_MIN <= start.wall;
        if clock.holds(&self.message, now) || was_overdue && clock.is_doubted(now) {
            return Some(now.mono + DOUBT_PERIOD);
        }
        self.restored_at = None;
        Some(start.mono + (self.due_at + clock.lead()?).since(start.wall))
    }

    pub(in crate::shard) fn bytes(&self) -> usize {
        self.message.queue_bytes()
    }
}

/// The messages of a shard that wait.
#[derive(Debug, Default)]
pub(in crate::shard) struct Delayed {
    waiting: BTreeMap<(Millis, MessageId), DelayedMessage>,
    /// Requests for shadows and jobs that are due, by the thing for whose room they wait.
    held: BTreeMap<String, VecDeque<DelayedMessage>>,
    armed: Due,
    /// After a start with messages of clients whose credentials may have been withdrawn meanwhile.
    catching_up: Option<CatchingUp>,
}

/// Messages wait while the node's settings are behind, and until it has applied them.
#[derive(Debug)]
struct CatchingUp {
    /// A node that is cut off waits no longer.
    latest: Millis,
    until: Millis,
}

const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(15);
const APPLYING_TIME: Duration = Duration::from_secs(3);

/// A message that waits, as the store has it.
#[derive(Debug)]
pub struct RestoredDelayed {
    pub(in crate::shard) key: DelayedKey,
    pub(in crate::shard) record: DelayedRecord,
}

impl RestoredDelayed {
    /// The shard, of `count`, where it waits: any will do.
    #[must_use]
    pub fn shard(&self, count: u16) -> ShardIndex {
        ShardIndex((self.key.message.seq % u64::from(count)) as u16)
    }
}

impl Delayed {
    /// Reserves room for a message that is published after `delay`. `None` if the node has none.
    pub(super) fn reserve(
        message: Message,
        expiry_secs: Option<u32>,
        delay: Duration,
        extensions: &Extensions,
        now: Now,
    ) -> Option<DelayedMessage> {
        if !extensions.delayed.take(message.queue_bytes()) {
            extensions.counts.add(Counted::DelayedFull);
            return None;
        }
        extensions.counts.add(Counted::DelayedAccepted);
        let (due_at, due) = (now.wall + delay, now.mono + delay);
        let stored = message.qos != QoS::AtMostOnce;
        Some(DelayedMessage {
            message: Arc::new(message),
            expiry_secs,
            due_at,
            due,
            restored_at: None,
            stored,
            origin: Provenance::default(),
            user: None,
            charge: None,
        })
    }

    /// Releases the room of a message that was published.
    pub(in crate::shard) fn published(delayed: &DelayedMessage, extensions: &Extensions) {
        extensions.delayed.give_back(delayed.bytes());
        extensions.counts.add(Counted::DelayedPublished);
    }

    /// Adds a message that is stored, or needs no row.
    pub(in crate::shard) fn insert(&mut self, delayed: DelayedMessage, timers: &mut Timers) {
        self.waiting.insert((delayed.due, delayed.message.id), delayed);
        self.arm(timers);
    }

    /// Takes back a message that is not due after all.
    pub(super) fn postpone(&mut self, delayed: DelayedMessage, due: Millis, timers: &mut Timers) {
        self.insert(DelayedMessage { due, ..delayed }, timers);
    }

    /// Takes back a message whose publication was not stored, to try again later.
    pub(in crate::shard) fn retry(
        &mut self,
        delayed: DelayedMessage,
        now: Millis,
        timers: &mut Timers,
    ) {
        self.postpone(delayed, now + RETRY, timers);
    }

    /// Adds a message that was read from the store at start.
    pub(super) fn restore(
        &mut self,
        restored: RestoredDelayed,
        shared: &NodeShared,
        policy: &Policy,
        now: Now,
        timers: &mut Timers,
    ) -> Result<(), BadRecord> {
        let RestoredDelayed { key, record } = restored;
        let message = Arc::new(message_from_record(record.message)?);
        shared.extensions.delayed.take_stored(message.queue_bytes());
        let usage = shared.realms.usage_of_author(&message.publisher);
        let origin = Provenance::load(message.id, shared.store());
        if origin.has_credentials() {
            self.catching_up =
                Some(CatchingUp { latest: now.mono + CATCH_UP_WAIT_MAX, until: now.mono });
        }
        let delayed = DelayedMessage {
            user: origin.pin(policy),
            origin,
            charge: usage.map(|usage| Charge::new(usage, message.queue_bytes())),
            message,
            expiry_secs: record.message_expiry_secs,
            due_at: key.due_at,
            due: now.mono + shared.own_clock.adjust(key.due_at).since(now.wall),
            restored_at: Some(now),
            stored: true,
        };
        self.insert(delayed, timers);
        Ok(())
    }

    /// The timer fired: removes the messages that this turn publishes.
    pub(super) fn take_due(
        &mut self,
        now: Millis,
        things: &ThingService,
        timers: &mut Timers,
    ) -> Vec<DelayedMessage> {
        let next = || {
            let first = self.waiting.first_entry().filter(|first| first.key().0 <= now)?;
            Some(first.remove())
        };
        let mut due = Vec::new();
        for delayed in std::iter::from_fn(next).take(PUBLISHED_PER_TURN_MAX) {
            match things.requested_by(delayed.message.topic.as_str()) {
                Some(thing) => self.held.entry(thing).or_default().push_back(delayed),
                None => due.push(delayed),
            }
        }
        self.armed = Due::NEVER;
        if !self.held.is_empty() {
            due.extend(self.take_held(things));
            timers.rearm(&mut self.armed, now + HELD_PERIOD, Timer::Delayed);
        }
        self.arm(timers);
        due
    }

    fn take_held(&mut self, things: &ThingService) -> Vec<DelayedMessage> {
        let max = if things.unattended.is_full() { 0 } else { PUBLISHED_PER_TURN_MAX };
        let able = self.held.iter_mut().filter(|it| things.unattended.has_room(it.0)).take(max);
        let able = Vec::from_iter(able);
        let (share, mut taken, mut emptied) = (max / able.len().max(1), Vec::new(), Vec::new());
        for (thing, held) in able {
            taken.extend(held.drain(..share.min(held.len())));
            emptied.extend(held.is_empty().then(|| thing.clone()));
        }
        emptied.iter().for_each(|it| drop(self.held.remove(it)));
        taken
    }

    /// The messages that wait, for the administrator, in the order in which they are due.
    pub(in crate::shard) fn views(&self) -> Vec<DelayedView> {
        let view = |delayed: &DelayedMessage| DelayedView {
            id: delayed.message.id,
            topic: delayed.message.topic.as_str().to_owned(),
            publisher: client_id_of(&delayed.message.publisher),
            qos: delayed.message.qos.bits(),
            retain: delayed.message.retain,
            payload_bytes: delayed.message.payload.len(),
            accepted_at: delayed.message.stamp.wall(),
            due_at: delayed.due_at,
        };
        self.held.values().flatten().chain(self.waiting.values()).map(view).collect()
    }

    /// Whether due messages must wait for the mesh's withdrawals. If so, the timer is set again.
    pub(super) fn awaits_settings(
        &mut self,
        is_behind: bool,
        now: Millis,
        timers: &mut Timers,
    ) -> bool {
        self.catching_up.take_if(|wait| now >= wait.latest);
        let Some(wait) = &mut self.catching_up else { return false };
        if is_behind {
            wait.until = now + APPLYING_TIME;
        }
        if now < wait.until {
            self.armed = Due::NEVER;
            timers.rearm(&mut self.armed, now + HELD_PERIOD, Timer::Delayed);
        }
        now < wait.until
    }

    fn arm(&mut self, timers: &mut Timers) {
        if let Some(((due, _), _)) = self.waiting.first_key_value() {
            timers.rearm(&mut self.armed, *due, Timer::Delayed);
        }
    }
}
