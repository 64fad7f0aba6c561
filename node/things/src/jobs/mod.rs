//! The jobs that a node knows.
//!
//! A job is a replicated setting. Its *key* is `ID/GENERATION`, so that an id can be used again after a
//! deletion. An execution is created when the job is offered to its thing.

pub(crate) mod execution;
pub(crate) mod requests;
pub(crate) mod spec;
pub(crate) mod stop;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::spec::{Amendment, Job, Spec};

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// By key.
    pub(crate) all: BTreeMap<String, Arc<Job>>,
    /// A key that is in neither may be that of a setting that is still on its way.
    pub(crate) deleted: BTreeSet<String>,
    /// By job and name. They may come before their job.
    amendments: BTreeMap<String, BTreeMap<&'static str, Amendment>>,
}

impl Jobs {
    pub(crate) fn apply(
        &mut self,
        setting: &str,
        json: Option<&[u8]>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let key = setting.match_indices('/').nth(1).map_or(setting, |it| &setting[..it.0]);
        let mut spec: Spec = match json {
            Some(json) if key == setting => serde_json::from_slice(json)?,
            Some(json) if !self.deleted.contains(key) => {
                let amendment: Amendment = serde_json::from_slice(json)?;
                self.amendments.entry(key.into()).or_default().insert(amendment.name(), amendment);
                let Some(job) = self.all.get(key) else { return Ok(()) };
                job.spec.clone()
            }
            None if key == setting => {
                self.all.remove(key);
                self.amendments.remove(key);
                self.deleted.insert(key.into());
                return Ok(());
            }
            Some(_) | None => return Ok(()),
        };
        self.amendments.get(key).into_iter().flatten().for_each(|(_, it)| it.apply(&mut spec));
        self.all.insert(key.into(), Job::new(key.into(), spec)?.into());
        self.deleted.remove(key);
        Ok(())
    }

    /// Whether a deleted job had this id.
    pub(crate) fn is_reused(&self, id: &str) -> bool {
        self.deleted.iter().any(|key| id_of(key) == id)
    }

    /// The jobs in force. Of two that issuers gave the same id at once, that is the later.
    pub(crate) fn current(&self) -> impl Iterator<Item = &Arc<Job>> {
        BTreeMap::from_iter(self.all.values().map(|it| (it.id(), it))).into_values()
    }
}

/// The id in a key.
pub(crate) fn id_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |it| it.0)
}
