//! Scoped subscriptions (`$local`, `$region`, `$geo`, `$near`), which match only nearby publications.
//! A subscription's scope is part of its filter; a publication's scope comes from a topic rule.

use std::cell::OnceCell;
use std::fmt;

use smallvec::SmallVec;
use verge_model::{Circle, NodeKey, Point};

use super::parts::FilterParts;
use super::subscribers::Subscribers;
use crate::places::Places;

/// Where a publication that a subscription wants was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Narrow {
    #[default]
    Anywhere,
    /// At this node: `$local/`.
    Node,
    /// In this node's region: `$region/`.
    Region,
    /// Within a circle: `$geo/<lat>,<lon>,<metres>/`.
    Circle(Circle),
    /// Within so many metres of the subscriber: `$near/<metres>/`.
    Near(u32),
}

/// Where a message was published, found out when the first filter asks.
pub struct Whence<'a> {
    in_region: &'a dyn Fn() -> bool,
    source: Source<'a>,
    found: OnceCell<Option<Circle>>,
}

enum Source<'a> {
    Position(&'a dyn Fn() -> Option<Point>),
    Area(&'a dyn Fn() -> Option<Circle>, &'a Places),
}

impl<'a> Whence<'a> {
    /// `in_region` says whether it was in this node's region, `position` where.
    pub fn new(in_region: &'a dyn Fn() -> bool, position: &'a dyn Fn() -> Option<Point>) -> Self {
        Self { in_region, source: Source::Position(position), found: OnceCell::new() }
    }

    /// The same for a message that may concern an area. `places` locates `$near` subscribers.
    pub(crate) fn of_area(
        in_region: &'a dyn Fn() -> bool,
        area: &'a dyn Fn() -> Option<Circle>,
        places: &'a Places,
    ) -> Self {
        Self { in_region, source: Source::Area(area, places), found: OnceCell::new() }
    }

    fn area(&self) -> Option<Circle> {
        *self.found.get_or_init(|| match self.source {
            Source::Position(position) => position().map(|at| Circle::around(at, 0)),
            Source::Area(area, _) => area(),
        })
    }

    /// Where a subscriber of `$near/<metres>/` must be to get the message.
    pub(super) fn near(&self, metres: u32) -> Option<(Circle, &'a Places)> {
        let Source::Area(_, places) = self.source else { return None };
        Some((self.area()?.widened(metres), places))
    }
}

impl fmt::Debug for Whence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Whence").field("position", &self.found).finish_non_exhaustive()
    }
}

impl Narrow {
    /// Whether a message from there, published at this node or at another one, is wanted. A message
    /// without a position is in no circle. For `$near`, the caller also checks the subscriber's.
    #[must_use]
    pub fn admits(&self, whence: &Whence<'_>, here: bool) -> bool {
        match self {
            Self::Anywhere => true,
            Self::Node => here,
            Self::Region => here || (whence.in_region)(),
            Self::Circle(circle) => whence.area().is_some_and(|area| circle.touches(&area)),
            Self::Near(_) => whence.area().is_some(),
        }
    }

    /// Whether it depends on more than the topic and the node a message is published at.
    #[must_use]
    pub(crate) fn is_circle(&self) -> bool {
        matches!(self, Self::Circle(_) | Self::Near(_))
    }
}

/// Those who want a filter from one region or circle.
#[derive(Debug)]
pub struct Narrowed {
    /// Their prefix as it was written: equal circles written otherwise are routes of their own.
    pub(super) prefix: Box<str>,
    pub(super) narrow: Narrow,
    /// Sessions of this node.
    pub(super) subscribers: Subscribers,
    /// Nodes with such subscribers, sorted.
    pub(super) remotes: SmallVec<[NodeKey; 2]>,
}

/// All of them, by prefix.
#[derive(Debug, Default)]
pub struct AllNarrowed(Vec<Narrowed>);

impl AllNarrowed {
    /// Those of a filter.
    pub(super) fn get(&self, parts: &FilterParts<'_>) -> Option<&Narrowed> {
        self.find(parts.prefix).ok().map(|place| &self.0[place])
    }

    /// As [`get`](Self::get), to change it.
    pub(super) fn get_mut(&mut self, parts: &FilterParts<'_>) -> Option<&mut Narrowed> {
        self.find(parts.prefix).ok().map(|place| &mut self.0[place])
    }

    /// Those of a filter, made if there are none.
    pub(super) fn get_or_insert(&mut self, parts: &FilterParts<'_>) -> &mut Narrowed {
        let place = self.find(parts.prefix).unwrap_or_else(|place| {
            let narrowed = Narrowed {
                prefix: parts.prefix.into(),
                narrow: parts.narrow,
                subscribers: Subscribers::default(),
                remotes: SmallVec::new(),
            };
            self.0.insert(place, narrowed);
            place
        });
        &mut self.0[place]
    }

    /// Forgets those of a filter that nobody wants.
    pub(super) fn prune(&mut self, parts: &FilterParts<'_>) {
        if let Ok(place) = self.find(parts.prefix)
            && self.0[place].subscribers.is_empty()
            && self.0[place].remotes.is_empty()
        {
            self.0.remove(place);
        }
        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Narrowed> {
        self.0.iter()
    }

    /// The prefixes of this node's routes.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = &str> {
        let ours = self.0.iter().filter(|narrowed| !narrowed.subscribers.is_empty());
        ours.map(|narrowed| &*narrowed.prefix)
    }

    fn find(&self, prefix: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|narrowed| (*narrowed.prefix).cmp(prefix))
    }
}
