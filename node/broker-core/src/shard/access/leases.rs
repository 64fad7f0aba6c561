//! Asks for the [leases](crate::leases) of a unit's connections, and keeps their subscriptions within them.

use std::sync::Arc;

use verge_access::{Client, Policy};
use verge_broker_types::ids::ShardIndex;
use verge_broker_types::report::logged;
use verge_mesh_proto::grants::Violation;
use verge_model::ClientKey;
use verge_mqtt_proto::TopicFilter;

use super::authorize::Check;
use super::consent::{self, Subject};
use crate::leases::Subscription;
use crate::mail::HubMail;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};
use crate::shard::session::connect::PendingConnect;

/// Every shard gets the policy, and the first passes it on.
pub(in crate::shard) fn share_policy(shard: &mut Shard, policy: &Arc<Policy>) {
    if shard.config.index == ShardIndex(0) && shard.shared.leaves.are_used() {
        shard.shared.leases.set_policy(Arc::clone(policy));
        if shard.shared.leaves.is_server() || shard.shared.is_confined() {
            shard.turn.outputs.push_back(Output::Hub(HubMail::Policy));
        }
    }
}

#[inline(never)]
pub(in crate::shard) fn hold(shard: &mut Shard, pending: &PendingConnect) {
    let facts = shard.conns.get(&pending.conn).and_then(|conn| shard.authz.client(conn));
    let has_own_rights = facts.is_some_and(|it| has_own_rights(&it, &pending.client));
    if let Some(conn) = shard.conns.get_mut(&pending.conn) {
        let mountpoint = conn.mountpoint().unwrap_or_default();
        let hold = shard.shared.leases.holdings.hold_connection(
            &pending.client,
            mountpoint,
            has_own_rights,
        );
        conn.guard.get_or_insert_default().lease = Some(Box::new(hold));
    }
}

/// A connection's subscription, as leases see it.
pub(super) fn subscription<'a>(
    shard: &'a Shard,
    id: ConnId,
    filter: &'a TopicFilter,
) -> Option<Subscription<'a>> {
    let conn = shard.conns.get(&id)?;
    let client = conn.client.as_ref()?;
    Some(Subscription {
        client,
        mountpoint: conn.mountpoint().unwrap_or_default(),
        has_own_rights: has_own_rights(&shard.authz.client(conn)?, client),
        filter: FilterParts::of(filter.as_str()),
    })
}

/// Whether a permitted subscription is refused, because servers would not send all its messages.
#[inline(never)]
pub(super) fn refuses_subscription(shard: &Shard, id: ConnId, filter: &TopicFilter) -> bool {
    let (shared, Some(asked)) = (&shard.shared, subscription(shard, id, filter)) else {
        return false;
    };
    let by = if shared.exceeds_lease(asked) {
        "the unit's lease: subscribe at a regional node, use $local/, or grant the unit --subscribe"
    } else if consent::is_denied(shard, id, Subject::Permission, filter) {
        "the permissions of the regional nodes, which differ from this unit's"
    } else {
        return false;
    };
    let client_id = logged(&asked.client.client_id);
    let (user, topic) = (asked.client.name().map_or(client_id, logged), logged(filter.as_str()));
    let is_refused = shared.grants.enforces_leases();
    if is_refused {
        tracing::info!(client_id, user, action = "subscribe", topic, by, "request denied");
    } else {
        let what =
            format_args!("{user:?} subscribed to {topic:?}, which needs a grant with --subscribe");
        shared.grants.refuses(shared.node, Violation::Read, what);
    }
    is_refused
}

/// Whether a client's session has a subscription whose messages servers withhold.
pub(in crate::shard) fn has_unserved_subscription(shard: &mut Shard, client: &ClientKey) -> bool {
    let session = shard.open_of(client).and_then(|no| shard.sessions.get(&no));
    let subscriptions = session.into_iter().flat_map(|it| it.subscriptions.iter());
    let subscriptions = Vec::from_iter(subscriptions.map(|(filter, it)| (filter.clone(), it.qos)));
    if let Some(id) = session.and_then(|it| it.conn) {
        // One that has outlived its permission is owed nothing.
        return subscriptions.iter().any(|(filter, qos)| {
            subscription(shard, id, filter).is_some_and(|it| shard.shared.exceeds_lease(it))
                && shard.may_subscribe(id, filter, *qos) == Check::Allow
        });
    }
    let filters = match session {
        Some(_) => subscriptions.iter().map(|(filter, _)| filter.as_str().to_owned()).collect(),
        None => shard.shared.stored_filters(client),
    };
    shard.shared.would_miss(client, &filters)
}

/// Whether a login has rights that its key does not tell.
fn has_own_rights(facts: &Client<'_>, key: &ClientKey) -> bool {
    facts.login.superuser || facts.login.rules.is_some() || facts.username != key.name()
}
