//! Drives the node's [work queues](verge_queues).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_mesh_proto::{Channel, MeshCore};
use verge_model::{Class, Millis, NodeKey, Now, Role};
use verge_mqtt_proto::message::Message;
use verge_queues::{Collected, Entry, Io, Output, Queues, Received};
use verge_storage::Promise;
use verge_storage::record::MessageRecord;

use super::Hub;
use crate::ledger::{DropReason, Opened, Settled};
use crate::mail::ToShard;
use crate::origin_check::{self, Accepted};
use crate::planner::Plan;
use crate::record::message_from_record;
use crate::router::ForwardTargets;
use crate::shard::api::ShardIndex;
use crate::shard::shard_of_worker;
use crate::shared::NodeShared;
use crate::work_queues::{Declaration, QueueMail, groups_of};

/// How long a choice of the nodes that take backlogs holds.
const TARGETS_PERIOD: Duration = Duration::from_secs(1);

pub(super) struct QueueDriver {
    pub(super) queues: Queues,
    /// When the queues want their next step.
    pub(super) due: Millis,
    targets_due: Millis,
    /// See [`QueueMail::Drain`].
    drain: Option<bool>,
}

/// What waits for the hub's batch.
#[derive(Debug)]
pub(super) enum QueueRows {
    Collected(Vec<Collected>),
    Received(Received),
}

impl QueueDriver {
    pub(super) fn new(shared: &NodeShared) -> Self {
        let queues = Queues::new(shared.node, shared.first_queue_seq());
        Self { queues, due: Millis(0), targets_due: Millis(0), drain: None }
    }
}

impl Hub {
    fn declare_queues(&mut self, now: Now) {
        let declarations = std::mem::take(&mut *self.shared.work.declarations.lock());
        for Declaration { name, before, after } in declarations {
            for group in before.iter().chain(&after).flat_map(|queue| groups_of(queue)) {
                self.announce_route(group, now);
            }
            (0..self.config.shards)
                .for_each(|shard| self.post(ShardIndex(shard), ToShard::QueuesChanged));
            self.with_queues(now, |queues, _, io| match after {
                Some(queue) => queues.declare(queue, io),
                None => queues.delete(&name, io),
            });
        }
    }

    pub(super) fn take_queue_mail(&mut self, mail: QueueMail, now: Now) {
        self.declare_queues(now);
        if let QueueMail::Drain(drain) = mail {
            (self.work.drain, self.work.targets_due) = (drain, now.mono);
        }
        self.with_queues(now, |queues, _, io| match mail {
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

    pub(super) fn take_queue_frame(&mut self, peer: NodeKey, bytes: &[u8], now: Now) {
        let shared = Arc::clone(&self.shared);
        let taken = self.with_queues(now, |queues, core, io| {
            // A queue's messages are checked as those of a shared subscription are.
            let is_granted = |record: &MessageRecord| {
                !shared.grants.is_active()
                    || message_from_record(record.clone()).is_ok_and(|it| {
                        let targets = ForwardTargets { groups: vec!["".into()], ..<_>::default() };
                        origin_check::forwarded((&shared, core), peer, (&it, &targets), now)
                            != Accepted::Nothing
                    })
            };
            queues.handle_frame((peer, bytes), (&is_granted, !shared.storage.is_refusing()), io)
        });
        if let Err(error) = taken {
            shared.counters.bad_frame(1);
            tracing::warn!(%peer, %error, "a frame of a work queue was skipped");
        }
    }

    /// Collects what a node that does not know a queue has sent to its shared subscription, and takes
    /// that out of the message's targets.
    #[inline(never)]
    pub(super) fn collect_forwarded(
        &mut self,
        message: &Message,
        to: &mut ForwardTargets,
        now: Now,
    ) {
        let mut queues = self.shared.work.of_topic(message.topic.as_str());
        queues.retain(|queue| {
            let joins =
                |group: &mut Arc<str>| groups_of(queue).iter().any(|it| it.as_str() == &**group);
            to.groups.extract_if(.., joins).count() > 0
        });
        let (collector, mut plan) = (&mut self.planner.collector, Plan::default());
        collector.collect((message, &queues), (&self.shared, now), &mut self.batch, &mut plan);
        if plan.stored {
            self.promise = Promise::Synced;
            self.durable
                .queues
                .push(QueueRows::Collected(std::mem::take(&mut collector.collected)));
        }
    }

    pub(super) fn queue_rows_ended(&mut self, rows: QueueRows, is_stored: bool, now: Now) {
        match rows {
            QueueRows::Collected(all) => {
                self.take_queue_mail(QueueMail::Collected(all, is_stored), now)
            }
            QueueRows::Received(all) => {
                self.with_queues(now, |queues, _, io| queues.handle_stored(all, is_stored, io));
            }
        }
    }

    pub(super) fn step_queues(&mut self, now: Now) {
        self.declare_queues(now);
        let QueueDriver { queues, targets_due, drain, .. } = &mut self.work;
        if *targets_due <= now.mono && self.shared.work.is_on() {
            *targets_due = now.mono + TARGETS_PERIOD;
            queues.set_targets(targets(&self.core, *drain), drain.is_some());
        }
        let due = self.with_queues(now, |queues, _, io| queues.step(io));
        self.work.due = due.unwrap_or(Millis(u64::MAX));
        let (QueueDriver { queues, drain, .. }, work) = (&self.work, &self.shared.work);
        work.is_holding.store(!queues.is_empty(), Ordering::Relaxed);
        work.is_stranded.store(drain.is_some() && !queues.has_targets(), Ordering::Relaxed);
    }

    /// Makes a call, and carries out what it causes. A step follows at the end of the turn.
    pub(super) fn with_queues<T>(
        &mut self,
        now: Now,
        call: impl FnOnce(&mut Queues, &MeshCore, &mut Io<'_>) -> T,
    ) -> T {
        let next_seq = || self.shared.next_queue_seq();
        let mut io = Io::new((self.shared.store(), &mut self.batch), &next_seq, now);
        let result = call(&mut self.work.queues, &self.core, &mut io);
        self.work.due = now.mono;
        io.into_outputs().into_iter().for_each(|output| self.act_for_queues(output));
        result
    }

    fn act_for_queues(&mut self, output: Output) {
        match output {
            Output::Send(peer, frame) => self.core.send_on(peer, Channel::Queues, &frame),
            Output::Offer(it) => self.post(shard_of_worker(it.worker), ToShard::Offer(it.into())),
            Output::Store(received) => {
                self.promise = Promise::Synced;
                self.durable.queues.push(QueueRows::Received(received));
            }
            Output::Ledger(entry, class, bytes) => enter(&self.shared, entry, class, bytes),
            _ => {}
        }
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
    std::collections::BTreeMap::from_iter(ranked).into_values().collect()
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
        _ => return,
    };
    held.messages[class as usize] -= 1;
    held.bytes[class as usize] -= u64::from(bytes);
    shared.ledger.settle(settled, class, 1);
}
