//! The mesh's configuration: a log of revisions, each one replicated setting.
//!
//! A revision therefore arrives whole, and two issuers that are cut off from each other overwrite none
//! of each other's, nor does a restored issuer its own. Revisions with one number apply in the order of
//! their issuers' names, and then of time.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_mesh::revocation::Lists;
use verge_model::{NodeId, Role};
use verge_runtime::clock::{rfc3339, wall};

use super::program::OFFER_PREFIX;
use crate::access::settings::Change;

/// The start of the key of a [`Revision`].
pub const REVISION_PREFIX: &str = "config/";

/// The start of a key whose value is the text of a file. Other values name it as `@files/NAME`.
pub const FILE_PREFIX: &str = "files/";

/// Revisions that are kept whole. Older ones keep only what is still in force before those.
pub const HISTORY_MAX: u64 = 100;

/// Who has asked for a mesh's first revision, which secures it.
pub const BY_INIT: &str = "verge init";

/// The nodes that a value is for. A later kind overrides an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Target {
    /// Every node.
    All,
    /// Those of a role.
    Role(Role),
    /// Those of a region.
    Region(String),
    /// One.
    Node(NodeId),
}

/// A key that is set or unset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Edit {
    /// `all`, `role:ROLE`, `region:REGION` or `node:NAME`.
    #[schema(value_type = String)]
    pub target: Target,
    /// A configuration key, or `files/NAME`.
    pub key: String,
    /// The value as `--set` takes it; `null` if it is unset.
    pub value: Option<String>,
}

/// Edits that apply together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revision {
    /// Its number, from 1.
    pub revision: u64,
    /// The node that signed it.
    #[schema(value_type = String)]
    pub issuer: NodeId,
    /// Who asked for it.
    pub by: String,
    /// When.
    pub at: String,
    /// Whether it begins a rollout, in which nodes that failed before try again.
    pub begins_rollout: bool,
    /// The edits.
    pub edits: Vec<Edit>,
}

/// The revisions that a node has.
#[derive(Debug, Clone, Default)]
pub struct History {
    revisions: BTreeMap<String, Arc<Revision>>,
    /// The newest revocation lists of each authority in any of their files.
    lists: Lists,
}

/// The latest edit of each key, with the number of its revision.
pub(super) type Latest<'a> = BTreeMap<(&'a Target, &'a str), (u64, &'a Edit)>;

impl Target {
    /// Whether it includes a node.
    #[must_use]
    pub fn includes(&self, node: &str, role: &str, region: &str) -> bool {
        match self {
            Self::All => true,
            Self::Role(it) => it.as_str() == role,
            Self::Region(it) => it == region,
            Self::Node(it) => it.as_str() == node,
        }
    }
}

impl From<Target> for String {
    fn from(target: Target) -> Self {
        match target {
            Target::All => "all".to_owned(),
            Target::Role(role) => format!("role:{role}"),
            Target::Region(region) => format!("region:{region}"),
            Target::Node(node) => format!("node:{node}"),
        }
    }
}

impl TryFrom<String> for Target {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let target = match text.split_once(':') {
            Some(("role", role)) => role.parse().ok().map(Self::Role),
            Some(("region", region)) => Some(Self::Region(region.to_owned())),
            Some(("node", node)) => node.parse().ok().map(Self::Node),
            Some(_) | None => (text == "all").then_some(Self::All),
        };
        target.ok_or("expected all, role:rsu, role:regional, role:cloud, region:NAME or node:NAME")
    }
}

impl Edit {
    /// From its parts.
    #[must_use]
    pub fn new(target: Target, key: &str, value: Option<&str>) -> Self {
        Self { target, key: key.to_owned(), value: value.map(str::to_owned) }
    }

    /// The revocation lists that it sends, if it is of such a file.
    fn lists(&self) -> Option<Lists> {
        let text = self
            .value
            .as_ref()
            .filter(|it| self.key.starts_with(FILE_PREFIX) && it.contains("X509 CRL"));
        super::trust::parse(text?.as_bytes())
    }
}

impl Revision {
    fn setting(&self) -> Change {
        let value = serde_json::to_vec(self).expect("a revision has text keys only");
        (
            format!("{REVISION_PREFIX}{:010}/{}/{}", self.revision, self.issuer, self.at),
            Some(value.into()),
        )
    }
}

impl History {
    pub(super) fn apply(&mut self, key: &str, value: Option<&[u8]>) {
        match value.map(serde_json::from_slice::<Revision>) {
            Some(Ok(revision)) => {
                for lists in revision.edits.iter().filter_map(Edit::lists) {
                    self.lists.keep_newest(&lists);
                }
                self.revisions.insert(key.to_owned(), Arc::new(revision));
            }
            Some(Err(_)) | None => {
                tracing::error!(key, "a revision of the configuration is not understood")
            }
        }
    }

    pub(super) fn with(mut self, revision: Revision) -> Self {
        self.revisions.insert(revision.setting().0, Arc::new(revision));
        self
    }

    /// The number of the latest revision, or 0; `None` while an earlier one is missing.
    #[must_use]
    pub fn head(&self) -> Option<u64> {
        self.revisions
            .values()
            .try_fold(0, |head, it| (it.revision <= head + 1).then_some(it.revision))
    }

    /// The revisions that are kept whole, the latest first.
    pub fn recent(&self) -> impl Iterator<Item = &Revision> {
        self.revisions.values().rev().map(|it| &**it).take_while(|it| it.revision > self.oldest())
    }

    /// The values that are set.
    #[must_use]
    pub fn values(&self) -> Vec<Edit> {
        self.latest(u64::MAX)
            .into_values()
            .map(|it| it.1.clone())
            .filter(|it| it.value.is_some())
            .collect()
    }

    /// The value of a key at a node, which `includes` describes.
    pub(super) fn value(&self, key: &str, includes: impl Fn(&Target) -> bool) -> Option<&str> {
        let latest = self.latest(u64::MAX).into_values().map(|(_, edit)| edit);
        latest
            .rev()
            .filter(|it| it.key == key && includes(&it.target))
            .find_map(|it| it.value.as_deref())
    }

    pub(super) fn revocation_lists(&self) -> &Lists {
        &self.lists
    }

    /// Whether an edit sends a revocation list of which a later edition is known.
    #[must_use]
    pub fn has_later_list(&self, edit: &Edit) -> bool {
        edit.lists().is_some_and(|it| self.lists.supersede(&it))
    }

    /// How many revocations, other than holds, a later list in an edit omits.
    #[must_use]
    pub fn revocations_undone_by(&self, edit: &Edit) -> usize {
        edit.lists().map_or(0, |it| self.lists.undone_by(&it))
    }

    /// The edits that restore the values after a revision; `None` if it is not kept. They leave programs
    /// and later revocation lists as they are.
    #[must_use]
    pub fn back_to(&self, number: u64) -> Option<Vec<Edit>> {
        let then = (self.oldest()..=self.head()?).contains(&number).then(|| self.latest(number))?;
        let edits = self.latest(u64::MAX).into_iter().filter_map(|(place, (_, now))| {
            let value = then.get(&place).and_then(|it| it.1.value.clone());
            (value != now.value).then(|| Edit { value, ..now.clone() })
        });
        Some(
            edits
                .filter(|it| !it.key.starts_with(OFFER_PREFIX) && !self.has_later_list(it))
                .collect(),
        )
    }

    /// The revision after the latest; `None` while one is missing. Without edits it only begins a rollout.
    #[must_use]
    pub fn next(&self, issuer: NodeId, by: String, edits: Vec<Edit>) -> Option<Revision> {
        let restarts = |it: &Edit| {
            it.key == "listeners"
                || it.key.starts_with(OFFER_PREFIX)
                || !it.key.starts_with(FILE_PREFIX) && !is_live(&it.key)
        };
        let begins_rollout = edits.is_empty() || edits.iter().any(restarts);
        Some(Revision {
            revision: self.head()? + 1,
            issuer,
            by,
            at: rfc3339(wall()),
            begins_rollout,
            edits,
        })
    }

    /// The settings that add a revision, and drop what old ones no longer need.
    #[must_use]
    pub fn settings_for(&self, revision: &Revision) -> Vec<Change> {
        let latest = self.latest(self.oldest());
        let old = self.revisions.values().take_while(|it| it.revision < self.oldest());
        let trimmed = old.filter_map(|old| {
            let is_kept = |it: &&Edit| {
                latest[&(&it.target, it.key.as_str())].0 == old.revision
                    || it.lists().is_some_and(|lists| self.lists.overlap(&lists))
            };
            let edits: Vec<Edit> = old.edits.iter().filter(is_kept).cloned().collect();
            (edits.len() < old.edits.len()).then(|| Revision { edits, ..(**old).clone() }.setting())
        });
        trimmed.chain([revision.setting()]).collect()
    }

    /// The revisions before the first that is missing.
    pub(super) fn until_gap(mut self) -> Self {
        let mut head = 0;
        self.revisions
            .retain(|_, it| (it.revision <= head + 1).then(|| head = it.revision).is_some());
        self
    }

    pub(super) fn edits(&self) -> impl Iterator<Item = (u64, &Edit)> {
        self.revisions.values().flat_map(|it| it.edits.iter().map(|edit| (it.revision, edit)))
    }

    /// Names the present rollout.
    pub(super) fn epoch(&self) -> u64 {
        self.revisions.values().filter(|it| it.begins_rollout).count() as u64
    }

    pub(super) fn latest(&self, upto: u64) -> Latest<'_> {
        self.edits()
            .take_while(|it| it.0 <= upto)
            .map(|it| ((&it.1.target, &*it.1.key), it))
            .collect()
    }

    fn oldest(&self) -> u64 {
        self.revisions.values().next_back().map_or(0, |it| it.revision.saturating_sub(HISTORY_MAX))
    }
}

/// Whether a key changes without a restart. Only new links show that other mesh certificates work.
pub(super) fn is_live(key: &str) -> bool {
    verge_config::is_reloaded(key) && (key == "mesh.topology" || !key.starts_with("mesh."))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Adds a revision of lines such as `role:rsu log.level=warn`.
    pub(in crate::fleet) fn revise(
        history: &mut History,
        issuer: &str,
        lines: &[&str],
    ) -> Revision {
        let edit = |line: &&str| {
            let (target, rest) = line.split_once(' ').unwrap();
            let mut parts = rest.splitn(2, '=');
            Edit::new(target.to_owned().try_into().unwrap(), parts.next().unwrap(), parts.next())
        };
        let next = history
            .next(issuer.parse().unwrap(), "me".into(), lines.iter().map(edit).collect())
            .unwrap();
        for (key, value) in history.settings_for(&next) {
            history.apply(&key, value.as_deref());
        }
        next
    }

    #[test]
    fn revisions_of_two_issuers_merge_and_a_gap_is_noticed() {
        let (mut one, mut other) = <(History, History)>::default();
        let ours = revise(&mut one, "a", &["all x=1", "all y=1"]);
        let theirs = revise(&mut other, "b", &["all y=2"]);
        let mut one = one.with(theirs);
        assert_eq!(one.values(), other.with(ours).values());
        assert_eq!(
            one.values(),
            [("x", "1"), ("y", "2")].map(|it| Edit::new(Target::All, it.0, Some(it.1)))
        );
        let behind = one.clone();
        revise(&mut one, "b", &[]);
        let behind = behind.with(revise(&mut one, "a", &[]));
        assert_eq!((behind.head(), behind.until_gap().head()), (None, Some(1)));
    }

    #[test]
    fn old_revisions_keep_what_a_rollback_needs() {
        let mut history = History::default();
        revise(&mut history, "a", &["all kept=1", "all x=1"]);
        for number in 2..150 {
            revise(&mut history, "a", &[&format!("all x={number}")]);
        }
        revise(&mut history, "a", &["all kept", "all new=1"]);
        let back = [("kept", Some("1")), ("new", None), ("x", Some("50"))];
        assert_eq!(history.back_to(50).unwrap(), back.map(|it| Edit::new(Target::All, it.0, it.1)));
        assert_eq!((history.back_to(49), history.back_to(151)), (None, None));
        assert_eq!(history.revisions.values().map(|it| it.edits.len()).sum::<usize>(), 104);
    }
}
