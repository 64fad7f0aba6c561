//! Puts a session's subscriptions into the router or takes them out, and tells other nodes of changed routes.

use verge_broker_types::filter::{EXCLUSIVE_PREFIX, NEAR_PREFIX};
use verge_broker_types::ids::SessionNo;
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::{StreamTag, Subscription};

use super::{dormant, needs};
use crate::extension::exclusive::Claim;
use crate::mail::HubMail;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::Output;
use crate::shard::workers::membership;

impl Shard {
    /// Puts a subscription into the router, and tells other nodes of a new route.
    pub(in crate::shard) fn route(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        filter: &TopicFilter,
        subscription: Subscription,
    ) {
        let Some(subscriber) = self.subscriber(no, tag, filter, subscription) else { return };
        let is_local = dormant::is_local(filter);
        if is_local
            && !subscriber.online
            && (self.unvisited.contains(no) || dormant::is_marked(self.shared.store(), no, filter))
        {
            return dormant::mark(no, filter, &mut self.turn.batch);
        }
        self.note_circle(no, filter);
        if let Some(sole) = filter.as_str().strip_prefix(EXCLUSIVE_PREFIX) {
            // A session that was restored, or comes from another node, has it even if it is taken.
            claim(self, no, sole);
        }
        if filter.as_str().starts_with(NEAR_PREFIX) {
            self.begin_following(no);
        }
        if self.shared.work.is_on() && filter.share().is_some() {
            membership::review_later(self, no);
        }
        let selection =
            self.sessions.get(&no).and_then(|session| session.selection(filter).cloned());
        let outcome = self.shared.router.subscribe_selecting(filter, subscriber, selection);
        if is_local && !outcome.existed && self.config.mesh {
            dormant::unmark(no, filter, &mut self.turn.batch);
        }
        if self.config.mesh
            && let Some(route) = outcome.advertise.or_else(|| group(filter))
        {
            self.turn.outputs.push_back(Output::Hub(HubMail::AddRoute(route)));
        }
    }

    /// Takes a subscription out of the router, and tells other nodes of a route that ended.
    pub(in crate::shard) fn unroute(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        filter: &TopicFilter,
    ) {
        if let Some(sole) = filter.as_str().strip_prefix(EXCLUSIVE_PREFIX)
            && let Some(claim) = self.shared.extensions.exclusive.release(sole, no)
            && self.config.mesh
        {
            self.turn.outputs.push_back(Output::Hub(HubMail::Claim(claim)));
        }
        if self.shared.work.is_on() && filter.share().is_some() {
            membership::review_later(self, no);
        }
        let outcome = self.shared.router.unsubscribe(filter, no, tag);
        if !outcome.existed && dormant::is_local(filter) {
            dormant::unmark(no, filter, &mut self.turn.batch);
        }
        self.note_circle(no, filter);
        if self.config.mesh
            && let Some(route) = outcome.withdraw.or_else(|| group(filter))
        {
            self.turn.outputs.push_back(Output::Hub(HubMail::RemoveRoute(route)));
        }
    }

    fn note_circle(&mut self, no: SessionNo, filter: &TopicFilter) {
        if needs::is_encircled(filter)
            && let Some(id) = self.sessions.get(&no).and_then(|session| session.conn)
        {
            self.needs.note_change(id);
        }
    }

    /// A client has connected here, which is what its `$local` subscriptions mean from now on.
    pub(in crate::shard) fn wake_local(&mut self, no: SessionNo) {
        self.unvisited.remove(no);
        let Some(session) = self.sessions.get(&no).filter(|_| self.config.mesh) else { return };
        let local = session.subscriptions.iter().filter(|(filter, _)| dormant::is_local(filter));
        for (filter, options) in Vec::from_iter(local.map(|(it, options)| (it.clone(), *options))) {
            self.route(no, StreamTag::CONTROL, &filter, options);
        }
    }

    /// Tells the groups of a session, here and at other nodes, whether its client is connected.
    pub(in crate::shard) fn set_online(&mut self, no: SessionNo, online: bool) {
        let Some(session) = self.sessions.get(&no) else { return };
        self.shared.router.set_online(no, session.groups(), online);
        for group in session.groups().filter(|_| self.config.mesh) {
            self.turn.outputs.push_back(Output::Hub(HubMail::AddRoute(group.clone())));
        }
        if self.shared.work.is_on() && session.groups().next().is_some() {
            membership::review_later(self, no);
        }
    }

    /// The session is another node's: what it wants of its own node is not published here any more.
    pub(in crate::shard) fn leave_local(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get(&no) else { return };
        for filter in session.filters() {
            if FilterParts::of(filter.as_str()).is_local() {
                self.unroute(no, StreamTag::CONTROL, &filter);
            }
        }
    }
}

/// Whether a session holds an exclusive filter at this node now: it did, or nobody did.
pub(super) fn claim(shard: &mut Shard, no: SessionNo, filter: &str) -> bool {
    let Some(session) = shard.sessions.get(&no) else { return false };
    let claim = Claim { filter: filter.into(), client: session.client.shard_hash() };
    let holds = shard.shared.extensions.exclusive.claim(&claim, no);
    if holds && shard.config.mesh {
        shard.turn.outputs.push_back(Output::Hub(HubMail::Claim(claim)));
    }
    holds
}

/// The filter, if it names a group. The hub checks a group's
/// [presence](crate::router::presence) after every change of a member, not only the first and last.
fn group(filter: &TopicFilter) -> Option<TopicFilter> {
    filter.share().map(|_| filter.clone())
}
