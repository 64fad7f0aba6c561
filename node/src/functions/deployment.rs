//! The replicated settings that hold a function.
//!
//! | key | value |
//! |---|---|
//! | `function/<name>` | a [`Deployment`] in JSON, and `created_at` |
//! | `module/<name>/<SHA-256>/<part>` | a part of a module, since a setting has at most 256 KiB |

use std::collections::BTreeMap;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use verge_functions::{FunctionSpec, MODULE_BYTES_MAX};
use verge_mesh_proto::settings::VALUE_BYTES_MAX;
use verge_service::access::settings::Change;

/// The start of the key of a function. Its name follows.
pub(crate) const FUNCTION_PREFIX: &str = "function/";
pub(super) const MODULE_PREFIX: &str = "module/";

/// Versions of a function that are kept.
const VERSIONS_MAX: usize = 3;

/// The versions of a function. The first is in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deployment {
    /// Newest first.
    pub versions: Vec<Version>,
}

/// One deploy of a function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    /// Its number, from 1.
    pub number: u64,
    /// The SHA-256 of its module, in hexadecimal.
    pub hash: String,
    /// The size of its module.
    pub bytes: usize,
    /// Milliseconds since 1970.
    pub deployed_at: u64,
    /// Its settings.
    pub spec: FunctionSpec,
}

impl Version {
    fn part_keys(&self, name: &str) -> impl Iterator<Item = String> {
        let parts = self.bytes.min(MODULE_BYTES_MAX).div_ceil(VALUE_BYTES_MAX);
        (0..parts).map(move |part| format!("{MODULE_PREFIX}{name}/{}/{part}", self.hash))
    }

    /// Its module, or `None` while a part is missing.
    pub(super) fn module(
        &self,
        name: &str,
        parts: &BTreeMap<String, Bytes>,
    ) -> Result<Option<Bytes>, String> {
        let found: Option<Vec<Bytes>> =
            self.part_keys(name).map(|key| parts.get(&key).cloned()).collect();
        match found.map(|parts| parts.concat()) {
            Some(module) if hash_of(&module) != self.hash => {
                Err("the module does not match its hash".to_owned())
            }
            module => Ok(module.map(Bytes::from)),
        }
    }
}

impl Deployment {
    /// The changes that put a new version in force.
    #[must_use]
    pub(crate) fn deploy(
        &self,
        name: &str,
        module: &Bytes,
        spec: FunctionSpec,
        now: u64,
    ) -> Vec<Change> {
        let number = self.versions.first().map_or(1, |current| current.number.saturating_add(1));
        let version =
            Version { number, hash: hash_of(module), bytes: module.len(), deployed_at: now, spec };
        let parts = module.chunks(VALUE_BYTES_MAX).map(|part| Some(module.slice_ref(part)));
        let mut changes: Vec<Change> = version.part_keys(name).zip(parts).collect();
        let versions = std::iter::once(&version).chain(&self.versions).take(VERSIONS_MAX);
        changes.extend(self.replace_by(name, versions.cloned().collect()));
        changes
    }

    /// The changes that put the previous version in force, if there is one.
    #[must_use]
    pub(crate) fn roll_back(&self, name: &str) -> Option<Vec<Change>> {
        let earlier = self.versions.get(1..).filter(|earlier| !earlier.is_empty())?;
        Some(self.replace_by(name, earlier.to_vec()))
    }

    /// The changes that remove the function and its modules.
    #[must_use]
    pub(crate) fn remove(&self, name: &str) -> Vec<Change> {
        self.replace_by(name, Vec::new())
    }

    /// Sets the versions, and removes the modules that none of them has.
    fn replace_by(&self, name: &str, versions: Vec<Version>) -> Vec<Change> {
        let unused =
            self.versions.iter().filter(|old| versions.iter().all(|it| it.hash != old.hash));
        let removed: BTreeMap<_, _> =
            unused.flat_map(|old| old.part_keys(name)).map(|key| (key, None)).collect();
        let value =
            (!versions.is_empty()).then(|| serde_json::json!(Self { versions }).to_string().into());
        std::iter::once((format!("{FUNCTION_PREFIX}{name}"), value)).chain(removed).collect()
    }
}

/// The time of a function's first deploy. It tells the function from a removed one of the same name.
pub(super) fn created_at(json: &[u8]) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(json).ok()?["created_at"].as_u64()
}

/// Adds that time to the deployment among `changes`.
pub(crate) fn with_created_at(mut changes: Vec<Change>, at: Option<u64>) -> Vec<Change> {
    let deployments = changes.iter_mut().filter(|(key, _)| key.starts_with(FUNCTION_PREFIX));
    for value in deployments.filter_map(|(_, value)| value.as_mut()) {
        let mut json: serde_json::Value = serde_json::from_slice(value).unwrap_or_default();
        json["created_at"] = at.into();
        *value = json.to_string().into();
    }
    changes
}

fn hash_of(module: &[u8]) -> String {
    hex::encode(digest(&SHA256, module))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(settings: &mut BTreeMap<String, Bytes>, changes: Vec<Change>) -> Deployment {
        for (key, value) in changes {
            match value {
                Some(value) => settings.insert(key, value),
                None => settings.remove(&key),
            };
        }
        settings.get("function/f").map(|it| serde_json::from_slice(it).unwrap()).unwrap_or_default()
    }

    #[test]
    fn three_versions_are_kept_and_no_module_outlives_them() {
        let (mut settings, mut deployment) = (BTreeMap::new(), Deployment::default());
        let module = |fill: u8| Bytes::from(vec![fill; VALUE_BYTES_MAX + 1]);
        for fill in [1, 2, 3, 2] {
            deployment =
                apply(&mut settings, deployment.deploy("f", &module(fill), <_>::default(), 0));
        }
        assert_eq!(settings.len(), 1 + 2 * 2);
        for fill in [3, 2] {
            deployment = apply(&mut settings, deployment.roll_back("f").unwrap());
            assert_eq!(deployment.versions[0].module("f", &settings), Ok(Some(module(fill))));
        }
        assert!(deployment.roll_back("f").is_none());
        *settings.last_entry().unwrap().get_mut() = "x".into();
        assert!(deployment.versions[0].module("f", &settings).is_err());
        apply(&mut settings, deployment.remove("f"));
        assert!(settings.is_empty());
    }
}
