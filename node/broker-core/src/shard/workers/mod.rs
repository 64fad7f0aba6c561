//! Serves the workers of [work queues](verge_queues).
//!
//! A queue's message never enters its worker's session. The session only reserves a packet id, and when
//! the connection ends the queue has the message back. Handovers and session replicas therefore know
//! nothing of it.
//!
//! Owns the `Shard` field `workers`. Called by `dispatch` with offers and timers, by `subscribe` when
//! subscriptions change, by `delivery` with acknowledgements, and by `connection` when one ends.
//!
//! | file | responsibility |
//! |---|---|
//! | `membership` | which subscriptions join which queue |
//! | `send` | sends offered messages, and times them out |

pub(super) mod membership;
pub(super) mod send;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::{Millis, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{PacketId, ReasonCode};
use verge_queues::{Declared, Failure, Lease, Outcome, WorkerId};

use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};
use crate::shard::turn::Turn;
use crate::shard::turn::deadline::Due;
use crate::work_queues::QueueMail;

/// The connections of this shard that work for a queue, or still owe one an answer.
#[derive(Debug, Default)]
pub(super) struct Workers {
    clients: BTreeMap<ConnId, Client>,
    /// The connections of the workers that are subscribed.
    conns: BTreeMap<WorkerId, ConnId>,
    /// Sessions whose membership waits for an authorisation back end.
    undecided: BTreeSet<SessionNo>,
    /// The next packet id, by 12 bits of the client's hash. It outlasts connections, because a worker
    /// may acknowledge a message of its last one, which must not complete another.
    places: BTreeMap<u64, u16>,
    count: u64,
    armed: Due,
}

#[derive(Debug)]
struct Client {
    session: SessionNo,
    workers: BTreeMap<WorkerId, Worker>,
    /// Offers of all its queues that the connection has no room for yet, with the end of their wait.
    offers: VecDeque<(WorkerId, Lease, Arc<Message>, Millis)>,
}

#[derive(Debug)]
struct Worker {
    queue: Arc<Declared>,
    /// Unacknowledged messages, and whether each may be retried after a refusal.
    sent: VecDeque<(PacketId, Lease, bool)>,
    /// Since when the first of them is the first, or since its time was extended.
    since: Millis,
}

/// How a worker's connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// Any of its messages may be the cause.
    Lost,
    /// By DISCONNECT. Only its oldest message counts as tried.
    Left,
    Overdue(Lease),
}

/// The shard that serves a worker.
pub(crate) fn shard_of_worker(worker: WorkerId) -> ShardIndex {
    ShardIndex(worker as u16)
}

impl Workers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    fn next_id(&mut self, shard: ShardIndex) -> WorkerId {
        self.count += 1;
        self.count << 16 | u64::from(shard.0)
    }
}

impl Client {
    /// The outcome that a PUBACK means, if it is for a queue's message.
    fn acknowledge(
        &mut self,
        packet_id: PacketId,
        success: bool,
        now: Millis,
    ) -> Option<QueueMail> {
        self.workers.iter_mut().find_map(|(id, worker)| {
            let place = worker.sent.iter().position(|it| it.0 == packet_id)?;
            let (_, lease, retries) = worker.sent.remove(place)?;
            worker.since = if place == 0 { now } else { worker.since };
            let outcome = match (success, retries) {
                (true, _) => Outcome::Done,
                (false, true) => Outcome::Failed(Failure::Refused),
                // "…MUST discard the message and not attempt to send it to any other Subscriber" [MQTT-4.8.2-6]
                (false, false) => Outcome::Dead(Failure::Refused),
            };
            Some(worker.outcome(*id, lease, outcome))
        })
    }
}

impl Worker {
    fn outcome(&self, id: WorkerId, lease: Lease, outcome: Outcome) -> QueueMail {
        QueueMail::Outcome(Arc::clone(&self.queue.name), id, lease, outcome)
    }
}

pub(super) fn tell_hub(mail: QueueMail, turn: &mut Turn) {
    turn.outputs.push_back(Output::Hub(HubMail::Queues(mail)));
}

/// Takes a PUBACK; false if it is not for a queue's message.
#[cold]
pub(super) fn handle_puback(
    shard: &mut Shard,
    conn: ConnId,
    (packet_id, success): (PacketId, bool),
    now: Now,
) -> bool {
    let Some(client) = shard.workers.clients.get_mut(&conn) else { return false };
    let Some(mail) = client.acknowledge(packet_id, success, now.mono) else { return false };
    let no = client.session;
    if let Some(session) = shard.sessions.get_mut(&no) {
        session.outbound.unpass(packet_id);
    }
    tell_hub(mail, &mut shard.turn);
    shard.turn.intake.was_due();
    shard.pump(no, now);
    shard.note_drained(no, now);
    send::send_offers(shard, conn, now);
    true
}

/// Takes a PUBLISH to `$queue/NAME/extend`, which starts a worker's `ack_timeout` anew, and returns
/// its reason code. `None` for any other, which is an ordinary message.
#[inline(never)]
pub(super) fn extend_time(
    workers: &mut Workers,
    conn: ConnId,
    topic: &str,
    now: Millis,
) -> Option<ReasonCode> {
    let name =
        topic.strip_prefix("$queue/")?.strip_suffix("/extend").filter(|it| !it.contains('/'))?;
    let own = workers.clients.get_mut(&conn).into_iter().flat_map(|it| it.workers.values_mut());
    let of_queue = own.filter(|it| *it.queue.name == *name);
    let is_extended = of_queue.map(|worker| worker.since = now).count() > 0;
    Some(if is_extended { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers })
}

/// A connection has ended, so its messages go back to their queues.
#[cold]
pub(super) fn connection_ended(shard: &mut Shard, conn: ConnId, end: End) {
    let is_sent_away = shard.shutting_down || shard.drain.stops().is_some();
    let Shard { workers, sessions, turn, .. } = shard;
    let Some(client) = workers.clients.remove(&conn) else { return };
    for (&id, worker) in &client.workers {
        workers.conns.remove(&id);
        tell_hub(QueueMail::Worker(Arc::clone(&worker.queue.name), id, None), turn);
        for (place, &(packet_id, lease, _)) in worker.sent.iter().enumerate() {
            if let Some(session) = sessions.get_mut(&client.session) {
                session.outbound.unpass(packet_id);
            }
            let outcome = match (end, place) {
                (End::Overdue(it), _) if it == lease => Outcome::Failed(Failure::Timeout),
                (End::Lost, _) | (End::Left, 0) if !is_sent_away => {
                    Outcome::Failed(Failure::WorkerLost)
                }
                (End::Lost | End::Left | End::Overdue(_), _) => Outcome::Returned,
            };
            tell_hub(worker.outcome(id, lease, outcome), turn);
        }
        for (_, lease, ..) in client.offers.iter().filter(|it| it.0 == id) {
            tell_hub(worker.outcome(id, *lease, Outcome::Returned), turn);
        }
    }
}
