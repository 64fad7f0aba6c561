//! One turn of a shard's loop.
//!
//! ```text
//! sockets ready ─▶ each is read into the scratch buffer ─▶ core
//!                                        │ then
//!                                        ▼
//! the turn: mail, completions, arrivals, timers ─▶ core
//!     end_turn ─▶ commit to the writer, mail to shards and hub, closes
//!              ─▶ sparse outputs are written, and some of the others
//! ```
//!
//! Everything read from the sockets in a turn forms one batch, and the turn writes to each selected
//! connection once. QUIC connections have their own tasks, which read and then wake the turn. The
//! runtime runs tasks in the order they became ready, so the batch includes their input too.

mod backoff;
mod early_flush;
mod final_read;
mod floods;
mod memory_limit;
mod queue;
mod read;
mod run;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use verge_access::password::{PasswordCheck, PasswordVerdict};
use verge_broker_core::mail::{LeaseMail, Mail, OutputLimits};
use verge_broker_core::shard::Shard;
use verge_broker_core::shard::api::{ConnId, Output, Ticket};
use verge_broker_types::ids::ShardIndex;
use verge_model::{Millis, Now};
use verge_runtime::clock::Clock;
use verge_storage::{Batch, Promise};
use verge_storage_rocksdb::{Backlog, Courtesy, WriterHandle};

use self::backoff::Rests;
pub(super) use self::final_read::End;
use self::final_read::Hearing;
use self::memory_limit::Shortage;
pub(super) use self::read::READ_BYTES;
use self::read::SCRATCH_BYTES;
pub(super) use self::run::run;
use super::Outputs;
use super::commit::{Gathering, UnderWay};
use super::connection::Connections;
use super::large_writes::Large;
use super::read_priority::Queue;
use super::reader::Reader;
use super::ready::Sockets;
use super::streams::Stalls;
use super::tap::Taps;
use super::write_queues::Lines;
use crate::access::Access;
use crate::access::users::PasswordThreads;
use crate::listener::transport::Transport;
use crate::listener::{self, Arrival};
use crate::mailbox::hub::HubItem;
use crate::mailbox::shard::{Completion, Mailboxes};

/// Rounds of one turn: what outputs cause is done in the same turn, within reason.
const ROUNDS_MAX: usize = 16;

/// Arrivals taken in one turn: a session that is read back costs some tens of microseconds.
const ARRIVALS_MAX: usize = 8;

/// How soon what was refused (a full mailbox, a full writer) is tried again.
pub(super) const RETRY: Duration = Duration::from_millis(1);

/// A shard and all that its thread owns.
pub(super) struct Driver {
    pub(super) core: Shard,
    pub(super) connections: Connections,
    pub(super) sockets: Sockets,
    pub(super) taps: Taps,
    pub(super) scratch: Box<[u8]>,
    /// The core has more to say, or to be told, in this turn.
    pub(super) again: bool,
    pub(super) stalls: Stalls,
    pub(super) clock: Clock,
    pub(super) index: ShardIndex,
    pub(super) writer: WriterHandle,
    reader: Reader,
    pub(super) mailboxes: Mailboxes,
    arrivals: mpsc::Receiver<Arrival>,
    pub(super) outputs: Outputs,
    pub(super) passwords: Option<PasswordThreads>,
    pub(super) access: Option<Arc<Access>>,
    /// The turn's task.
    turn: Option<Waker>,
    /// Sockets may have become ready that [`Sockets::poll`] does not wait for any more, since they were
    /// asked for without it.
    has_unasked: bool,
    /// Whether quinn was given something to send, which it does when this task leaves the thread.
    pub(super) has_written_quic: bool,
    /// The last turn had room for no more.
    crowded: bool,
    /// Whether this turn served somebody who is not behind.
    served_others: bool,
    /// Whether messages go through the node just now.
    is_live: bool,
    /// How many more newcomers this turn greets.
    newcomers_left: usize,
    /// And how many that arrive with their CONNECT read: neither kind keeps the other out.
    arrivals_left: usize,
    /// Whether this turn did a piece of long work after which there is no rest.
    is_busy: bool,
    /// When this turn began, if somebody was behind then.
    turn_began: Option<Instant>,
    /// Whether the others took long before the last piece.
    was_long: bool,
    /// When this turn began a piece of long work beside them.
    piece_began: Option<Instant>,
    /// Whether that piece sends, if there is something to read too.
    sends_now: bool,
    rests: Rests,
    pub(super) courtesy: Courtesy,
    /// A turn follows what is done now, so that nobody needs to ask for one.
    turn_is_next: bool,
    mail: VecDeque<Mail>,
    completions: VecDeque<Completion>,
    own_mail: VecDeque<Mail>,
    /// Mail of this turn, and what found no room, by shard.
    mail_out: Vec<VecDeque<Mail>>,
    hub_out: VecDeque<HubItem>,
    pub(super) gathering: Gathering,
    /// A commit the writer refused. Outputs after it wait, since mail must not overtake it.
    pub(super) refused: Option<(Ticket, Batch, Promise)>,
    under_way: UnderWay,
    /// Connections that would read if the shard were not congested.
    paused: Vec<ConnId>,
    /// Outputs that wait to be written.
    pub(super) lines: Lines,
    /// Those with much to be written, and who waits for them.
    pub(super) large: Large,
    /// Those whose bytes would be taken.
    unfed: VecDeque<ConnId>,
    /// Those that have had their piece and have more, each once.
    floods: Queue,
    /// Those of them that make rows, each once, and what the writer is to do before they go on; oldest first.
    storing: VecDeque<(Backlog, ConnId)>,
    /// When clients that wait to be read are next counted as heard.
    excuse_due: Millis,
    /// Whether the last turn left timers that are due.
    is_overdue: bool,
    /// What the writer is to do before more of a crowd time out.
    timers_behind: Option<Backlog>,
    /// Connections that end when they have no more to say.
    hearings: Vec<Hearing>,
    /// There if the node's memory was full in the last turn.
    shortage: Option<Shortage>,
    /// Bytes that connections were given to keep since [`Self::look_at_memory`] looked at them.
    kept_bytes: usize,
    /// What they may hold together while memory is full, and the writer of this shard while it is short.
    held_bytes_max: usize,
    /// When it looks at memory again, if that is short.
    look_due: Millis,
    stopping: bool,
}

impl Driver {
    pub(super) fn new(
        core: Shard,
        index: ShardIndex,
        clock: Clock,
        (writer, reader): (WriterHandle, Reader),
        mailboxes: Mailboxes,
        arrivals: mpsc::Receiver<Arrival>,
        outputs: Outputs,
    ) -> Self {
        Self {
            held_bytes_max: memory_limit::bytes_max(core.memory(), mailboxes.shards.len()),
            core,
            connections: Connections::default(),
            sockets: Sockets::new().expect("a thread that has a reactor can have one more"),
            scratch: vec![0; SCRATCH_BYTES].into_boxed_slice(),
            taps: Taps::default(),
            again: false,
            stalls: Stalls::default(),
            clock,
            index,
            writer,
            reader,
            mail_out: mailboxes.shards.iter().map(|_| VecDeque::new()).collect(),
            mailboxes,
            arrivals,
            outputs,
            passwords: None,
            access: None,
            turn: None,
            has_unasked: false,
            has_written_quic: false,
            crowded: false,
            served_others: false,
            is_live: false,
            newcomers_left: 0,
            arrivals_left: 0,
            is_busy: false,
            turn_began: None,
            was_long: false,
            piece_began: None,
            sends_now: false,
            rests: Rests::default(),
            courtesy: Courtesy::default(),
            turn_is_next: false,
            mail: VecDeque::new(),
            completions: VecDeque::new(),
            own_mail: VecDeque::new(),
            hub_out: VecDeque::new(),
            gathering: Gathering::default(),
            refused: None,
            under_way: UnderWay::default(),
            paused: Vec::new(),
            lines: Lines::default(),
            large: Large::default(),
            unfed: VecDeque::new(),
            floods: Queue::default(),
            storing: VecDeque::new(),
            is_overdue: false,
            excuse_due: Millis(0),
            timers_behind: None,
            hearings: Vec::new(),
            shortage: None,
            kept_bytes: 0,
            look_due: Millis(0),
            stopping: false,
        }
    }

    pub(super) fn wake_turn(&self) {
        if self.turn_is_next {
            return;
        }
        if let Some(turn) = &self.turn {
            turn.wake_by_ref();
        }
    }

    /// Lets a connection go on reading.
    pub(super) fn wake_reader(&mut self, id: ConnId) {
        self.connections.wake_as(id, || self.core.is_urgent(id));
    }

    /// Whether other parts of the node cannot keep up with what this shard gives them.
    fn is_congested(&self) -> bool {
        self.core.is_turn_full()
            || self.refused.is_some()
            || self.under_way.is_full()
            || (self.under_way.bytes() >= self.held_bytes_max && self.core.memory().is_short())
            || !self.hub_out.is_empty()
            || self.mail_out.iter().any(|mail| !mail.is_empty())
    }

    /// Queues the connections whose sockets became ready. True if there were several.
    fn take_ready(&mut self, cx: &mut Context<'_>) -> bool {
        let (connections, mut count) = (&mut self.connections, 0_usize);
        let told = self.sockets.poll(cx, |id, ready| {
            count += 1;
            connections.became_ready(id, ready, || self.core.is_urgent(id));
        });
        if let Err(error) = told {
            // It does not happen to descriptors that are open; connections end by their Keep Alive.
            tracing::error!(%error, "sockets cannot be watched");
        }
        let has_more = std::mem::take(&mut self.has_unasked) && self.take_more();
        if count > 0 {
            verge_runtime::idle::note_input();
        }
        has_more || count > 1
    }

    /// Whether sockets became ready meanwhile, which are in the queue then.
    fn take_more(&mut self) -> bool {
        let connections = &mut self.connections;
        let more = self.sockets.take(|id, ready| {
            connections.became_ready(id, ready, || self.core.is_urgent(id));
        });
        // An error is told by whoever waits for sockets.
        let has_more = more.is_ok_and(|count| count > 0);
        if has_more {
            verge_runtime::idle::note_input();
        }
        has_more
    }

    /// Looks after a connection: reads while there is something and it is wanted.
    fn poll_connection(&mut self, id: ConnId, cx: &mut Context<'_>) -> Poll<()> {
        let Some(connection) = self.connections.get_mut(id) else { return Poll::Ready(()) };
        if let Transport::Quic(transport) = &mut connection.transport {
            transport.set_waker(cx.waker());
        }
        if connection.closing.is_some() {
            return self.poll_closing(id, cx);
        }
        let behind_writer = connection.behind_writer;
        let is_terminal = connection.transport.translator().is_some();
        if connection.write_blocked {
            let now = self.clock.now();
            let written = self.write(id, now);
            self.lines.note_bulk(written);
            self.wake_turn();
        }
        if !self.is_congested() && !behind_writer {
            self.poll_streams(id, cx);
        }
        let gone = self.poll_read(id, cx);
        if is_terminal {
            self.tend_terminal(id);
        }
        gone
    }

    /// The turn. True when the shard was told to stop and has nothing left to do.
    fn turn(&mut self, cx: &mut Context<'_>, own: &Rc<RefCell<Self>>) -> bool {
        match &mut self.turn {
            Some(turn) => turn.clone_from(cx.waker()),
            None => self.turn = Some(cx.waker().clone()),
        }
        let now = self.clock.now();
        self.look_at_memory(now);
        for round in 0.. {
            if round == ROUNDS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
            self.again = false;
            self.take_mail(cx, now);
            self.take_arrivals(cx, own, now);
            if round == 0 || !self.is_overdue {
                self.take_timeouts(now);
            }
            self.end_stalls(now);
            self.take_terminal_timeouts(now);
            self.core.end_turn(now);
            self.run_outputs(now);
            self.send_mail();
            // Once: what is ready elsewhere has its turn before more of it.
            if round == 0 {
                self.feed_waiting(now);
            }
            self.flush(now);
            self.release_due();
            if !self.again && self.own_mail.is_empty() {
                break;
            }
        }
        self.lines.end_turn(now.mono);
        self.core.set_beside_sparse(self.lines.is_beside_sparse());
        self.large.end_turn(|id| {
            let connection = self.connections.get_mut(id);
            connection.is_some_and(|it| !std::mem::replace(&mut it.behind_large, true))
        });
        if !self.is_congested() {
            for id in std::mem::take(&mut self.paused) {
                self.wake_reader(id);
            }
        }
        self.follow_writer();
        if self.has_queued() {
            cx.waker().wake_by_ref();
        }
        self.stopping
            && self.arrivals.is_empty()
            && self.connections.is_empty()
            && self.core.is_idle()
            && self.under_way.is_empty()
    }

    fn take_mail(&mut self, cx: &mut Context<'_>, now: Now) {
        let mailbox = &self.mailboxes.shards[usize::from(self.index.0)];
        mailbox.take(cx, &mut self.mail, &mut self.completions);
        for mail in self.own_mail.drain(..) {
            self.core.handle_mail(mail, now);
        }
        // The ledger must not show as completed what has not even been given to the writer.
        if self.mail.iter().any(|mail| matches!(mail, Mail::Query(..))) {
            self.writer.release_all();
        }
        for mail in self.mail.drain(..) {
            if let Mail::Shutdown = mail {
                self.stopping = true;
                self.arrivals.close();
                self.connections.hurry();
            } else if let Mail::Configure(_, OutputLimits { one, total }) = mail {
                self.outputs = Outputs { one, total };
            } else if let Mail::Lease(client, LeaseMail::Probe(is_on)) = &mail
                && let Some(id) = self.core.connection_of(client)
                && let Some(connection) = self.connections.get_mut(id)
                && let Err(error) = super::probe::set(&mut connection.transport, *is_on)
            {
                tracing::debug!(%error, "cannot probe a connection");
            }
            let span = if let Mail::Handover { from, .. } = &mail {
                tracing::debug_span!("handover", %from)
            } else {
                tracing::Span::none()
            };
            let _span = span.entered();
            self.core.handle_mail(mail, now);
        }
        for (ticket, result) in self.completions.drain(..) {
            self.under_way.end();
            self.core.handle_commit(ticket, result, now);
        }
    }

    fn take_arrivals(&mut self, cx: &mut Context<'_>, own: &Rc<RefCell<Self>>, now: Now) {
        for _ in 0..ARRIVALS_MAX {
            if self.arrivals_left == 0 {
                break;
            }
            let Poll::Ready(Some(arrival)) = self.arrivals.poll_recv(cx) else { return };
            let Arrival { transport, info, bytes, place, bench, admission } = arrival;
            let is_silent = bytes.is_empty();
            let span = tracing::debug_span!(
                "client",
                client_id = listener::client_id(&bytes),
                peer = %info.peer,
                listener = %info.listener,
            );
            let is_quic = matches!(transport, Transport::Quic(_));
            let id = self.connections.insert(transport, bytes, place, bench);
            if !is_quic && let Err(error) = self.watch(id) {
                tracing::warn!(peer = %info.peer, %error, "connection lost on its way to its shard");
                self.connections.remove(id);
                continue;
            }
            self.core.handle_open(id, info, now);
            if let Some(admission) = admission {
                self.core.handle_admission(id, *admission);
            }
            if !is_silent {
                (self.arrivals_left, self.is_busy) = (self.arrivals_left - 1, true);
                self.look_for_end(id, true);
                self.feed(id, now);
            }
            if !is_quic {
                if !span.is_disabled() {
                    self.connections.set_span(id, span);
                }
                // Of a socket that nobody has read from the shard is told.
                if !is_silent {
                    self.connections.wake(id);
                }
                continue;
            }
            let own = Rc::clone(own);
            let task = std::future::poll_fn(move |cx| own.borrow_mut().poll_connection(id, cx));
            if span.is_disabled() {
                tokio::task::spawn_local(task);
            } else {
                tokio::task::spawn_local(tracing::Instrument::instrument(task, span));
            }
        }
        cx.waker().wake_by_ref();
    }

    /// Watches the socket of a connection.
    fn watch(&mut self, id: ConnId) -> io::Result<()> {
        let is_bare = self.connections.is_bare(id);
        let connection = self.connections.get_mut(id);
        let socket = connection.and_then(|connection| connection.transport.socket());
        let socket = socket.and_then(|socket| socket.of_shard());
        self.sockets.add(socket.ok_or(io::ErrorKind::NotConnected)?, id, !is_bare)
    }

    fn run_outputs(&mut self, now: Now) {
        while let Some(inquiry) = self.core.poll_inquiry() {
            if let Some(access) = &self.access {
                access.answer(inquiry, self.mailboxes.shards[usize::from(self.index.0)].clone());
            }
        }
        if let Some((ticket, batch, promise)) = self.refused.take() {
            self.submit(ticket, batch, promise);
        }
        while self.refused.is_none()
            && let Some(output) = self.core.poll_output()
        {
            match output {
                Output::Commit { ticket, batch, promise } => {
                    self.under_way.begin(&batch);
                    self.submit(ticket, batch, promise);
                }
                Output::Mail { to, mail } if to == self.index => self.own_mail.push_back(mail),
                Output::Mail { to, mail } => {
                    self.mail_out[usize::from(to.0)].push_back(mail);
                }
                Output::Hub(mail) => self.hub_out.push_back(HubItem::Mail(mail)),
                Output::Storing(conn) => self.put_behind_writer(conn),
                Output::Feed(conn) => self.unfed.push_back(conn),
                Output::HearOut { conn, client } => {
                    self.hear_out(conn, End::TakenOver(client), now);
                }
                Output::FeedStream { conn, .. } => {
                    // Its task may keep the runtime from asking for sockets.
                    (self.has_unasked, self.is_busy) = (true, true);
                    self.wake_reader(conn);
                }
                Output::CloseStream { conn, stream, last, code } => {
                    self.close_stream(conn, stream, last, code, now);
                }
                Output::ReadQueue(page) => self.reader.read(page),
                Output::CheckPassword { conn, check } => self.check_password(conn, check),
                Output::Close { conn, mut last, is_over } => {
                    if self.taps.is_on() {
                        self.taps.close(conn, &mut last, now);
                    }
                    if is_over && last.is_empty() && self.connections.is_bare(conn) {
                        self.connections.remove(conn);
                    } else {
                        self.close(conn, last, now);
                    }
                }
            }
        }
    }

    fn check_password(&self, conn: ConnId, check: PasswordCheck) {
        let mailbox = self.mailboxes.shards[usize::from(self.index.0)].clone();
        let answer = move |verdict| {
            mailbox.put(Mail::PasswordChecked { conn, verdict });
        };
        match &self.passwords {
            Some(threads) => threads.check(check, answer),
            None => answer(PasswordVerdict::Busy),
        }
    }

    fn send_mail(&mut self) {
        for (mailbox, mail) in self.mailboxes.shards.iter().zip(&mut self.mail_out) {
            mailbox.put_all(mail);
        }
        self.mailboxes.hub.put_all(&mut self.hub_out);
    }

    /// When the turn is due if nothing happens before.
    fn next_turn(&self) -> Option<Instant> {
        let blocked = self.refused.is_some()
            || self.hearings.iter().any(|hearing| hearing.is_polled)
            || !self.storing.is_empty()
            || self.timers_behind.is_some()
            || !self.hub_out.is_empty()
            || self.mail_out.iter().any(|mail| !mail.is_empty());
        let retry = blocked.then(|| self.clock.now().mono + RETRY);
        let (lingering, stall) = (self.connections.next_deadline(), self.stalls.next_deadline());
        let timers = self.core.poll_timeout().filter(|_| self.timers_behind.is_none());
        let due = [timers, lingering, stall, retry, self.connections.deadlines.next()];
        due.into_iter().flatten().min().map(|due| self.clock.instant_of(due))
    }
}
