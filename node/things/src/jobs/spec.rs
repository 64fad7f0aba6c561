//! The definition of a job, and the things that it goes to.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use verge_model::ClientKey;

use super::execution::MINUTES_MAX;
use super::stop::{Resumption, StopNames};
use crate::topic::{is_name, is_thing, split};

/// A job's setting is this and its key.
pub const SETTING_PREFIX: &str = "job/";
/// Most jobs, finished ones included.
pub const JOBS_MAX: usize = 100;
const THINGS_MAX: usize = 10_000;
const DOCUMENT_BYTES_MAX: usize = 32 * 1024;

/// The value of a job's setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    /// What the things get.
    pub document: Map<String, Value>,
    /// The SHA-256 of the file that it names.
    pub file: Option<String>,
    /// The things that it is for.
    pub things: BTreeSet<String>,
    /// Or their role.
    pub role: Option<String>,
    /// The mountpoint of the clients with that role.
    pub mountpoint: String,
    /// The share of them to which it is offered.
    pub percent: u8,
    /// The highest share before that.
    pub earlier_percent: u8,
    /// It stops when this share of the started executions has failed.
    pub stop_percent: Option<u8>,
    /// How many must have finished for that.
    pub stop_after: u32,
    /// How long an execution may be in progress.
    pub timeout_minutes: Option<u32>,
    /// Queued executions are cancelled.
    pub is_canceled: bool,
    /// So are those in progress.
    pub is_forced: bool,
    /// In milliseconds since 1970.
    pub created_at: u64,
    /// The last one.
    #[serde(skip)]
    pub(crate) resumption: Resumption,
}

/// A change of a job. Each kind is a setting of its own, `KEY/NAME`, so that none undoes a cancellation
/// or deletion that another issuer has made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amendment {
    /// [`Spec::percent`] and [`Spec::earlier_percent`].
    Percent(u8, u8),
    /// [`Spec::is_canceled`].
    Cancel,
    /// That and [`Spec::is_forced`].
    Force,
    /// Lifts a stop. [`JobState::resumption`](crate::view::JobState::resumption) makes it.
    Resume(Resumption),
}

/// Why a job is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("id: use 1 to 64 letters, digits, _ and -")]
    Id,
    #[error("give either 1 to {THINGS_MAX} things or a role")]
    Targets,
    /// One of them.
    #[error("things: {0:?} is not the name of a thing")]
    Thing(String),
    #[error("mountpoint: it needs a role, and ends with /")]
    Mountpoint,
    #[error("document: larger than {DOCUMENT_BYTES_MAX} bytes")]
    Document,
    /// Something in it.
    #[error("document: AWS's placeholders are not filled in; name a file instead")]
    Placeholder,
    /// A number, with its key and range.
    #[error("{0}: between {1} and {2}")]
    Range(&'static str, u32, u32),
}

/// A valid job.
#[derive(Debug, PartialEq, Eq)]
pub struct Job {
    /// `ID/GENERATION`.
    pub key: String,
    /// Its definition.
    pub spec: Spec,
    /// The highest [rank](rank) that it is offered to, and that it ever was.
    rank_max: [Option<u64>; 2],
    pub(crate) stop: StopNames,
}

impl Job {
    /// Checks a definition.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn new(key: String, spec: Spec) -> Result<Self, SpecError> {
        let id = key.rsplit_once('/').map_or("", |it| it.0);
        if !is_name(id) || id.contains(['$', ':']) {
            return Err(SpecError::Id);
        }
        spec.check()?;
        let ranks = BTreeSet::from_iter(spec.things.iter().map(|it| rank(id, it)));
        let rank_max =
            [spec.percent, spec.widest_percent()].map(|percent| match spec.share(percent) {
                Some(count) => ranks.iter().copied().take(count).next_back(),
                None => ((u128::from(percent) << 64) / 100).checked_sub(1).map(|it| it as u64),
            });
        Ok(Self { stop: StopNames::new(&key, spec.resumption.round), key, spec, rank_max })
    }

    /// What things and operators call it.
    #[must_use]
    pub fn id(&self) -> &str {
        super::id_of(&self.key)
    }

    /// How many things of its list were ever selected; `None` for a role.
    pub(crate) fn selected(&self) -> Option<usize> {
        self.spec.share(self.spec.widest_percent())
    }

    pub(crate) fn is_for(&self, thing: &str, roles: &[String]) -> bool {
        self.was_for(thing, roles) && Some(rank(self.id(), thing)) <= self.rank_max[0]
    }

    pub(crate) fn was_for(&self, thing: &str, roles: &[String]) -> bool {
        let is_target = match &self.spec.role {
            Some(role) => roles.contains(role) && split(thing).0 == self.spec.mountpoint,
            None => self.spec.things.contains(thing),
        };
        is_target && Some(rank(self.id(), thing)) <= self.rank_max[1]
    }

    /// Whether it could be offered to a thing, at some percentage and with the role.
    pub(crate) fn may_be_for(&self, thing: &str) -> bool {
        match self.spec.role {
            Some(_) => split(thing).0 == self.spec.mountpoint,
            None => self.spec.things.contains(thing),
        }
    }
}

impl Amendment {
    /// The end of its setting's key.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Percent(..) => "percent",
            Self::Cancel => "cancel",
            Self::Force => "force",
            Self::Resume(_) => "resume",
        }
    }

    /// Changes a definition.
    pub fn apply(self, spec: &mut Spec) {
        match self {
            Self::Percent(now, earlier) => (spec.percent, spec.earlier_percent) = (now, earlier),
            Self::Cancel => spec.is_canceled = true,
            Self::Force => (spec.is_canceled, spec.is_forced) = (true, true),
            Self::Resume(resumption) => spec.resumption = resumption,
        }
    }
}

impl Spec {
    /// The highest share to which it has been offered.
    #[must_use]
    pub fn widest_percent(&self) -> u8 {
        self.percent.max(self.earlier_percent)
    }

    fn share(&self, percent: u8) -> Option<usize> {
        self.role.is_none().then(|| (self.things.len() * usize::from(percent)).div_ceil(100))
    }

    fn check(&self) -> Result<(), SpecError> {
        let has_role = self.role.is_some();
        if has_role != self.things.is_empty()
            || self.things.len() > THINGS_MAX
            || self.role.as_deref() == Some("")
        {
            return Err(SpecError::Targets);
        }
        if let Some(thing) = self.things.iter().find(|it| !is_thing(it) || it.starts_with("arn:")) {
            return Err(SpecError::Thing(format!("{thing:.140}")));
        }
        let is_mounted = has_role
            && self.mountpoint.ends_with('/')
            && is_thing(&format!("{}x", self.mountpoint));
        if !self.mountpoint.is_empty() && !is_mounted {
            return Err(SpecError::Mountpoint);
        }
        let text = serde_json::to_string(&self.document).unwrap_or_default();
        if text.len() > DOCUMENT_BYTES_MAX {
            return Err(SpecError::Document);
        } else if text.contains("${aws:iot:") {
            return Err(SpecError::Placeholder);
        }
        let numbers = [
            ("percent", Some(self.percent.into()), 0, 100),
            ("stop_percent", self.stop_percent.map(u32::from), 1, 100),
            (
                "stop_after",
                Some(self.stop_after),
                1,
                self.share(100).map_or(1_000_000, |it| it as u32),
            ),
            ("timeout_minutes", self.timeout_minutes, 1, MINUTES_MAX),
        ];
        let wrong = numbers
            .into_iter()
            .find(|(_, it, min, max)| it.is_some_and(|it| it < *min || it > *max));
        wrong.map_or(Ok(()), |(key, _, min, max)| Err(SpecError::Range(key, min, max)))
    }
}

/// A thing's place in a rollout, which is the same at every node and in every version.
fn rank(id: &str, thing: &str) -> u64 {
    ClientKey { principal: id.into(), client_id: thing.into() }.stable_hash()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_percentage_keeps_the_things_of_a_lower_one() {
        let things = BTreeSet::from_iter((0..1_001).map(|it| format!("car-{it}")));
        let chosen = |spec: &Spec, percent| {
            let job =
                Job::new("j/1".into(), Spec { percent, stop_after: 1, ..spec.clone() }).unwrap();
            assert!(!job.is_for("acme/car-1", &["bus".into()]));
            BTreeSet::from_iter(things.iter().filter(|it| job.is_for(it, &["bus".into()])))
        };
        let list = Spec { things: things.clone(), ..Spec::default() };
        for (spec, tenth) in
            [(list, 101..102), (Spec { role: Some("bus".into()), ..Spec::default() }, 70..130)]
        {
            assert_eq!((chosen(&spec, 0).len(), chosen(&spec, 100).len()), (0, 1_001));
            assert!(tenth.contains(&chosen(&spec, 10).len()));
            assert!(chosen(&spec, 10).is_subset(&chosen(&spec, 11)));
        }
    }
}
