//! The driver's per-connection state, and the shard's connection table.
//!
//! ```text
//!          arrival                core: Close             written, shut down, peer ended
//!  (new) ──────────▶ Serving ──────────────────▶ Closing ───────────────────────────────▶ (gone)
//!                       │ peer ended, transport broke                or CLOSE_LINGER over  ▲
//!                       └──────────────────────────────────────────────────────────────────┘
//! ```
//!
//! An idle connection owns no buffer: it reads into the shard's scratch buffer and keeps only an
//! incomplete packet. It has no task either: connections that need service wait in a queue. Only
//! QUIC connections have tasks, because quinn signals readiness by waking a task.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use slab::Slab;
use verge_broker_core::shard::api::{ConnId, Pieces, StreamNo};
use verge_model::Millis;
use verge_mqtt_proto::codec::fixed_header::FixedHeader;

use super::output_budget::Owed;
use super::read_priority::{Credit, Queue};
use super::terminals::Deadlines;
use crate::listener::terminal::Translator;
use crate::listener::transport::{Held, InLines, Ready, Transport};
use crate::listener::{self, Bench, Place};

/// How long a closed connection may take to read its last packet and end its side.
pub(super) const CLOSE_LINGER: Duration = Duration::from_secs(5);

/// How long it may when the node goes down: a round trip of any network that vehicles use. Some client is
/// always out of coverage.
const LAST_LINGER: Duration = Duration::from_secs(1);

/// Connections that are dropped in one turn when their time is over: to close a socket takes ten microseconds.
const DROPPED_AT_ONCE: usize = 4;

/// Bits of a [`ConnId`] that are the slot in the table: as many connections as ports and addresses
/// of a large site could ever bring to one thread. The rest counts, and never repeats.
const SLOT_BITS: u32 = 24;

/// One connection. What few have at a time is boxed: there may be a hundred thousand.
pub(super) struct Connection {
    id: ConnId,
    pub(super) transport: Transport,
    partial: Option<Box<Partial>>,
    pub(super) closing: Option<Box<Closing>>,
    _place: Place,
    /// Until it has said who it is, if its shard had it before.
    bench: Option<Box<Bench>>,
    /// The transport took less than there was; it goes on when it is writable. Only then it is in
    /// [`Connections::owed`].
    pub(super) write_blocked: bool,
    /// In which of the [lines](super::write_queues) it stands.
    pub(super) in_lines: InLines,
    /// Whether it waits among [large](super::large_writes) outputs.
    pub(super) is_large: bool,
    /// Whether it is not read from until large outputs are written.
    pub(super) behind_large: bool,
    /// Whether it is not read from until it is its turn among those who flood.
    pub(super) floods: bool,
    /// Whether it is not read from until the writer has caught up.
    pub(super) behind_writer: bool,
    /// Whether its transport broke: what is to be written to it is dropped.
    pub(super) is_broken: bool,
    /// Whether there was nothing more to take of it, at some time since it is heard out.
    pub(super) is_heard: bool,
    pub(super) credit: Credit,
    /// Whether it is in a queue.
    queued: bool,
}

/// The start of a packet, or bytes the core does not take yet.
struct Partial(Vec<u8>);

impl Connection {
    /// Takes the bytes that the core did not.
    pub(super) fn take_partial(&mut self) -> Vec<u8> {
        self.partial.take().map_or_else(Vec::new, |partial| partial.0)
    }

    /// Keeps bytes for the core, if there are any.
    pub(super) fn keep_partial(&mut self, bytes: Vec<u8>) {
        self.partial = (!bytes.is_empty()).then(|| Box::new(Partial(bytes)));
    }

    /// The core has read its first packet, whatever that was.
    pub(super) fn note_spoken(&mut self) {
        self.bench = None;
    }

    /// Whether the core has not.
    pub(super) fn is_silent(&self) -> bool {
        self.bench.is_some()
    }

    /// The bytes that the core left.
    pub(super) fn partial(&self) -> &[u8] {
        self.partial.as_ref().map_or(&[], |partial| &partial.0)
    }

    /// What it keeps, beside its output.
    pub(super) fn held(&self) -> Held {
        let (mut held, left) = (self.transport.held(), self.partial());
        *(if FixedHeader::is_whole(left) { &mut held.unread } else { &mut held.begun }) +=
            left.len();
        held
    }

    /// One of its outputs leaves the line of warnings, or its other one; whether it is to be written now.
    pub(super) fn leave_line(&mut self, stream: StreamNo, of_warnings: bool) -> bool {
        if stream.is_control() {
            return self.in_lines.leave(of_warnings) && !self.is_large;
        }
        let Transport::Quic(transport) = &mut self.transport else { return false };
        transport.streams().get_mut(stream).is_some_and(|it| it.in_lines.leave(of_warnings))
    }

    /// Whether it floods, and it is not its turn.
    pub(super) fn waits_as_flood(&self) -> bool {
        self.floods || self.behind_writer
    }

    /// Whether the core left bytes.
    pub(super) fn has_partial(&self) -> bool {
        self.partial.is_some()
    }
}

/// The end of a connection the core has forgotten.
#[derive(Debug)]
pub(super) struct Closing {
    /// What is still to be written.
    pub(super) last: Pieces,
    /// Whether this side's half has ended.
    pub(super) shut_down: bool,
}

/// The connections of a shard.
#[derive(Default)]
pub(super) struct Connections {
    slots: Slab<Connection>,
    /// Connections there were.
    count: u64,
    /// Connections being closed, oldest first, and until when.
    lingering: VecDeque<(Millis, ConnId)>,
    /// How much sooner, since the node goes down.
    sooner: Duration,
    /// Those to be looked after.
    pub(super) queue: Queue,
    /// Those that let the others go first.
    last: VecDeque<ConnId>,
    /// Those that have yet to say CONNECT, and let the others go first.
    newcomers: VecDeque<ConnId>,
    /// What slow ones are owed.
    pub(super) owed: Owed,
    /// Those of terminals.
    pub(super) deadlines: Deadlines,
    /// What events of a connection are logged in, where anybody asks for it.
    spans: FxHashMap<ConnId, tracing::Span>,
}

impl Connections {
    /// Puts a new connection into the table.
    pub(super) fn insert(
        &mut self,
        transport: Transport,
        bytes: Vec<u8>,
        place: Place,
        bench: Option<Box<Bench>>,
    ) -> ConnId {
        let entry = self.slots.vacant_entry();
        let slot = u64::try_from(entry.key()).expect("addresses have at most 64 bits");
        assert!(slot < 1 << SLOT_BITS, "listeners bound their connections far below");
        self.count += 1;
        let id = ConnId(self.count << SLOT_BITS | slot);
        entry.insert(Connection {
            id,
            transport,
            partial: (!bytes.is_empty()).then(|| Box::new(Partial(bytes))),
            closing: None,
            _place: place,
            bench,
            write_blocked: false,
            in_lines: InLines::default(),
            is_large: false,
            behind_large: false,
            floods: false,
            behind_writer: false,
            is_broken: false,
            is_heard: false,
            credit: Credit::default(),
            queued: false,
        });
        id
    }

    /// Events of this connection are logged in this span.
    pub(super) fn set_span(&mut self, id: ConnId, span: tracing::Span) {
        self.spans.insert(id, span);
    }

    /// A connection said its first, which may tell its name to the log.
    pub(super) fn name(&self, id: ConnId, first: &[u8]) {
        if !self.spans.is_empty()
            && let Some((span, client_id)) = self.spans.get(&id).zip(listener::client_id(first))
        {
            span.record("client_id", client_id);
        }
    }

    /// What events of this connection are logged in.
    pub(super) fn span(&self, id: ConnId) -> tracing::Span {
        if self.spans.is_empty() {
            return tracing::Span::none();
        }
        self.spans.get(&id).cloned().unwrap_or_else(tracing::Span::none)
    }

    /// Lets a connection be looked after: soon, by its task or by the queue.
    pub(super) fn wake(&mut self, id: ConnId) {
        self.wake_as(id, || false);
    }

    /// The same, [ahead of a long queue](super::read_priority) if it is urgent.
    pub(super) fn wake_as(&mut self, id: ConnId, is_urgent: impl FnOnce() -> bool) {
        let Some(connection) = self.slots.get_mut(slot(id)).filter(|c| c.id == id) else { return };
        match &connection.transport {
            Transport::Quic(transport) => transport.wake(),
            Transport::Tcp(_) | Transport::Tls(_) | Transport::Ws(_) | Transport::Wss(_) => {
                let was_queued = std::mem::replace(&mut connection.queued, true);
                match (was_queued, self.queue.is_long() && is_urgent()) {
                    (false, false) => self.queue.push(id, connection.credit),
                    (false, true) => self.queue.push_urgent(id),
                    (true, true) => self.queue.promote(id),
                    (true, false) => {}
                }
            }
        }
    }

    /// A socket can be read or written. Those that their peers have ended come after the others: a cell that
    /// fails ends thousands at once.
    pub(super) fn became_ready(
        &mut self,
        id: ConnId,
        ready: Ready,
        is_urgent: impl FnOnce() -> bool,
    ) {
        let Some(connection) = self.get_mut(id) else { return };
        connection.transport.set_ready(ready);
        if !ready.ended {
            self.wake_as(id, is_urgent);
        } else if !connection.queued {
            self.put_last(id);
        }
    }

    /// How many are to be looked after.
    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The next to be looked after.
    pub(super) fn next_queued(&mut self) -> Option<ConnId> {
        let id = self.queue.pop();
        self.unqueued(id)
    }

    /// Lets all others be looked after before this one, which was in the queue.
    pub(super) fn put_last(&mut self, id: ConnId) {
        if let Some(connection) = self.get_mut(id) {
            connection.queued = true;
            self.last.push_back(id);
        }
    }

    /// Puts one there that is in no queue and has no task of its own; false if it is not such a one.
    pub(super) fn try_put_last(&mut self, id: ConnId) -> bool {
        let may = |it: &mut Connection| !it.queued && !matches!(it.transport, Transport::Quic(_));
        let may = self.get_mut(id).is_some_and(may);
        if may {
            self.put_last(id);
        }
        may
    }

    /// How many let the others go first.
    pub(super) fn last_queued(&self) -> usize {
        self.last.len()
    }

    /// The next of those.
    pub(super) fn next_last(&mut self) -> Option<ConnId> {
        let id = self.last.pop_front();
        self.unqueued(id)
    }

    /// Lets a connection that was in the queue wait among the newcomers, if it is one.
    pub(super) fn waits_as_newcomer(&mut self, id: ConnId) -> bool {
        let Some(connection) = self.get_mut(id).filter(|it| it.is_silent()) else { return false };
        connection.queued = true;
        self.newcomers.push_back(id);
        true
    }

    /// Whether newcomers wait.
    pub(super) fn has_newcomers(&self) -> bool {
        !self.newcomers.is_empty()
    }

    /// The next of those.
    pub(super) fn next_newcomer(&mut self) -> Option<ConnId> {
        let id = self.newcomers.pop_front();
        self.unqueued(id)
    }

    fn unqueued(&mut self, id: Option<ConnId>) -> Option<ConnId> {
        if let Some(connection) = self.get_mut(id?) {
            connection.queued = false;
        }
        id
    }

    pub(super) fn get_mut(&mut self, id: ConnId) -> Option<&mut Connection> {
        self.slots.get_mut(slot(id)).filter(|connection| connection.id == id)
    }

    /// The translation of a connection that is a terminal's.
    #[inline]
    pub(super) fn terminal(&mut self, id: ConnId) -> Option<(&mut Translator, &mut Deadlines)> {
        let connection = self.slots.get_mut(slot(id)).filter(|connection| connection.id == id)?;
        Some((connection.transport.translator()?, &mut self.deadlines))
    }

    /// Whether a connection left more than so many bytes of a packet.
    pub(super) fn is_amid_more_than(&mut self, id: ConnId, bytes: usize) -> bool {
        self.get_mut(id)
            .and_then(|it| it.partial.as_ref())
            .is_some_and(|partial| partial.0.len() > bytes)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnId, &Connection)> {
        self.slots.iter().map(|(_, connection)| (connection.id, connection))
    }

    /// Ends a connection.
    pub(super) fn remove(&mut self, id: ConnId) {
        if let Some((translator, deadlines)) = self.terminal(id) {
            deadlines.cancel(id, translator);
        }
        if self.get_mut(id).is_some() {
            // A QUIC connection's task ends when it is woken, which its transport's end does.
            self.slots.remove(slot(id));
            self.owed.forget(id);
            if !self.spans.is_empty() {
                self.spans.remove(&id);
            }
        }
    }

    /// Whether a connection is a socket and nothing else, so that closing it says all there is to say.
    pub(super) fn is_bare(&mut self, id: ConnId) -> bool {
        self.get_mut(id).is_some_and(|Connection { transport, .. }| {
            matches!(transport, Transport::Tcp(_)) && transport.translator().is_none()
        })
    }

    /// Lets a connection write its last bytes and end, when it is looked after next.
    pub(super) fn begin_close(&mut self, id: ConnId, last: Pieces, until: Millis) {
        let Some(connection) = self.get_mut(id) else { return };
        connection.closing = Some(Box::new(Closing { last, shut_down: false }));
        (connection.partial, connection.bench) = (None, None);
        self.lingering.push_back((until, id));
    }

    /// A connection has lingered too long from now on, and is dropped before others that have.
    pub(super) fn cut_short(&mut self, id: ConnId, now: Millis) {
        self.lingering.push_front((now, id));
    }

    /// From now on connections that are closed linger for a moment only.
    pub(super) fn hurry(&mut self) {
        self.sooner = CLOSE_LINGER - LAST_LINGER;
    }

    /// Drops some connections that lingered too long; true if there are more.
    pub(super) fn end_lingering(&mut self, now: Millis) -> bool {
        let mut left = DROPPED_AT_ONCE;
        while let Some((until, id)) = self.lingering.front().copied() {
            if self.get_mut(id).is_some() {
                if until > now + self.sooner {
                    break;
                }
                let Some(fewer) = left.checked_sub(1) else { return true };
                left = fewer;
            }
            self.lingering.pop_front();
            self.remove(id);
        }
        false
    }

    /// When [`Connections::end_lingering`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.lingering.front().map(|(until, _)| *until - self.sooner)
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

fn slot(id: ConnId) -> usize {
    (id.0 & ((1 << SLOT_BITS) - 1)) as usize
}
