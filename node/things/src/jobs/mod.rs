//! The jobs that a node knows.
//!
//! A job is a replicated setting. Its *key* is `ID/GENERATION`, so that an id can be used again after a
//! deletion. An execution is created when the job is offered to its thing.

pub(crate) mod execution;
pub(crate) mod requests;
pub(crate) mod spec;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::spec::Job;

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// By key.
    pub(crate) all: BTreeMap<String, Arc<Job>>,
    /// A key that is in neither may be that of a setting that is still on its way.
    pub(crate) deleted: BTreeSet<String>,
}

impl Jobs {
    /// The jobs in force. Of two that issuers gave the same id at once, that is the later.
    pub(crate) fn current(&self) -> impl Iterator<Item = &Arc<Job>> {
        BTreeMap::from_iter(self.all.values().map(|it| (it.id(), it))).into_values()
    }
}

/// The id in a key.
pub(crate) fn id_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |it| it.0)
}
