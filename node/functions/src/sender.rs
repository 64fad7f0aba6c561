//! Whose message or event has led to a call.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use verge_model::Principal;
use verge_model::principal::RULE_PRINCIPAL;

/// Keyed, so that nobody can choose a name with the hash of another.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// An [author](verge_model::ClientKey::author). It is empty for the timer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sender(Box<str>);

/// The hashes by which a sender's use is counted. No two levels share one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Levels {
    /// A ClientId of the principal.
    pub(crate) client: u64,
    /// All anonymous clients of a realm are one.
    pub(crate) principal: u64,
    pub(crate) realm: u64,
}

impl Sender {
    pub(crate) fn new(author: &str) -> Self {
        Self(author.into())
    }

    pub(crate) fn author(&self) -> Option<&str> {
        Some(&*self.0).filter(|it| !it.is_empty())
    }

    /// Its verified name. A rule, bridge or function has none.
    pub(crate) fn principal(&self) -> Option<&str> {
        Principal::of_author(&self.0).1.name.filter(|it| *it != RULE_PRINCIPAL)
    }

    pub(crate) fn realm(&self) -> Option<&str> {
        Principal::of_author(&self.0).1.realm
    }

    pub(crate) fn levels(&self) -> Levels {
        let Principal { name, realm, .. } = Principal::of_author(&self.0).1;
        Levels {
            client: HASHER.hash_one((0_u8, &self.0)),
            principal: HASHER.hash_one((1_u8, name, realm)),
            realm: HASHER.hash_one((2_u8, realm)),
        }
    }
}
