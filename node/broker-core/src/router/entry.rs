//! All recipients of one filter.

use std::sync::Arc;

use smallvec::SmallVec;
use verge_broker_types::strategy::SharedSettings;
use verge_model::NodeKey;
use verge_mqtt_proto::session::StreamTag;

use super::collect::{add_remotes, collect_all, collect_list, collect_near};
use super::matches::{Matches, Origin, Sources};
use super::narrow::{AllNarrowed, Narrow};
use super::parts::FilterParts;
use super::shared::{Ask, Chosen, Group};
use super::subscribers::{Subscribers, Who, who};
use super::{SessionNo, Subscriber};
use crate::selection::Selection;

/// Who wants a filter, under each of its prefixes.
#[derive(Debug, Default)]
pub enum Entry {
    /// Nobody; the filter is about to be forgotten, or was just made.
    #[default]
    Nobody,
    /// One session with the bare filter, and nobody else: most filters have no other.
    One(Subscriber),
    /// One other node with the bare filter, and nobody else: so it is with a vehicle's own at all nodes but one.
    Remote(NodeKey),
    /// Whoever wants it.
    Many(Box<Many>),
}

/// Those who want a filter that more than one wants, or one with a prefix.
#[derive(Debug, Default)]
pub struct Many {
    /// Sessions with the bare filter.
    plain: Subscribers,
    /// Sessions with `$local/<filter>`.
    local: Subscribers,
    /// Sessions and nodes with `$region/<filter>` and `$geo/…/<filter>`.
    narrowed: AllNarrowed,
    /// Groups, sorted by name.
    groups: Vec<Group>,
    /// Nodes with subscribers of the bare filter, sorted.
    remotes: SmallVec<[NodeKey; 2]>,
}

/// What a change did to the list it was made in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    /// Whether the session was in the list.
    pub existed: bool,
    /// Whether the first came or the last went.
    pub edge: bool,
}

impl Entry {
    /// Adds a subscriber.
    pub fn subscribe(
        &mut self,
        parts: &FilterParts<'_>,
        subscriber: Subscriber,
        settings: &SharedSettings,
    ) -> Change {
        let is_bare = parts.is_bare();
        match self {
            Self::Nobody if is_bare => {
                *self = Self::One(subscriber);
                Change { existed: false, edge: true }
            }
            Self::One(known) if is_bare && who(known) == who(&subscriber) => {
                *known = subscriber;
                Change { existed: true, edge: false }
            }
            Self::Nobody | Self::One(_) | Self::Remote(_) | Self::Many(_) => {
                self.many_mut().subscribe(parts, subscriber, settings)
            }
        }
    }

    /// A subscriber outside groups wants only some messages.
    pub(super) fn select(&mut self, parts: &FilterParts<'_>, of: Who, selection: Arc<Selection>) {
        if let Some(list) = self.many_mut().list_mut(parts) {
            list.select(of, selection);
        }
    }

    /// Removes a subscriber.
    pub fn unsubscribe(&mut self, parts: &FilterParts<'_>, of: Who) -> Change {
        match self {
            Self::One(known) if parts.is_bare() && who(known) == of => {
                *self = Self::Nobody;
                Change { existed: true, edge: true }
            }
            Self::Nobody | Self::One(_) | Self::Remote(_) => Change { existed: false, edge: false },
            Self::Many(many) => {
                let change = many.unsubscribe(parts, of);
                self.shrink();
                change
            }
        }
    }

    /// Says whether a session outlives its connection.
    pub fn set_durable(&mut self, parts: &FilterParts<'_>, session: SessionNo, durable: bool) {
        match self {
            Self::Nobody | Self::Remote(_) => {}
            Self::One(known) => {
                if parts.is_bare() && who(known) == (session, StreamTag::CONTROL) {
                    known.durable = durable;
                }
            }
            Self::Many(many) => many.set_durable(parts, session, durable),
        }
    }

    /// Says whether a member of a group is connected.
    pub(crate) fn set_online(&mut self, parts: &FilterParts<'_>, session: SessionNo, online: bool) {
        if let Self::Many(many) = self {
            many.set_online(parts, session, online);
        }
    }

    /// The group of this whole filter.
    pub fn group(&self, text: &str) -> Option<&Group> {
        self.many().and_then(|many| many.group(text))
    }

    /// Takes note that a node wants the filter.
    pub(crate) fn add_remote(
        &mut self,
        parts: &FilterParts<'_>,
        node: NodeKey,
        settings: &SharedSettings,
    ) {
        match self {
            Self::Nobody if parts.is_bare() => *self = Self::Remote(node),
            Self::Remote(known) if parts.is_bare() && *known == node => {}
            Self::Nobody | Self::One(_) | Self::Remote(_) | Self::Many(_) => {
                self.many_mut().add_remote(parts, node, settings);
            }
        }
    }

    /// Whether a node wants the bare filter.
    pub(super) fn has_remote(&self, node: NodeKey) -> bool {
        self.remotes().binary_search(&node).is_ok()
    }

    /// Takes note that a node wants the filter no more.
    pub(crate) fn remove_remote(&mut self, parts: &FilterParts<'_>, node: NodeKey) {
        match self {
            Self::Remote(known) if parts.is_bare() && *known == node => *self = Self::Nobody,
            Self::Nobody | Self::One(_) | Self::Remote(_) => {}
            Self::Many(many) => {
                many.remove_remote(parts, node);
                self.shrink();
            }
        }
    }

    /// Adds those who get a message of `origin` to `out`.
    pub(super) fn collect(&self, origin: Origin<'_>, ask: &Ask<'_>, out: &mut Matches) -> Sources {
        match self {
            Self::Nobody => Sources::default(),
            Self::One(known) => {
                let wanted = match origin {
                    Origin::Here | Origin::Node => true,
                    Origin::Forwarded(targets) | Origin::Entering(targets) => targets.plain,
                    Origin::Leaving(_) => false,
                };
                let list = if wanted { std::slice::from_ref(known) } else { &[] };
                Sources { lists: collect_list(list, None, ask.publisher, out), groups: 0 }
            }
            Self::Remote(_) => {
                add_remotes(self.remotes(), origin, ask, out);
                Sources::default()
            }
            Self::Many(many) => many.collect(origin, ask, out),
        }
    }

    /// Adds the texts of this node's routes for `filter` to `out`.
    pub fn routes(&self, filter: &Arc<str>, out: &mut Vec<Arc<str>>) {
        match self {
            Self::Nobody | Self::Remote(_) => {}
            Self::One(_) => out.push(Arc::clone(filter)),
            Self::Many(many) => many.routes(filter, out),
        }
    }

    /// Visits the routes of other nodes for `filter`.
    pub fn remote_routes(&self, filter: &str, visit: &mut impl FnMut(NodeKey, &str)) {
        self.remotes().iter().for_each(|node| visit(*node, filter));
        let Some(many) = self.many() else { return };
        for narrowed in many.narrowed.iter() {
            let text = format!("{}{filter}", narrowed.prefix);
            narrowed.remotes.iter().for_each(|node| visit(*node, &text));
        }
        for group in &many.groups {
            group.remotes().iter().for_each(|node| visit(*node, group.name()));
        }
    }

    /// Whether the route of these parts is one of this node's.
    pub(crate) fn has_route(&self, parts: &FilterParts<'_>) -> bool {
        match self {
            Self::Nobody | Self::Remote(_) => false,
            Self::One(_) => parts.is_bare(),
            Self::Many(many) => many.has_route(parts),
        }
    }

    /// Whether nobody wants the filter.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Nobody => true,
            Self::One(_) | Self::Remote(_) => false,
            Self::Many(many) => many.is_empty(),
        }
    }

    /// Nodes with subscribers of the bare filter, sorted.
    fn remotes(&self) -> &[NodeKey] {
        match self {
            Self::Nobody | Self::One(_) => &[],
            Self::Remote(node) => std::slice::from_ref(node),
            Self::Many(many) => &many.remotes,
        }
    }

    /// Takes the small form again if one is left: each move of a session has two want its filters for a while.
    fn shrink(&mut self) {
        let Self::Many(many) = self else { return };
        if !(many.local.is_empty() && many.narrowed.is_empty() && many.groups.is_empty()) {
            return;
        }
        match (many.plain.as_slice(), many.remotes.as_slice()) {
            ([last], []) if many.plain.selections().is_none() => *self = Self::One(last.clone()),
            ([], [last]) => *self = Self::Remote(*last),
            _ => {}
        }
    }

    fn many(&self) -> Option<&Many> {
        match self {
            Self::Nobody | Self::One(_) | Self::Remote(_) => None,
            Self::Many(many) => Some(many),
        }
    }

    fn many_mut(&mut self) -> &mut Many {
        if !matches!(self, Self::Many(_)) {
            let mut many = Box::<Many>::default();
            match std::mem::take(self) {
                Self::One(known) => _ = many.plain.insert(known),
                Self::Remote(node) => many.remotes.push(node),
                Self::Nobody | Self::Many(_) => {}
            }
            *self = Self::Many(many);
        }
        match self {
            Self::Many(many) => many,
            Self::Nobody | Self::One(_) | Self::Remote(_) => {
                unreachable!("it has just been made so")
            }
        }
    }
}

impl Many {
    /// Adds a subscriber.
    fn subscribe(
        &mut self,
        parts: &FilterParts<'_>,
        subscriber: Subscriber,
        settings: &SharedSettings,
    ) -> Change {
        if parts.shared {
            let group = self.group_or_insert(parts, settings);
            let edge = !group.has_members();
            return Change { existed: group.insert(subscriber), edge };
        }
        let list = match parts.narrow {
            Narrow::Anywhere => &mut self.plain,
            Narrow::Node => &mut self.local,
            Narrow::Region | Narrow::Circle(_) | Narrow::Near(_) => {
                &mut self.narrowed.get_or_insert(parts).subscribers
            }
        };
        let edge = list.is_empty();
        Change { existed: list.insert(subscriber), edge }
    }

    /// Removes a subscriber.
    fn unsubscribe(&mut self, parts: &FilterParts<'_>, who: Who) -> Change {
        if parts.shared {
            let Ok(place) = self.find_group(parts.text) else {
                return Change { existed: false, edge: false };
            };
            let group = &mut self.groups[place];
            let existed = group.remove(who);
            let edge = existed && !group.has_members();
            self.remove_group_if_empty(parts);
            return Change { existed, edge };
        }
        let Some(list) = self.list_mut(parts) else {
            return Change { existed: false, edge: false };
        };
        let existed = list.remove(who);
        let edge = existed && list.is_empty();
        self.narrowed.prune(parts);
        Change { existed, edge }
    }

    /// Says whether a session outlives its connection.
    fn set_durable(&mut self, parts: &FilterParts<'_>, session: SessionNo, durable: bool) {
        let who = (session, StreamTag::CONTROL);
        let subscriber = if parts.shared {
            let place = self.find_group(parts.text).ok();
            place.and_then(|place| self.groups[place].get_mut(who))
        } else {
            self.list_mut(parts).and_then(|list| list.get_mut(who))
        };
        if let Some(subscriber) = subscriber {
            subscriber.durable = durable;
        }
    }

    /// Says whether a member of a group is connected.
    fn set_online(&mut self, parts: &FilterParts<'_>, session: SessionNo, online: bool) {
        if let Ok(place) = self.find_group(parts.text) {
            self.groups[place].set_online((session, StreamTag::CONTROL), online);
        }
    }

    /// The group of this whole filter.
    fn group(&self, text: &str) -> Option<&Group> {
        self.find_group(text).ok().map(|place| &self.groups[place])
    }

    /// Takes note that a node wants the filter.
    fn add_remote(&mut self, parts: &FilterParts<'_>, node: NodeKey, settings: &SharedSettings) {
        if parts.shared {
            return self.group_or_insert(parts, settings).add_remote(node);
        }
        let remotes = match parts.narrow {
            Narrow::Anywhere => &mut self.remotes,
            Narrow::Node | Narrow::Region | Narrow::Circle(_) | Narrow::Near(_) => {
                &mut self.narrowed.get_or_insert(parts).remotes
            }
        };
        if let Err(place) = remotes.binary_search(&node) {
            remotes.insert(place, node);
        }
    }

    /// Takes note that a node wants the filter no more.
    fn remove_remote(&mut self, parts: &FilterParts<'_>, node: NodeKey) {
        if parts.shared {
            if let Ok(place) = self.find_group(parts.text) {
                self.groups[place].remove_remote(node);
            }
            return self.remove_group_if_empty(parts);
        }
        let remotes = match self.narrowed.get_mut(parts) {
            Some(narrowed) => &mut narrowed.remotes,
            None if parts.is_bare() => &mut self.remotes,
            None => return,
        };
        if let Ok(place) = remotes.binary_search(&node) {
            remotes.remove(place);
        }
        self.narrowed.prune(parts);
    }

    /// Adds those who get a message of `origin` to `out`.
    fn collect(&self, origin: Origin<'_>, ask: &Ask<'_>, out: &mut Matches) -> Sources {
        let publisher = ask.publisher;
        let mut sources = Sources::default();
        match origin {
            Origin::Here | Origin::Node => {
                sources.lists += collect_all(&self.plain, publisher, out);
                sources.lists += collect_all(&self.local, publisher, out);
                add_remotes(&self.remotes, origin, ask, out);
                sources.lists += self.collect_narrowed(origin, ask, out);
                for group in
                    self.groups.iter().filter(|it| !ask.nodes.collected.contains(it.name()))
                {
                    if group.narrow.is_circle() {
                        (out.varies, out.positioned) = (true, true);
                        if !group.narrow.admits(ask.whence, true) {
                            continue;
                        }
                    } else if let Some(turns) = group.turns(ask) {
                        out.add_turns(turns);
                        continue;
                    }
                    out.varies = true;
                    match group.choose(ask) {
                        Some(Chosen::Member(member)) => {
                            out.add_member(member, &group.tag);
                            sources += Sources { lists: 1, groups: 1 };
                        }
                        Some(Chosen::Node(node)) => {
                            let is_region = ask.nodes.is_region(node);
                            out.add_remote_group(node, is_region, group.tag.shared_text());
                        }
                        None => {}
                    }
                }
            }
            Origin::Forwarded(targets) | Origin::Leaving(targets) | Origin::Entering(targets) => {
                if targets.plain {
                    if ask.whom.members {
                        sources.lists += collect_all(&self.plain, publisher, out);
                    }
                    add_remotes(&self.remotes, origin, ask, out);
                    sources.lists += self.collect_narrowed(origin, ask, out);
                }
                for name in &targets.groups {
                    let Some(group) = self.group(name).filter(|group| !group.is_local()) else {
                        continue;
                    };
                    match group.choose(ask) {
                        Some(Chosen::Member(member)) => {
                            out.add_member(member, &group.tag);
                            sources += Sources { lists: 1, groups: 1 };
                        }
                        Some(Chosen::Node(node)) => {
                            let is_region = ask.nodes.is_region(node);
                            out.add_remote_group(node, is_region, group.tag.shared_text());
                            sources.groups += 1;
                        }
                        None => {}
                    }
                }
            }
        }
        sources
    }

    /// Adds those who want a message of `origin` only from where it was published to `out`; how many
    /// lists gave any.
    fn collect_narrowed(&self, origin: Origin<'_>, ask: &Ask<'_>, out: &mut Matches) -> usize {
        let mut lists = 0;
        let here = matches!(origin, Origin::Here | Origin::Node);
        for narrowed in self.narrowed.iter() {
            if narrowed.narrow.is_circle() {
                (out.varies, out.positioned) = (true, true);
            }
            if let Narrow::Near(metres) = narrowed.narrow {
                lists += collect_near(narrowed, metres, origin, ask, out);
            } else if narrowed.narrow.admits(ask.whence, here) {
                if narrowed.narrow.is_circle() {
                    out.encircled.extend(&narrowed.remotes);
                }
                if ask.whom.members {
                    lists += collect_all(&narrowed.subscribers, ask.publisher, out);
                }
                add_remotes(&narrowed.remotes, origin, ask, out);
            }
        }
        lists
    }

    /// Adds the texts of this node's routes for `filter` to `out`.
    fn routes(&self, filter: &Arc<str>, out: &mut Vec<Arc<str>>) {
        if !self.plain.is_empty() {
            out.push(Arc::clone(filter));
        }
        out.extend(self.narrowed.prefixes().map(|prefix| format!("{prefix}{filter}").into()));
        let advertised = |group: &&Group| !group.is_local() && group.has_members();
        out.extend(self.groups.iter().filter(advertised).map(|group| group.tag.shared_text()));
    }

    /// Whether the route of these parts is one of this node's.
    fn has_route(&self, parts: &FilterParts<'_>) -> bool {
        match (parts.shared, parts.narrow) {
            (_, Narrow::Node) => false,
            (false, Narrow::Anywhere) => !self.plain.is_empty(),
            (false, Narrow::Region | Narrow::Circle(_) | Narrow::Near(_)) => {
                let narrowed = self.narrowed.get(parts);
                narrowed.is_some_and(|narrowed| !narrowed.subscribers.is_empty())
            }
            (true, _) => self.group(parts.text).is_some_and(Group::has_members),
        }
    }

    /// Whether nobody wants the filter.
    fn is_empty(&self) -> bool {
        self.plain.is_empty()
            && self.local.is_empty()
            && self.narrowed.is_empty()
            && self.groups.is_empty()
            && self.remotes.is_empty()
    }

    /// Subscribers outside groups.
    fn list_mut(&mut self, parts: &FilterParts<'_>) -> Option<&mut Subscribers> {
        match parts.narrow {
            Narrow::Anywhere => Some(&mut self.plain),
            Narrow::Node => Some(&mut self.local),
            Narrow::Region | Narrow::Circle(_) | Narrow::Near(_) => {
                self.narrowed.get_mut(parts).map(|narrowed| &mut narrowed.subscribers)
            }
        }
    }

    fn find_group(&self, name: &str) -> Result<usize, usize> {
        self.groups.binary_search_by(|group| group.name().cmp(name))
    }

    fn group_or_insert(
        &mut self,
        parts: &FilterParts<'_>,
        settings: &SharedSettings,
    ) -> &mut Group {
        let place = self.find_group(parts.text).unwrap_or_else(|place| {
            self.groups.insert(place, Group::new(parts.text, parts.narrow, settings));
            place
        });
        &mut self.groups[place]
    }

    fn remove_group_if_empty(&mut self, parts: &FilterParts<'_>) {
        if !parts.shared {
            return;
        }
        if let Ok(place) = self.find_group(parts.text)
            && self.groups[place].is_empty()
        {
            self.groups.remove(place);
        }
    }
}
