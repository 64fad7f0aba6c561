//! One node's share of the mesh's configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde::{Deserialize, Serialize};
use verge_config::fleet::is_local;
use verge_mesh::enrol::fingerprint;

use super::FleetError;
use super::revisions::{FILE_PREFIX, History, Target};
use super::state::Dir;

/// How a value names a file of the configuration.
pub(super) const FILE_MARK: &str = "@files/";

/// Values by key. A file's name begins with its hash, so another content is another value.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Layer {
    pub(super) revision: u64,
    pub(super) values: BTreeMap<String, String>,
}

/// What the revisions want of a node.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) layer: Layer,
    files: BTreeMap<String, String>,
    /// The revisions that have changed each key.
    changed_by: BTreeMap<String, BTreeSet<u64>>,
}

impl Wanted {
    pub(super) fn of(
        history: &History,
        includes: impl Fn(&Target) -> bool,
    ) -> Result<Self, FleetError> {
        let (mut this, mut values) = (Self::default(), BTreeMap::new());
        this.layer.revision = history.head().unwrap_or(0);
        for (number, edit) in history.edits().filter(|(_, edit)| includes(&edit.target)) {
            this.changed_by.entry(edit.key.clone()).or_default().insert(number);
        }
        for ((target, key), (_, edit)) in history.latest(u64::MAX) {
            if includes(target) && !is_local(key) {
                values.extend(edit.value.as_deref().map(|value| (key, value)));
            }
        }
        for (key, value) in values.iter().filter(|(key, _)| !key.starts_with(FILE_PREFIX)) {
            let mut parts = value.split(FILE_MARK);
            let mut resolved = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let name = part.split(|c| !is_in_file_name(c)).next().unwrap_or_default();
                let file = format!("{FILE_PREFIX}{name}");
                let text =
                    values.get(&*file).ok_or_else(|| FleetError::NoSuchFile((*key).to_owned()))?;
                let hash = &fingerprint(text.as_bytes())[..16];
                this.files.insert(format!("{FILE_PREFIX}{hash}-{name}"), (*text).to_owned());
                let of_file = this.changed_by[&file].clone();
                this.changed_by.entry((*key).to_owned()).or_default().extend(of_file);
                resolved += &format!("{FILE_MARK}{hash}-{part}");
            }
            this.layer.values.insert((*key).to_owned(), resolved);
        }
        Ok(this)
    }

    pub(super) fn write_files(&self, dir: &Dir) -> Result<(), FleetError> {
        self.files.iter().try_for_each(|(name, text)| dir.write(name, text.as_bytes()))
    }

    /// What applies before a restart. Every revision with one of `keys` waits whole, since half of it may be unsafe.
    pub(super) fn without(&self, keys: &[String], present: &Layer) -> Layer {
        if !keys.is_empty() && *present == Layer::closed() {
            return present.clone();
        }
        let revisions = keys.iter().filter_map(|key| self.changed_by.get(key)).flatten();
        let waiting: BTreeSet<_> = revisions.filter(|it| **it > present.revision).collect();
        let mut values = self.layer.values.clone();
        let together = self
            .changed_by
            .iter()
            .filter(|it| it.1.last().is_some_and(|last| waiting.contains(last)))
            .map(|it| it.0);
        for key in together.chain(keys) {
            values.remove(key);
            values.extend(present.values.get(key).map(|value| (key.clone(), value.clone())));
        }
        Layer {
            revision: if keys.is_empty() { self.layer.revision } else { present.revision },
            values,
        }
    }
}

impl Layer {
    /// What a new node goes back to. The defaults would let in clients that the mesh refuses.
    pub(super) fn closed() -> Self {
        let values = [("auth.allow_anonymous", "never"), ("authz.no_match", "deny")];
        Self {
            revision: 0,
            values: values.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        }
    }

    /// Removes the files that it does not name.
    pub(super) fn remove_other_files(&self, dir: &Dir) {
        for file in fs::read_dir(dir.path(FILE_PREFIX)).into_iter().flatten().flatten() {
            if !self.values.values().any(|it| it.contains(&*file.file_name().to_string_lossy())) {
                // One that stays only takes space.
                let _ = fs::remove_file(file.path());
            }
        }
    }
}

/// Whether the name of a file of the configuration may have this character.
pub fn is_in_file_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::revisions::tests::revise;

    fn wanted(history: &History) -> Result<Wanted, FleetError> {
        Wanted::of(history, |it| it.includes("rsu-1", "rsu", "south"))
    }

    #[test]
    fn the_narrowest_target_wins_whenever_it_was_set() {
        let mut history = History::default();
        revise(
            &mut history,
            "a",
            &["node:rsu-1 x=node", "region:south y=region", "node:rsu-1 z=node"],
        );
        revise(&mut history, "a", &["all x=all", "role:rsu y=role", "all z=all", "node:rsu-1 z"]);
        revise(&mut history, "a", &["region:north w=north", "all node.id=other"]);
        assert!(wanted(&history).unwrap().layer.values.values().eq(["node", "region", "all"]));
    }

    #[test]
    fn a_revision_that_needs_a_restart_waits_whole_and_later_ones_pass_it() {
        let mut history = History::default();
        revise(&mut history, "a", &["all restarts=1", "all with_it=1"]);
        revise(&mut history, "a", &["all later=1"]);
        revise(&mut history, "a", &["all restarts=2"]);
        let now = wanted(&history).unwrap().without(&["restarts".into()], &Layer::default());
        assert!(now.values.keys().eq(["later"]));
        assert_eq!(
            wanted(&history).unwrap().without(&["restarts".into()], &Layer::closed()),
            Layer::closed()
        );
    }

    #[test]
    fn a_value_changes_with_the_file_that_it_names() {
        let mut history = History::default();
        revise(&mut history, "a", &["all x=[{path='@files/a.pem'}]"]);
        assert!(matches!(wanted(&history), Err(FleetError::NoSuchFile(_))));
        let [one, other] = ["all files/a.pem=1", "all files/a.pem=2"].map(|line| {
            revise(&mut history, "a", &[line]);
            wanted(&history).unwrap().layer.values["x"].clone()
        });
        assert!(one != other && other.ends_with("-a.pem'}]"), "{other}");
    }
}
