//! Exchanges retained values between a leaf and its servers, [on demand](crate::leaves::fetches).

use std::cmp::Ordering;
use std::collections::BTreeSet;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::retained::Version;
use verge_model::{NodeKey, Now};
use verge_mqtt_proto::TopicName;

use super::Hub;
use super::leaves::Part;
use crate::leaves::LeafFrame;
use crate::leaves::fetches::{FETCH_BYTES, ITEM_BYTES};
use crate::leaves::frame::{Fetch, Fetched, Key, Listed};
use crate::retained::RetainedValue;

/// Most values that are looked at for one filter at a time.
const PAGE: usize = 512;

/// An answer that is being filled.
#[derive(Default)]
struct Answer {
    frame: Fetched,
    /// Its bytes, and one for each step of a search.
    cost: usize,
}

/// At a server.
impl Hub {
    pub(super) fn answer_fetches(&mut self, now: Now) {
        let Part::Server(server) = &mut self.part else { return };
        let is_due =
            |leaf: &NodeKey, fetch: &mut Fetch| self.core.has_routes_of(*leaf, fetch.routes);
        for (leaf, fetch) in Vec::from_iter(server.fetches.extract_if(.., is_due)) {
            self.answer_fetch(leaf, fetch, now);
        }
    }

    fn answer_fetch(&mut self, leaf: NodeKey, fetch: Fetch, now: Now) {
        fetch.values.iter().for_each(|value| self.learn(leaf, value, now));
        let mut answer = Answer::default();
        for Key { topic, version } in fetch.compare {
            if answer.cost >= FETCH_BYTES {
                break;
            }
            answer.frame.compared += 1;
            let kept = self.shared.retained.version(&topic);
            if kept < version || kept > version && self.shows_retained(leaf, &topic, true) {
                self.add_to(&mut answer, topic, kept > version);
            }
        }
        for listed in &fetch.list {
            if answer.cost >= FETCH_BYTES || answer.frame.after.is_some() {
                break;
            }
            answer.frame.after = self.list(leaf, listed, &mut answer, now);
            answer.frame.listed += usize::from(answer.frame.after.is_none());
        }
        self.core.send_leaf_frame(leaf, &LeafFrame::Fetched(answer.frame).encode());
    }

    /// A topic has a new value that no message may bring to the leaves that want it.
    pub(super) fn tell_leaves_of(&mut self, topic: &TopicName, now: Now) {
        let Part::Server(server) = &mut self.part else { return };
        let Some(value) = self.shared.retained.get(topic.as_str()) else { return };
        let message = value.publication(topic, &self.shared, now.wall);
        for node in self.planner.nodes_wanting(&message, &value) {
            server.changed.entry(node).or_default().insert(topic.clone());
        }
    }

    /// A leaf may read these filters now. It may lack their values, although it has had routes for them.
    pub(super) fn tell_of_opened(&mut self, leaf: NodeKey, filters: &[String], now: Now) {
        let Self { part: Part::Server(server), shared, planner, .. } = self else { return };
        let all = filters.iter().flat_map(|it| shared.retained.matches(it, now.wall, usize::MAX));
        for message in all {
            let topic = message.topic.as_str();
            let value = shared.retained.get(topic).filter(|value| value.is_shared(topic));
            if value.is_some_and(|value| {
                planner.nodes_wanting(&message, &value).contains(&leaf)
                    || server.pins.leaves_of(topic).contains(&leaf)
            }) {
                server.changed.entry(leaf).or_default().insert(message.topic.clone());
            }
        }
        self.send_changes(now);
    }

    /// Sends that news, also to the leaves that hold a replaced value and are not sent its successor.
    pub(super) fn send_changes(&mut self, now: Now) {
        let Self { part: Part::Server(server), shared, planner, core, .. } = self else { return };
        // A leaf must forget its own value when that is replaced, whatever it may read.
        let mut authors = BTreeSet::<(NodeKey, Box<str>)>::new();
        for old in shared.retained.take_replaced() {
            let Some(message) = &old.message else { continue };
            authors
                .extend(core.screens(old.node).then(|| (old.node, message.topic.as_str().into())));
            let Some(new) = shared.retained.get(message.topic.as_str()) else { continue };
            let told =
                planner.nodes_wanting(&new.publication(&message.topic, shared, now.wall), &new);
            let holders = planner.nodes_wanting(message, &old).into_iter().chain([old.node]);
            for node in holders.filter(|node| !told.contains(node) && *node != new.node) {
                server.changed.entry(node).or_default().insert(message.topic.clone());
            }
        }
        for topic in shared.retained.take_changes() {
            let Ok(name) = TopicName::try_from(topic) else { continue };
            for leaf in server.pins.leaves_of(name.as_str()) {
                server.changed.entry(leaf).or_default().insert(name.clone());
            }
        }
        while let Some((node, topics)) = server.changed.pop_first() {
            let is_shown = |topic: &&str| {
                !core.screens(node)
                    || authors.contains(&(node, (*topic).into()))
                    || shared.leases.table().shows_retained(node, topic, false, shared)
            };
            let topics = topics.iter().map(TopicName::as_str).filter(|_| core.is_leaf(node));
            let topics = topics.filter(is_shown);
            let keys =
                topics.map(|it| Key { topic: it.into(), version: shared.retained.version(it) });
            // Even the longest topics then fit a frame.
            for part in Vec::from_iter(keys).chunks(64) {
                core.send_leaf_frame(node, &LeafFrame::Changed(part.to_vec()).encode());
            }
        }
    }

    /// Adds a page of a filter's values. Returns where it ends, if more may follow.
    fn list(
        &mut self,
        leaf: NodeKey,
        listed: &Listed,
        answer: &mut Answer,
        now: Now,
    ) -> Option<String> {
        let page = self.shared.retained.page(
            &listed.filter,
            listed.after.as_deref(),
            now.wall,
            PAGE,
            |_| true,
        );
        let is_pinned = matches!(&self.part, Part::Server(it) if it.pins.has(leaf, &listed.filter));
        for message in page.messages {
            let topic = message.topic.as_str();
            let value = self.shared.retained.get(topic).filter(|value| value.is_shared(topic));
            if value.is_some_and(|value| {
                is_pinned || self.planner.nodes_wanting(&message, &value).contains(&leaf)
            }) && self.shows_retained(leaf, topic, true)
            {
                self.add_to(answer, topic.into(), listed.wants_values);
            }
            if answer.cost >= FETCH_BYTES {
                return Some(topic.to_owned());
            }
        }
        answer.cost += page.steps;
        page.more
    }

    fn add_to(&self, answer: &mut Answer, topic: Box<str>, with_value: bool) {
        answer.cost += ITEM_BYTES + topic.len();
        if !with_value {
            answer.frame.keys.push(Key { version: self.shared.retained.version(&topic), topic });
        } else if let Some(value) = self.shared.retained.sent_value(topic) {
            answer.cost += value.record.len();
            answer.frame.values.push(value);
        }
    }
}

/// At a leaf.
impl Hub {
    pub(super) fn take_fetched(&mut self, server: NodeKey, answer: &Fetched, now: Now) {
        answer.values.iter().for_each(|value| self.learn(server, value, now));
        self.take_keys(server, &answer.keys);
        let Part::Leaf(leaf) = &mut self.part else { return };
        for key in
            answer.keys.iter().filter(|it| it.version < self.shared.retained.version(&it.topic))
        {
            leaf.fetches.note_older(server, key.topic.clone());
        }
        leaf.fetches.note_answer(server, answer);
    }

    /// Asks for the later values that this leaf needs, and forgets the earlier ones that it does not.
    pub(super) fn take_keys(&mut self, server: NodeKey, keys: &[Key]) {
        let Self { part: Part::Leaf(leaf), shared, batch, .. } = self else { return };
        for Key { topic, version } in keys {
            let Some(version) = version.filter(|it| Some(*it) > shared.retained.version(topic))
            else {
                continue;
            };
            if version.node == shared.node || leaf.fetches.wants(topic) {
                leaf.fetches.note_newer(server, topic.clone());
            } else if shared.retained.evict(topic, |kept| kept.version() < version) {
                batch.delete_retained(topic);
            }
        }
    }

    /// Forgets a copy that no route matches, because nothing would keep it up to date.
    pub(super) fn evict_if_needless(&mut self, topic: &str) {
        let Part::Leaf(leaf) = &self.part else { return };
        let is_copy = |value: &RetainedValue| value.node != self.shared.node;
        if !leaf.fetches.wants(topic) && self.shared.retained.evict(topic, is_copy) {
            self.batch.delete_retained(topic);
        }
    }

    /// This leaf has no room for a version of a value, and must not serve an earlier one. Returns the new
    /// subscribers that are waiting for it.
    pub(super) fn note_unkept(&mut self, topic: &str, version: Version) -> BTreeSet<SessionNo> {
        let Part::Leaf(leaf) = &mut self.part else { return BTreeSet::new() };
        if self.shared.retained.evict(topic, |kept| kept.version() < version) {
            self.batch.delete_retained(topic);
        }
        leaf.fetches.note_unkept(topic)
    }

    /// Forgets the copies of the filters that have lost their last route.
    pub(super) fn evict_unrouted(&mut self, now: Now) {
        while let Part::Leaf(leaf) = &mut self.part
            && let Some(filter) = leaf.unrouted.pop()
        {
            for message in self.shared.retained.matches(&filter, now.wall, usize::MAX) {
                self.evict_if_needless(message.topic.as_str());
            }
        }
    }
}

impl Hub {
    /// A retained message has come from a peer.
    pub(super) fn review_copies(
        &mut self,
        from: NodeKey,
        topic: &TopicName,
        sent_as: Version,
        now: Now,
    ) {
        let is_removal =
            || self.shared.retained.get(topic.as_str()).is_some_and(|it| it.message.is_none());
        let order = || self.shared.retained.compare(topic.as_str(), (sent_as.stamp, sent_as.node));
        match &mut self.part {
            Part::Leaf(_) if order() == Ordering::Greater => {
                self.note_unkept(topic.as_str(), sent_as);
            }
            Part::Leaf(_) => self.evict_if_needless(topic.as_str()),
            Part::Server(server) if self.core.is_leaf(from) && order() != Ordering::Equal => {
                server.changed.entry(from).or_default().insert(topic.clone());
            }
            // The sender may not have known of a route. Only a server of this region backfills it when
            // it answers the leaf, and it lists no removals.
            Part::Server(_)
                if !self.shared.places.in_region(from)
                    || !self.core.is_leaf(from) && is_removal() =>
            {
                self.tell_leaves_of(topic, now)
            }
            Part::Server(_) | Part::Peer => {}
        }
    }
}
