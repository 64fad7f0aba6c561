//! What is kept of a credential, so that a connection, a Will or a delayed message ends with it.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{Credential, Login, Policy};

/// A short hash that tells one stored password, key or issuer from another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp([u8; 8]);

/// The credential of a login. It is stored, so add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// The password of a built-in user.
    Builtin(Stamp),
    /// A line of one of the node's password files.
    File(Stamp),
    /// A key or an operator of the node's admin API.
    Admin(Stamp),
    /// A certificate of the client's chain.
    Certificate {
        /// Of the issuer's name.
        issuer: Stamp,
        /// Without leading zeros.
        serial: Box<[u8]>,
    },
}

/// Knows the credentials that are not in the [directory](crate::directory). It must not block.
pub trait Witness: fmt::Debug + Send + Sync {
    /// Whether the credential of the client with this name is no longer valid.
    fn has_withdrawn(&self, name: &str, mark: &Mark) -> bool;
}

impl Stamp {
    /// The stamp of these bytes.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Self {
        let hash =
            parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part)).finalize();
        Self(*hash.first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

impl Mark {
    /// Whether only the node that admitted the client can judge it, because others have other salts or keys.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self, Self::File(_) | Self::Admin(_))
    }
}

impl Credential for Mark {
    fn marks(&self) -> Vec<Mark> {
        vec![self.clone()]
    }
}

impl Login {
    /// The marks of its credentials.
    pub fn marks(&self) -> impl Iterator<Item = Mark> {
        self.credentials.iter().flat_map(|credential| credential.marks())
    }
}

impl Policy {
    /// Whether the credential of the client with this name is known to be changed, deleted or revoked.
    #[must_use]
    pub fn has_withdrawn(&self, name: &str, mark: &Mark) -> bool {
        match mark {
            Mark::Builtin(stamp) => self.directory.has_withdrawn(name, *stamp),
            Mark::File(_) | Mark::Admin(_) | Mark::Certificate { .. } => {
                self.witness.as_ref().is_some_and(|witness| witness.has_withdrawn(name, mark))
            }
        }
    }

    /// Why a login is no longer valid; `None` while it is.
    #[must_use]
    pub fn withdrawal(&self, name: Option<&str>, login: &Login) -> Option<&'static str> {
        let is_withdrawn = |mark: Mark| self.has_withdrawn(name.unwrap_or_default(), &mark);
        let cause = login.credentials.iter().find_map(|credential| credential.withdrawn());
        cause.or_else(|| login.marks().any(is_withdrawn).then_some(PASSWORD_WITHDRAWN))
    }
}

/// Why a client with a password may not stay.
pub const PASSWORD_WITHDRAWN: &str = "the user was deleted, or its password changed";
