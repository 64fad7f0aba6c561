//! The keys that are newer than the released [`Config`], which gains no field.

use serde::{Deserialize, Serialize};
use verge_model::Role;

use crate::topology::{AddedAuth, AddedMesh, AddedRetained};
use crate::{Config, ConfigError};

/// One field for each section, with a struct of its added keys. A released section may appear here too.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Added {
    /// `[auth]`
    pub auth: AddedAuth,
    /// `[retained]`
    pub retained: AddedRetained,
    /// `[mesh]`
    pub mesh: AddedMesh,
    #[cfg(test)]
    pub(crate) queue: Example,
}

/// The key `queue.example_max`, which only this crate's tests have.
#[cfg(test)]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Example {
    pub(crate) example_max: u32,
}

impl Added {
    pub(crate) fn defaults(_role: Role) -> Self {
        Self {
            auth: <_>::default(),
            retained: <_>::default(),
            mesh: <_>::default(),
            #[cfg(test)]
            queue: Example { example_max: 3 },
        }
    }

    /// Checks ranges, and conflicts with other keys. Every start, reload and `verge check` does that.
    pub(crate) fn check(&self, released: &Config) -> Result<(), ConfigError> {
        #[cfg(test)]
        if self.queue.example_max == 0 {
            return crate::check::wrong("queue.example_max = 0: at least 1".to_owned());
        }
        self.retained.check()?;
        self.mesh.check(released)
    }
}
