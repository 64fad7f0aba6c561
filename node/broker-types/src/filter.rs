//! The syntax of a topic filter's prefixes.

use verge_model::Circle;
use verge_model::scope::RADIUS_M_MAX;
use verge_mqtt_proto::topic::share::Share;

/// Before a filter with one subscriber at a time.
pub const EXCLUSIVE_PREFIX: &str = "$exclusive/";

/// Before a circle and a filter, for what is published there only.
pub const GEO_PREFIX: &str = "$geo/";

/// Before a filter for what is published at this node only.
pub const LOCAL_PREFIX: &str = "$local/";

/// Before a distance and a filter, for what is published that near to the subscriber.
pub const NEAR_PREFIX: &str = "$near/";

/// Before a filter for what is published in this node's region only.
pub const REGION_PREFIX: &str = "$region/";

/// Where the publications that a filter asks for are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Within {
    /// No prefix.
    Anywhere,
    /// [`LOCAL_PREFIX`]
    Node,
    /// [`REGION_PREFIX`]
    Region,
    /// [`GEO_PREFIX`]
    Circle(Circle),
    /// [`NEAR_PREFIX`], with its metres.
    Near(u32),
}

/// A valid filter, split after its prefixes.
#[derive(Debug, Clone, Copy)]
pub struct Prefixed<'a> {
    /// Whether it is a shared subscription.
    pub shared: bool,
    /// Whether it has one subscriber at a time.
    pub exclusive: bool,
    /// From where publications are wanted.
    pub within: Within,
    /// The prefix that says so, with its last `/`.
    pub prefix: &'a str,
    /// What is compared with topics.
    pub filter: &'a str,
}

impl<'a> Prefixed<'a> {
    /// What is no valid prefix belongs to the filter.
    #[inline]
    #[must_use]
    pub fn of(text: &'a str) -> Self {
        let share = Share::parse(text).ok().flatten();
        let rest = share.map_or(text, |share| share.filter);
        let sole = text.strip_prefix(EXCLUSIVE_PREFIX).filter(|filter| !filter.is_empty());
        let rest = sole.unwrap_or(rest);
        let (shared, exclusive) = (share.is_some(), sole.is_some());
        let (within, filter) = narrowed(rest).unwrap_or((Within::Anywhere, rest));
        let prefix = &rest[..rest.len() - filter.len()];
        Self { shared, exclusive, within, prefix, filter }
    }
}

/// From where, and what; `None` if there is no such prefix, or not a whole one.
fn narrowed(text: &str) -> Option<(Within, &str)> {
    if !text.starts_with('$') {
        return None;
    }
    let found = if let Some(filter) = text.strip_prefix(LOCAL_PREFIX) {
        (Within::Node, filter)
    } else if let Some(filter) = text.strip_prefix(REGION_PREFIX) {
        (Within::Region, filter)
    } else if let Some(rest) = text.strip_prefix(NEAR_PREFIX) {
        let (metres, filter) = rest.split_once('/')?;
        (Within::Near(metres.parse().ok().filter(|metres| *metres <= RADIUS_M_MAX)?), filter)
    } else {
        let (circle, filter) = text.strip_prefix(GEO_PREFIX)?.split_once('/')?;
        (Within::Circle(circle.parse().ok()?), filter)
    };
    Some(found).filter(|(_, filter)| !filter.is_empty())
}
