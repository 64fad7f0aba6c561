//! Decides what a session gets whose subscriptions [select](crate::selection) messages.

use std::cell::OnceCell;
use std::sync::Arc;

use verge_model::{Class, Now};
use verge_mqtt_proto::message::Message;
use verge_rules::Event;

use super::Planner;
use crate::router::{Match, Matches, Selecting};
use crate::rules::input::Events;
use crate::selection::Candidate;
use crate::subscribers::Withheld;

/// What a message is to its recipients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A publication, which may be thinned.
    Live,
    /// A kept value or a warning that they lack.
    Kept,
    /// The same as the retained message of their SUBSCRIBE.
    Retained,
}

/// A message, and the subscriptions that select among those that it has matched.
pub(super) struct Offer<'a> {
    pub(super) message: &'a Arc<Message>,
    pub(super) selecting: &'a [Selecting],
    kind: Kind,
    candidate: OnceCell<Candidate>,
}

impl<'a> Offer<'a> {
    #[inline]
    pub(super) fn new(message: &'a Arc<Message>, matches: &'a Matches, kind: Kind) -> Self {
        Self { message, selecting: &matches.selecting, kind, candidate: OnceCell::new() }
    }
}

impl Planner {
    /// The events of the messages that were withheld since the last call.
    #[inline]
    pub(crate) fn withheld(&mut self) -> &mut Events {
        self.withheld.get_mut()
    }

    /// What the subscriptions of a recipient that take the message come to; `None` if none does.
    #[inline(never)]
    pub(super) fn select(&self, found: &Match, offer: &Offer<'_>, now: Now) -> Option<Match> {
        let (stream, message) = (|found: &Match| (found.session, found.tag), &**offer.message);
        let rest = &offer.selecting
            [offer.selecting.partition_point(|one| stream(&one.found) < stream(found))..];
        let own = &rest[..rest.partition_point(|one| stream(&one.found) == stream(found))];
        let Some(first) = own.first().filter(|_| found.share.is_none()) else {
            return Some(found.clone());
        };
        let candidate = (offer.kind == Kind::Live && message.class != Class::Safety).then(|| {
            offer.candidate.get_or_init(|| Candidate::of(message, &self.shared, now.mono))
        });
        let (mut chosen, mut reason) = (first.beside.clone(), None);
        for Selecting { selection, .. } in own {
            for variant in selection.variants() {
                if let Err(cause) = selection.judge(variant, message, candidate) {
                    reason = reason.or(cause);
                    continue;
                }
                let options = variant.options;
                let one = Match {
                    qos: options.qos,
                    retain_as_published: options.retain_as_published,
                    subscription_ids: options.id_number().into_iter().collect(),
                    ..found.clone()
                };
                match &mut chosen {
                    Some(chosen) => chosen.absorb(&one),
                    None => chosen = Some(one),
                }
            }
        }
        if let Some(chosen) = &mut chosen {
            chosen.retain_as_published |= offer.kind == Kind::Retained;
        } else if let Some(reason) = reason {
            self.shared.subscribers.count(reason);
            // Thinning drops most messages, and an event for each would cost more than it saves.
            if reason == Withheld::Filter && self.shared.sql.wants(Event::DeliveryDropped) {
                let to = (&first.selection.client, message.qos.min(found.qos));
                let event = (Event::DeliveryDropped, Some(reason.as_str()));
                self.withheld.lock().delivery(event, to, message, &self.shared);
            }
        }
        chosen
    }
}
