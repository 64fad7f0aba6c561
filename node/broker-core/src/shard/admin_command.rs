//! The operator's commands that change a shard: its limits, and deletions.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{ClientKey, NodeKey, Now};
use verge_mqtt_proto::session::StreamTag;
use verge_mqtt_proto::{ReasonCode, TopicFilter, TopicName};

use crate::admission::Origin;
use crate::ledger::{DropReason, Settled};
use crate::shard::Shard;
use crate::shard::access::publish_limits::Meter;
use crate::shard::api::{NodeMessage, ShardConfig};
use crate::shard::handover::leases::offer_to_server;
use crate::shard::queue::give_way;

/// A change.
#[derive(Debug)]
pub enum Command {
    /// Disconnects a client, and ends its session.
    EndSession(ClientKey),
    /// Ends a session if it has been offline for so long.
    EndOffline(ClientKey, Duration),
    /// Offers a session to a regional node if it is offline.
    OfferOffline(ClientKey, NodeKey),
    /// Cuts the queues of absent sessions to so many bytes, and keeps them there; `None` ends that.
    GiveWay(Option<usize>),
    /// Removes a subscription.
    Unsubscribe(ClientKey, TopicFilter),
    /// Removes a retained message, as an empty one does.
    RemoveRetained(TopicName),
}

/// `None` if there was nothing to change.
pub(super) fn run(shard: &mut Shard, command: Command, now: Now) -> Option<()> {
    match command {
        Command::EndSession(client) => {
            let no = shard.found(&client, now)?;
            if let Some(conn) = shard.sessions.get(&no)?.pending.as_ref().map(|it| it.conn) {
                shard.refuse_connect(conn, ReasonCode::ServerUnavailable, now);
            }
            shard.kick(&client, now);
            shard.end_with_logs(no, Settled::Dropped(DropReason::SessionEnded), now);
        }
        Command::EndOffline(client, least) => {
            let no = offline_session(shard, &client, least, now)?;
            shard.end_with_logs(no, Settled::Dropped(DropReason::SessionEnded), now);
        }
        Command::OfferOffline(client, server) => {
            let no = offline_session(shard, &client, Duration::ZERO, now)?;
            offer_to_server(shard, no, server, now);
        }
        Command::GiveWay(level) => give_way::set_level(shard, level, now),
        Command::Unsubscribe(client, filter) => {
            let no = shard.found(&client, now)?;
            let code = shard.unsubscribe_one(no, StreamTag::CONTROL, &filter, now);
            (code == ReasonCode::Success).then(|| shard.put_subscriptions(no, now))?;
        }
        Command::RemoveRetained(topic) => {
            let is_kept = !shard.shared.retained.matches(topic.as_str(), now.wall, 1).is_empty();
            // A leaf cannot tell whether its servers have one.
            (is_kept || shard.shared.leaves.is_leaf()).then_some(())?;
            let name = topic.clone();
            shard.publish_own(
                Origin::Operator,
                NodeMessage { topic, payload: <_>::default(), retain: true },
                true,
                now,
            );
            // It is still there if the removal was not admitted.
            shard.shared.retained.matches(name.as_str(), now.wall, 1).is_empty().then_some(())?;
        }
    }
    shard.turn.promise(shard.config.promise);
    Some(())
}

/// A client's session, if it has been offline for at least so long and is not moving.
fn offline_session(
    shard: &mut Shard,
    client: &ClientKey,
    least: Duration,
    now: Now,
) -> Option<SessionNo> {
    let no = shard.found(client, now)?;
    let session = shard.sessions.get(&no)?;
    let is_idle =
        session.conn.is_none() && session.pending.is_none() && !session.moving.is_importing();
    (is_idle && now.wall.since(session.disconnected_at.at()?) >= least).then_some(no)
}

pub(super) fn configure(shard: &mut Shard, config: ShardConfig, now: Now) {
    let rates = |it: &ShardConfig| (it.terms.publish_rate_max, it.terms.publish_bytes_rate_max);
    if rates(&config) != rates(&shard.config) {
        shard.conns.change_all(|conn| {
            conn.meter =
                Meter::of(conn, &config.terms, conn.listener.machine.packet_bytes_max, now.mono);
        });
    }
    let limits = config.queue_in_memory();
    shard.sessions.change_all(|session| session.outbound.set_limits(limits));
    shard.holds.configure(&config, &shard.shared);
    // As after a start, a parked session is checked when it gets a message or is loaded.
    if shard.expiry.set_age_max(shard.shared.queues().age_max) {
        let waiting =
            shard.sessions.values().filter(|it| it.conn.is_none() && !it.outbound.is_empty());
        for no in waiting.map(|it| it.no).collect::<Vec<_>>() {
            shard.watch_expiry(no, now);
        }
    }
    shard.turn.configure(&config);
    shard.listeners = <_>::default();
    // The driver adjusts that one all the time.
    shard.config = ShardConfig { output_bytes_high: shard.config.output_bytes_high, ..config };
    shard.review_full_queues();
    if shard.shared.subscribers.has_rates() {
        crate::shard::delivery::pacing::review_all(shard, now);
    }
}
