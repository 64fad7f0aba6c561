//! A member's state as shown to the operator, and the time of its last change.
//!
//! ```text
//!        joins               suspected
//! down ────────▶ alive ◀──────────────▶ suspect
//!                  │  goes                 │ goes
//!                  ▼                       ▼
//!                down, or left if it announced that ──joins──▶ alive
//! ```

use std::fmt;

use verge_model::Millis;

/// What the mesh believes of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum MemberState {
    /// It answers.
    Alive,
    /// It does not answer, and is asked whether it lives.
    Suspect,
    /// It did not answer for too long, or has not since this node started.
    #[default]
    Down,
    /// It said that it leaves.
    Left,
}

impl MemberState {
    /// Every state.
    pub const ALL: [Self; 4] = [Self::Alive, Self::Suspect, Self::Down, Self::Left];

    /// Its name in answers and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A member's state, kept as it changes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Standing {
    state: MemberState,
    /// Since when; `None`: since before this node started.
    since: Option<Millis>,
    /// It said that it leaves, and has not come back.
    leaving: bool,
}

impl Standing {
    pub(super) fn state(self) -> MemberState {
        self.state
    }

    pub(super) fn since(self) -> Option<Millis> {
        self.since
    }

    pub(super) fn came(&mut self, now: Millis) {
        self.leaving = false;
        self.becomes(MemberState::Alive, now);
    }

    pub(super) fn went(&mut self, now: Millis) {
        self.becomes(if self.leaving { MemberState::Left } else { MemberState::Down }, now);
    }

    pub(super) fn says_good_bye(&mut self) {
        self.leaving = true;
        // SWIM's word of it may have been quicker.
        if self.state == MemberState::Down {
            self.state = MemberState::Left;
        }
    }

    pub(super) fn suspected(&mut self, is: bool, now: Millis) {
        match (self.state, is) {
            (MemberState::Alive, true) => self.becomes(MemberState::Suspect, now),
            (MemberState::Suspect, false) => self.becomes(MemberState::Alive, now),
            (
                MemberState::Alive | MemberState::Suspect | MemberState::Down | MemberState::Left,
                _,
            ) => {}
        }
    }

    fn becomes(&mut self, state: MemberState, now: Millis) {
        if self.state != state {
            (self.state, self.since) = (state, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_shown_as_it_was_last_seen_and_since_when() {
        type Step = fn(&mut Standing, Millis);
        let steps: [(Step, &str, u64); 12] = [
            (|it, now| it.suspected(true, now), "down", 0),
            (Standing::came, "alive", 2),
            (Standing::came, "alive", 2),
            (|it, now| it.suspected(true, now), "suspect", 4),
            (|it, now| it.suspected(false, now), "alive", 5),
            (Standing::went, "down", 6),
            (Standing::came, "alive", 7),
            (|it, _| it.says_good_bye(), "alive", 7),
            (Standing::went, "left", 9),
            (Standing::came, "alive", 10),
            (Standing::went, "down", 11),
            (|it, _| it.says_good_bye(), "left", 11),
        ];
        let mut standing = Standing::default();
        for (at, (step, state, since)) in (1..).zip(steps) {
            step(&mut standing, Millis(at));
            let since_when = (since > 0).then_some(Millis(since));
            assert_eq!((standing.state().as_str(), standing.since()), (state, since_when));
        }
    }
}
