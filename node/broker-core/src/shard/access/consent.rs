//! Holds a SUBSCRIBE at a leaf until a server with other permissions has said which filters it serves.

use std::time::Duration;

use verge_model::{Millis, Now};
use verge_mqtt_proto::{PacketId, Subscribe, TopicFilter};

use super::leases::subscription;
use crate::leases::frame::{Answer, Question};
use crate::mail::{ShardAction, ToHub};
use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};
use crate::shard::turn::timers::Timer;
use crate::shard::workers::membership;

/// After this time the leaf decides alone, as it does behind a cut.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The size of a question. The leaf decides alone about further filters.
const QUESTION_BYTES_MAX: usize = 32 * 1024;

/// A connection's last question.
#[derive(Debug)]
pub(super) struct Consent {
    packet_id: PacketId,
    /// Those that were asked about, and after the answer those that are denied.
    filters: Vec<TopicFilter>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Asked {
        ticket: u64,
        until: Millis,
    },
    Answered,
    /// Its packet was read again.
    Used,
}

/// Whether a SUBSCRIBE must wait. Its client is then paused.
#[inline(never)]
pub(in crate::shard) fn awaits(
    shard: &mut Shard,
    id: ConnId,
    subscribe: &Subscribe<'_>,
    now: Now,
) -> bool {
    let guard = shard.conns.get_mut(&id).and_then(|conn| conn.guard.as_deref_mut());
    if let Some(guard) = guard
        && let Some(consent) = &mut guard.consent
    {
        match consent.state {
            State::Asked { .. } => {
                guard.is_paused = true;
                return true;
            }
            State::Answered if consent.packet_id == subscribe.packet_id => {
                consent.state = State::Used;
                return false;
            }
            State::Answered | State::Used => guard.consent = None,
        }
    }
    ask(shard, id, subscribe, now).is_some()
}

/// `None` if there is nothing to ask.
fn ask(shard: &mut Shard, id: ConnId, subscribe: &Subscribe<'_>, now: Now) -> Option<()> {
    let server = shard.shared.server_to_ask()?;
    let (mut filters, mut subscriptions, mut bytes) = (Vec::new(), Vec::new(), 0);
    for request in subscribe.filters.iter() {
        let Some((filter, _)) = shard.asked(id, request.filter) else { continue };
        let filter = membership::to_subscribe(shard, id, filter);
        let wanted = shard.shared.filters_to_ask(subscription(shard, id, &filter)?);
        bytes += wanted.iter().map(|it| it.len() + 8).sum::<usize>() + 8;
        if bytes > QUESTION_BYTES_MAX {
            break;
        } else if !wanted.is_empty() {
            filters.push(filter);
            subscriptions.push(wanted);
        }
    }
    let (ticket, until) = (shard.number(), now.mono + ANSWER_WITHIN);
    let conn = shard.conns.get_mut(&id).filter(|_| !filters.is_empty())?;
    let (client, mountpoint) = (conn.client.clone()?, conn.mountpoint().unwrap_or_default().into());
    let (guard, state) = (conn.guard.get_or_insert_default(), State::Asked { ticket, until });
    guard.consent = Some(Box::new(Consent { packet_id: subscribe.packet_id, filters, state }));
    guard.is_paused = true;
    let question = Box::new(Question { ticket, client, mountpoint, subscriptions });
    shard.turn.outputs.push_back(ShardAction::Hub(ToHub::Question(server, question)));
    shard.timers.set(until, Timer::Consent(id));
    Some(())
}

/// Whether the server has denied a filter of the connection's last SUBSCRIBE.
pub(super) fn is_denied(shard: &Shard, id: ConnId, filter: &TopicFilter) -> bool {
    let consent = shard.conns.get(&id).and_then(|conn| conn.guard.as_ref()?.consent.as_ref());
    consent.is_some_and(|it| it.state == State::Used && it.filters.contains(filter))
}

pub(in crate::shard) fn take_answer(shard: &mut Shard, answer: &Answer) {
    if let Some(id) = shard.connection_of(&answer.client) {
        resume(shard, id, &answer.are_served, |ticket, _| ticket == answer.ticket);
    }
}

pub(in crate::shard) fn handle_timeout(shard: &mut Shard, id: ConnId, now: Now) {
    resume(shard, id, &[], |_, until| until <= now.mono);
}

/// Ends the wait for a question, if `is_meant` accepts its ticket and deadline.
fn resume(
    shard: &mut Shard,
    id: ConnId,
    are_served: &[bool],
    is_meant: impl Fn(u64, Millis) -> bool,
) {
    let guard = shard.conns.get_mut(&id).and_then(|conn| conn.guard.as_deref_mut());
    if let Some(guard) = guard
        && let Some(consent) = &mut guard.consent
        && let State::Asked { ticket, until } = consent.state
        && is_meant(ticket, until)
    {
        let mut are_served = are_served.iter();
        consent.filters.retain(|_| are_served.next() == Some(&false));
        (consent.state, guard.is_paused) = (State::Answered, false);
        shard.timers.cancel(until, Timer::Consent(id));
        shard.turn.outputs.push_back(Output::Feed(id));
        shard.feed_streams(id);
    }
}
