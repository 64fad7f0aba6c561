//! The sending side: messages of which peers have not yet taken custody.
//!
//! ```text
//!        acked        sent          cursor                 last
//! log ────┼────────────┼──────────────┼──────────────────────┤
//!         │ in flight  │  backlog     │ on disk only         │
//!         ≤ FORWARD_IN_FLIGHT_BYTES   │
//!                      ≤ FORWARD_BACKLOG_BYTES
//! ```
//!
//! Invariant: `acked <= sent < cursor <= last + 1`, and the backlog holds, in order, every existing
//! row with `sent < row < cursor`.
//!
//! These are all sequences of the store. Frames to and from a peer use [numbers](Numbering).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use verge_model::{Class, Incarnation, Mutation, NodeKey};
use verge_storage::{LogBounds, LogKey, Numbering};

use super::{CustodySnapshot, ForwardBounds};
use crate::core::LogPlace;
use crate::effects::Effects;
use crate::grants::confinement::{LogRow, Passage};
use crate::limits::{
    FORWARD_BACKLOG_BYTES, FORWARD_IN_FLIGHT_BYTES, FORWARD_PAGE_BYTES, RELAYED_IN_FLIGHT_BYTES,
};
use crate::output::{Lane, Output};
use crate::wire::{Forward, Frame, Received};

#[derive(Debug)]
pub(crate) struct Senders {
    log_id: u64,
    life: Incarnation,
    windows: BTreeMap<(NodeKey, Class), Window>,
    /// Windows that may have something to send or read.
    touched: BTreeSet<(NodeKey, Class)>,
    /// Peers that take no messages yet.
    held: BTreeMap<NodeKey, BTreeSet<Hold>>,
    /// Records that no frame can carry; they are given up.
    oversized: u64,
}

/// Why a peer takes no messages yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hold {
    /// It has a new disk, and gets its sessions back first.
    NewDisk,
    /// Servers have earlier messages of this node for it.
    BehindServers,
}

#[derive(Debug)]
struct Window {
    numbering: Numbering,
    /// The life in which the peer greeted last.
    greeted_in: Option<Incarnation>,
    /// The last sequence given by the store.
    last: u64,
    /// The last sequence durable at the peer.
    acked: u64,
    /// The last sequence that ever left for the peer; of an earlier incarnation, all may have.
    sent: u64,
    /// `None`: no link.
    flow: Option<Flow>,
}

/// A window while its link is up.
#[derive(Debug)]
struct Flow {
    /// The next sequence to enter the backlog.
    cursor: u64,
    backlog: VecDeque<(u64, Bytes)>,
    backlog_bytes: usize,
    /// Sequences and sizes of what is sent and not acknowledged.
    in_flight: VecDeque<(u64, usize)>,
    in_flight_bytes: usize,
    reading: Option<Reading>,
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    from: u64,
    /// The log's last sequence when the read was asked for: the read sees all of it.
    last: u64,
}

impl Senders {
    pub(crate) fn new(log_id: u64, life: Incarnation) -> Self {
        Self {
            log_id,
            life,
            windows: BTreeMap::new(),
            touched: BTreeSet::new(),
            held: BTreeMap::new(),
            oversized: 0,
        }
    }

    pub(crate) fn restore(&mut self, bounds: ForwardBounds) {
        let window = Window::new(bounds.rows, bounds.numbering);
        self.windows.insert((bounds.peer, bounds.class), window);
    }

    fn window(&mut self, peer: NodeKey, class: Class) -> &mut Window {
        let new = || Window::new(LogBounds::NEW, Numbering::new(self.life));
        self.windows.entry((peer, class)).or_insert_with(new)
    }

    /// The number up to which a greeting says that a log of this node was taken.
    fn taken(&self, class: Class, received: &[Received]) -> u64 {
        let mine = |known: &&Received| known.class == class && known.log_id == self.log_id;
        received.iter().find(mine).map_or(0, |known| known.last)
    }

    /// Whether a peer that greets in `life` has rows that this node has lost, or has lost rows that were in its
    /// custody. Only a start loses any, so it is said once for each life of either.
    pub(crate) fn has_diverged(
        &mut self,
        (peer, life): (NodeKey, Incarnation),
        class: Class,
        received: &[Received],
    ) -> bool {
        let taken = self.taken(class, received);
        let Window { numbering, greeted_in, acked, .. } = self.window(peer, class);
        let row = numbering.row(taken);
        greeted_in.replace(life) != Some(life) && (row < *acked || numbering.number(row) != taken)
    }

    /// Whether a peer has taken rows that this node's disk does not have.
    pub(crate) fn has_lost(&mut self, peer: NodeKey, class: Class, received: &[Received]) -> bool {
        let taken = self.taken(class, received);
        let Window { numbering, acked, .. } = self.window(peer, class);
        let row = numbering.row(taken);
        row >= *acked && numbering.number(row) != taken
    }

    /// The link that carries `class` is up, and the peer greeted with what it has. `false`: it has
    /// more than was ever sent, so this log is not the one it took from.
    pub(crate) fn peer_up(
        &mut self,
        peer: NodeKey,
        class: Class,
        received: &[Received],
        fx: &mut Effects,
    ) -> bool {
        let taken = self.taken(class, received);
        let window = self.window(peer, class);
        let taken = window.numbering.row(taken);
        if taken > window.last {
            window.flow = None;
            return false;
        }
        window.flow = Some(Flow::from(taken.max(window.acked) + 1));
        window.acknowledge(peer, class, taken, fx);
        self.touched.insert((peer, class));
        true
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey, class: Class) {
        if let Some(window) = self.windows.get_mut(&(peer, class)) {
            window.flow = None;
        }
    }

    pub(crate) fn hold(&mut self, peer: NodeKey, why: Hold) {
        self.held.entry(peer).or_default().insert(why);
    }

    pub(crate) fn release(&mut self, peer: NodeKey, why: Hold) {
        if self.held.get_mut(&peer).is_some_and(|holds| holds.remove(&why) && holds.is_empty()) {
            self.held.remove(&peer);
        }
        self.resume(peer);
    }

    /// Looks at a peer's logs again.
    pub(crate) fn resume(&mut self, peer: NodeKey) {
        self.touched.extend(Class::ALL.map(|class| (peer, class)));
    }

    /// A row is committed.
    pub(crate) fn appended(&mut self, peer: NodeKey, class: Class, seq: u64, record: Bytes) {
        let window = self.window(peer, class);
        window.last = window.last.max(seq);
        if let Some(flow) = &mut window.flow {
            let fits = flow.backlog_bytes + record.len() <= FORWARD_BACKLOG_BYTES;
            if flow.cursor == seq && flow.reading.is_none() && fits {
                flow.enter(seq, record);
            }
            self.touched.insert((peer, class));
        }
    }

    /// Rows that were asked for. `at_end`: the log had no more when they were read.
    pub(crate) fn rows(
        &mut self,
        peer: NodeKey,
        class: Class,
        from: u64,
        rows: Vec<(u64, Bytes)>,
        at_end: bool,
    ) {
        let Some(window) = self.windows.get_mut(&(peer, class)) else { return };
        let Some(flow) = &mut window.flow else { return };
        let Some(reading) = flow.reading.filter(|reading| reading.from == from) else { return };
        flow.reading = None;
        for (seq, record) in rows {
            if seq >= flow.cursor {
                flow.enter(seq, record);
            }
        }
        if at_end {
            // What is missing up to there does not exist any more.
            flow.cursor = flow.cursor.max(reading.last + 1);
        }
        self.touched.insert((peer, class));
    }

    pub(crate) fn handle_ack(
        &mut self,
        peer: NodeKey,
        class: Class,
        log_id: u64,
        last: u64,
        fx: &mut Effects,
    ) -> Result<(), String> {
        let Some(window) = self.windows.get_mut(&(peer, class)) else { return Ok(()) };
        if log_id != self.log_id {
            return Ok(());
        }
        let last = window.numbering.row(last);
        if last > window.last {
            return Err("it acknowledges messages that were never sent".into());
        }
        window.acknowledge(peer, class, last, fx);
        self.touched.insert((peer, class));
        Ok(())
    }

    /// Sends what the windows allow, and asks for rows that are not in memory.
    ///
    /// `others`: how many other nodes there are.
    pub(crate) fn push(
        &mut self,
        others: usize,
        passage: impl Fn(NodeKey, LogRow, &Bytes) -> Passage,
        fx: &mut Effects,
    ) {
        for (peer, class) in std::mem::take(&mut self.touched) {
            if class != Class::Copies && self.held.contains_key(&peer) {
                continue;
            }
            let Some(window) = self.windows.get_mut(&(peer, class)) else { continue };
            let Some(flow) = &mut window.flow else { continue };
            let bytes_max = match fx.is_relayed(peer, Lane::of(class).link()) {
                true => FORWARD_IN_FLIGHT_BYTES.min(RELAYED_IN_FLIGHT_BYTES / others.max(1)),
                false => FORWARD_IN_FLIGHT_BYTES,
            };
            while flow.may_send(bytes_max) {
                let Some((seq, mut record)) = flow.backlog.pop_front() else { break };
                let len = record.len();
                match passage(peer, LogRow { class, seq }, &record) {
                    Passage::Send => {}
                    Passage::Withhold => record = Bytes::new(),
                    Passage::Wait => {
                        flow.backlog.push_front((seq, record));
                        break;
                    }
                }
                flow.backlog_bytes -= len;
                if !Frame::carries(len) {
                    self.oversized += 1;
                    tracing::error!(peer = %peer, class = %class, seq, len, "a message is too large to forward");
                    continue;
                }
                let forward = Forward { class, seq: window.numbering.number(seq), record };
                fx.send(peer, Lane::of(class), &Frame::Forward(forward));
                flow.in_flight.push_back((seq, len));
                window.sent = window.sent.max(seq);
                flow.in_flight_bytes += len;
            }
            if flow.backlog.is_empty() && flow.reading.is_none() && flow.cursor <= window.last {
                flow.reading = Some(Reading { from: flow.cursor, last: window.last });
                let (from_seq, bytes_max) = (flow.cursor, FORWARD_PAGE_BYTES);
                fx.push(Output::ReadForward { peer, class, from_seq, bytes_max });
            }
            let sent = flow.in_flight.back().map(|(seq, _)| *seq);
            if let Some(sent) = sent.filter(|_| Mutation::ForgottenWhenSent.is_on()) {
                window.acknowledge(peer, class, sent, fx);
            }
        }
    }

    /// Whether a row has left for the peer.
    pub(crate) fn has_left(&self, peer: NodeKey, class: Class, seq: u64) -> bool {
        self.windows.get(&(peer, class)).is_some_and(|window| seq <= window.sent)
    }

    /// How far a log is.
    pub(crate) fn place(&self, peer: NodeKey, class: Class) -> LogPlace {
        let window = self.windows.get(&(peer, class));
        window.map_or(LogPlace::default(), |it| LogPlace { last: it.last, acked: it.acked })
    }

    /// How many rows of one class a peer has not taken custody of.
    pub(crate) fn pending_of(&self, peer: NodeKey, class: Class) -> u64 {
        self.windows.get(&(peer, class)).map_or(0, |window| window.last - window.acked)
    }

    /// How many rows a peer has not taken custody of.
    pub(crate) fn pending(&self, peer: NodeKey) -> u64 {
        let classes = Class::LOGS.into_iter();
        classes.map(|class| self.pending_of(peer, class)).sum()
    }

    /// Messages that peers have not taken custody of, by peer and class.
    pub(crate) fn custody(&self) -> Vec<CustodySnapshot> {
        let of = |((peer, class), window): (&(NodeKey, Class), &Window)| CustodySnapshot {
            peer: *peer,
            class: *class,
            acked: window.acked,
            messages: window.last - window.acked,
        };
        let held = self.windows.iter().map(of);
        held.filter(|held| held.messages > 0 && held.class != Class::Copies).collect()
    }

    /// The last sequence of each log for a peer.
    pub(crate) fn ends(&self, peer: NodeKey) -> [u64; Class::ALL.len()] {
        Class::ALL.map(|class| self.windows.get(&(peer, class)).map_or(0, |window| window.last))
    }

    /// Whether the peer has custody of its logs up to these ends.
    pub(crate) fn reached(&self, peer: NodeKey, ends: &[u64; Class::ALL.len()]) -> bool {
        let acked = |class| self.windows.get(&(peer, class)).map_or(0, |window| window.acked);
        Class::ALL.into_iter().zip(ends).all(|(class, end)| acked(class) >= *end)
    }

    pub(crate) fn oversized(&self) -> u64 {
        self.oversized
    }

    /// Drops the oldest rows for a peer that has no link, and returns how many.
    pub(crate) fn drop_oldest(&mut self, log: CustodySnapshot, fx: &mut Effects) -> u64 {
        let CustodySnapshot { peer, class, acked, messages } = log;
        let window = self.windows.get_mut(&(peer, class));
        let Some(window) = window.filter(|window| window.flow.is_none()) else { return 0 };
        let before = window.acked;
        window.acknowledge(peer, class, window.last.min(acked + messages), fx);
        window.acked - before
    }

    pub(crate) fn forget(&mut self, peer: NodeKey, fx: &mut Effects) {
        for class in Class::LOGS {
            // The store goes on counting: if the peer comes back, its log does not begin anew.
            if let Some(window) = self.windows.get_mut(&(peer, class)) {
                window.acked = window.last;
                fx.batch.trim(LogKey::Forward { peer, class }, window.last);
            }
        }
    }
}

impl Window {
    fn new(LogBounds { first, next }: LogBounds, numbering: Numbering) -> Self {
        let (last, acked) = (next - 1, first - 1);
        Self { numbering, greeted_in: None, last, acked, sent: last, flow: None }
    }

    fn acknowledge(&mut self, peer: NodeKey, class: Class, last: u64, fx: &mut Effects) {
        if last <= self.acked {
            return;
        }
        self.acked = last;
        fx.batch.trim(LogKey::Forward { peer, class }, last);
        let Some(flow) = &mut self.flow else { return };
        while flow.in_flight.front().is_some_and(|(seq, _)| *seq <= last) {
            if let Some((_, len)) = flow.in_flight.pop_front() {
                flow.in_flight_bytes -= len;
            }
        }
    }
}

impl Flow {
    fn from(cursor: u64) -> Self {
        Self {
            cursor,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            reading: None,
        }
    }

    fn enter(&mut self, seq: u64, record: Bytes) {
        self.backlog_bytes += record.len();
        self.backlog.push_back((seq, record));
        self.cursor = seq + 1;
    }

    /// One record may go whatever its size, so that none waits for ever.
    fn may_send(&self, bytes_max: usize) -> bool {
        let Some((_, next)) = self.backlog.front() else { return false };
        self.in_flight.is_empty() || self.in_flight_bytes + next.len() <= bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::LinkState;
    use crate::output::LinkKind;

    const PEER: NodeKey = NodeKey(3);
    const CLASS: Class = Class::Control;
    /// The sizes of records that do not pass.
    const WITHHELD: usize = 77;
    const WAITING: usize = 78;

    fn linked() -> (Senders, Effects) {
        let mut fx = Effects::default();
        fx.set_link(PEER, LinkKind::Fast, LinkState::Established);
        (Senders::new(7, 0), fx)
    }

    fn record(len: usize) -> Bytes {
        Bytes::from(vec![0; len])
    }

    fn holding(last: u64) -> ForwardBounds {
        let rows = LogBounds { first: 1, next: last + 1 };
        ForwardBounds { peer: PEER, class: CLASS, rows, numbering: Numbering::new(0) }
    }

    fn took(last: u64) -> [Received; 1] {
        [Received { class: CLASS, log_id: 7, last }]
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn transcript(senders: &mut Senders, fx: &mut Effects) -> Vec<String> {
        let by_size = |_, _, record: &Bytes| match record.len() {
            WITHHELD => Passage::Withhold,
            WAITING => Passage::Wait,
            _ => Passage::Send,
        };
        senders.push(1, by_size, fx);
        let writes = fx.batch.ops().len();
        fx.batch = verge_storage::Batch::new();
        std::iter::from_fn(|| fx.poll())
            .map(|output| match output {
                Output::Send { frame, .. } => match Frame::decode(frame).unwrap().unwrap() {
                    Frame::Forward(it) if it.record.is_empty() => format!("skip {}", it.seq),
                    Frame::Forward(forward) => format!("send {}", forward.seq),
                    other => format!("{other:?}"),
                },
                Output::ReadForward { from_seq, .. } => format!("read {from_seq}"),
                other => format!("{other:?}"),
            })
            .chain((0..writes).map(|_| "trim".to_owned()))
            .collect()
    }

    #[test]
    fn what_is_appended_on_a_link_goes_out_at_once_and_is_trimmed_when_acknowledged() {
        let (mut senders, mut fx) = linked();
        assert!(senders.peer_up(PEER, CLASS, &[], &mut fx));
        senders.appended(PEER, CLASS, 1, record(10));
        senders.appended(PEER, CLASS, 2, record(10));
        assert_eq!(transcript(&mut senders, &mut fx), ["send 1", "send 2"]);
        senders.handle_ack(PEER, CLASS, 7, 2, &mut fx).unwrap();
        assert_eq!(transcript(&mut senders, &mut fx), ["trim"]);
        assert_eq!(senders.pending(PEER), 0);
        assert!(senders.handle_ack(PEER, CLASS, 7, 3, &mut fx).is_err());
    }

    #[test]
    fn what_was_appended_without_a_link_is_read_from_the_log() {
        let (mut senders, mut fx) = linked();
        senders.restore(holding(5));
        senders.appended(PEER, CLASS, 6, record(1));
        assert_eq!(transcript(&mut senders, &mut fx), [""; 0]);
        assert!(senders.peer_up(PEER, CLASS, &took(3), &mut fx));
        assert_eq!(transcript(&mut senders, &mut fx), ["read 4", "trim"]);
        senders.appended(PEER, CLASS, 7, record(1));
        senders.rows(PEER, CLASS, 4, vec![(4, record(1)), (5, record(1))], false);
        assert_eq!(transcript(&mut senders, &mut fx), ["send 4", "send 5", "read 6"]);
        senders.rows(PEER, CLASS, 6, vec![(6, record(1)), (7, record(1))], true);
        senders.appended(PEER, CLASS, 8, record(1));
        assert_eq!(transcript(&mut senders, &mut fx), ["send 6", "send 7", "send 8"]);
    }

    #[test]
    fn a_withheld_row_keeps_its_number_and_one_that_waits_holds_up_the_next() {
        let (mut senders, mut fx) = linked();
        senders.peer_up(PEER, CLASS, &[], &mut fx);
        for (seq, len) in (1..).zip([1, WITHHELD, WAITING, 1]) {
            senders.appended(PEER, CLASS, seq, record(len));
        }
        assert_eq!(transcript(&mut senders, &mut fx), ["send 1", "skip 2"]);
        senders.resume(PEER);
        senders.push(1, |_, _, _| Passage::Send, &mut fx);
        assert_eq!(transcript(&mut senders, &mut fx), ["send 3", "send 4"]);
    }

    #[test]
    fn only_a_peer_without_a_link_loses_its_oldest_rows() {
        let (mut senders, mut fx) = linked();
        senders.restore(holding(9));
        let oldest = |acked| CustodySnapshot { peer: PEER, class: CLASS, acked, messages: 4 };
        assert_eq!(senders.drop_oldest(oldest(0), &mut fx), 4);
        assert!(senders.peer_up(PEER, CLASS, &took(1), &mut fx));
        assert_eq!(senders.drop_oldest(oldest(4), &mut fx), 0);
        assert_eq!(transcript(&mut senders, &mut fx), ["read 5", "trim"]);
    }

    #[test]
    fn rows_that_expired_on_disk_are_passed_over() {
        let (mut senders, mut fx) = linked();
        senders.restore(holding(5));
        senders.peer_up(PEER, CLASS, &[], &mut fx);
        assert_eq!(transcript(&mut senders, &mut fx), ["read 1"]);
        senders.rows(PEER, CLASS, 1, vec![(3, record(1))], true);
        senders.appended(PEER, CLASS, 6, record(1));
        assert_eq!(transcript(&mut senders, &mut fx), ["send 3", "send 6"]);
    }

    #[test]
    fn the_window_bounds_what_is_in_flight_and_the_backlog_what_is_in_memory() {
        let (mut senders, mut fx) = linked();
        senders.peer_up(PEER, CLASS, &[], &mut fx);
        let half = FORWARD_IN_FLIGHT_BYTES / 2;
        for seq in 1..=6 {
            senders.appended(PEER, CLASS, seq, record(half));
            if seq == 1 {
                assert_eq!(transcript(&mut senders, &mut fx), ["send 1"]);
            }
        }
        // 2 fills the window, 3 waits in memory, 4 to 6 on disk only.
        assert_eq!(transcript(&mut senders, &mut fx), ["send 2"]);
        senders.handle_ack(PEER, CLASS, 7, 1, &mut fx).unwrap();
        assert_eq!(transcript(&mut senders, &mut fx), ["send 3", "read 4", "trim"]);
        senders.rows(PEER, CLASS, 4, vec![(4, record(half))], false);
        assert_eq!(transcript(&mut senders, &mut fx), [""; 0]);
    }

    #[test]
    fn a_link_that_returns_goes_on_after_what_the_peer_has_and_ignores_old_reads() {
        let (mut senders, mut fx) = linked();
        senders.restore(holding(9));
        senders.peer_up(PEER, CLASS, &took(4), &mut fx);
        assert_eq!(transcript(&mut senders, &mut fx), ["read 5", "trim"]);
        senders.rows(PEER, CLASS, 5, vec![(5, record(1)), (6, record(1))], false);
        assert_eq!(transcript(&mut senders, &mut fx), ["send 5", "send 6", "read 7"]);
        senders.peer_down(PEER, CLASS);
        senders.peer_up(PEER, CLASS, &took(4), &mut fx);
        assert_eq!(transcript(&mut senders, &mut fx), ["read 5"]);
        senders.rows(PEER, CLASS, 7, vec![(7, record(1))], true);
        assert_eq!(transcript(&mut senders, &mut fx), [""; 0]);
    }

    #[test]
    fn a_peer_that_has_more_than_was_sent_stops_the_log() {
        let (mut senders, mut fx) = linked();
        senders.restore(holding(2));
        assert!(!senders.peer_up(PEER, CLASS, &took(3), &mut fx));
        senders.appended(PEER, CLASS, 3, record(1));
        assert_eq!(transcript(&mut senders, &mut fx), [""; 0]);
        let other_log = [Received { class: CLASS, log_id: 6, last: 3 }];
        assert!(senders.peer_up(PEER, CLASS, &other_log, &mut fx));
    }
}
