//! Selects clients for the lists of the admin API.

use std::cmp::Ordering;
use std::net::IpAddr;

use verge_model::{ClientKey, Principal};

/// What a client must have to be listed. The default lists all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// Its ClientId, or `principal/ClientId`.
    pub client: Option<String>,
    /// A part of that name.
    pub search: Option<String>,
    /// The text of a [`Principal`]. A part that it lacks may be any.
    pub username: Option<String>,
    /// The address of its connection. Only lists of connections look at it.
    pub ip: Option<IpAddr>,
}

impl ClientFilter {
    /// The filter of one client.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self { client: Some(name.to_owned()), ..Self::default() }
    }

    /// Whether a client's names pass.
    #[must_use]
    pub fn matches(&self, key: &ClientKey) -> bool {
        let has_part = |part: &str| {
            key.client_id.contains(part)
                || key.name().is_some_and(|name| name.contains(part))
                || (part.contains('/') && key.to_string().contains(part))
        };
        let is_principal = |text: &str| match Principal::parse(text) {
            Principal { name, realm: None, .. } => key.name() == name,
            Principal { name, realm, .. } => {
                key.realm() == realm && (name.is_none() || key.name() == name)
            }
        };
        self.client.as_deref().is_none_or(|name| Self::is_name_of(name, key))
            && self.search.as_deref().is_none_or(has_part)
            && self.username.as_deref().is_none_or(is_principal)
    }

    /// Whether `name` is a client's ClientId, or its whole name.
    #[must_use]
    pub fn is_name_of(name: &str, key: &ClientKey) -> bool {
        *key.client_id == *name || whole_name(key).eq(name.bytes())
    }
}

/// Orders clients as their names are ordered, without writing those.
pub(super) fn by_name(one: &ClientKey, other: &ClientKey) -> Ordering {
    whole_name(one).cmp(whole_name(other))
}

fn whole_name(key: &ClientKey) -> impl Iterator<Item = u8> {
    key.name().into_iter().flat_map(|name| name.bytes().chain(*b"/")).chain(key.client_id.bytes())
}
