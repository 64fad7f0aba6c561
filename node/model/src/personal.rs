//! *Personal* settings: those that concern one user or ClientId. A leaf holds copies of only a few.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

/// Longest key of any setting.
pub const SETTING_KEY_BYTES_MAX: usize = 1_024;

/// Nodes compare digests without these, so the list must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    User,
    UserRules,
    ClientRules,
}

impl Kind {
    pub const ALL: [Self; 3] = [Self::User, Self::UserRules, Self::ClientRules];

    /// The kind of a personal key, and whom it names.
    #[must_use]
    pub fn of(key: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|kind| Some((kind, key.strip_prefix(kind.prefix())?)))
    }

    #[must_use]
    pub fn key(self, name: &str) -> String {
        [self.prefix(), name].concat()
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::User => "user/",
            Self::UserRules => "acl/users/",
            Self::ClientRules => "acl/clients/",
        }
    }
}

/// Personal settings of which a leaf can hold all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Group {
    /// All of a kind, except users with a password.
    Kind(Kind),
    /// The users that have a role.
    Role(String),
}

/// The groups of a personal setting, by its kind and value.
pub type GroupsOf = fn(Kind, &[u8]) -> Vec<Group>;

/// Stands for a leaf's knowledge of one key, which stays while anybody else has a strong reference.
#[derive(Debug, Default)]
pub struct Lease {
    was_used: AtomicBool,
}

impl Lease {
    pub fn note_use(&self) {
        self.was_used.store(true, Ordering::Relaxed);
    }

    /// Whether it was used since the last call.
    pub fn take_use(&self) -> bool {
        self.was_used.swap(false, Ordering::Relaxed)
    }
}

/// A change in what a leaf knows.
#[derive(Debug, Clone)]
pub enum CopyEvent {
    /// It knows a key's value, or that there is none.
    Known { key: String, value: Option<Vec<u8>>, lease: Weak<Lease> },
    /// It has forgotten a key.
    Dropped(String),
    /// Whether it has all of [`Group::Kind`].
    Complete(Kind, bool),
    /// Whether any server answers questions.
    Served(bool),
    /// Whether the node has only what these events have named. It says so after them.
    InForce(bool),
}
