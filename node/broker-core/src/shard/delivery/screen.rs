//! Checks the next queued or resent message of a session against its client's permissions.

use verge_access::Action;
use verge_model::Now;
use verge_mqtt_proto::session::{Entry, InflightState, Step};

use crate::ledger::{DropReason, Settled};
use crate::shard::access::authorize::{Authorizer, Check};
use crate::shard::connection::Conn;
use crate::shard::delivery::encode::write_pubrel;
use crate::shard::delivery::settle_row;
use crate::shard::session::Session;
use crate::shard::turn::Turn;
use crate::shard::turn::counters::Tally;
use crate::shared::NodeShared;

/// How the ledger completes a delivery that was denied.
pub(in crate::shard) const DENIED: Settled = Settled::Dropped(DropReason::Refused);

/// What became of the next message.
pub(in crate::shard) enum Screened {
    /// It may be sent, or there is none.
    Send,
    /// It stays first until a back end answers or recovers, or the client has room.
    Wait,
    /// It was removed. The caller completes it.
    Denied(Entry),
    /// A PUBREL was written in place of its QoS 2 PUBLISH, because the client may hold its id.
    Released,
}

/// Deletes the rows of a denied message. True if it is a group's, and waits for
/// [`pass_on_denied`](crate::shard::Shard::pass_on_denied) to complete it.
#[cold]
pub(in crate::shard) fn deny(
    session: &mut Session,
    entry: Entry,
    authz: &mut Authorizer,
    (tally, shared): (&mut Tally, &NodeShared),
    turn: &mut Turn,
    now: Now,
) -> bool {
    settle_row(session, &entry, now, &mut turn.batch);
    let is_shared = entry.share.is_some();
    match is_shared {
        true => authz.keep_denied(entry),
        false => tally.settled(DENIED, &session.client, &entry.message, shared),
    }
    is_shared
}

/// Screens the message that [`next_step`](verge_mqtt_proto::session::Outbound::next_step) would send.
pub(in crate::shard) fn screen_next(
    authz: &mut Authorizer,
    session: &mut Session,
    conn: &mut Conn,
    now: Now,
) -> Screened {
    let outbound = &mut session.outbound;
    let again = outbound.next_again();
    let is_resend = again.is_some();
    let entry = match again {
        Some(inflight) if inflight.state == InflightState::Released => None,
        Some(inflight) => Some(&inflight.entry),
        None => outbound.front(),
    };
    let Some(entry) = entry else { return Screened::Send };
    let check = authz.may_receive(conn, entry.message.topic.as_str(), entry.qos);
    match if check == Check::Allow {
        authz.check_order(conn, (&entry.message, true), now)
    } else {
        check
    } {
        Check::Allow => return Screened::Send,
        Check::Pending | Check::Unavailable => return Screened::Wait,
        Check::Deny => {}
    }
    let screened = if !is_resend {
        outbound.drop_front().map_or(Screened::Wait, Screened::Denied)
    } else if let Some(Step::PublishAgain(id)) = outbound.next_step() {
        outbound.handle_puback(id).map(Screened::Denied).unwrap_or_else(|| {
            outbound.handle_pubrec(id, true);
            write_pubrel(conn, id);
            Screened::Released
        })
    } else {
        Screened::Wait
    };
    if check == Check::Deny && !matches!(screened, Screened::Wait) {
        authz.count_denial(Action::Receive);
    }
    screened
}
