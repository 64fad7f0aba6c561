//! Which subscriptions join which work queue.
//!
//! `$queue/NAME` and `$queue/NAME/FILTER` are kept as `$share/$queue:NAME/FILTER`, so that permissions
//! and mountpoints apply to the queue's own filter.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::StreamTag;
use verge_queues::GROUP_PREFIX;

use super::{Client, Worker, send, tell_hub};
use crate::catch_up::Freshness;
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::ConnId;
use crate::shard::turn::Effect;
use crate::work_queues::QueueMail;

/// What `$queue/` is short for while it names no queue.
const PLAIN_PREFIX: &str = "$share/$queue/";

/// The subscription that a filter of a SUBSCRIBE stands for.
#[inline]
pub(in crate::shard) fn to_subscribe(
    shard: &Shard,
    conn: ConnId,
    asked: TopicFilter,
) -> TopicFilter {
    if shard.shared.work.is_on() {
        queue_group(shard, conn, &asked).unwrap_or(asked)
    } else {
        asked
    }
}

/// Whether that subscription may be meant for a work queue that this node has not heard of yet. One with a
/// filter after the name joins the queue later.
#[inline]
pub(in crate::shard) fn may_name_unknown_queue(
    shard: &Shard,
    conn: ConnId,
    filter: &TopicFilter,
) -> bool {
    let rest = filter.as_str().strip_prefix(PLAIN_PREFIX);
    let name = rest.and_then(|it| it.strip_prefix(shard.mountpoint(conn).unwrap_or_default()));
    name.is_some_and(|it| !it.contains(['/', '+', '#']))
        && shard.shared.catch_up().settings == Freshness::Behind
}

/// As [`to_subscribe`] for an UNSUBSCRIBE, also if the queue was deleted.
#[cold]
pub(in crate::shard) fn to_unsubscribe(
    shard: &Shard,
    (conn, no): (ConnId, SessionNo),
    asked: TopicFilter,
) -> TopicFilter {
    let session = shard.sessions.get(&no).filter(|_| asked.as_str().starts_with(PLAIN_PREFIX));
    let mountpoint = shard.mountpoint(conn).unwrap_or_default();
    let group = session.and_then(|it| it.wanted().find(|group| names(&asked, group, mountpoint)));
    group.cloned().unwrap_or(asked)
}

/// A session's subscriptions have changed, or it has connected. It gets work once it has been answered.
#[cold]
pub(in crate::shard) fn review_later(shard: &mut Shard, no: SessionNo) {
    if shard.sessions.get(&no).is_some_and(|it| it.conn.is_some()) {
        shard.turn.when_durable(Effect::Worker(no));
    }
}

/// The declared queues have changed.
#[cold]
pub(in crate::shard) fn review_all(shard: &mut Shard, now: Now) {
    let members = shard.sessions.values().filter(|it| it.wanted().any(|it| it.share().is_some()));
    let mut members: Vec<_> = members.map(|it| it.no).collect();
    members.sort_unstable();
    members.into_iter().for_each(|no| review(shard, no, now));
}

/// Tells the hub for which queues a session's client works.
#[cold]
pub(in crate::shard) fn review(shard: &mut Shard, no: SessionNo, now: Now) {
    let conn = shard.sessions.get(&no).and_then(|it| it.conn);
    let Some(id) = conn.filter(|id| shard.session_of(*id).is_some()) else { return };
    adopt_early(shard, id, no, now);
    leave_outdated(shard, no, now);
    let Shard { workers, sessions, conns, shared, turn, config, .. } = shard;
    let (Some(session), Some(conn)) = (sessions.get(&no), conns.get(&id)) else { return };
    let joined = session.wanted().filter_map(|it| shared.work.of_group(it.as_str()));
    let mut joined: BTreeMap<_, _> = joined.map(|it| (Arc::clone(&it.name), it)).collect();
    let fresh = Client { session: no, workers: BTreeMap::new(), offers: VecDeque::new() };
    let mut client = workers.clients.remove(&id).unwrap_or(fresh);
    for (number, worker) in &mut client.workers {
        if workers.conns.contains_key(number) {
            match joined.remove(&worker.queue.name) {
                Some(queue) => worker.queue = queue,
                None => _ = workers.conns.remove(number),
            }
        }
    }
    for queue in joined.into_values() {
        let number = workers.next_id(config.index);
        workers.conns.insert(number, id);
        client.workers.insert(number, Worker { queue, sent: VecDeque::new(), since: now.mono });
    }
    let window = usize::from(conn.machine.client_receive_maximum().min(config.inflight_max));
    client.workers.retain(|number, Worker { queue, sent, .. }| {
        let window = workers.conns.get(number).map(|_| window.min(queue.spec.prefetch as usize));
        tell_hub(QueueMail::Worker(Arc::clone(&queue.name), *number, window), turn);
        window.is_some() || !sent.is_empty() || client.offers.iter().any(|it| it.0 == *number)
    });
    if !client.workers.is_empty() {
        workers.clients.insert(id, client);
    }
}

/// Moves subscriptions to `$queue/NAME/FILTER` from before that queue was declared into it.
///
/// One to `$queue/NAME` may well mean the topic `NAME`, and keeps that meaning.
fn adopt_early(shard: &mut Shard, conn: ConnId, no: SessionNo, now: Now) {
    let Some(session) = shard.sessions.get(&no) else { return };
    let early = session.subscriptions.iter().filter_map(|(filter, options)| {
        let group = queue_group(shard, conn, filter)?;
let asked = &filter.as_str()[PLAIN_PREFIX.len() + shard.mountpoint(conn).map_or(0, str::len)..];
if !asked.contains('/') && session.subscription_to(&group).is_none() {
tracing::warn!(queue = asked, "a $queue subscription is older than the work queue, and joins it only if it is repeated");
return None; }
Some((filter.clone(), group, *options))
    });
    for (filter, group, options) in early.collect::<Vec<_>>() {
        let check = shard.authz.is_active().then(|| shard.may_subscribe(conn, &group, options.qos));
        match check.unwrap_or(Check::Allow) {
            Check::Allow => {
                if shard.add_subscription(no, StreamTag::CONTROL, &group, options, now).is_ok() {
                    let subscription = verge_broker_types::report::logged(filter.as_str());
                    tracing::warn!(
                        subscription,
                        "an earlier $queue subscription now joins a work queue"
                    );
                    shard.leave_groups(no, &[filter], now);
                }
            }
            Check::Pending | Check::Unavailable => {
                shard.workers.undecided.insert(no);
                send::arm(shard, now.mono + send::CHECK_PERIOD);
            }
            Check::Deny => {}
        }
    }
}

/// A worker of a queue leaves the group of a deleted one of that name, which would send it copies.
fn leave_outdated(shard: &mut Shard, no: SessionNo, now: Now) {
    let Some(session) = shard.sessions.get(&no) else { return };
    let outdated = session.subscriptions.keys().filter_map(|group| {
        let name = group.as_str().strip_prefix(GROUP_PREFIX)?.split('/').next()?;
        let queue = shard.shared.work.named(name).filter(|it| it.queue_group != *group)?;
        session.subscription_to(&queue.queue_group).map(|_| group.clone())
    });
    for group in outdated.collect::<Vec<_>>() {
        shard.leave_groups(no, &[group], now);
    }
}

fn queue_group(shard: &Shard, conn: ConnId, asked: &TopicFilter) -> Option<TopicFilter> {
    let mountpoint = shard.mountpoint(conn).unwrap_or_default();
    let rest = asked.as_str().strip_prefix(PLAIN_PREFIX)?.strip_prefix(mountpoint)?;
    let queue = shard.shared.work.named(rest.split('/').next()?)?;
    let joins = names(asked, &queue.queue_group, mountpoint);
    if !joins {
        let (queue, filter) = (&*queue.name, verge_broker_types::report::logged(rest));
        tracing::warn!(
            queue,
            filter,
            "a $queue subscription has another filter than the work queue, and does not join it"
        );
    }
    joins.then(|| queue.queue_group.clone())
}

/// Whether the `$queue/…` of a client under this mountpoint names the queue of a group.
fn names(asked: &TopicFilter, group: &TopicFilter, mountpoint: &str) -> bool {
    let compare = || {
        let (name, filter) = group.as_str().strip_prefix(GROUP_PREFIX)?.split_once('/')?;
        let filter = filter.strip_prefix(mountpoint)?;
        let asked = asked.as_str().strip_prefix(PLAIN_PREFIX)?.strip_prefix(mountpoint)?;
        Some(asked == name || asked.split_once('/') == Some((name, filter)))
    };
    compare() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_queue_is_named_exactly_and_only_under_the_client_s_mountpoint() {
        let group = TopicFilter::parse("$share/$queue:q/acme/jobs/#").unwrap();
        for (mountpoint, asked, is_named) in [
            ("", "q", true),
            ("", "q/acme/jobs/#", true),
            ("", "q/acme/jobs/+", false),
            ("", "qq", false),
            ("acme/", "q", true),
            ("acme/", "q/jobs/#", true),
            ("other/", "q", false),
            ("q/", "acme/jobs/#", false),
        ] {
            let asked = TopicFilter::parse(&format!("{PLAIN_PREFIX}{mountpoint}{asked}")).unwrap();
            assert_eq!(names(&asked, &group, mountpoint), is_named, "{asked}");
        }
    }
}
