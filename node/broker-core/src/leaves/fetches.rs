//! Decides which retained values a leaf asks its servers for.
//!
//! A leaf keeps its own values, and copies of those that its routes match. It lists each new route at *every*
//! server, which answers once it has that route: it either has a value by then, or sends it as a message.
//! When a link to a server begins or ends, the leaf compares all that it has and wants.
//!
//! A filter with values for which the leaf has no room is *partial*, and is fetched again for each new subscriber.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_mesh_proto::crdt::retained::hashes_of;
use verge_model::NodeKey;

use super::frame::{Fetch, Fetched, Key, Listed};
use crate::retained::{Retained, With};
use crate::router::parts::FilterParts;
use crate::router::trie::LevelTrie;

/// Size at which a request or an answer is full. It shares a stream with handovers.
pub(crate) const FETCH_BYTES: usize = 16 * 1024;

/// About what a key or a filter takes in a frame beside its text.
pub(crate) const ITEM_BYTES: usize = 24;

/// Most topics that wait to be compared with one server. Beyond it everything is compared.
const TOPICS_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct Fetches {
    /// By the filter without its prefixes.
    wanted: LevelTrie<Wanted>,
    last_ticket: u64,
    /// The values of all filters up to this ticket are here.
    done: u64,
    /// The filters beyond it.
    open: BTreeMap<u64, Open>,
    servers: BTreeMap<NodeKey, Exchange>,
}

#[derive(Debug)]
struct Open {
    filter: Arc<str>,
    /// Whether the leaf has most values already, so that it asks for their keys first.
    is_repeated: bool,
}

#[derive(Debug, Default)]
struct Wanted {
    routes: usize,
    ticket: u64,
    /// The sessions that have subscribed while it is open.
    waiting: BTreeSet<SessionNo>,
    /// Those of them that have missed values which were not kept, and need another fetch.
    late: BTreeSet<SessionNo>,
    is_partial: Cell<bool>,
}

#[derive(Debug, Default)]
struct Exchange {
    /// By ticket.
    list: BTreeMap<u64, Listed>,
    compare: BTreeSet<Box<str>>,
    give: BTreeSet<Box<str>>,
    /// The next group of the leaf's values that is to be compared.
    group: Option<u8>,
    asked: Option<Asked>,
    /// As [`Fetches::done`], for this server.
    done: u64,
}

#[derive(Debug, Default)]
struct Asked {
    topics: Vec<Box<str>>,
    tickets: Vec<u64>,
}

impl Fetches {
    /// Begins with the routes of restored sessions, whose values are on disk.
    pub(crate) fn restore<'a>(routes: impl Iterator<Item = &'a str>) -> Self {
        let mut this = Self::default();
        routes.for_each(|route| this.add_route(route));
        Self { done: this.last_ticket, open: BTreeMap::new(), ..this }
    }

    pub(crate) fn add_route(&mut self, route: &str) {
        let FilterParts { filter, shared: false, .. } = FilterParts::of(route) else { return };
        self.wanted.get_or_insert_with(filter, Wanted::default).routes += 1;
        // Another prefix may admit more values.
        self.open(filter, false);
    }

    fn open(&mut self, filter: &str, is_repeated: bool) {
        let Some(wanted) = self.wanted.get_mut(filter) else { return };
        self.last_ticket += 1;
        wanted.is_partial.set(false);
        wanted.waiting.append(&mut wanted.late);
        let earlier = std::mem::replace(&mut wanted.ticket, self.last_ticket);
        self.end_ticket(earlier);
        let listed = Listed { filter: filter.into(), after: None, wants_values: false };
        self.servers
            .values_mut()
            .for_each(|it| _ = it.list.insert(self.last_ticket, listed.clone()));
        self.open.insert(self.last_ticket, Open { filter: listed.filter, is_repeated });
    }

    /// Returns the filter whose copies may be needless now.
    pub(crate) fn remove_route<'r>(&mut self, route: &'r str) -> Option<&'r str> {
        let FilterParts { filter, shared: false, .. } = FilterParts::of(route) else { return None };
        let wanted = self.wanted.get_mut(filter)?;
        wanted.routes -= 1;
        let ticket = (wanted.routes == 0).then_some(wanted.ticket)?;
        self.wanted.remove(filter);
        self.end_ticket(ticket);
        Some(filter)
    }

    /// A new subscription has been sent the values that are here.
    pub(crate) fn note_subscribed(&mut self, session: SessionNo, filter: &str) {
        let filter = FilterParts::of(filter).filter;
        let is_closed = |wanted: &Wanted| wanted.ticket <= self.done;
        if self.wanted.get(filter).is_some_and(|it| it.is_partial.get() && is_closed(it)) {
            self.open(filter, true);
        }
        let wanted = self.wanted.get_mut(filter);
        if let Some(wanted) = wanted.filter(|wanted| wanted.ticket > self.done) {
            wanted.waiting.insert(session);
            wanted.late.extend(wanted.is_partial.get().then_some(session));
            // Behind a cut, sessions come and go. The oldest still gets the values, without RETAIN.
            if wanted.waiting.len() > TOPICS_MAX
                && let Some(oldest) = wanted.waiting.pop_first()
            {
                wanted.late.remove(&oldest);
            }
        }
    }

    /// The leaf has no room for a topic's value. Returns the new subscribers that are given it anyway.
    pub(crate) fn note_unkept(&mut self, topic: &str) -> BTreeSet<SessionNo> {
        let mut due = BTreeSet::new();
        self.wanted.filters_matching(topic, |wanted| {
            wanted.is_partial.set(true);
            due.extend(wanted.waiting.difference(&wanted.late));
        });
        due
    }

    pub(crate) fn wants(&self, topic: &str) -> bool {
        let mut is_wanted = false;
        self.wanted.filters_matching(topic, |_| is_wanted = true);
        is_wanted
    }

    /// The new subscribers of a topic. `None` if no filter that matches it is open.
    pub(crate) fn waiting_for(&self, topic: &str) -> Option<BTreeSet<SessionNo>> {
        let mut waiting = None::<BTreeSet<_>>;
        self.wanted.filters_matching(topic, |wanted| {
            if wanted.ticket > self.done {
                waiting.get_or_insert_default().extend(&wanted.waiting);
            }
        });
        waiting
    }

    /// Whether a topic is being fetched again. Its earlier subscribers have had its value.
    pub(crate) fn is_repeating(&self, topic: &str) -> bool {
        let mut is_repeating = false;
        self.wanted.filters_matching(topic, |wanted| {
            is_repeating |= self.open.get(&wanted.ticket).is_some_and(|open| open.is_repeated);
        });
        is_repeating
    }

    pub(crate) fn last_ticket(&self) -> u64 {
        self.last_ticket
    }

    pub(crate) fn is_done(&self, ticket: u64) -> bool {
        self.open.first_key_value().is_none_or(|(first, _)| ticket < *first)
    }

    pub(crate) fn link_up(&mut self, server: NodeKey) {
        self.servers.insert(server, Exchange::default());
        self.compare_all(server);
    }

    /// That server may hold messages for this leaf whose values the others have.
    pub(crate) fn link_down(&mut self, server: NodeKey) {
        if self.servers.remove(&server).is_some() {
            Vec::from_iter(self.servers.keys().copied())
                .into_iter()
                .for_each(|it| self.compare_all(it));
        }
    }

    /// A server has a later value of a topic.
    pub(crate) fn note_newer(&mut self, server: NodeKey, topic: Box<str>) {
        let Some(exchange) = self.servers.get_mut(&server) else { return };
        exchange.compare.insert(topic);
        if exchange.compare.len() > TOPICS_MAX {
            exchange.compare.clear();
            self.compare_all(server);
        }
    }

    /// A server has answered with an earlier one, or none.
    pub(crate) fn note_older(&mut self, server: NodeKey, topic: Box<str>) {
        self.servers.entry(server).and_modify(|exchange| _ = exchange.give.insert(topic));
    }

    /// Call it when the answer's values and keys have been taken.
    pub(crate) fn note_answer(&mut self, server: NodeKey, answer: &Fetched) {
        let Some(exchange) = self.servers.get_mut(&server) else { return };
        let Asked { topics, tickets } = exchange.asked.take().unwrap_or_default();
        exchange.compare.extend(topics.into_iter().skip(answer.compared));
        tickets.iter().take(answer.listed).for_each(|ticket| _ = exchange.list.remove(ticket));
        let next = tickets.get(answer.listed).and_then(|ticket| exchange.list.get_mut(ticket));
        if let Some(next) = next.filter(|_| answer.after.is_some()) {
            next.after.clone_from(&answer.after);
        }
    }

    /// The requests that are due. Only `uplink` is asked for values that the leaf may get from any server.
    pub(crate) fn poll(
        &mut self,
        retained: &Retained,
        uplink: Option<NodeKey>,
        routes: RouteHead,
    ) -> Vec<(NodeKey, Fetch)> {
        let mut requests = Vec::new();
        for (server, exchange) in self.servers.iter_mut().filter(|(_, it)| it.asked.is_none()) {
            if exchange.compare.is_empty() {
                exchange.done =
                    exchange.list.keys().next().map_or(self.last_ticket, |next| next - 1);
            }
            let is_first = |ticket| self.open.get(&ticket).is_some_and(|open| !open.is_repeated);
            let request =
                exchange.ask(retained, |ticket| uplink == Some(*server) && is_first(ticket));
            requests.extend(request.map(|request| (*server, Fetch { routes, ..request })));
        }
        self.done = self.done.max(self.servers.values().map(|it| it.done).min().unwrap_or(0));
        let last_ticket = self.last_ticket;
        for (_, Open { filter, .. }) in
            Vec::from_iter(self.open.extract_if(..=self.done, |_, _| true))
        {
            let Some(wanted) = self.wanted.get_mut(&filter) else { continue };
            wanted.waiting.clear();
            if !wanted.late.is_empty() {
                self.open(&filter, true);
            }
        }
        if self.last_ticket > last_ticket {
            requests.extend(self.poll(retained, uplink, routes));
        }
        requests
    }

    fn compare_all(&mut self, server: NodeKey) {
        let Some(exchange) = self.servers.get_mut(&server) else { return };
        exchange.group = Some(0);
        exchange.asked.iter_mut().for_each(|asked| asked.tickets.clear());
        self.wanted.for_each(|filter, wanted| {
            let listed = Listed { filter: filter.into(), after: None, wants_values: false };
            exchange.list.insert(wanted.ticket, listed);
        });
    }

    fn end_ticket(&mut self, ticket: u64) {
        self.open.remove(&ticket);
        self.servers.values_mut().for_each(|exchange| _ = exchange.list.remove(&ticket));
    }
}

impl Exchange {
    fn ask(&mut self, retained: &Retained, wants_values: impl Fn(u64) -> bool) -> Option<Fetch> {
        // Lists come first, because subscribers may wait for them.
        while let Some(group) = self.group.filter(|_| self.list.is_empty() && self.give.is_empty())
            && self.compare.len() < FETCH_BYTES / ITEM_BYTES
        {
            let ((first, _), (_, last)) = (hashes_of(group, 0), hashes_of(group, u8::MAX));
            let topics = retained.topics_between(With::Neighbour, first, last);
            self.compare.extend(topics.into_iter().map(|(_, topic, _)| topic));
            self.group = group.checked_add(1);
        }
        let (mut fetch, mut asked, mut bytes) = (Fetch::default(), Asked::default(), 0);
        while bytes < FETCH_BYTES
            && let Some(topic) = self.give.pop_first()
        {
            let value = retained.sent_value(topic);
            fetch.values.extend(value.inspect(|it| bytes += it.topic.len() + it.record.len()));
        }
        while bytes < FETCH_BYTES
            && let Some(topic) = self.compare.pop_first()
        {
            bytes += ITEM_BYTES + topic.len();
            fetch.compare.push(Key { version: retained.version(&topic), topic: topic.clone() });
            asked.topics.push(topic);
        }
        for (ticket, listed) in &self.list {
            if bytes >= FETCH_BYTES {
                break;
            }
            bytes += ITEM_BYTES + listed.filter.len();
            fetch.list.push(Listed { wants_values: wants_values(*ticket), ..listed.clone() });
            asked.tickets.push(*ticket);
        }
        self.asked = (bytes > 0).then_some(asked);
        (bytes > 0).then_some(fetch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeKey = NodeKey(1);
    const OTHER: NodeKey = NodeKey(2);

    fn poll(fetches: &mut Fetches) -> Vec<Fetch> {
        fetches
            .poll(&Retained::default(), Some(ONE), RouteHead::default())
            .into_iter()
            .map(|(_, fetch)| fetch)
            .collect()
    }

    #[test]
    fn a_subscriber_waits_until_every_linked_server_has_given_its_values() {
        let mut fetches = Fetches::default();
        ["a/#", "$share/g/b"].into_iter().for_each(|route| fetches.add_route(route));
        fetches.note_subscribed(SessionNo(7), "a/#");
        assert!(poll(&mut fetches).is_empty() && !fetches.is_done(1) && !fetches.wants("b"));
        [ONE, OTHER].into_iter().for_each(|server| fetches.link_up(server));
        let asked = poll(&mut fetches).into_iter().map(|fetch| fetch.list[0].wants_values);
        assert_eq!(Vec::from_iter(asked), [true, false]);
        fetches.note_newer(OTHER, "a/1".into());
        let listed = Fetched { listed: 1, ..Fetched::default() };
        [ONE, OTHER].into_iter().for_each(|server| fetches.note_answer(server, &listed));
        assert_eq!(poll(&mut fetches)[0].compare, [Key { topic: "a/1".into(), version: None }]);
        assert_eq!(fetches.waiting_for("a/1"), Some([SessionNo(7)].into()));
        fetches.note_answer(OTHER, &Fetched { compared: 1, ..Fetched::default() });
        assert!(poll(&mut fetches).is_empty() && fetches.is_done(1));
        assert_eq!(fetches.waiting_for("a/1"), None);
    }

    #[test]
    fn a_partial_filter_is_fetched_again_for_those_who_have_missed_a_value() {
        let mut fetches = Fetches::restore(["a/#"].into_iter());
        let (listed, [one, two]) = (Fetched { listed: 1, ..<_>::default() }, [1, 2].map(SessionNo));
        fetches.link_up(ONE);
        poll(&mut fetches);
        fetches.note_answer(ONE, &listed);
        assert!(fetches.note_unkept("a/1").is_empty());
        for (session, next) in [(one, Some(two)), (two, None)] {
            if session == one {
                fetches.note_subscribed(session, "a/#");
            }
            assert!(!poll(&mut fetches)[0].list[0].wants_values && fetches.is_repeating("a/1"));
            assert_eq!(fetches.note_unkept("a/1"), [session].into());
            next.into_iter().for_each(|next| fetches.note_subscribed(next, "a/#"));
            assert_eq!(fetches.note_unkept("a/2"), [session].into());
            fetches.note_answer(ONE, &listed);
        }
        assert!(poll(&mut fetches).is_empty() && fetches.waiting_for("a/1").is_none());
    }

    #[test]
    fn a_list_goes_on_where_its_answer_ended_until_its_last_route_is_gone() {
        let mut fetches = Fetches::restore(["a/#", "$region/a/#"].into_iter());
        fetches.link_up(ONE);
        let part = Fetched { after: Some("a/5".into()), ..Fetched::default() };
        for after in [None, part.after.clone()] {
            assert_eq!(
                poll(&mut fetches)[0].list,
                [Listed { filter: "a/#".into(), after, wants_values: false }]
            );
            fetches.note_answer(ONE, &part);
        }
        assert_eq!(["a/#", "$region/a/#"].map(|it| fetches.remove_route(it)), [None, Some("a/#")]);
        assert!(poll(&mut fetches).is_empty());
    }
}
