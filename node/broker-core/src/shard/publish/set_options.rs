//! Takes a PUBLISH to `$SETOPTS/`, and changes the [Keep Alive](crate::keep_alive) of connections.

use std::sync::atomic::Ordering;

use verge_broker_types::ids::SessionNo;
use verge_model::{ClientKey, Now};
use verge_mqtt_proto::{InboundPublish, ReasonCode};

use super::{publication_of, refusal};
use crate::admission::{Applicant as _, Origin, Refusal};
use crate::keep_alive::{
    BULK_TOPIC, Bulk, KeepAliveMail, OWN_TOPIC, ReturnPath, hash_of, parse_bulk, parse_seconds,
};
use crate::mail::HubMail;
use crate::planner::Plan;
use crate::shard::Shard;
use crate::shard::access::applicant::Connected;
use crate::shard::api::{ConnId, Output};
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;

/// Answers a PUBLISH whose resolved topic is an option.
#[cold]
pub(super) fn take(
    shard: &mut Shard,
    (via, no): (Via, SessionNo),
    publish: &InboundPublish<'_>,
    topic: &str,
    now: Now,
) {
    if !shard.shared.keep_alives.is_on() {
        shard.shared.keep_alives.note_ignored();
        return shard.refuse_publish(
            via,
            no,
            publish,
            ReasonCode::ImplementationSpecificError,
            now,
        );
    }
    let mut client = Connected { shard, via, has_limits: true, now };
    let admitted = match client.exceeds_payload_max(publish.payload.len()) {
        true => Err(Refusal::TooLarge),
        false => client.permission(&publication_of(Origin::Client, topic, publish)),
    };
    let Some(conn) = shard.conns.get(&via.conn) else { return };
    let is_superuser =
        shard.authz.client(conn).is_some_and(|it| shard.authz.policy().is_superuser(&it));
    let is_allowed = is_superuser || topic != BULK_TOPIC;
    if let Err(cause) = admitted.and(is_allowed.then_some(()).ok_or(Refusal::Denied)) {
        return refusal::answer(shard, via, publish, topic, cause, now);
    }
    let promise = Some(conn.listener.promise);
    let taken = match topic {
        OWN_TOPIC => {
            parse_seconds(publish.payload).map(|secs| _ = change(shard, via.conn, secs, now))
        }
        BULK_TOPIC => {
            let realm = conn.client.as_ref().and_then(ClientKey::realm).map(Into::into);
            let mountpoint = conn.mountpoint().map(Into::into);
            let asked = |wishes| KeepAliveMail::Asked(Bulk { realm, mountpoint, wishes });
            parse_bulk(publish.payload).map(|wishes| tell_hub(shard, asked(wishes)))
        }
        _ => return shard.refuse_publish(via, no, publish, ReasonCode::TopicNameInvalid, now),
    };
    match taken {
        Ok(()) => shard.answer_publish(
            via,
            no,
            publish,
            Plan::default(),
            (ReasonCode::Success, promise),
            now,
        ),
        Err(cause) => {
            tracing::debug!(topic, %cause, "an option was refused");
            shard.refuse_publish(via, no, publish, ReasonCode::PayloadFormatInvalid, now);
        }
    }
}

/// Returns the Keep Alive that the connection has now, if it is served.
fn change(shard: &mut Shard, id: ConnId, secs: u16, now: Now) -> Option<u16> {
    let conn = shard.conns.get_mut(&id).filter(|it| it.session().is_some() && !it.is_of_api())?;
    let secs = conn.listener.limit_keep_alive(shard.shared.keep_alives.granted(secs));
    conn.machine.set_keep_alive(secs, now.mono);
    conn.keep_alive_secs = secs;
    shard.shared.keep_alives.changed.fetch_add(1, Ordering::Relaxed);
    shard.arm_connection(id, now);
    Some(secs)
}

/// The same for the operator, who names a client.
pub(in crate::shard) fn change_of(
    shard: &mut Shard,
    client: &ClientKey,
    secs: u16,
    now: Now,
) -> Option<u16> {
    let id = shard.sessions.get(&shard.open_of(client)?)?.conn?;
    change(shard, id, secs, now)
}

/// Applies a bulk form to this shard's connections.
pub(in crate::shard) fn apply(shard: &mut Shard, bulk: &Bulk, path: ReturnPath, now: Now) {
    let wish_of = |conn: &Conn| {
        let client = conn.client.as_ref()?;
        let wish = bulk.wishes.get(&*client.client_id)?;
        (client.realm() == bulk.realm.as_deref() && conn.mountpoint() == bulk.mountpoint.as_deref())
            .then_some((conn.id, *wish))
    };
    let found = Vec::from_iter(shard.conns.values().filter_map(wish_of)).into_iter();
    let changed =
        found.filter_map(|(id, wish)| change(shard, id, wish.secs, now).map(|_| wish.index));
    let changed = Vec::from_iter(changed);
    if !changed.is_empty() {
        tell_hub(shard, KeepAliveMail::Changed(path, changed));
    }
}

/// A connection is served, or has been. The server of a leaf must know whom that has.
#[inline]
pub(in crate::shard) fn note_client(shard: &mut Shard, id: ConnId, mail: fn(u32) -> KeepAliveMail) {
    if shard.shared.keep_alives.is_on()
        && shard.shared.leaves.may_be_leaf()
        && let Some(conn) = shard.conns.get(&id).filter(|it| it.session().is_some())
        && let Some(client) = &conn.client
    {
        tell_hub(shard, mail(hash_of(&client.client_id)));
    }
}

fn tell_hub(shard: &mut Shard, mail: KeepAliveMail) {
    shard.turn.outputs.push_back(Output::Hub(HubMail::KeepAlive(mail)));
}
