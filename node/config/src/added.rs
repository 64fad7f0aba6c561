//! The keys that are newer than the released [`Config`](crate::Config), which gains no field.

use serde::{Deserialize, Serialize};
use verge_model::Role;

/// One field for each section, with a struct of its added keys. A released section may appear here too.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Added {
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
            #[cfg(test)]
            queue: Example { example_max: 3 },
        }
    }
}
