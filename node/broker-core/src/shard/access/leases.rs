//! Asks for the [leases](crate::leases) of a unit's connections, and keeps their subscriptions within them.

use std::sync::Arc;

use verge_access::{Client, Policy};
use verge_mesh_proto::grants::Violation;
use verge_model::ClientKey;
use verge_mqtt_proto::TopicFilter;

use super::authorize::logged;
use crate::leases::Subscription;
use crate::mail::{ShardAction, ToHub};
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{ConnId, ShardIndex};
use crate::shard::session::connect::PendingConnect;

/// Every shard gets the policy, and the first passes it on.
pub(in crate::shard) fn share_policy(shard: &mut Shard, policy: &Arc<Policy>) {
    if shard.config.index == ShardIndex(0) && shard.shared.leaves.are_used() {
        shard.shared.leases.set_policy(Arc::clone(policy));
        if shard.shared.leaves.is_server() {
            shard.turn.outputs.push_back(ShardAction::Hub(ToHub::Policy));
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

/// Whether a permitted subscription is refused, because servers would not send all its messages.
#[inline(never)]
pub(super) fn refuses_subscription(shard: &Shard, id: ConnId, filter: &TopicFilter) -> bool {
    let (shared, Some(conn)) = (&shard.shared, shard.conns.get(&id)) else { return false };
    let Some((client, facts)) = conn.client.as_ref().zip(shard.authz.client(conn)) else {
        return false;
    };
    let asked = Subscription {
        client,
        mountpoint: conn.mountpoint().unwrap_or_default(),
        has_own_rights: has_own_rights(&facts, client),
        filter: FilterParts::of(filter.as_str()),
    };
    if !shared.exceeds_lease(asked) {
        return false;
    }
    let (name, filter) =
        (logged(facts.username.unwrap_or(facts.client_id)), logged(filter.as_str()));
    let is_refused = shared.grants.enforces_leases();
    if is_refused {
        let by = "the unit's lease: subscribe at a regional node, use $local/, or grant the unit --subscribe";
        let client_id = logged(facts.client_id);
        tracing::info!(
            client_id,
            user = name,
            action = "subscribe",
            topic = filter,
            by,
            "request denied"
        );
    } else {
        let what =
            format_args!("{name:?} subscribed to {filter:?}, which needs a grant with --subscribe");
        shared.grants.refuses(shared.node, Violation::Read, what);
    }
    is_refused
}

/// Whether a login has rights that its key does not tell.
fn has_own_rights(facts: &Client<'_>, key: &ClientKey) -> bool {
    facts.login.superuser || facts.login.rules.is_some() || facts.username != key.name()
}
