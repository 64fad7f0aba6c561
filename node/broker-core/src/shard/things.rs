//! A shard's part in [shadows and jobs](crate::things): it reports connected things, paces their
//! requests, commits the driver's steps and gives the answers.
//!
//! Owns the `Shard` field `things`. Called by `publish` with requests, by `dispatch` with mail and
//! commits, and by `access` and `connection` when a client comes, changes or goes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::Now;
use verge_model::principal::RULE_PRINCIPAL;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Stored, StreamTag};
use verge_mqtt_proto::{Connect, QoS, TopicName};
use verge_rules::action::Publication;
use verge_storage::Promise;
use verge_things::{Answer, Commit, Operation, Order, Request};

use crate::admission::{Draft, Origin, admit};
use crate::mail::Mail;
use crate::planner::Plan;
use crate::rules::Custody;
use crate::rules::run::{Outcome, Run};
use crate::shard::Shard;
use crate::shard::access::authorize::{Authorizer, Check};
use crate::shard::api::{ConnId, Delivery, Output};
use crate::shard::connection::Conn;
use crate::shard::publish::Source;
use crate::shard::session::Session;
use crate::shard::turn::Effect;
use crate::shared::NodeShared;
use crate::things::{
    CLIENT_BYTES_MAX, Input, NODE_BYTES_MAX, REQUEST_BYTES, Requester, SENDER, Waiter,
    without_sdk_metrics,
};

/// An older answer about jobs may be outdated, and its thing is told anew when it connects.
const ANSWER_EXPIRY_SECS: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct ThingClients {
    /// The things and roles that the driver knows of each connection.
    present: BTreeMap<ConnId, (SessionNo, Vec<String>, Vec<String>)>,
    /// The cost of each connection's unanswered requests.
    owed: BTreeMap<ConnId, usize>,
}

#[cold]
pub(super) fn connect(shard: &mut Shard, id: ConnId, connect: &Connect<'_>, now: Now) {
    shard.handle_connect(id, &without_sdk_metrics(connect), now);
}

/// A client has connected or gone, or the policy has changed.
#[cold]
pub(super) fn review(shard: &mut Shard, id: ConnId) {
    let Shard { things, conns, authz, shared, .. } = shard;
    let now = conns.get(&id).and_then(|conn| {
        let user = authz.user_of_things(conn)?;
        let own =
            Vec::from_iter(user.things().into_iter().filter(|it| shared.is_granted_thing(it)));
        Some((conn.session()?, own, user.policy.roles_of(&user.client)))
    });
    let before = things.present.remove(&id);
    if before != now {
        for (state, is_present) in [(&before, false), (&now, true)] {
            let Some((no, own, roles)) = state else { continue };
            own.iter().for_each(|it| {
                shared.things.push(Input::Client(
                    it.clone(),
                    no.0,
                    is_present.then(|| roles.clone()),
                ))
            });
        }
    }
    things.present.extend(now.map(|it| (id, it)));
}

/// If the message that was just planned is a request, its client waits for the answer.
#[cold]
pub(super) fn claim(shard: &mut Shard, conn: ConnId, message: &Message) {
    let session = shard.session_of(conn);
    let durable = session.and_then(|no| shard.sessions.get(&no)).filter(|it| it.is_durable());
    let Some((_, request, requester)) =
        shard.planner.collector.requests.last_mut().filter(|it| it.0 == message.id)
    else {
        return;
    };
    let bytes = REQUEST_BYTES + message.payload.len();
    let is_own =
        shard.things.present.get(&conn).is_some_and(|(_, own, _)| own.contains(&request.thing));
    let is_followed = durable.filter(|_| is_own).is_some_and(|it| keeps_answers(it, message));
    *requester = Some(Requester { shard: shard.config.index, conn, bytes, session, is_followed });
    let owed = shard.things.owed.entry(conn).or_default();
    *owed += bytes;
    let is_full =
        shard.shared.things.owed_bytes.fetch_add(bytes, Ordering::Relaxed) >= NODE_BYTES_MAX;
    if let Some(conn) = shard.conns.get_mut(&conn).filter(|_| is_full || *owed >= CLIENT_BYTES_MAX)
    {
        conn.guard.get_or_insert_default().is_paused = true;
    }
}

/// Whether a session subscribes to both answers to a request, at a QoS that is kept.
fn keeps_answers(session: &Session, request: &Message) -> bool {
    ["accepted", "rejected"].into_iter().all(|outcome| {
        let topic = format!("{}/{outcome}", request.topic.as_str());
        session.subscriptions.iter().any(|(filter, options)| {
            options.qos != QoS::AtMostOnce && filter.share().is_none() && filter.matches(&topic)
        })
    })
}

/// A bridge has its answer to a request only when the thing has room, which bounds what it sends.
#[cold]
pub(super) fn pace(shared: &Arc<NodeShared>, thing: String, custody: Custody) -> Custody {
    let shared = Arc::clone(shared);
    Custody(Box::new(move |is_stored| match is_stored {
        true => shared.things.unattended.when_room(&thing, || custody.0(true)),
        false => custody.0(false),
    }))
}

/// The turn's requests go to the driver once their rows are written.
#[cold]
pub(super) fn end_turn(shard: &mut Shard) {
    for (_, mut request, requester) in shard.planner.collector.requests.drain(..) {
        if requester.is_none() {
            shard.shared.things.unattended.charge(&mut request);
        }
        shard.turn.promise(if request.is_stored() { Promise::Buffered } else { Promise::Memory });
        shard.turn.when_durable(Effect::ThingRequest((request, requester).into()));
    }
}

/// The batch of a request has ended. If that failed, its client is refused and may send it again.
#[cold]
pub(super) fn submit(
    shard: &mut Shard,
    (request, requester): (Request, Option<Requester>),
    is_stored: bool,
) {
    match is_stored || !request.is_stored() {
        true => {
            shard.shared.things.push(Input::Request(request.into(), requester.map(Waiter::Client)))
        }
        false => requester.into_iter().for_each(|it| release(shard, it)),
    }
}

/// Adds a step of the driver to the turn.
#[cold]
pub(super) fn commit(shard: &mut Shard, commit: Commit, now: Now) {
    if shard.shutting_down {
        // Acknowledged requests are stored, and are done after the next start.
        return;
    }
    let Commit { batch, publications, mut answers, is_writable, .. } = commit;
    let (active, has_rows) = (shard.shared.sql.active(), !batch.is_empty());
    shard.turn.batch.extend(batch);
    let qos = if is_writable { QoS::AtLeastOnce } else { QoS::AtMostOnce };
    let mut all = Outcome { stored: has_rows, ..<_>::default() };
    for (ticket, answer) in answers.iter_mut().filter(|_| is_writable) {
        if let Some(plan) = plan_answer(shard, *ticket, answer, now) {
            (answer.topic, all.stored) = (None, all.stored || plan.stored);
            all.plans.push(plan);
        }
    }
    for verge_things::Publication { topic, payload, .. } in publications {
        let Ok(topic) = TopicName::parse(&topic) else { continue };
        let user_properties = <_>::default();
        let publication = Publication {
            topic,
            payload,
            qos,
            retain: false,
            expiry_secs: None,
            user_properties,
            skips_rules: false,
        };
        let mut run =
            Run::new((&shard.shared, &active), &mut shard.planner, &mut shard.turn.batch, now);
        run.outcome = all;
        if let Err(cause) = run.publish(Origin::Things, SENDER, publication, <_>::default()) {
            tracing::warn!(%cause, "a message of shadows and jobs was dropped");
        }
        all = run.outcome;
    }
    if all.stored && is_writable {
        shard.turn.promise(if has_rows { Promise::Synced } else { shard.config.promise });
        shard.turn.when_durable(Effect::ThingStep(answers));
        all.plans.iter_mut().for_each(|plan| plan.stored = true);
    } else {
        committed(shard, answers, now);
    }
    shard.hand_out_republished(all.plans, Source::Node, now);
}

/// Queues an answer about jobs in the requester's session, if that subscribes to it at QoS 1.
///
/// A session that has moved on is reached only by its subscription, like any other.
fn plan_answer(shard: &mut Shard, ticket: u64, answer: &Answer, now: Now) -> Option<Plan> {
    let topic = TopicName::parse(answer.topic.as_ref()?).ok()?;
    let Requester { session, is_followed, .. } = shard.shared.things.requester(ticket)?;
    let draft = Draft {
        publisher: [SENDER, RULE_PRINCIPAL].join("\0").into(),
        qos: QoS::AtLeastOnce,
        expiry_secs: Some(ANSWER_EXPIRY_SECS),
        ..Draft::of_node(topic, answer.payload.clone())
    };
    let admitted = admit(&mut draft.publication(Origin::JobAnswer), &mut &*shard.shared).ok()?;
    let (message, batch) =
        (Arc::new(draft.into_message(&shard.shared, now)), &mut shard.turn.batch);
    match shard.planner.plan_for_session(session?, &message, now, batch) {
        None if is_followed => {
            let planned = shard.planner.plan_republished(admitted, message, None, now, batch);
            planned.ok().map(|(_, plan)| plan)
        }
        plan => plan,
    }
}

#[cold]
pub(super) fn committed(shard: &mut Shard, answers: Vec<(u64, Answer)>, now: Now) {
    shard.shared.things.push(Input::Committed(true));
    for (ticket, given) in answers {
        match shard.shared.things.take_waiter(ticket) {
            Some(Waiter::Client(it)) if it.shard == shard.config.index => {
                answer(shard, it, given, now)
            }
            Some(Waiter::Client(it)) => {
                let mail = Mail::Answer(it, given.into());
                shard.turn.outputs.push_back(Output::Mail { to: it.shard, mail });
            }
            Some(Waiter::Call(call)) => call(given),
            None => {}
        }
    }
}

/// An answer about jobs that no session has taken goes to the requester alone, at QoS 0.
#[cold]
pub(super) fn answer(shard: &mut Shard, requester: Requester, answer: Answer, now: Now) {
    release(shard, requester);
    // Any answer follows the fetch.
    let guard = shard.conns.get_mut(&requester.conn).and_then(|it| it.guard.as_mut());
    let was_awaited = guard.is_some_and(|it| it.has_documents.replace(true) == Some(false));
    shard
        .session_of(requester.conn)
        .filter(|_| was_awaited)
        .into_iter()
        .for_each(|no| shard.pump(no, now));
    if let Some(topic) = answer.topic.and_then(|topic| TopicName::parse(&topic).ok()) {
        send_answer(shard, requester.conn, Draft::of_node(topic, answer.payload), now);
    }
}

pub(super) fn send_answer(shard: &mut Shard, to: ConnId, draft: Draft, now: Now) {
    if let Err(cause) = admit(&mut draft.publication(Origin::JobAnswer), &mut &*shard.shared) {
        return tracing::warn!(%cause, "an answer about jobs was dropped");
    }
    let Some(session) = shard.session_of(to).and_then(|no| shard.sessions.get(&no)) else { return };
    let matching =
        session.subscriptions.iter().filter(|(filter, _)| filter.matches(draft.topic.as_str()));
    let subscription_ids = matching.filter_map(|(_, options)| options.id.map(u32::from)).collect();
    let Draft { qos, retain, .. } = draft;
    let message = draft.into_message(&shard.shared, now).into();
    let (session, tag) = (session.no, StreamTag::CONTROL);
    let delivery = Delivery {
        session,
        seq: 0,
        message,
        qos,
        retain,
        subscription_ids,
        tag,
        stored: Stored::Nowhere,
        share: None,
    };
    shard.send_now(&delivery, now);
}

/// Checks a delta or job notification for a thing's own client; `None` lets it pass.
///
/// A late one waits until the thing's documents are fetched. If it is outdated, a current one is published.
#[cold]
pub(super) fn check_order(
    (authz, shared, shard): (&Authorizer, &NodeShared, ShardIndex),
    conn: &mut Conn,
    (message, may_wait): (&Message, bool),
    now: Now,
) -> Option<Check> {
    let order = Order::of(message.topic.as_str(), message.stamp.wall(), now.wall)?;
    if !order.is_late && message.id.node == shared.node
        || !authz.user_of_things(conn)?.things().contains(&order.thing)
    {
        return None;
    }
    let has_documents = &mut conn.guard.get_or_insert_default().has_documents;
    if may_wait && order.is_late && *has_documents != Some(true) {
        if has_documents.replace(false).is_none() {
            let request = Request::new(order.thing, Operation::Summary, <_>::default(), now.wall);
            shared.things.push(Input::Request(
                request.into(),
                Some(Waiter::Client(Requester {
                    shard,
                    conn: conn.id,
                    bytes: 0,
                    session: None,
                    is_followed: false,
                })),
            ));
        }
        return Some(Check::Pending);
    }
    let request =
        order.renewal(&message.payload, shared.store(), &shared.things.last_overview().jobs)?;
    shared.things.push(Input::Request(request.into(), None));
    Some(Check::Deny)
}

fn release(shard: &mut Shard, Requester { conn, bytes, .. }: Requester) {
    shard.shared.things.owed_bytes.fetch_sub(bytes, Ordering::Relaxed);
    let left = shard.things.owed.remove(&conn).unwrap_or(bytes) - bytes;
    shard.things.owed.extend((left > 0).then_some((conn, left)));
    // A packet that waits for an authorisation back end pauses its client again.
    let guard = shard.conns.get_mut(&conn).and_then(|it| it.guard.as_mut());
    if left < CLIENT_BYTES_MAX && guard.is_some_and(|it| std::mem::take(&mut it.is_paused)) {
        shard.turn.outputs.push_back(Output::Feed(conn));
        shard.feed_streams(conn);
    }
}
