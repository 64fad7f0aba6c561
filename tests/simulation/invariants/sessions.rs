//! A client that starts clean, lets sessions end and changes its subscriptions is answered as one broker would
//! answer it, as long as no node or link fails.
//!
//! Whatever fails, the session that it has in the end loses neither a subscription nor a message. A session that it
//! had done with may then come back into that one: nodes that could not talk cannot tell which was the later.

use std::collections::BTreeSet;

use crate::diary::{Diary, Session, Subscription, Visit};
use crate::family::Family;
use crate::oracle::{GROUP, Message, MessageNo};
use crate::world::{MS, SECOND, World};

/// Within which a node notices that a client has left, and a subscription holds in another region.
const SOON: u64 = 250 * MS;

/// How long a message may be under way to a node when all is well, and so come to who subscribes after it.
const UNDER_WAY: u64 = SECOND;

/// If all nodes know all routes now, subscriptions count from now, whatever fails later.
pub(super) fn note_known(world: &mut World) {
    let now = world.now;
    let is_due = |it: &&mut Subscription| it.granted.is_some_and(|at| at + SOON <= now);
    let any = world.oracle.diaries.values_mut().any(|it| it.unknown().any(|it| is_due(&it)));
    if any && super::routes_differ(world).is_none() {
        let all = world.oracle.diaries.values_mut().flat_map(Diary::unknown);
        all.filter(is_due).for_each(|it| it.known = Some(now));
    }
}

pub(super) fn judge(world: &mut World, family: Family) {
    let (mut wrong, messages) = (Vec::new(), &world.oracle.messages);
    for (name, diary) in &world.oracle.diaries {
        let mut found = Vec::new();
        judge_visits(&diary.visits, family, &mut found);
        for session in diary.sessions.iter().filter(|_| family.is_fault_free()) {
            judge_what_came(session, &diary.visits, messages, family, &mut found);
        }
        if Family::OVERLAPS.contains(&family) {
            judge_what_has_ended(diary, messages, &mut found);
        }
        // A node that stood still takes a Clean Start late, as one broker would.
        let is_left = |visit: &Visit| visit.terms.clean && visit.accepted.is_none();
        let comes_late = family == Family::FickleMachines && diary.visits.iter().any(is_left);
        if let Some(last) = diary.sessions.last().filter(|_| !comes_late) {
            judge_what_is_owed(last, messages, family, &mut found);
        }
        wrong.extend(
            found.into_iter().map(|(invariant, what)| (invariant, format!("{name} {what}"))),
        );
    }
    for (invariant, what) in wrong {
        world.oracle.fail(invariant, what);
    }
}

type Found = Vec<(&'static str, String)>;

fn judge_visits(visits: &[Visit], family: Family, found: &mut Found) {
    for (number, visit) in visits.iter().enumerate() {
        let Some((at, present)) = visit.accepted else { continue };
        // The homes may not have heard of a session that has just begun.
        let mut before = visits[..number].iter().filter_map(|it| it.accepted);
        let is_known = before.next_back().is_some_and(|(_, present)| present);
        let is_judged = family.is_fault_free()
            || visit.terms.clean
            || !present && is_known && !family.is_long_out_of_reach();
        if is_judged && is_present(&visits[..number], visit, at) == Some(!present) {
            found.push(("session present", format!("was told {present} at {} ms", at / MS)));
        }
        if visit.sent_away && family.is_fault_free() {
            found.push(("sent away", format!("where it had come at {} ms", at / MS)));
        }
    }
}

/// Whether one broker would have a session for a visit; `None` if that depends on what came first.
fn is_present(earlier: &[Visit], visit: &Visit, accepted_at: u64) -> Option<bool> {
    let Some(last) = earlier.iter().rposition(|it| it.accepted.is_some()) else {
        return earlier.is_empty().then_some(false);
    };
    if visit.terms.clean {
        return Some(false);
    }
    let is_lasting = |it: &Visit| it.terms.expiry_secs == u32::MAX && !it.terms.quits;
    let (served, unserved) = (&earlier[last], &earlier[last + 1..]);
    if is_lasting(served) && unserved.iter().all(|it| is_lasting(it) && !it.terms.clean) {
        return Some(true);
    }
    let (left, polite) = served.left.filter(|_| unserved.is_empty() && !served.sent_away)?;
    let secs = if served.terms.quits && polite { 0 } else { served.terms.expiry_secs };
    let ends = left + u64::from(secs) * SECOND;
    if served.terms.expiry_secs == 0 || visit.came > ends + SOON {
        Some(false)
    } else {
        (accepted_at < ends).then_some(true)
    }
}

/// Each message once and in order, for a subscription of this session and of its time.
fn judge_what_came(
    session: &Session,
    visits: &[Visit],
    messages: &[Message],
    family: Family,
    found: &mut Found,
) {
    for (place, number) in session.got.iter().enumerate() {
        let message = &messages[number.0];
        // Which of what an older log holds came before UNSUBSCRIBE is not known to the owner after the next.
        let is_at_a_move = visits.iter().any(|visit| visit.came.abs_diff(message.sent_at) < SOON);
        // Of another region it is not known which of its nodes have members.
        let may_stay = family.has_borders() && message.topic.starts_with("job/");
        let is_for = |it: &&Subscription| {
            it.matches(&message.topic)
                && it.gone.is_none_or(|gone| message.sent_at < gone || is_at_a_move || may_stay)
                // A group's may have waited for another member.
                && (it.filter.starts_with(GROUP) || message.acked_at.is_none_or(|acked| it.asked < acked + UNDER_WAY))
        };
        let Some(subscription) = session.subscriptions.iter().find(is_for) else {
            found.push(("not subscribed", format!("got {} on {}", number.0, message.topic)));
            continue;
        };
        let mut before = session.got[..place].iter();
        let is_later = |it: &&MessageNo| *it > number && messages[it.0].topic == message.topic;
        if before.clone().any(|it| it == number) {
            found.push(("exactly once", format!("got {} again", number.0)));
        } else if let Some(later) = before.find(is_later)
            && !subscription.filter.starts_with(GROUP)
        {
            found.push(("order", format!("got {} after {}", number.0, later.0)));
        }
    }
}

fn judge_what_is_owed(session: &Session, messages: &[Message], family: Family, found: &mut Found) {
    let got: BTreeSet<MessageNo> = session.got.iter().copied().collect();
    let stands = |it: &&Subscription| !it.given_up && !it.filter.starts_with(GROUP);
    for subscription in session.subscriptions.iter().filter(stands) {
        let granted = subscription.granted.map(|at| at + SOON);
        let from = if family.is_fault_free() { granted } else { subscription.known };
        for (number, message) in messages.iter().enumerate() {
            let is_owed = subscription.matches(&message.topic)
                && message.acked_at.is_some()
                && from.is_some_and(|from| from <= message.sent_at);
            if is_owed && !got.contains(&MessageNo(number)) {
                found.push(("delivered", format!("never got {number} on {}", message.topic)));
            }
        }
    }
}

/// The last message of each topic is published when all has settled. None comes after an UNSUBACK.
fn judge_what_has_ended(diary: &Diary, messages: &[Message], found: &mut Found) {
    let probes = messages.len().saturating_sub(crate::fickle::TOPICS.len());
    for number in diary.sessions.iter().flat_map(|it| &it.got).filter(|it| it.0 >= probes) {
        let topic = &messages[number.0].topic;
        let mut all = diary.sessions.iter().flat_map(|it| &it.subscriptions);
        if all.rfind(|it| it.matches(topic)).is_some_and(|it| it.gone.is_some()) {
            found.push(("not subscribed", format!("got {} on {topic}", number.0)));
        }
    }
}
