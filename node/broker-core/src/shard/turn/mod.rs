//! The turn: its storage batch, the effects that wait for a commit, timers and work budgets.
//!
//! Owns the `Shard` fields `turn`, `timers`, `pace`, `tally`, `next_number` and `shutting_down`.
//! The driver calls it to pass in bytes and to learn which outputs to write. Every subsystem adds
//! rows, effects or outputs to `turn`. `dispatch` calls it to send backlogs, and `connection`,
//! `session`, `delivery`, `queue`, `handover` and `replication` call `pump` to send from a
//! session's queue.
//!
//! | file | responsibility |
//! |---|---|
//! | `read_budget` | limits the packets taken from one client in a turn |
//! | `scheduler` | sends backlogs round-robin |
//! | `dirty_outputs` | outputs to write, and their priority |
//! | `publish_order` | keeps each publisher's order across commits |
//! | `replay_order` | keeps other shards' deliveries behind a retained message |
//! | `effect` | what waits for a commit |
//! | `patience` | whether a batch may wait for others |
//! | `timers` | the shard's timers, ordered by deadline |
//! | `deadline` | an optional deadline in one word |
//! | `uncommitted` | counts the deliveries that wait for a commit |
//! | `counters` | per-turn counts, added to the shared counters once |

pub(super) mod counters;
pub(super) mod deadline;
pub(super) mod dirty_outputs;
mod effect;
mod patience;
pub(super) mod publish_order;
pub(super) mod read_budget;
mod replay_order;
pub(super) mod scheduler;
pub(super) mod timers;
mod uncommitted;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_model::{Incarnation, Millis, Mutation};
use verge_storage::{Batch, Promise};

pub(in crate::shard) use self::effect::Effect;
use self::patience::Patience;
use self::uncommitted::Uncommitted;
use crate::copies::{Copies, Elsewhere};
use crate::mail::Mail;
use crate::router::Matches;
use crate::shard::api::{ConnId, Delivery, Output, ShardConfig, SoFar, StreamNo, Ticket};
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;
use crate::shard::delivery::persist_ids::Marks;
use crate::shard::publish::early::Preview;
use crate::shard::session::Session;
use crate::shard::session::records::Life;
use crate::shard::turn::dirty_outputs::Dirty;
use crate::shard::turn::publish_order::Order;
use crate::shard::turn::read_budget::Intake;

/// A turn is full with deliveries for other shards that are this part of a session's queue: half of
/// a queue is for what was under way when the other half was full.
const MAILED_PART: usize = 16;

/// Most deliveries for other shards before a turn is full. More at once would not be cheaper.
const MAILED_MAX: usize = 512;

/// Most debts that clients settle before a turn is full: each is about a microsecond's work, and one
/// read of a socket may bring thousands.
pub(in crate::shard) const SETTLED_MAX: usize = 256;

/// And so many more at most, where messages come as fast.
const CREDIT_MAX: usize = 8 * SETTLED_MAX;

/// Most messages without rows that a turn queues for clients that are there. To queue one costs three times as much as
/// to pass it on, and what is not read yet waits in its socket for nothing.
const BACKLOG_MAX: usize = 256;

/// So many bytes of such a message count as one more. A turn then queues 64 KiB, half of what the driver writes of large
/// outputs in one: if it queued more, a queue would grow however quick its client is.
const BACKLOG_BYTES_EACH: usize = 256;

/// Those for whom the last so many of them are have their acknowledgements read before more is taken.
const BACKLOGGED_MAX: usize = 8;

/// To read a session takes as long as so many debts to settle.
pub(in crate::shard) const WOKEN: usize = 32;

/// So many places of its queue take as long as one.
const PLACES: usize = 4;

/// What a filter counts, in settled debts: few make a turn full, since nothing is gained by more at once.
const FILTER: usize = 8;

/// The same for a message that is retained.
const RETAINED: usize = 8;

/// What a connection that is lost costs, in settled debts.
const LOST: usize = 8;

/// What the end of a connection counts beside others: with its socket's it takes some twenty microseconds.
const LEFT: usize = 24;

/// Nodes of the tree of filters that are looked at for one client before others have their turn: a
/// millisecond. A topic may meet as many as there are, and one read of a socket may bring hundreds of such.
const SEARCHED_MAX: usize = 32_768;

/// As many beside sparse flows: some fifty microseconds.
const SEARCHED_BESIDE_SPARSE_MAX: usize = 1_024;

/// A search counts as so many more: its topic is checked, and what was found is kept.
const SEARCH: usize = 12;

/// A message that is sent counts as so many nodes. It takes longer, but many that are written at once take less.
const SENT: usize = 2;

/// And as so many more if it goes by way of its session's queue.
const OWED: usize = 4;

/// Retained messages that nobody is sent, which one client sets before others have their turn, if there are others.
/// One for a new topic takes ten or twenty microseconds, and half as long again to store.
pub(in crate::shard) const UNWANTED_AT_ONCE: usize = 8;

/// A commit that takes so long has stalled.
const STALL: Duration = Duration::from_millis(400);

/// A shard's turn.
#[derive(Debug)]
pub(in crate::shard) struct Turn {
    pub(in crate::shard) batch: Batch,
    /// In which rows are written.
    pub(in crate::shard) life: Life,
    /// Rows of packet ids that are not written yet.
    pub(in crate::shard) marks: Marks,
    promise: Promise,
    effects: Vec<Effect>,
    pub(in crate::shard) patience: Patience,
    pub(in crate::shard) uncommitted: Uncommitted,
    /// Batches handed out and not yet committed, with their effects and times, oldest first.
    waiting: VecDeque<(Ticket, Vec<Effect>, Elsewhere, Millis)>,
    /// When a commit last ended that had [stalled](STALL).
    stall_ended: Option<Millis>,
    /// Promises of batches that are committed here and must be elsewhere too, oldest first.
    promised: VecDeque<(Ticket, Vec<Effect>)>,
    /// Effects, of this turn and of what waits, that later publications do not pass.
    pub(in crate::shard) order: Order,
    pub(in crate::shard) replays: replay_order::ReplayOrder<Delivery>,
    next_ticket: u64,
    /// Deliveries of this turn for each shard, not yet mailed.
    deliveries: Vec<(Vec<Delivery>, Vec<Preview>)>,
    /// How many they are; one large message counts as several.
    mailed: usize,
    /// How many make the turn full.
    mailed_max: usize,
    /// Debts that clients settled in this turn, and what took as long.
    settled: usize,
    /// How many make the turn full.
    settled_max: usize,
    /// Debts that may be settled beyond that, since as many came for clients that are there.
    credit: usize,
    /// Messages without rows that this turn queued for clients that are there.
    backlog: usize,
    /// For whom turns became full with them, each once.
    backlogged: Vec<ConnId>,
    /// Whether messages went through the node just before this turn.
    pub(in crate::shard) is_live: bool,
    /// What publications of this turn took to find and to serve those who want them, in nodes looked at.
    pub(in crate::shard) searched: usize,
    /// How much of it one client has before others have their turn.
    searched_max: usize,
    /// How much of that was for retained messages that nobody was sent.
    pub(in crate::shard) unwanted: usize,
    pub(in crate::shard) intake: Intake,
    /// Clients who give the store much to do in this turn.
    storing: Vec<ConnId>,
    /// Bytes of a payload that count as one more message.
    message_bytes: usize,
    /// Streams with bytes that are for the next turn, since this one is full.
    next: Vec<Via>,
    pub(in crate::shard) outputs: VecDeque<Output>,
    pub(in crate::shard) dirty: Dirty<ConnId>,
    pub(in crate::shard) dirty_streams: Dirty<Via>,
    /// Handover frames of this node to itself.
    pub(in crate::shard) loopback: VecDeque<Bytes>,
}

impl Turn {
    /// The first turn of a shard.
    pub(in crate::shard) fn new(config: &ShardConfig, incarnation: Incarnation) -> Self {
        Self {
            batch: Batch::new(),
            life: Life { incarnation, leaps: 0 },
            marks: Marks::default(),
            promise: Promise::Memory,
            effects: Vec::new(),
            patience: Patience::default(),
            uncommitted: Uncommitted::new(config.queue_messages_max, config.count.into()),
            waiting: VecDeque::new(),
            stall_ended: None,
            promised: VecDeque::new(),
            order: Order::default(),
            replays: <_>::default(),
            next_ticket: 1,
            deliveries: (0..config.count).map(|_| <_>::default()).collect(),
            mailed: 0,
            settled: 0,
            credit: 0,
            backlog: 0,
            backlogged: Vec::new(),
            settled_max: SETTLED_MAX,
            is_live: false,
            searched: 0,
            searched_max: SEARCHED_MAX,
            unwanted: 0,
            intake: Intake::default(),
            storing: Vec::new(),
            mailed_max: (config.queue_messages_max / MAILED_PART).clamp(1, MAILED_MAX),
            message_bytes: (config.queue_bytes_max / config.queue_messages_max.max(1)).max(1),
            next: Vec::new(),
            outputs: VecDeque::new(),
            dirty: Dirty::new(),
            dirty_streams: Dirty::new(),
            loopback: VecDeque::new(),
        }
    }

    /// Follows changed queue limits.
    pub(in crate::shard) fn configure(&mut self, config: &ShardConfig) {
        Self { mailed_max: self.mailed_max, message_bytes: self.message_bytes, .. } =
            Self::new(config, 0);
        self.uncommitted.resize(config.queue_messages_max, config.count.into());
    }

    /// Puts the rows that lead to a session.
    pub(in crate::shard) fn put_session(&mut self, session: &mut Session) {
        session.put(self.life, &mut self.batch);
    }

    /// Asks that this turn's rows be kept at least so well.
    pub(in crate::shard) fn promise(&mut self, promise: Promise) {
        self.promise = self.promise.max(promise);
    }

    /// This turn's rows change who owns a session. Other nodes act on that and never ask again, so it survives a
    /// power failure whatever its messages are promised.
    pub(in crate::shard) fn change_owner(&mut self) {
        if !Mutation::OwnersNotSynced.is_on() {
            self.promise(Promise::Synced);
        }
    }

    /// Lets `effect` happen when the rows of this turn, and all before, are durable.
    pub(in crate::shard) fn when_durable(&mut self, effect: Effect) {
        if let Some(behind) = effect.behind() {
            self.order.hold(behind);
        }
        if let Effect::Replayed(delivery) = &effect {
            self.replays.begin(delivery.session);
        }
        self.effects.push(effect);
    }

    /// Whether what is published on this connection waits for an earlier publication, or its acknowledgement. Rows
    /// alone, as of queues that are being drained, hold nobody up.
    #[inline]
    pub(in crate::shard) fn is_order_held(&self, conn: ConnId) -> bool {
        self.order.holds(conn) || !self.promised.is_empty()
    }

    /// Whether anybody's would.
    pub(in crate::shard) fn is_any_order_held(&self) -> bool {
        self.order.holds_any() || !self.promised.is_empty()
    }

    /// Whether rows or effects wait, of this turn or an earlier one.
    pub(in crate::shard) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.batch.is_empty() || !self.effects.is_empty()
    }

    /// Whether a commit is stalled, or was within the last `period`.
    pub(in crate::shard) fn has_stalled(&self, period: Duration, now: Millis) -> bool {
        self.waiting.front().is_some_and(|(.., began)| *began + STALL <= now)
            || self.stall_ended.is_some_and(|ended| now < ended + period)
    }

    /// Whether nothing is under way.
    pub(in crate::shard) fn is_idle(&self) -> bool {
        !self.is_waiting() && self.outputs.is_empty()
    }

    /// Queues a delivery for the mail of this turn.
    pub(in crate::shard) fn mail(&mut self, shard: ShardIndex, delivery: Delivery) {
        let bytes = delivery.message.queue_bytes();
        self.mailed += self.places_of(bytes);
        self.deliveries[usize::from(shard.0)].0.push(delivery);
    }

    /// The same for a preview.
    pub(in crate::shard) fn preview(&mut self, shard: ShardIndex, preview: Preview) {
        self.mailed += self.places_of(preview.bytes());
        self.deliveries[usize::from(shard.0)].1.push(preview);
    }

    /// Counts the deliveries of a message that wait for this turn's commit.
    pub(in crate::shard) fn count_uncommitted(&mut self, deliveries: &[(ShardIndex, Delivery)]) {
        let places =
            deliveries.first().map_or(0, |(_, it)| self.places_of(it.message.queue_bytes()));
        let sessions = deliveries.iter().map(|(_, it)| it.session);
        self.uncommitted.add(Ticket(self.next_ticket), places, sessions);
    }

    /// How many rows and effects this turn has.
    #[inline]
    pub(in crate::shard) fn extent(&self) -> (usize, usize) {
        (self.batch.len(), self.effects.len())
    }

    /// What was added since the turn had this extent may wait for a larger group.
    pub(in crate::shard) fn let_wait(&mut self, (rows, effects): (usize, usize)) {
        self.patience.allow(&self.batch.ops()[rows..], self.effects.len() - effects);
    }

    /// Counts a debt that a client settled.
    #[inline]
    pub(in crate::shard) fn settled(&mut self) {
        match self.credit.checked_sub(1) {
            Some(left) => self.credit = left,
            None => self.settled += 1,
        }
    }

    /// A message waits for a client that is there. If a turn took fewer of its acknowledgements than it brings
    /// messages, one that fell behind a hundred publishers would stay there.
    pub(in crate::shard) fn queued(&mut self) {
        self.credit = CREDIT_MAX.min(self.credit + 2);
    }

    /// Such a message has no row, and so many bytes.
    pub(in crate::shard) fn backlogs(&mut self, conn: ConnId, bytes: usize) {
        self.backlog += 1 + bytes / BACKLOG_BYTES_EACH;
        if self.backlog + BACKLOGGED_MAX > BACKLOG_MAX
            && self.backlogged.len() < BACKLOGGED_MAX
            && !self.backlogged.contains(&conn)
        {
            self.backlogged.push(conn);
        }
    }

    /// Counts what a publication takes: the search for who wants it, if there was one, and sending it. Says how much.
    #[inline]
    pub(in crate::shard) fn found(&mut self, matches: &mut Matches) -> usize {
        let steps = std::mem::take(&mut matches.steps);
        let searched = 1 + steps + usize::from(steps > 0) * SEARCH + matches.locals.len() * SENT;
        self.searched += searched;
        searched
    }

    /// Counts subscribers of a publication to whom it was not simply passed on.
    #[inline]
    pub(in crate::shard) fn owed(&mut self, subscribers: usize) {
        self.searched += subscribers * OWED;
    }

    /// How many messages for so many subscribers each a client publishes before others have their turn.
    pub(in crate::shard) fn messages_before_rest(&self, subscribers: usize) -> usize {
        self.searched_max.div_ceil(1 + subscribers * SENT)
    }

    /// Counts messages whose subscribers were known, so many for each.
    pub(in crate::shard) fn found_again(&mut self, messages: usize, subscribers: usize) {
        self.searched += messages * (1 + subscribers * SENT);
    }

    /// Counts a session that was read, with so many places of its queue.
    pub(in crate::shard) fn woke(&mut self, places: usize) {
        self.settled += WOKEN + places / PLACES;
    }

    /// Counts retained messages that a SUBSCRIBE was owed at once.
    pub(in crate::shard) fn replayed(&mut self, count: usize) {
        self.settled += count;
    }

    /// Counts filters that were subscribed or unsubscribed, if others wait meanwhile.
    pub(in crate::shard) fn subscribed(&mut self, count: usize) {
        self.settled += usize::from(self.is_live) * count * FILTER;
    }

    /// Counts a message that is to be retained, if others wait meanwhile; so much was [counted](Self::found) for it.
    pub(in crate::shard) fn retained(&mut self, matches: &Matches, searched: usize) {
        self.settled += usize::from(self.is_live) * RETAINED;
        if matches.is_empty() {
            let long = usize::from(self.is_live) * self.searched_max / UNWANTED_AT_ONCE;
            self.searched += long;
            self.unwanted += searched + long;
        }
    }

    /// Counts a connection that was lost.
    pub(in crate::shard) fn lost(&mut self) {
        self.settled += LOST;
        self.left();
    }

    /// Counts one that ends in whatever way, if others wait meanwhile.
    pub(in crate::shard) fn left(&mut self) {
        self.settled += usize::from(self.is_live) * LEFT;
    }

    /// Whether what is read now would be too much: for other shards, which say whose queues are
    /// filling, and that must be known before more is accepted for those; or for everyone who waits
    /// for the end of the turn.
    #[inline]
    pub(in crate::shard) fn is_full(&self) -> bool {
        self.mailed >= self.mailed_max
            || self.settled >= self.settled_max
            || self.backlog >= BACKLOG_MAX
    }

    /// What publications have caused in this turn, if that is nothing but outputs.
    pub(in crate::shard) fn so_far(&self) -> Option<SoFar> {
        let is_plain = self.mailed == 0 && self.batch.is_empty() && self.outputs.is_empty();
        is_plain.then_some(SoFar { work: self.searched, dirty: self.dirty.len() })
    }

    /// Notes that a connection's output has grown.
    #[inline]
    pub(in crate::shard) fn mark_dirty(&mut self, conn: &mut Conn) {
        self.dirty.mark(conn.id, &mut conn.grown, 1);
    }

    /// Outputs that grow from now on have another [cause](crate::shard::turn::dirty_outputs).
    #[inline]
    pub(in crate::shard) fn end_cause(&mut self) {
        self.dirty.end_cause();
        self.dirty_streams.end_cause();
    }

    /// As how many messages of a queue one with so many bytes counts.
    #[inline]
    pub(in crate::shard) fn places_of(&self, bytes: usize) -> usize {
        if bytes < self.message_bytes { 1 } else { 1 + bytes / self.message_bytes }
    }

    /// How many rows this turn has, and effects that wait for them.
    #[inline]
    fn waiting_count(&self) -> usize {
        self.batch.len() + self.effects.len()
    }

    /// Offers a stream's bytes again in the next turn.
    pub(in crate::shard) fn feed_next(&mut self, via: Via) {
        self.next.push(via);
    }

    #[inline(never)]
    fn close_mail(&mut self) {
        for (index, (deliveries, previews)) in (0..).zip(&mut self.deliveries) {
            if !deliveries.is_empty() {
                let mail = Mail::Deliver(std::mem::take(deliveries));
                self.outputs.push_back(Output::Mail { to: ShardIndex(index), mail });
            }
            if !previews.is_empty() {
                let mail = Mail::Previews(std::mem::take(previews));
                self.outputs.push_back(Output::Mail { to: ShardIndex(index), mail });
            }
        }
    }

    /// The batch after whose commit the store has all writes so far.
    pub(in crate::shard) fn last_ticket(&self) -> Ticket {
        Ticket(self.next_ticket - u64::from(self.batch.is_empty()))
    }

    /// Closes the batch, then the mail.
    pub(in crate::shard) fn close(&mut self, copies: &Copies, now: Millis) {
        self.end_cause();
        if !self.batch.is_empty() || !self.effects.is_empty() || self.patience.is_urgent {
            let ticket = Ticket(self.next_ticket);
            self.next_ticket += 1;
            let mut batch = std::mem::take(&mut self.batch);
            if std::mem::take(&mut self.patience).covers(batch.ops(), self.effects.len()) {
                batch.let_wait();
            }
            let elsewhere = match copies.is_strict() {
                true => Elsewhere::of(&batch),
                false => Elsewhere::default(),
            };
            self.waiting.push_back((ticket, std::mem::take(&mut self.effects), elsewhere, now));
            copies.mirror(&mut batch);
            let promise = std::mem::replace(&mut self.promise, Promise::Memory);
            let promise = copies.promise(&batch, promise);
            // Mail and frames of this turn stand behind the batch they came after.
            self.outputs.push_back(Output::Commit { ticket, batch, promise });
            self.outputs.extend(self.storing.drain(..).map(Output::Storing));
        }
        if self.mailed > 0 {
            self.close_mail();
        }
        (self.mailed, self.settled, self.searched, self.backlog) = (0, 0, 0, 0);
        self.unwanted = 0;
        let feed = |via: Via| match via {
            Via { conn, stream: StreamNo::CONTROL } => Output::Feed(conn),
            Via { conn, stream } => Output::FeedStream { conn, stream },
        };
        if !self.next.is_empty() {
            self.outputs.extend(self.next.drain(..).map(feed));
        }
    }

    /// The effects of a batch that came back, and what must be elsewhere for its promises.
    pub(in crate::shard) fn committed(
        &mut self,
        ticket: Ticket,
        now: Millis,
    ) -> (Vec<Effect>, Elsewhere) {
        let first = self.waiting.pop_front_if(|(first, ..)| *first <= ticket);
        let Some((_, effects, elsewhere, began)) = first else { return Default::default() };
        if began + STALL <= now {
            self.stall_ended = Some(now);
        }
        effects.iter().filter_map(Effect::behind).for_each(|behind| self.order.release(behind));
        (effects, elsewhere)
    }

    /// Keeps back promises of a batch that is committed here: returns the other effects, and whether
    /// there were any. With `safe`, what is committed is all that matters; then they wait only for
    /// earlier ones.
    pub(in crate::shard) fn keep_promises(
        &mut self,
        ticket: Ticket,
        effects: Vec<Effect>,
        safe: bool,
    ) -> (Vec<Effect>, bool) {
        if safe && self.promised.is_empty() {
            return (effects, false);
        }
        let (promises, others): (Vec<_>, _) = effects.into_iter().partition(Effect::is_promise);
        let keeps = !promises.is_empty();
        if keeps {
            self.promised.push_back((ticket, promises));
        }
        (others, keeps)
    }

    /// The promises of a batch that is elsewhere too.
    pub(in crate::shard) fn copied(&mut self, ticket: Ticket) -> Vec<Effect> {
        let first = self.promised.pop_front_if(|(first, _)| *first == ticket);
        first.map(|(_, promises)| promises).unwrap_or_default()
    }
}
