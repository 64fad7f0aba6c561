//! Three nodes with stores in memory, and links that a test may cut or pause.

mod denied;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use verge_model::{Class, Hlc, MessageId, Millis, NodeKey, Now, UnixMillis};
use verge_storage::key::KeyRange;
use verge_storage::record::MessageRecord;
use verge_storage::{Batch, Family, MemoryStore, Store};

use super::*;

const TODAY: u64 = 1_800_000_000_000;
const LOST: Outcome = Outcome::Failed(Failure::WorkerLost);
const REFUSED: Outcome = Outcome::Failed(Failure::Refused);

#[test]
fn a_backlog_outlasts_a_restart_and_is_shared_out_in_pages() {
    let mut mesh = Mesh::new(|_| ());
    mesh.publish(0, 0..5_000);
    mesh.restart(0);
    mesh.join(1, 4);
    mesh.join(2, 4);
    assert_eq!([mesh.holds(1), mesh.holds(2)], [[0, 1, 2, 3], [4, 5, 6, 7]]);
    mesh.leave(1);
    assert_eq!(mesh.work(2), Vec::from_iter(0..5_000));
    assert_eq!((mesh.ledger[&Entry::Delivered], mesh.rows(0)), (5_000, 0));
}

#[test]
fn an_idle_worker_at_another_node_comes_before_a_busy_one_here() {
    let mut mesh = Mesh::new(|_| ());
    mesh.join(0, 32);
    mesh.join(1, 32);
    mesh.publish(0, 0..2);
    assert_eq!([mesh.holds(0), mesh.holds(1)], [[0], [1]]);
    mesh.publish(0, 2..22);
    mesh.wait(500);
    let counts = [0, 1].map(|it| mesh.holds(it).len());
    assert!(counts[0] + counts[1] == 22 && counts[1] > 5, "{counts:?}");
}

#[test]
fn a_refused_message_goes_to_another_node_and_ends_as_a_dead_letter() {
    let mut mesh = Mesh::new(|it| it.attempts_max = 2);
    mesh.join(0, 1);
    mesh.join(1, 1);
    mesh.publish(0, 7..8);
    mesh.answer(0, REFUSED);
    assert_eq!(mesh.offers.len(), 0);
    mesh.wait(1_000);
    assert_eq!(mesh.answer(1, REFUSED), [7]);
    mesh.restart(0);
    assert_eq!((mesh.status(0).dead_letters, mesh.offers.len()), (1, 0));
    assert_eq!(mesh.call(0, |it, io| it.take_dead_letters(("q", None), true, io)), Some((1, 0)));
    assert_eq!((mesh.work(1), mesh.rows(0)), (vec![7], 0));
}

#[test]
fn only_the_message_that_crashes_workers_becomes_a_dead_letter() {
    let mut mesh = Mesh::new(|it| it.attempts_max = 3);
    mesh.publish(0, 0..6);
    let (mut done, mut crashes) = (Vec::new(), 0);
    mesh.join(1, 32);
    while !mesh.offers.is_empty() {
        if mesh.holds(1).contains(&3) {
            crashes += 1;
            mesh.leave(1);
            mesh.join(1, 32);
        } else {
            done.extend(mesh.answer(1, Outcome::Done));
        }
    }
    assert_eq!((done, crashes, mesh.status(0).dead_letters), (vec![0, 1, 2, 4, 5], 3, 1));
}

#[test]
fn a_cut_ends_leases_and_a_late_acknowledgement_spares_the_duplicate() {
    let mut mesh = Mesh::new(|it| it.attempts_max = 1);
    mesh.publish(0, 0..3);
    mesh.join(1, 2);
    mesh.set_link(0, 1, false);
    mesh.publish(1, 10..11);
    assert_eq!((mesh.status(0).waiting, mesh.work(1)), (3, vec![0, 1, 10]));
    mesh.set_link(0, 1, true);
    assert_eq!(mesh.work(1), [2]);
}

#[test]
fn a_paused_holder_delays_a_worker_for_a_second() {
    let mut mesh = Mesh::new(|_| ());
    mesh.publish(0, 0..2);
    mesh.join(1, 1);
    mesh.paused = Some(0);
    mesh.answer(1, Outcome::Done);
    mesh.publish(2, 10..13);
    mesh.wait(1_000);
    assert_eq!(mesh.work(1), [10, 11, 12]);
    mesh.paused = None;
    mesh.wait(10);
    assert_eq!(mesh.work(1), [1]);
}

#[test]
fn each_policy_keeps_the_bound() {
    let policies = [Overflow::Reject, Overflow::DropNewest, Overflow::DropOldest];
    for (policy, kept) in policies.into_iter().zip([[0, 1], [0, 1], [3, 4]]) {
        let mut mesh = Mesh::new(|it| (it.messages_max, it.policy) = (2, policy));
        mesh.publish(0, 0..5);
        let Counts { rejected, dropped, .. } = mesh.status(0).counts;
        assert_eq!((rejected, dropped), if policy == Overflow::Reject { (3, 0) } else { (0, 3) });
        mesh.join(0, 9);
        assert_eq!(mesh.work(0), kept);
    }
}

#[test]
fn a_backlog_moves_as_far_as_the_target_has_room_and_keeps_its_age() {
    let mut mesh = Mesh::new(|it| (it.messages_max, it.retention_ms) = (300, 10_000));
    mesh.nodes[1].epoch += 3_600_000;
    mesh.restart(1);
    mesh.call(0, |it, _| it.set_targets(vec![NodeKey(1)], false));
    mesh.publish(0, 0..300);
    mesh.publish(1, 300..320);
    mesh.wait(9_000);
    assert_eq!([0, 1].map(|it| mesh.status(it).waiting), [20, 300]);
    assert_eq!([Entry::Moved, Entry::Imported].map(|it| mesh.ledger[&it]), [280; 2]);
    mesh.wait(2_000);
    assert_eq!((mesh.ledger[&Entry::TooOld], mesh.rows(0), mesh.rows(1)), (320, 0, 0));
}

#[test]
fn a_worker_that_keeps_reconnecting_or_has_a_size_limit_leaves_retries_to_a_busy_one() {
    for reconnects in [true, false] {
        let mut mesh = Mesh::new(|it| {
            (it.attempts_max, it.retry_delay_ms) = (if reconnects { 5 } else { 2 }, 10)
        });
        mesh.join(1, 1);
        mesh.publish(0, 0..2);
        for _ in 0..10 {
            mesh.join(0, 1);
            mesh.wait(2_000);
            if reconnects {
                mesh.leave(0)
            } else {
                drop(mesh.answer(0, Outcome::Failed(Failure::TooLarge)))
            }
        }
        assert_eq!(mesh.work(1), [0, 1]);
    }
}

#[test]
fn a_drained_node_keeps_neither_retries_nor_dead_letters() {
    let mut mesh = Mesh::new(|it| it.retry_delay_ms = 3_600_000);
    mesh.publish(0, 0..2);
    mesh.join(0, 1);
    mesh.answer(0, REFUSED);
    mesh.answer(0, Outcome::Dead(Failure::Refused));
    mesh.call(0, |it, _| it.set_worker("q", 0, None));
    mesh.call(0, |it, _| it.set_targets(vec![NodeKey(2)], true));
    assert_eq!((mesh.rows(0), mesh.status(2).waiting, mesh.status(2).dead_letters), (0, 1, 1));
}

#[test]
fn setting_the_clock_expires_nothing_and_a_message_s_own_expiry_holds() {
    let mut mesh = Mesh::new(|_| ());
    mesh.nodes[0].epoch = 0;
    mesh.restart(0);
    mesh.publish(0, 0..1);
    mesh.expiry_ms = Some(5_000);
    mesh.publish(0, 1..2);
    mesh.nodes[0].epoch = TODAY;
    mesh.wait(4_000);
    assert_eq!(mesh.status(0).waiting, 2);
    mesh.wait(2_000);
    mesh.restart(0);
    mesh.join(0, 9);
    assert_eq!((mesh.work(0), mesh.ledger[&Entry::Expired]), (vec![0], 1));
}

#[test]
fn security_a_worker_gets_nothing_of_an_earlier_filter_and_a_deletion_leaves_no_row() {
    let mut mesh = Mesh::new(|_| ());
    mesh.publish(0, 0..2);
    mesh.spec.topic_filter = "other".into();
    mesh.restart(0);
    mesh.join(0, 9);
    assert_eq!((mesh.offers.len(), mesh.status(0).dead_letters), (0, 2));
    mesh.call(0, |it, io| it.delete("q", io));
    assert_eq!(mesh.rows(0), 0);
}

#[test]
fn a_worker_that_fails_everything_makes_no_dead_letters_while_another_is_busy() {
    let mut mesh = Mesh::new(|it| (it.retry_delay_ms, it.attempts_max) = (10, 4));
    mesh.publish(0, 0..20);
    mesh.join(1, 1);
    mesh.join(2, 1);
    for _ in 0..500 {
        mesh.answer(2, REFUSED);
        mesh.wait(20);
    }
    assert_eq!(mesh.status(0).dead_letters, 0);
    mesh.publish(0, 20..21);
    mesh.wait(100);
    assert_eq!(mesh.answer(2, Outcome::Done), [20], "it still gets new messages");
    for _ in 0..2_000 {
        [1, 2].into_iter().for_each(|node| drop(mesh.answer(node, REFUSED)));
        mesh.wait(20);
    }
    assert_eq!(mesh.status(0).dead_letters, 20, "all workers refuse them");
}

#[test]
fn a_move_displaces_neither_messages_nor_dead_letters() {
    let mut mesh = Mesh::new(|it| (it.messages_max, it.policy) = (3, Overflow::DropOldest));
    for node in 0..2 {
        mesh.publish(node, 0..2);
        mesh.join(2, 2);
        mesh.answer(2, Outcome::Dead(Failure::Refused));
        mesh.leave(2);
    }
    mesh.call(0, |it, _| it.set_targets(vec![NodeKey(1)], true));
    [1, 0].into_iter().for_each(|node| mesh.publish(node, 2..4));
    mesh.wait(9_000);
    assert_eq!(
        [0, 1].map(|it| mesh.status(it)).map(|it| (it.waiting, it.dead_letters)),
        [(1, 1), (3, 3)]
    );
}

#[test]
fn drop_oldest_also_drops_a_message_that_waits_for_its_retry() {
    let mut mesh = Mesh::new(|it| (it.messages_max, it.policy) = (1, Overflow::DropOldest));
    mesh.join(0, 1);
    mesh.publish(0, 0..1);
    mesh.answer(0, REFUSED);
    mesh.publish(0, 1..2);
    mesh.wait(2_000);
    assert_eq!(mesh.work(0), [1]);
}

#[test]
fn a_node_that_missed_a_deletion_sets_its_messages_aside() {
    let mut mesh = Mesh::new(|_| ());
    mesh.publish(0, 0..2);
    mesh.spec.generation = 1;
    mesh.restart(0);
    mesh.join(0, 9);
    assert_eq!((mesh.offers.len(), mesh.status(0).dead_letters), (0, 2));
    mesh.call(0, |it, io| it.take_dead_letters(("q", None), true, io));
    assert_eq!(mesh.work(0), [0, 1]);
}

#[test]
fn a_last_attempt_that_waits_for_an_idle_worker_blocks_no_other_message() {
    let mut mesh = Mesh::new(|it| it.attempts_max = 2);
    mesh.join(1, 9);
    mesh.publish(0, 0..1);
    mesh.join(2, 9);
    mesh.publish(0, 1..2);
    mesh.leave(2);
    mesh.publish(0, 2..4);
    mesh.wait(100);
    assert_eq!((mesh.answer(1, Outcome::Done), mesh.work(1)), (vec![0, 2, 3], vec![1]));
}

#[test]
fn a_worker_that_is_never_idle_is_emptied_for_a_last_attempt() {
    let mut mesh = Mesh::new(|it| it.attempts_max = 2);
    mesh.join(2, 1);
    mesh.publish(0, 0..200);
    mesh.join(1, 4);
    mesh.leave(2);
    let mut one_by_one = (0..60).map(|_| {
        let Offer { queue, lease, message, .. } = mesh.offers.remove(0);
        mesh.call(1, |it, io| it.handle_outcome((&queue, 1, lease), Outcome::Done, io));
        mesh.wait(700);
        message.id.seq
    });
    assert!(one_by_one.any(|it| it == 0));
}

#[test]
fn retention_ends_the_wait_for_a_retry() {
    let mut mesh = Mesh::new(|it| (it.retention_ms, it.retry_delay_ms) = (2_000, 3_600_000));
    mesh.join(0, 1);
    mesh.publish(0, 0..1);
    mesh.answer(0, REFUSED);
    mesh.wait(2_000);
    assert_eq!((mesh.ledger[&Entry::TooOld], mesh.rows(0)), (1, 0));
}

/// Each node has at most one worker, with the node's number.
#[derive(Default)]
struct Mesh {
    spec: Spec,
    nodes: Vec<Node>,
    links: BTreeSet<(usize, usize)>,
    frames: VecDeque<(usize, usize, Vec<u8>)>,
    paused: Option<usize>,
    offers: Vec<Offer>,
    ledger: BTreeMap<Entry, u64>,
    expiry_ms: Option<u64>,
    mono: u64,
    seq: Cell<u64>,
}

struct Node {
    queues: Queues,
    store: MemoryStore,
    epoch: u64,
    due: Option<Millis>,
}

impl Mesh {
    fn new(change: impl Fn(&mut Spec)) -> Self {
        let mut mesh = Self::default();
        mesh.spec.topic_filter = "t/#".into();
        change(&mut mesh.spec);
        for key in 0..3 {
            let store = MemoryStore::new(&"node".parse().expect("a node id"), 0);
            let queues = Queues::new(NodeKey(key), 0);
            mesh.nodes.push(Node { queues, store, epoch: TODAY, due: None });
        }
        (0..3).for_each(|node| mesh.restart(node));
        mesh
    }

    fn restart(&mut self, node: usize) {
        let others = (0..3).filter(|it| *it != node);
        others.clone().for_each(|other| self.set_link(node, other, false));
        self.nodes[node].queues = Queues::new(NodeKey(node as u64), self.seq.get());
        let queue = Arc::new(Declared::new("q", self.spec.clone(), None).expect("it is valid"));
        self.call(node, |it, io| it.declare(queue, io));
        others.for_each(|other| self.set_link(node, other, true));
    }

    fn set_link(&mut self, a: usize, b: usize, is_up: bool) {
        for (node, other) in [(a, b), (b, a)] {
            let peer = NodeKey(other as u64);
            if is_up {
                self.links.insert((node, other));
                self.turn(node, |it, io| it.handle_link_up(peer, io));
            } else {
                self.links.remove(&(node, other));
                self.turn(node, |it, _| it.handle_link_down(peer));
            }
        }
        self.wait(10);
    }

    fn publish(&mut self, node: usize, numbers: std::ops::Range<u64>) {
        let (queue, expiry) = (self.status(node).queue, self.expiry_ms);
        for seq in numbers.filter(|_| !queue.rejects(100)) {
            let collected = self.turn(node, |_, io| {
                let message = MessageRecord {
                    id: MessageId { node: NodeKey(9), incarnation: 1, seq },
                    publisher: "car".into(),
                    stamp: Hlc(1),
                    expires_at: expiry.map(|it| UnixMillis(io.now.wall.0 + it)),
                    topic: "t/1".into(),
                    qos: 1,
                    retain: false,
                    class: Class::Telemetry,
                    properties: <_>::default(),
                    payload: <_>::default(),
                };
                queue.collect((&message, 100), ((io.next_seq)(), true), io.now, io.batch)
            });
            collected.inspect(|one| self.call(node, |it, io| it.handle_collected(one, true, io)));
        }
    }

    fn join(&mut self, node: usize, window: usize) {
        self.call(node, |it, _| it.set_worker("q", node as u64, Some(window)));
        self.wait(100);
    }

    fn leave(&mut self, node: usize) {
        self.call(node, |it, _| it.set_worker("q", node as u64, None));
        self.answer(node, LOST);
    }

    fn holds(&self, node: usize) -> Vec<u64> {
        let own = self.offers.iter().filter(|it| it.worker == node as u64);
        own.map(|it| it.message.id.seq).collect()
    }

    /// Answers what a worker holds.
    fn answer(&mut self, node: usize, outcome: Outcome) -> Vec<u64> {
        let held = self.holds(node);
        let offers: Vec<_> = self.offers.extract_if(.., |it| it.worker == node as u64).collect();
        for Offer { queue, worker, lease, .. } in offers {
            self.call(node, |it, io| it.handle_outcome((&queue, worker, lease), outcome, io));
        }
        held
    }

    /// Acknowledges messages until no more come, and returns them sorted.
    fn work(&mut self, node: usize) -> Vec<u64> {
        let rounds = std::iter::repeat_with(|| self.answer(node, Outcome::Done));
        let mut all: Vec<_> = rounds.take_while(|it| !it.is_empty()).flatten().collect();
        all.sort_unstable();
        all
    }

    fn status(&mut self, node: usize) -> Status {
        self.call(node, |it, io| it.status(io).remove(0))
    }

    fn rows(&self, node: usize) -> usize {
        let page = self.nodes[node].store.scan(Family::Meta, &KeyRange::prefix(b"work/"), 99);
        page.expect("memory can be read").rows.len()
    }

    fn wait(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.mono += 10;
            for node in 0..3 {
                while self.nodes[node].due.is_some_and(|due| due.0 <= self.mono) {
                    self.turn(node, |_, _| ());
                }
            }
            self.pass_frames();
        }
    }

    fn call<T>(&mut self, node: usize, input: impl FnOnce(&mut Queues, &mut Io<'_>) -> T) -> T {
        let result = self.turn(node, input);
        self.pass_frames();
        result
    }

    fn store(&mut self, at: usize, received: Received) {
        self.turn(at, |it, io| it.handle_stored(received, true, io));
    }

    fn pass_frames(&mut self) {
        while let Some(place) = self.frames.iter().position(|it| Some(it.1) != self.paused) {
            let (from, to, bytes) = self.frames.remove(place).expect("it was found");
            let frame = (NodeKey(from as u64), &bytes[..]);
            self.turn(to, |it, io| it.handle_frame(frame, &|_| true, &|_| true, io))
                .expect("a frame");
        }
    }

    fn turn<T>(&mut self, at: usize, input: impl FnOnce(&mut Queues, &mut Io<'_>) -> T) -> T {
        let (node, mut batch) = (&mut self.nodes[at], Batch::new());
        let now = Now { mono: Millis(self.mono), wall: UnixMillis(node.epoch + self.mono) };
        let next_seq = || self.seq.replace(self.seq.get() + 1);
        let mut io = Io::new(&node.store, &mut batch, &next_seq, &RightClock, now);
        let result = input(&mut node.queues, &mut io);
        node.due = node.queues.step(&mut io);
        let outputs = io.into_outputs();
        node.store.commit(&[batch], true).expect("memory can be written");
        for output in outputs {
            match output {
                Output::Send(to, _) if !self.links.contains(&(at, to.0 as usize)) => {}
                Output::Send(to, bytes) => self.frames.push_back((at, to.0 as usize, bytes)),
                Output::Offer(offer) => self.offers.push(offer),
                Output::Store(received) => self.store(at, received),
                Output::Ledger(entry, ..) => *self.ledger.entry(entry).or_default() += 1,
            }
        }
        result
    }
}

struct RightClock;

impl crate::StoredTimes for RightClock {
    fn correct(&self, time: UnixMillis) -> UnixMillis {
        time
    }

    fn must_wait(&self, _: bool, _: Now) -> bool {
        false
    }
}
