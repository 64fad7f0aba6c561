//! Holds a SUBSCRIBE until other nodes have said which of its filters it may have.

use std::time::Duration;

use verge_broker_types::filter::EXCLUSIVE_PREFIX;
use verge_model::{Millis, Now};
use verge_mqtt_proto::{PacketId, Subscribe, TopicFilter};

use super::authorize::Check;
use super::leases::subscription;
use crate::hub::exclusive::Request;
use crate::leases::frame::{Answer, Question};
use crate::mail::HubMail;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};
use crate::shard::turn::timers::Timer;
use crate::shard::workers::membership;

/// After this time a leaf goes by its own permissions, as it does behind a cut, and an exclusive filter is refused.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The size of a question. The node decides alone about further filters.
const QUESTION_BYTES_MAX: usize = 32 * 1024;

/// What another node is asked.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum Subject {
    /// Whether a server with other permissions serves this leaf a filter.
    Permission,
    /// Whether an exclusive filter is free in the region.
    Exclusive,
}

/// The questions about a connection's last SUBSCRIBE.
#[derive(Debug)]
pub(super) struct Consent {
    packet_id: PacketId,
    ticket: u64,
    until: Millis,
    /// By [`Subject`], the filters that have no answer yet.
    open: [Vec<TopicFilter>; 2],
    denied: [Vec<TopicFilter>; 2],
    /// Whether its packet was read again.
    is_used: bool,
}

impl Consent {
    fn is_open(&self) -> bool {
        self.open.iter().any(|filters| !filters.is_empty())
    }
}

/// Whether a SUBSCRIBE must wait. Its client is then paused.
#[inline]
pub(in crate::shard) fn awaits(
    shard: &mut Shard,
    id: ConnId,
    subscribe: &Subscribe<'_>,
    now: Now,
) -> bool {
    let has_exclusive =
        || subscribe.filters.iter().any(|request| request.filter.starts_with(EXCLUSIVE_PREFIX));
    (shard.shared.is_confined() || shard.config.mesh && has_exclusive())
        && is_held(shard, id, subscribe, now)
}

#[inline(never)]
fn is_held(shard: &mut Shard, id: ConnId, subscribe: &Subscribe<'_>, now: Now) -> bool {
    let guard = shard.conns.get_mut(&id).and_then(|conn| conn.guard.as_deref_mut());
    if let Some(guard) = guard
        && let Some(consent) = &mut guard.consent
    {
        if consent.is_open() {
            guard.is_paused = true;
            return true;
        } else if !consent.is_used && consent.packet_id == subscribe.packet_id {
            consent.is_used = true;
            return false;
        }
        guard.consent = None;
    }
    let (packet_id, ticket, until) =
        (subscribe.packet_id, shard.number(), now.mono + ANSWER_WITHIN);
    let open =
        [ask_server, ask_arbiter].map(|ask| ask(shard, id, subscribe, ticket).unwrap_or_default());
    let consent =
        Consent { packet_id, ticket, until, open, denied: <_>::default(), is_used: false };
    let Some(conn) = shard.conns.get_mut(&id).filter(|_| consent.is_open()) else { return false };
    let guard = conn.guard.get_or_insert_default();
    (guard.consent, guard.is_paused) = (Some(Box::new(consent)), true);
    shard.timers.set(until, Timer::Consent(id));
    true
}

/// Returns the filters that it has asked about.
fn ask_server(
    shard: &mut Shard,
    id: ConnId,
    subscribe: &Subscribe<'_>,
    ticket: u64,
) -> Option<Vec<TopicFilter>> {
    let server = shard.shared.is_confined().then(|| shard.shared.server_to_ask())??;
    let (mut filters, mut subscriptions, mut bytes) = (Vec::new(), Vec::new(), 0);
    for request in subscribe.filters.iter() {
        let Some((filter, _)) = shard.asked(id, request.filter) else { continue };
        let filter = membership::to_subscribe(shard, id, filter);
        let wanted = shard.shared.filters_to_ask(subscription(shard, id, &filter)?);
        bytes += wanted.iter().map(|text| text.len() + 8).sum::<usize>() + 8;
        if bytes > QUESTION_BYTES_MAX {
            break;
        } else if !wanted.is_empty() {
            filters.push(filter);
            subscriptions.push(wanted);
        }
    }
    let conn = shard.conns.get(&id).filter(|_| !filters.is_empty())?;
    let (client, mountpoint) = (conn.client.clone()?, conn.mountpoint().unwrap_or_default().into());
    let question = Box::new(Question { ticket, client, mountpoint, subscriptions });
    shard.turn.outputs.push_back(Output::Hub(HubMail::Question(server, question)));
    Some(filters)
}

/// The same. The arbiter reserves a filter, so only one that is permitted is asked for.
fn ask_arbiter(
    shard: &mut Shard,
    id: ConnId,
    subscribe: &Subscribe<'_>,
    ticket: u64,
) -> Option<Vec<TopicFilter>> {
    let (mut filters, mut texts, mut bytes) = (Vec::new(), Vec::new(), 0);
    for request in subscribe.filters.iter().filter(|one| one.filter.starts_with(EXCLUSIVE_PREFIX)) {
        let Some((filter, _)) = shard.asked(id, request.filter) else { continue };
        let Some(text) = filter.as_str().strip_prefix(EXCLUSIVE_PREFIX) else { continue };
        bytes += text.len() + 8;
        // If it is held here, this node knows the answer.
        if bytes <= QUESTION_BYTES_MAX
            && shard.shared.extensions.exclusive.claim_on(text).is_none()
            && !FilterParts::of(text).is_local()
            && (!shard.authz.is_active()
                || shard.may_subscribe(id, &filter, request.options.qos) == Check::Allow)
        {
            texts.push(text.to_owned());
            filters.push(filter);
        }
    }
    let client = shard.conns.get(&id).filter(|_| !filters.is_empty())?.client.clone()?;
    let request = Box::new(Request { ticket, client, filters: texts });
    shard.turn.outputs.push_back(Output::Hub(HubMail::Exclusive(request)));
    Some(filters)
}

/// Whether a filter of the connection's last SUBSCRIBE was denied.
pub(in crate::shard) fn is_denied(
    shard: &Shard,
    id: ConnId,
    subject: Subject,
    filter: &TopicFilter,
) -> bool {
    let consent = shard.conns.get(&id).and_then(|conn| conn.guard.as_ref()?.consent.as_ref());
    consent
        .is_some_and(|consent| consent.is_used && consent.denied[subject as usize].contains(filter))
}

pub(in crate::shard) fn take_answer(shard: &mut Shard, subject: Subject, answer: &Answer) {
    let Some(id) = shard.connection_of(&answer.client) else { return };
    update(shard, id, |consent| {
        if consent.ticket == answer.ticket {
            let asked = std::mem::take(&mut consent.open[subject as usize]);
            let denied =
                asked.into_iter().zip(&answer.are_served).filter(|(_, is_served)| !**is_served);
            consent.denied[subject as usize].extend(denied.map(|(filter, _)| filter));
        }
    });
}

pub(in crate::shard) fn handle_timeout(shard: &mut Shard, id: ConnId, now: Now) {
    update(shard, id, |consent| {
        if consent.until <= now.mono {
            let [_, exclusive] = std::mem::take(&mut consent.open);
            consent.denied[Subject::Exclusive as usize].extend(exclusive);
        }
    });
}

/// Changes the open questions of a connection, and reads it again if none is left.
fn update(shard: &mut Shard, id: ConnId, change: impl FnOnce(&mut Consent)) {
    let guard = shard.conns.get_mut(&id).and_then(|conn| conn.guard.as_deref_mut());
    let Some(guard) = guard else { return };
    let Some(consent) = guard.consent.as_mut().filter(|consent| consent.is_open()) else { return };
    change(consent);
    if !consent.is_open() {
        guard.is_paused = false;
        shard.timers.cancel(consent.until, Timer::Consent(id));
        shard.turn.outputs.push_back(Output::Feed(id));
        shard.feed_streams(id);
    }
}
