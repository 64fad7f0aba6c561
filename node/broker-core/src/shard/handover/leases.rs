//! Acts on what a server says of a [lease](crate::leases).

use verge_broker_types::ids::SessionNo;
use verge_broker_types::report::logged;
use verge_mesh_proto::RegistryEntry;
use verge_model::{ClientKey, NodeKey, Now};

use crate::leases::frame::Cause;
use crate::ledger::Settled;
use crate::mail::{HubMail, LeaseMail};
use crate::places::Target;
use crate::shard::access::consent::{self, Subject};
use crate::shard::access::leases::has_unserved_subscription;
use crate::shard::api::{ConnId, Output};
use crate::shard::session::connect::PendingConnect;
use crate::shard::{Lookup, Shard};

pub(in crate::shard) fn take(shard: &mut Shard, client: &ClientKey, mail: LeaseMail, now: Now) {
    match mail {
        LeaseMail::Refused(cause) => refuse(shard, client, cause, now),
        LeaseMail::Recalled(server) => recall(shard, client, server, Cause::Present, now),
        LeaseMail::Narrowed(server) if has_unserved_subscription(shard, client) => {
            recall(shard, client, server, Cause::BackOffice, now);
            // The offer may fail.
            shard.turn.outputs.push_back(Output::Hub(HubMail::Policy));
        }
        LeaseMail::Answer(answer) => consent::take_answer(shard, Subject::Permission, &answer),
        LeaseMail::Narrowed(_) | LeaseMail::Probe(_) => {}
    }
}

impl Shard {
    /// The connection that has a client's session.
    #[must_use]
    pub fn connection_of(&self, client: &ClientKey) -> Option<ConnId> {
        self.sessions.get(&self.open_of(client)?)?.conn
    }
}

/// Refuses a CONNECT whose session must stay in another region. Returns whether it did.
pub(in crate::shard) fn refuses_resume(
    shard: &mut Shard,
    pending: &PendingConnect,
    entry: &RegistryEntry,
    now: Now,
) -> bool {
    let asked = shard.shared.leases.holdings.get(&pending.client);
    let is_refused = asked.is_some_and(|it| shard.shared.must_leave_session(&it, entry));
    if is_refused {
        close(shard, pending.conn, Cause::BackOffice, now);
    }
    is_refused
}

/// Ends the client's connection. A refusal precedes the registry's answer, so nothing is claimed yet.
fn refuse(shard: &mut Shard, client: &ClientKey, cause: Cause, now: Now) {
    let is_unclaimed = |ticket: &u64| {
        matches!(
            shard.lookups.get(ticket),
            Some(Lookup::Resume(_) | Lookup::Again(_) | Lookup::Offered(_))
        )
    };
    let ticket = shard.seeking.get(client).copied().filter(is_unclaimed);
    let lookup = ticket.and_then(|it| shard.take_lookup(it));
    if let Some(Lookup::Resume(pending) | Lookup::Again(pending)) = &lookup {
        close(shard, pending.conn, cause, now);
    } else if let Some(Lookup::Offered(offered)) = lookup {
        offered.decline(shard);
    }
    let Some((no, session)) =
        shard.open_of(client).and_then(|no| Some((no, shard.sessions.get(&no)?)))
    else {
        return;
    };
    let conns = [session.conn, session.pending.as_ref().map(|pending| pending.conn)];
    let began_clean =
        session.conn.and_then(|id| shard.conns.get(&id)).is_some_and(|it| it.clean_start);
    let is_empty = session.outbound.is_empty();
    conns.into_iter().flatten().for_each(|conn| close(shard, conn, cause, now));
    if began_clean && is_empty {
        // With a later lease it would discard the session that the client is using elsewhere by then.
        shard.starts.remove(client);
        shard.end_session(no, Settled::Discarded, now);
    }
}

fn close(shard: &mut Shard, id: ConnId, cause: Cause, now: Now) {
    let Some(conn) = shard.conns.get(&id) else { return };
    let client_id = conn.client.as_ref().map(|client| logged(&client.client_id));
    tracing::info!(client_id, %cause, "client refused");
    shard.shared.counters.connect_refused(cause.reason().name());
    shard.disconnect_saying(id, cause.reason(), &cause.to_string(), now);
}

/// Offers the client's session to a server, where it gets its messages without a lease.
fn recall(shard: &mut Shard, client: &ClientKey, server: NodeKey, cause: Cause, now: Now) {
    let Some(no) = shard.found(client, now) else { return };
    if let Some(conn) = shard.sessions.get(&no).and_then(|session| session.conn) {
        close(shard, conn, cause, now);
    }
    offer_to_server(shard, no, server, now);
}

pub(in crate::shard) fn offer_to_server(
    shard: &mut Shard,
    no: SessionNo,
    server: NodeKey,
    now: Now,
) {
    let is_movable =
        shard.sessions.get(&no).is_some_and(|it| it.is_durable() && it.pending.is_none());
    if is_movable && !shard.offers.contains(no) {
        shard.offer(no, Target { node: server, reference: None, distance_m: None }, now);
    }
}
