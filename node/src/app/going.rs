//! Drains a node, either for as long as the operator requests or before shutdown.

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::{Answer, DrainPlan, DrainView, Query};
use verge_mesh_proto::Service;
use verge_runtime::clock;

use super::Node;
use crate::admin::custody;
use crate::mailbox::shard::Mailboxes;

/// How often it is looked how far the shards are.
const LOOK: Duration = Duration::from_millis(50);

/// How long a shard may take to say how far it is; one that takes longer has other troubles.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// The part of `shutdown.deadline` over which clients are told to go, at most: another is for those
/// who are slow, and one for what must be written.
const TELLING_PART: u32 = 3;

/// How long logs of sessions that are away are waited for. What a node that is down has to say to them
/// may take for ever, and is fetched when this one is back.
const LEAVING_MAX: Duration = Duration::from_secs(4);

/// Over which time clients are told when nobody waits for the node's end.
const AT_LEISURE: Duration = Duration::from_secs(10);

/// How long the outcome of a drain can be read before the node stops.
const OUTCOME_SHOWN: Duration = Duration::from_secs(1);

impl Node {
    /// Begins to empty the node, or lets it serve again.
    pub(super) fn set_empty(&self, empty: bool) {
        tracing::info!(empty, "the drain state has changed");
        let plan = empty.then_some(DrainPlan { over: AT_LEISURE, ends: false });
        self.tell_service(empty);
        tell_shards(&self.mailboxes, plan);
    }

    /// Tells other nodes whether this one takes clients.
    pub(super) fn tell_service(&self, draining: bool) {
        let (taken, places) = self.listeners.seats();
        let clients = u32::try_from(taken).unwrap_or(u32::MAX);
        let full = taken >= places || self.listeners.lack_room();
        self.mailboxes.hub.serve(Service { draining, full, clients });
    }

    /// Begins a drain after which the node stops. Returns over which time clients are told.
    pub(super) fn begin_leaving(&self) -> Duration {
        let time = self.config.shutdown.deadline.0.0 / TELLING_PART;
        self.ready.store(false, Ordering::Release);
        self.tell_service(true);
        tell_shards(&self.mailboxes, Some(DrainPlan { over: time, ends: true }));
        time
    }

    /// Gives clients and sessions to other nodes, as far as there are any and the time allows.
    pub(super) fn hand_over(&self, until: Instant) {
        self.shared.expect_restart();
        let time = self.begin_leaving();
        let until = until.checked_sub(time).unwrap_or(until);
        let mut through: Option<Instant> = None;
        let mut view = DrainView::default();
        while clock::instant() < until {
            let Some(now) = progress(&self.mailboxes) else { break };
            view = now;
            if view.alone || view.through && view.leaving == 0 {
                break;
            }
            if view.through && through.get_or_insert_with(clock::instant).elapsed() > LEAVING_MAX {
                break;
            }
            wait();
        }
        tracing::info!(
            moved = view.moved,
            left = view.sessions,
            connected = view.connected,
            "sessions were handed over"
        );
    }
}

/// Ends when the node is empty, or nothing more leaves it.
pub(super) async fn emptied(mailboxes: Mailboxes) {
    custody::emptied(&mailboxes).await;
    tokio::time::sleep(OUTCOME_SHOWN).await;
}

#[expect(clippy::disallowed_methods, reason = "the main thread has nothing else to do by now")]
fn wait() {
    thread::sleep(LOOK);
}

fn tell_shards(mailboxes: &Mailboxes, plan: Option<DrainPlan>) {
    for mailbox in mailboxes.shards.iter() {
        mailbox.put(Mail::Drain(plan));
    }
}

/// For a node that knows at its start that it is revoked. Call it before the shards run.
pub(super) fn take_no_clients(mailboxes: &Mailboxes) {
    tell_shards(mailboxes, Some(DrainPlan { over: AT_LEISURE, ends: false }));
}

/// How far all shards are; `None` if one of them does not answer.
fn progress(mailboxes: &Mailboxes) -> Option<DrainView> {
    let (answer, answers) = sync_channel(mailboxes.shards.len());
    for mailbox in mailboxes.shards.iter() {
        let answer = answer.clone();
        // There is room for all.
        let reply = Box::new(move |view| drop(answer.try_send(view)));
        mailbox.put(Mail::Query(Query::Drain, reply));
    }
    let mut all: Option<DrainView> = None;
    for _ in 0..mailboxes.shards.len() {
        let Answer::Drain(view) = answers.recv_timeout(ANSWER_WAIT).ok()? else { return None };
        all = Some(all.map_or(view, |sum| sum.with(view)));
    }
    all
}
