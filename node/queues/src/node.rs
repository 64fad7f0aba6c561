//! All queues of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use verge_model::{Class, Millis, NodeKey, component};
use verge_storage::Family;
use verge_storage::record::MessageRecord;

use crate::backlog::Backlog;
use crate::behind::Behind;
use crate::declared::{Collected, Declared};
use crate::dispatcher::{Dispatcher, Lease, WorkerId};
use crate::frame::{Failure, Frame, Item, Outcome, Page, Staff};
use crate::output::{Entry, Io, Output};
use crate::row::{Head, Id, Rows};
use crate::spec::{QUEUES_MAX, check_name};
use crate::transfer::{Targets, Transfer};
use crate::view::{DeadLetter, Status};

/// How often a backlog's retention and transfer are checked.
const TICK: Duration = Duration::from_secs(1);
/// Most pulls of one queue in one step.
const PULLS_MAX: usize = 16;
/// Most names that peers may watch, since they may know a queue before this node does.
const WATCHED_MAX: usize = 4 * QUEUES_MAX;

/// The queues of a node. Call [`Self::step`] after inputs, and when its time has come.
#[derive(Debug)]
pub struct Queues {
    node: NodeKey,
    first_seq: u64,
    queues: BTreeMap<Arc<str>, Queue>,
    /// Queues whose stored rows were deleted since the start, or are about to be.
    deleted: BTreeSet<Arc<str>>,
    peers: BTreeSet<NodeKey>,
    /// By queue, the peers that have workers, and whether they were told that it is ready.
    watchers: BTreeMap<Arc<str>, BTreeMap<NodeKey, (Staff, bool)>>,
    /// Outcomes to send. Those for a peer without a link, no more than workers had of it, wait for one.
    outcomes: BTreeMap<(NodeKey, Arc<str>), Outcomes>,
    targets: Targets,
    behind: Behind,
}

type Outcomes = Vec<(Id, Outcome)>;

#[derive(Debug)]
struct Queue {
    backlog: Backlog,
    dispatcher: Dispatcher,
    transfer: Transfer,
    /// What peers were told of its workers here.
    staff: Staff,
}

/// Messages of another node whose rows are in a batch.
#[derive(Debug)]
pub struct Received {
    from: NodeKey,
    queue: Arc<Declared>,
    /// Their ids there and here.
    taken: Vec<(Id, Id, Head)>,
    others: Outcomes,
}

impl Queues {
    /// `first_seq` is above the numbers of earlier starts, and not above any of this one.
    #[must_use]
    pub fn new(node: NodeKey, first_seq: u64) -> Self {
        Self {
            node,
            first_seq,
            queues: BTreeMap::new(),
            deleted: BTreeSet::new(),
            peers: BTreeSet::new(),
            watchers: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            targets: Targets::default(),
            behind: Behind::default(),
        }
    }

    /// Opens a queue, or changes its declaration.
    pub fn declare(&mut self, declared: Arc<Declared>, io: &Io<'_>) {
        let name = Arc::clone(&declared.name);
        if let Some(queue) = self.queues.get_mut(&name) {
            return queue.backlog.queue = declared;
        }
        let stored_below = if self.deleted.remove(&name) { 0 } else { self.first_seq };
        let backlog = Backlog::new(declared, stored_below, io.now);
        let (dispatcher, transfer) = <_>::default();
        self.queues.insert(name, Queue { backlog, dispatcher, transfer, staff: Staff::None });
    }

    /// Deletes a queue with its messages and dead letters.
    pub fn delete(&mut self, name: &str, io: &mut Io<'_>) {
        if let Some(mut queue) = self.queues.remove(name) {
            while let Some(lease) = queue.dispatcher.pop_unwanted(Millis(u64::MAX)) {
                self.settle(&queue.backlog.queue.name, lease, Outcome::Returned, io);
            }
            for peer in self.peers.iter().filter(|_| queue.staff != Staff::None) {
                io.send(*peer, name, &Frame::Watch(Staff::None));
            }
            self.behind.tell(&queue.backlog.queue.name, std::iter::empty(), io);
            queue.backlog.discard(io);
        } else if io
            .store
            .scan(Family::Meta, &Rows(name).heads(), 1)
            .is_ok_and(|it| it.rows.is_empty())
        {
            return;
        }
        for (peer, (_, is_told)) in self.watchers.get_mut(name).into_iter().flatten() {
            if std::mem::take(is_told) {
                io.send(*peer, name, &Frame::Ready(false));
            }
        }
        Rows(name).delete_all(io.batch);
        self.deleted.insert(name.into());
    }

    /// The batch of a collected message has ended.
    pub fn handle_collected(&mut self, collected: &Collected, is_stored: bool, io: &mut Io<'_>) {
        let Collected { queue, seq, head, at } = collected;
        match self.backlog_of(queue) {
            _ if !is_stored => queue.fill.remove(head),
            Some(it) => {
                it.insert(Id { at: it.clock.time(*at), seq: *seq }, *head, Entry::Accepted, io)
            }
            None => Rows(&queue.name).delete(*seq, io.batch),
        }
    }

    /// A worker takes up to `window` messages at once, or with `None` no more. Each that it was
    /// offered still needs an outcome.
    pub fn set_worker(&mut self, name: &str, worker: WorkerId, window: Option<usize>) {
        if let Some(queue) = self.queues.get_mut(name) {
            queue.dispatcher.set_worker(worker, window);
        }
    }

    /// What has become of an [`Output::Offer`].
    pub fn handle_outcome(
        &mut self,
        (name, worker, lease): (&Arc<str>, WorkerId, Lease),
        outcome: Outcome,
        io: &mut Io<'_>,
    ) {
        if let Some(queue) = self.queues.get_mut(name) {
            queue.dispatcher.note_outcome(worker, lease, outcome);
        }
        self.settle(name, lease, outcome, io);
    }

    /// Frames reach a peer.
    pub fn handle_link_up(&mut self, peer: NodeKey, io: &mut Io<'_>) {
        self.peers.insert(peer);
        for (name, queue) in self.queues.iter().filter(|(_, it)| it.staff != Staff::None) {
            io.send(peer, name, &Frame::Watch(queue.staff));
        }
    }

    /// Frames to and from a peer may have been lost.
    pub fn handle_link_down(&mut self, peer: NodeKey) {
        self.peers.remove(&peer);
        self.behind.link_down(peer);
        self.watchers.values_mut().for_each(|peers| _ = peers.remove(&peer));
        self.watchers.retain(|_, peers| !peers.is_empty());
        self.queues.values_mut().for_each(|queue| queue.dispatcher.forget(peer));
        self.recall(peer);
    }

    /// Ends the leases of a peer that was declared down, whose link may take longer to end.
    pub fn recall(&mut self, peer: NodeKey) {
        self.targets.nodes.retain(|it| *it != peer);
        for queue in self.queues.values_mut() {
            queue.backlog.recall(peer);
            queue.transfer.end(peer, None);
        }
    }

    /// The peers to which backlogs move, the preferred one first. A draining node moves everything.
    pub fn set_targets(&mut self, mut nodes: Vec<NodeKey>, is_draining: bool) {
        nodes.retain(|it| self.peers.contains(it));
        self.targets = Targets { nodes, is_draining };
    }

    /// Tells a regional node its leaves, and the regional nodes of other regions.
    pub fn set_leaves(&mut self, leaves: BTreeSet<NodeKey>, mut far: BTreeSet<NodeKey>) {
        far.retain(|it| self.peers.contains(it));
        (self.behind.leaves, self.behind.far) = (leaves, far);
    }

    /// The queue whose messages a frame asks for, and whether it is a pull or only tells of workers.
    #[must_use]
    pub fn wanted_by(&self, frame: &[u8]) -> Option<(Arc<Declared>, bool)> {
        let (name, frame): (&str, Frame) = postcard::from_bytes(frame).ok()?;
        let queue = Arc::clone(&self.queues.get(name)?.backlog.queue);
        matches!(frame, Frame::Watch(_) | Frame::Pull(_))
            .then(|| (queue, matches!(frame, Frame::Pull(_))))
    }

    /// A peer's frame. `is_granted` says whether the peer may send a message, and `can_store` whether
    /// the node has room for more of a queue.
    ///
    /// # Errors
    /// It cannot be decoded, and is skipped.
    pub fn handle_frame(
        &mut self,
        (from, bytes): (NodeKey, &[u8]),
        is_granted: &dyn Fn(&MessageRecord) -> bool,
        can_store: &dyn Fn(&str) -> bool,
        io: &mut Io<'_>,
    ) -> Result<(), postcard::Error> {
        let (name, frame): (Arc<str>, Frame) = postcard::from_bytes(bytes)?;
        let nodes = self.nodes_with_workers(&name);
        let is_granted = |it: &Item| Class::ALL.contains(&it.head.class) && is_granted(&it.message);
        match (frame, self.queues.get_mut(&name)) {
            (Frame::Watch(staff), _) => self.watch(from, name, staff),
            (Frame::Behind(has_workers), _) => self.behind.hear(from, name, has_workers),
            (Frame::Pull(demand), queue) => {
                let page = queue.map(|it| it.backlog.share(from, demand, nodes, io));
                io.send(from, &name, &Frame::Page(page.unwrap_or_default()));
                // If it is not ready after all, the next step says so.
                let is_told = self.watchers.get_mut(&name).and_then(|it| it.get_mut(&from));
                match is_told.filter(|_| self.queues.contains_key(&name)) {
                    Some((_, is_told)) => *is_told = true,
                    None => io.send(from, &name, &Frame::Ready(false)),
                }
            }
            (Frame::Ready(is_ready), Some(queue)) => queue.dispatcher.set_ready(from, is_ready),
            (Frame::Page(page), Some(queue)) if queue.dispatcher.has_asked(from) => {
                for (id, outcome) in queue.take_page(from, page, &is_granted, io) {
                    self.settle(&name, Lease { id, holder: from }, outcome, io);
                }
            }
            (Frame::Page(page), _) => io.send(from, &name, &Frame::Settled(returned(&page))),
            (Frame::Store(page), Some(queue)) if can_store(&name) && !self.targets.is_draining => {
                let received = receive(&queue.backlog, (from, page), &is_granted, io);
                io.outputs.push(Output::Store(received));
            }
            (Frame::Store(page), _) => io.send(from, &name, &Frame::Stored(returned(&page))),
            (Frame::Stored(all), Some(queue)) => {
                let is_refused = all.iter().any(|(_, it)| *it == Outcome::Returned);
                queue.transfer.end(from, is_refused.then_some(io.now.mono));
                all.into_iter().for_each(|(id, it)| queue.backlog.settle(from, id, it, io));
            }
            (Frame::Settled(all), Some(queue)) => {
                all.into_iter().for_each(|(id, it)| queue.backlog.settle(from, id, it, io));
            }
            (Frame::Ready(_) | Frame::Settled(_) | Frame::Stored(_), None) => {}
        }
        Ok(())
    }

    /// The batch of an [`Output::Store`] has ended.
    pub fn handle_stored(&mut self, received: Received, is_stored: bool, io: &mut Io<'_>) {
        let Received { from, queue, taken, others: mut outcomes } = received;
        for (theirs, id, head) in taken {
            let backlog = self.backlog_of(&queue).filter(|_| is_stored);
            outcomes
                .push((theirs, if backlog.is_some() { Outcome::Moved } else { Outcome::Returned }));
            match backlog {
                Some(backlog) => backlog.insert(id, head, Entry::Imported, io),
                None => queue.fill_of(&head).remove(&head),
            }
        }
        io.send(from, &queue.name, &Frame::Stored(outcomes));
    }

    /// Does what inputs and time have made possible. Returns when to call it again without an input.
    pub fn step(&mut self, io: &mut Io<'_>) -> Option<Millis> {
        // They precede pulls, so that the holder knows what is still leased.
        let linked = self.outcomes.extract_if(.., |(peer, _), _| self.peers.contains(peer));
        linked.for_each(|((peer, name), all)| io.send(peer, &name, &Frame::Settled(all)));
        let names: Vec<_> = self.queues.keys().cloned().collect();
        let due = names.iter().filter_map(|name| self.step_queue(name, io)).min();
        let has_outcomes = self.outcomes.keys().any(|(peer, _)| self.peers.contains(peer));
        if has_outcomes { Some(io.now.mono) } else { due }
    }

    /// Replays or deletes the dead letters with these ids, or all. Returns how many it took, and how many
    /// found the queue full.
    pub fn take_dead_letters(
        &mut self,
        (name, ids): (&str, Option<&BTreeSet<u64>>),
        replays: bool,
        io: &mut Io<'_>,
    ) -> Option<(usize, usize)> {
        Some(self.queues.get_mut(name)?.backlog.take_dead(ids, replays, io))
    }

    /// The dead letters of a queue, the oldest first.
    #[must_use]
    pub fn dead_letters(
        &self,
        name: &str,
        io: &Io<'_>,
    ) -> Option<impl ExactSizeIterator<Item = DeadLetter>> {
        Some(self.queues.get(name)?.backlog.dead_letters(io.now))
    }

    /// Every queue, by name.
    #[must_use]
    pub fn status(&self, io: &Io<'_>) -> Vec<Status> {
        self.queues.values().map(|it| it.backlog.status(it.dispatcher.workers(), io.now)).collect()
    }

    /// Each message and dead letter is held by one node.
    #[must_use]
    pub fn component_status(&self) -> component::Status {
        let backlogs = || self.queues.values().map(|queue| &queue.backlog);
        component::Status {
            held: backlogs().map(Backlog::held).sum(),
            is_caught_up: !backlogs().any(Backlog::is_loading),
        }
    }

    /// Whether this node holds neither a message nor a dead letter.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.values().all(|it| it.backlog.is_empty())
    }

    /// Whether a backlog could move to another node.
    #[must_use]
    pub fn has_targets(&self) -> bool {
        !self.targets.nodes.is_empty()
    }

    fn step_queue(&mut self, name: &Arc<str>, io: &mut Io<'_>) -> Option<Millis> {
        let (now, nodes) = (io.now.mono, self.nodes_with_workers(name));
        while let Some(lease) = self.queues.get_mut(name)?.dispatcher.pop_unwanted(now) {
            self.settle(name, lease, Outcome::Returned, io);
        }
        let queue = self.queues.get_mut(name)?;
        let (staff, has_workers) = (queue.dispatcher.staff(), queue.dispatcher.workers() > 0);
        if std::mem::replace(&mut queue.staff, staff) != staff {
            for peer in &self.peers {
                queue.dispatcher.set_ready(*peer, false);
                io.send(*peer, name, &Frame::Watch(staff));
            }
        }
        let others = self.watchers.get(name).into_iter().flatten().map(|(peer, it)| (*peer, it.0));
        let staffs = others.chain([(self.node, staff)]);
        let with_workers = staffs.clone().filter(|(_, staff)| *staff != Staff::None);
        let is_unattended = with_workers.clone().next().is_none() && self.targets.nodes.is_empty();
        self.behind.tell(name, with_workers.map(|(node, _)| node), io);
        let abroad = is_unattended
            .then(|| Targets { nodes: self.behind.servers_of(name), ..Targets::default() });
        queue.dispatcher.has_sound = staffs.clone().any(|it| it.1 == Staff::Sound);
        let best = if queue.dispatcher.has_sound { Staff::Sound } else { Staff::Failing };
        let takers = Vec::from_iter(staffs.filter(|it| it.1 == best).map(|it| it.0));
        queue.backlog.keep_up((nodes > 1, &takers), io);
        let has_more = (0..PULLS_MAX).all(|_| queue.dispatch(self.node, nodes, io));
        let targets = abroad.as_ref().unwrap_or(&self.targets);
        queue.transfer.step(&mut queue.backlog, (targets, has_workers), io);
        for (peer, (_, is_told)) in self.watchers.get_mut(name).into_iter().flatten() {
            let is_ready = queue.backlog.has_any_for(*peer);
            if std::mem::replace(is_told, is_ready) != is_ready {
                io.send(*peer, name, &Frame::Ready(is_ready));
            }
        }
        let due = [
            has_more.then_some(now),
            (!queue.backlog.is_empty()).then(|| now + TICK),
            queue.backlog.poll_timeout(),
            queue.dispatcher.poll_timeout(now),
        ];
        due.into_iter().flatten().min()
    }

    fn settle(&mut self, name: &Arc<str>, lease: Lease, outcome: Outcome, io: &mut Io<'_>) {
        let Lease { id, holder } = lease;
        if holder != self.node {
            self.outcomes.entry((holder, Arc::clone(name))).or_default().push((id, outcome));
        } else if let Some(queue) = self.queues.get_mut(name) {
            queue.backlog.settle(holder, id, outcome, io);
        }
    }

    fn watch(&mut self, peer: NodeKey, name: Arc<str>, staff: Staff) {
        let has_room = self.watchers.len() < WATCHED_MAX && check_name(&name).is_ok();
        if staff != Staff::None && (has_room || self.queues.contains_key(&name)) {
            self.watchers.entry(name).or_default().insert(peer, (staff, false));
        } else if let Some(peers) = self.watchers.get_mut(&name) {
            peers.remove(&peer);
            self.watchers.retain(|_, peers| !peers.is_empty());
        }
    }

    fn nodes_with_workers(&self, name: &str) -> usize {
        let here = self.queues.get(name).is_some_and(|it| it.dispatcher.workers() > 0);
        usize::from(here) + self.watchers.get(name).map_or(0, BTreeMap::len)
    }

    /// `None` if that queue was deleted, even if another has its name.
    fn backlog_of(&mut self, queue: &Declared) -> Option<&mut Backlog> {
        let backlog = &mut self.queues.get_mut(&queue.name)?.backlog;
        Arc::ptr_eq(&backlog.queue.fill, &queue.fill).then_some(backlog)
    }
}

impl Queue {
    /// Gives leased messages to workers and makes one pull; false if none is due.
    fn dispatch(&mut self, own: NodeKey, nodes: usize, io: &mut Io<'_>) -> bool {
        let Declared { name, spec, .. } = &*self.backlog.queue;
        self.dispatcher.assign(name, spec, io);
        self.dispatcher.set_ready(own, self.backlog.has_any_for(own));
        let Some((node, demand)) = self.dispatcher.next_pull(io.now.mono) else { return false };
        if node != own {
            io.send(node, name, &Frame::Pull(demand));
            return true;
        }
        let page = self.backlog.share(own, demand, nodes, io);
        for (id, outcome) in self.take_page(own, page, &|_| true, io) {
            self.backlog.settle(own, id, outcome, io);
        }
        true
    }

    /// Returns the outcomes of the messages that no worker may get.
    fn take_page(
        &mut self,
        from: NodeKey,
        Page { time, mut items, needs_idle }: Page,
        is_granted: &dyn Fn(&Item) -> bool,
        io: &Io<'_>,
    ) -> Outcomes {
        let (filter, mut refused) = (&self.backlog.queue.filter, Vec::new());
        items.retain(|item| {
            let outcome = match is_granted(item) {
                true if filter.matches(&item.message.topic) => return true,
                true => Outcome::Dead(Failure::Invalid),
                false => Outcome::Forbidden,
            };
            refused.push((item.id, outcome));
            false
        });
        self.dispatcher.note_need_of_idle(from, needs_idle, io.now.mono);
        self.dispatcher.take_page(from, items, time, io);
        refused
    }
}

/// Adds the rows of as many of another node's messages as fit.
fn receive(
    backlog: &Backlog,
    (from, page): (NodeKey, Page),
    is_granted: &dyn Fn(&Item) -> bool,
    io: &mut Io<'_>,
) -> Received {
    let (queue, mut taken, mut others) = (Arc::clone(&backlog.queue), Vec::new(), Vec::new());

    for item in page.items {
        if !is_granted(&item) || (item.head.bytes as usize) < item.message.payload.len() {
            others.push((item.id, Outcome::Forbidden));
        } else if queue.has_room(queue.fill_of(&item.head), item.head.bytes.into()) {
            let at = backlog.clock.translate(item.id.at, page.time, io.now);
            let (id, wall) = (Id { at, seq: (io.next_seq)() }, backlog.clock.wall_of(at, io.now));
            backlog.rows().put(id.seq, (&item.head, wall), &item.message, io.batch);
            queue.fill_of(&item.head).add(&item.head);
            taken.push((item.id, id, item.head));
        } else {
            others.push((item.id, Outcome::Returned));
        }
    }
    Received { from, queue, taken, others }
}

fn returned(page: &Page) -> Outcomes {
    page.items.iter().map(|item| (item.id, Outcome::Returned)).collect()
}
