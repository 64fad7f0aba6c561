//! Whether a node knows enough of its mesh to say that something does not exist.

use parking_lot::RwLock;

/// How a node's replicated settings compare with the issuers'. Queues, files and jobs are settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Freshness {
    /// It has had all that a linked issuer or regional node has.
    #[default]
    Current,
    /// It was current until its links ended.
    CutOff,
    /// It has not been current since its start, or is fetching what it has missed.
    Behind,
}

/// What a node has yet to learn.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CatchUp {
    pub settings: Freshness,
    /// It has started empty, and has not met the members.
    pub lacks_members: bool,
    /// The sessions of its earlier disk are not back.
    pub lacks_sessions: bool,
}

impl CatchUp {
    /// What it lacks, in words.
    pub fn missing(self) -> impl Iterator<Item = &'static str> {
        let members = self.lacks_members.then_some("members");
        let settings = (self.settings == Freshness::Behind).then_some("settings");
        [members, settings, self.lacks_sessions.then_some("sessions")].into_iter().flatten()
    }
}

/// The hub writes it.
pub(crate) type SharedCatchUp = RwLock<CatchUp>;

impl crate::shared::NodeShared {
    /// What this node has yet to learn.
    pub fn catch_up(&self) -> CatchUp {
        *self.catch_up.read()
    }
}
