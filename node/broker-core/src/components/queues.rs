//! Drives the node's [work queues](verge_queues).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_broker_types::message::message_from_record;
use verge_mesh_proto::grants::Violation;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{Channel, MeshCore};
use verge_model::component::Status;
use verge_model::{Class, Millis, NodeKey, Role, UnixMillis};
use verge_queues::{Collected, Entry, Io, Output, Queues, Received};
use verge_storage::meta::{self, Rows};
use verge_storage::record::MessageRecord;

use super::{Carrier, Component, Context, Effect, Inbound, NEVER, Peer};
use crate::custody::Part;
use crate::ledger::{DropReason, Opened, Settled};
use crate::mail::Mail;
use crate::origin_check;
use crate::shard::shard_of_worker;
use crate::shared::NodeShared;
use crate::work_queues::{Declaration, QueueMail, groups_of};

/// How long a choice of the nodes that take backlogs holds.
const TARGETS_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct WorkQueues {
    queues: Queues,
    /// When the queues want their next step.
    due: Millis,
    targets_due: Millis,
    /// See [`QueueMail::Drain`].
    drain: Option<bool>,
    /// The last requests of leaves that may not read their queue. Their leases may be on the other link.
    withheld: BTreeMap<Request, Inbound>,
    withheld_due: Millis,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    leaf: NodeKey,
    queue: Arc<str>,
    is_pull: bool,
}

/// A peer's message, and when it arrives.
pub(crate) struct Transfer<'a> {
    record: &'a MessageRecord,
    at: UnixMillis,
}

/// What waits for the hub's batch.
#[derive(Debug)]
pub(crate) enum QueueRows {
    Collected(Vec<Collected>),
    Received(Received),
}

impl WorkQueues {
    pub(super) fn new(shared: &NodeShared) -> Self {
        let queues = Queues::new(shared.node, shared.first_queue_seq());
        Self {
            queues,
            due: Millis(0),
            targets_due: Millis(0),
            drain: None,
            withheld: BTreeMap::new(),
            withheld_due: Millis(0),
        }
    }

    pub(crate) fn handle_mail(&mut self, mail: QueueMail, cx: &mut Context<'_>) {
        if let QueueMail::Drain(drain) = mail {
            (self.drain, self.targets_due) = (drain, cx.now.mono);
        }
        self.call(cx, |queues, io| match mail {
            QueueMail::Collected(all, is_stored) => {
                all.iter().for_each(|it| queues.handle_collected(it, is_stored, io));
            }
            QueueMail::Worker(name, id, window) => queues.set_worker(&name, id, window),
            QueueMail::Outcome(name, id, lease, outcome) => {
                queues.handle_outcome((&name, id, lease), outcome, io);
            }
            QueueMail::Call(call) => call(queues, io),
            QueueMail::Drain(_) => {}
        });
    }

    pub(crate) fn handle_commit(&mut self, rows: QueueRows, is_stored: bool, cx: &mut Context<'_>) {
        match rows {
            QueueRows::Collected(all) => self.handle_mail(QueueMail::Collected(all, is_stored), cx),
            QueueRows::Received(all) => {
                self.call(cx, |queues, io| queues.handle_stored(all, is_stored, io))
            }
        }
    }

    pub(crate) fn handle_member_down(&mut self, node: NodeKey, cx: &mut Context<'_>) {
        self.call(cx, |queues, _| queues.recall(node));
    }

    /// Keeps a frame by which a leaf asks for messages that no client of it may take. Returns whether it did.
    fn withhold(&mut self, frame: &Inbound, body: &[u8], cx: &mut Context<'_>) -> bool {
        let (leaf, grants) = (frame.from, &cx.shared.grants);
        if cx.shared.leaves.is_leaf() && grants.enforces_leases() && grants.confines(leaf) {
            // Only a server knows its leases, and is given this backlog.
            return cx.core.is_leaf(leaf) && self.queues.wanted_by(body).is_some();
        }
        let wanted = cx.core.screens(leaf).then(|| self.queues.wanted_by(body));
        let Some((queue, is_pull)) = wanted.flatten() else { return false };
        let request = Request { leaf, queue: Arc::clone(&queue.name), is_pull };
        self.withheld.remove(&request);
        if cx.shared.leases.table().shows_group(leaf, queue.share_group.as_str(), cx.shared) {
            return false;
        }
        grants.count_unleased(leaf, Violation::Read);
        self.withheld.extend(grants.enforces_leases().then(|| (request, frame.clone())));
        self.due = self.due.min(cx.now.mono + TARGETS_PERIOD);
        grants.enforces_leases()
    }

    /// Calls the core with all queues declared, and carries out what that causes. A step follows at the end of the turn.
    fn call<T>(
        &mut self,
        cx: &mut Context<'_>,
        call: impl FnOnce(&mut Queues, &mut Io<'_>) -> T,
    ) -> T {
        let next_seq = || cx.shared.next_queue_seq();
        let mut io = Io::new(cx.shared.store(), cx.batch, &next_seq, &*cx.shared.own_clock, cx.now);
        let declarations = std::mem::take(&mut *cx.shared.work.declarations.lock());
        for Declaration { name, before, after } in declarations {
            let groups = before.iter().chain(&after).flat_map(|queue| groups_of(queue));
            cx.effects.extend(groups.cloned().map(Effect::Route));
            cx.effects.push(Effect::MailAll(|| Mail::QueuesChanged));
            match after {
                Some(queue) => self.queues.declare(queue, &io),
                None => self.queues.delete(&name, &mut io),
            }
        }
        let result = call(&mut self.queues, &mut io);
        self.due = cx.now.mono;
        for output in io.into_outputs() {
            match output {
                Output::Send(peer, frame) => cx.core.send_on(peer, Channel::Queues, &frame),
                Output::Offer(offer) => cx
                    .effects
                    .push(Effect::Mail(shard_of_worker(offer.worker), Mail::Offer(offer.into()))),
                Output::Store(received) => {
                    cx.effects.push(Effect::Store(QueueRows::Received(received)))
                }
                Output::Ledger(entry, class, bytes) => enter(cx.shared, entry, class, bytes),
            }
        }
        result
    }
}

impl Component for WorkQueues {
    const NAME: &'static str = "work queues";
    const ROWS: &'static [Rows] = &[meta::WORK_QUEUES];
    const PART: Option<Part> = Some(Part::WorkQueues);

    type Item<'a> = Transfer<'a>;

    /// A queue's messages are checked as those of a shared subscription are.
    fn is_granted(
        shared: &NodeShared,
        from: NodeKey,
        Transfer { record, at }: Transfer<'_>,
    ) -> bool {
        !shared.grants.is_active()
            || message_from_record(record.clone()).is_ok_and(|message| {
                message.id.node != from || origin_check::accepts_own(shared, from, &message, at)
            })
    }

    fn carrier(&self) -> Carrier {
        Carrier::Channel(Channel::Queues)
    }

    fn handle_link_up(&mut self, peer: Peer, cx: &mut Context<'_>) {
        if cx.core.own().role == Role::Regional {
            self.targets_due = cx.now.mono;
        }
        self.call(cx, |queues, io| queues.handle_link_up(peer.node, io));
    }

    fn handle_link_down(&mut self, peer: NodeKey, cx: &mut Context<'_>) {
        self.withheld.retain(|request, _| request.leaf != peer);
        self.call(cx, |queues, _| queues.handle_link_down(peer));
    }

    fn handle_frame(&mut self, frame: &Inbound, cx: &mut Context<'_>) {
        let (shared, at) = (cx.shared, cx.now.wall);
        let can_store = |name: &str| {
            !(shared.storage.is_refusing() || shared.sql.stoppage.has_work_queue(name))
        };
        frame.read::<Self>(cx.shared, |body, is_granted| {
            if self.withhold(frame, body, cx) {
                return Ok(());
            }
            let is_granted = &|record: &MessageRecord| is_granted(Transfer { record, at });
            self.call(cx, |queues, io| {
                queues.handle_frame((frame.from, body), is_granted, &can_store, io)
            })
        });
    }

    fn handle_setting(&mut self, setting: &Setting, shared: &NodeShared) {
        shared.apply_queue_setting(setting);
        self.due = Millis(0);
    }

    fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        let work = &cx.shared.work;
        if self.targets_due <= cx.now.mono && work.is_on() {
            self.targets_due = cx.now.mono + TARGETS_PERIOD;
            self.queues.set_targets(targets(cx.core, self.drain), self.drain.is_some());
            if cx.core.own().role == Role::Regional {
                note_leaves(cx.core, &mut self.queues);
            }
        }
        if self.withheld_due <= cx.now.mono {
            self.withheld_due = cx.now.mono + TARGETS_PERIOD;
            std::mem::take(&mut self.withheld)
                .values()
                .for_each(|frame| self.handle_frame(frame, cx));
        }
        let retry = if self.withheld.is_empty() { NEVER } else { self.withheld_due };
        self.due = self.call(cx, Queues::step).unwrap_or(NEVER).min(retry);
        work.is_holding.store(!self.queues.is_empty(), Ordering::Relaxed);
        work.is_stranded
            .store(self.drain.is_some() && !self.queues.has_targets(), Ordering::Relaxed);
    }

    fn poll_timeout(&self) -> Millis {
        self.due
    }

    fn status(&self, shared: &NodeShared) -> Status {
        let mut status = self.queues.component_status();
        status.is_caught_up &= shared.work.declarations.lock().is_empty();
        status
    }
}

/// The nodes to which this one moves its backlogs, the preferred one first.
///
/// A regional node that stops is expected back, so it does not load its backlogs onto roadside units.
fn targets(core: &MeshCore, drain: Option<bool>) -> Vec<NodeKey> {
    let own = core.own();
    let members =
        core.members().into_iter().filter(|it| it.up && it.service.is_some_and(|it| !it.draining));
    let ranked = members.filter_map(|member| {
        let info = member.info?;
        let (is_regional, is_near) = (info.role == Role::Regional, info.region == own.region);
        let takes = match (own.role == Role::Regional, drain) {
            (true, None) => false,
            (false, None) => is_regional && is_near,
            (true, Some(true)) => is_regional,
            (true | false, Some(_)) => true,
        };
        takes.then(|| ((!is_regional, !is_near, info.key().0 ^ own.key().0), info.key()))
    });
    BTreeMap::from_iter(ranked).into_values().collect()
}

fn note_leaves(core: &MeshCore, queues: &mut Queues) {
    let infos = Vec::from_iter(core.members().into_iter().filter_map(|member| member.info));
    let far = infos.iter().filter(|it| it.role == Role::Regional && it.region != core.own().region);
    let leaves = infos.iter().map(|it| it.key()).filter(|node| core.is_leaf(*node));
    queues.set_leaves(leaves.collect(), far.map(|it| it.key()).collect());
}

fn enter(shared: &NodeShared, entry: Entry, class: Class, bytes: u32) {
    let mut held = shared.work.held.lock();
    let mut open = |opened| {
        held.add(class, 1, bytes as usize);
        shared.ledger.open(opened, class, 1);
    };
    let settled = match entry {
        Entry::Accepted => return open(Opened::Accepted),
        Entry::Recovered => return open(Opened::Recovered),
        Entry::Imported => return open(Opened::Imported),
        Entry::Delivered => Settled::Delivered,
        Entry::Moved => Settled::HandedOver,
        Entry::Expired => Settled::Expired,
        Entry::TooOld => Settled::Dropped(DropReason::TooOld),
        Entry::Displaced => Settled::Dropped(DropReason::Displaced),
        Entry::Dead | Entry::Forbidden => Settled::Dropped(DropReason::Refused),
        Entry::Damaged => Settled::Dropped(DropReason::Damaged),
        Entry::Discarded => Settled::Discarded,
    };
    held.messages[class as usize] -= 1;
    held.bytes[class as usize] -= u64::from(bytes);
    shared.ledger.settle(settled, class, 1);
}
