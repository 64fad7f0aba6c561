//! What a unit may publish for its clients and rules, in a form that any node checks without their permissions.
//!
//! A receiver knows only the author that a message names. So permits are an upper bound: they allow all that an
//! honest unit accepts from a client that is no [back office](crate::readable), and as little more as names can tell.

mod derive;
mod fit;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use verge_model::Principal;
use verge_model::principal::RULE_PRINCIPAL;

pub use self::derive::Clients;
pub use self::fit::fit;
use crate::readable::filters::covers;

/// In a filter, stands for the author's name.
pub const NAME: char = '\u{1}';
/// For its ClientId.
pub const CLIENT_ID: char = '\u{2}';
/// For its realm.
pub const REALM: char = '\u{3}';

/// Topics that some authors may publish on. It is stored, so add fields and variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Permit {
    /// The authors.
    pub holder: Holder,
    /// With the mountpoint. A leading wildcard includes the topics that begin with `$`.
    pub filter: String,
    /// Filters that are denied.
    pub except: Vec<String>,
}

/// Whose messages a permit is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// Every author's.
    Anyone,
    /// Those of the client with this name.
    Name(String),
    /// Those of the clients with this ClientId.
    ClientId(String),
    /// Those of the rule, function or service with this name.
    Sender(String),
}

/// Who has published a message.
#[derive(Debug, Clone, Copy)]
pub struct Author<'a> {
    client_id: &'a str,
    principal: Principal<'a>,
}

impl<'a> Author<'a> {
    /// Reads the [author](verge_model::ClientKey::author) of a message.
    #[must_use]
    #[inline]
    pub fn parse(text: &'a str) -> Self {
        let (client_id, principal) = Principal::of_author(text);
        Self { client_id, principal }
    }

    fn value(self, marker: char) -> Option<&'a str> {
        match marker {
            NAME => self.principal.name,
            CLIENT_ID => Some(self.client_id),
            _ => self.principal.realm,
        }
    }
}

impl Permit {
    /// One without exceptions.
    #[must_use]
    pub fn new(holder: Holder, filter: impl Into<String>) -> Self {
        Self { holder, filter: filter.into(), except: Vec::new() }
    }

    /// Whether it says that the permissions set no limit, apart from its exceptions.
    #[must_use]
    #[inline]
    pub fn is_open(&self) -> bool {
        self.filter == "#" && self.holder == Holder::Anyone
    }

    /// Whether it allows a message. For state that names no author, whether it allows that to somebody.
    #[must_use]
    pub fn allows(&self, author: Option<Author<'_>>, topic: &str) -> bool {
        let is_holder = |Author { client_id, principal }| match &self.holder {
            Holder::Anyone => true,
            Holder::Name(name) => principal.name == Some(name),
            Holder::ClientId(id) => client_id == id,
            Holder::Sender(name) => client_id == name && principal.name == Some(RULE_PRINCIPAL),
        };
        let denies = |filter: &String| {
            let skips_topic = topic.starts_with('$') && filter.starts_with(['+', '#']);
            let needs_author = author.is_none() && filter.contains([NAME, CLIENT_ID]);
            !skips_topic && !needs_author && matches(filter, author, topic)
        };
        matches(&self.filter, author, topic)
            && author.is_none_or(is_holder)
            && !self.except.iter().any(denies)
    }

    /// Whether it allows all that another one does, for any grant.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        (self.holder == other.holder || self.holder == Holder::Anyone)
            && covers(&self.filter, &other.filter)
            && (other.is_open() || !self.is_open())
            && self.except.iter().all(|filter| other.except.contains(filter))
    }
}

/// Without an author, a level with a marker matches any.
fn matches(filter: &str, author: Option<Author<'_>>, topic: &str) -> bool {
    let level_end = |text: &[u8]| text.iter().position(|byte| *byte == b'/').unwrap_or(text.len());
    let (mut filter, mut rest) = (filter.as_bytes(), topic.as_bytes());
    loop {
        let literal =
            filter.iter().zip(rest).take_while(|(wanted, byte)| wanted == byte && **byte >= b' ');
        let count = literal.count();
        (filter, rest) = (&filter[count..], &rest[count..]);
        let Some((&next, after)) = filter.split_first() else { return rest.is_empty() };
        (filter, rest) = match (char::from(next), author) {
            ('#', _) => return true,
            (marker @ (NAME | CLIENT_ID | REALM), Some(author)) => {
                // A value must not reach other levels, or the topics of the node.
                let is_first = rest.len() == topic.len();
                let value = author.value(marker).map(str::as_bytes);
                let value = value
                    .filter(|text| !text.contains(&b'/') && !(is_first && text.starts_with(b"$")));
                let Some(rest) = value.and_then(|text| rest.strip_prefix(text)) else {
                    return false;
                };
                (after, rest)
            }
            ('+' | NAME | CLIENT_ID | REALM, _) => {
                (&filter[level_end(filter)..], &rest[level_end(rest)..])
            }
            _ => return rest.is_empty() && filter == b"/#",
        };
    }
}
