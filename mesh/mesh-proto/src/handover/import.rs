//! The target's (new owner's) side of the handover of one log segment (`fragment` in the code).
//!
//! ```text
//!            Sealed           all of the header's entries      closed           Drained sent
//!  asking ──────────▶ pulling ─────────────────▶ following ─────────▶ finished
//!    ▲ │                 │ (entries durable)        │ (late ones)
//!    └─┘ no answer       └──── Pull again ──────────┘
//! ```
//!
//! | state | event | result |
//! |---|---|---|
//! | asking | timer | Takeover again, at growing intervals |
//! | asking | Sealed | caller makes the header durable, then `header_durable` → pulling |
//! | asking | Refused Unknown | finished: the segment has ended |
//! | asking, pulling | Refused Lost | [`Action::Lost`]: the source has lost its disk |
//! | asking | Refused Superseded | the caller claims again or steps down |
//! | pulling, following | Entries after our cursor | caller stores durably, then `entries_durable` |
//! | pulling, following | Entries after another cursor | ignored: a reply to an older request |
//! | following | timer, Nudge | Pull |
//! | following | Entries closed, none left | finished, Drained |

use std::time::Duration;

use verge_model::{Claim, Millis, Mutation};

use crate::wire::RouteHead;

use super::frame::{Body, Cursor, Refusal, SealedHeader, TransferEntry};

/// How long the commit of a claim may take before its old owner is asked all the same: a commit
/// that fails is told of only once, and the session must not wait for ever.
const CLAIM_STORED_MAX: Duration = Duration::from_secs(10);

/// Intervals of an import.
#[derive(Debug, Clone, Copy)]
pub struct ImportConfig {
    /// First wait for an answer; it doubles up to `retry_max`.
    pub retry_min: Duration,
    /// Longest wait for an answer.
    pub retry_max: Duration,
    /// First wait before a quiet fragment is asked for late messages; it doubles up to `follow_max`
    /// until one comes: whoever has something says so.
    pub follow_interval: Duration,
    /// Longest wait.
    pub follow_max: Duration,
}

impl Default for ImportConfig {
    fn default() -> Self {
        Self {
            retry_min: Duration::from_millis(200),
            retry_max: Duration::from_secs(10),
            follow_interval: Duration::from_secs(5),
            follow_max: Duration::from_secs(40),
        }
    }
}

/// What the caller is to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send this to the fragment's node.
    Send(Body),
    /// Make the header durable, then call [`Import::header_durable`].
    Header(Box<SealedHeader>),
    /// Make these entries durable, in order, then call [`Import::entries_durable`].
    Entries(Vec<TransferEntry>),
    /// The log as it was sealed is complete here: newer messages may be delivered.
    CaughtUp,
    /// The giver knows of a greater claim.
    Superseded(Claim),
    /// The giver lost the fragment. What others have of it may be looked for; the import goes on until it
    /// is given up.
    Lost,
    /// The fragment is over; `held` says whether the giver had it.
    Finished {
        /// False if the giver did not know the fragment.
        held: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Asking,
    /// The header is being made durable.
    Header,
    Pulling,
    /// Entries up to the cursor are being made durable.
    Storing {
        upto: Cursor,
        closed: bool,
    },
    Following,
    Finished,
}

/// The pull of one fragment.
#[derive(Debug)]
pub struct Import {
    config: ImportConfig,
    state: State,
    /// The end of the log as it was sealed, once the header came.
    end: Option<Cursor>,
    caught_up: bool,
    after: Cursor,
    retry: Duration,
    deadline: Option<Millis>,
    /// What was last said of the new owner's routes.
    routed: Option<(RouteHead, bool)>,
    follow: Duration,
    /// Whether the giver has said that its log is closed.
    closed: bool,
    /// Whether the giver may be asked.
    begun: bool,
    /// How often the giver was asked since it last answered.
    unanswered: u32,
}

impl Import {
    /// A new import. The Takeover is sent by the first [`Import::handle_timeout`] after
    /// [`Import::begin`], or when [`CLAIM_STORED_MAX`] has passed.
    #[must_use]
    pub fn new(config: ImportConfig, now: Millis) -> Self {
        Self {
            config,
            state: State::Asking,
            end: None,
            caught_up: false,
            after: Cursor::default(),
            retry: config.retry_min,
            deadline: Some(now + CLAIM_STORED_MAX),
            routed: None,
            follow: config.follow_interval,
            closed: false,
            begun: false,
            unanswered: 0,
        }
    }

    /// The claim that it is for is stored: from now on the giver may be asked.
    pub fn begin(&mut self, now: Millis) {
        if !std::mem::replace(&mut self.begun, true) {
            self.deadline = Some(now);
        }
    }

    /// Whether the giver has not yet answered at all.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.state == State::Asking
    }

    /// Whether [`Import::begin`] was called.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.begun
    }

    /// How often the giver was asked since it last answered; 0 if the log is over.
    #[must_use]
    pub fn unanswered(&self) -> u32 {
        self.unanswered
    }

    /// Whether the log, as it was sealed, is complete here.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.caught_up
    }

    /// Whether all is here that the giver has told of.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.state == State::Following && self.unanswered == 0
    }

    /// Everything up to here is durable at the new owner.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        self.after
    }

    /// When [`Import::handle_timeout`] wants to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.deadline
    }

    /// Asks, or asks again, what is still open.
    pub fn handle_timeout(&mut self, now: Millis) -> Vec<Action> {
        if self.deadline.is_none_or(|deadline| deadline > now) {
            return Vec::new();
        }
        match self.state {
            State::Asking => self.ask(now, Body::Takeover),
            State::Pulling | State::Following => self.pull(now),
            State::Header | State::Storing { .. } | State::Finished => {
                self.deadline = None;
                Vec::new()
            }
        }
    }

    /// The giver's node is in reach (again): ask at once.
    pub fn handle_peer_up(&mut self, now: Millis) -> Vec<Action> {
        self.retry = self.config.retry_min;
        match self.state {
            State::Asking if !self.begun => Vec::new(),
            State::Asking | State::Pulling | State::Following => {
                self.deadline = Some(now);
                self.handle_timeout(now)
            }
            State::Header | State::Storing { .. } | State::Finished => Vec::new(),
        }
    }

    /// The question was not sent, and waits for its turn: it is not made again for as long as any may wait.
    pub fn put_off(&mut self, now: Millis) {
        self.deadline = self.deadline.map(|_| now + self.config.retry_max);
    }

    /// Sealed arrived.
    pub fn handle_sealed(&mut self, header: Box<SealedHeader>) -> Vec<Action> {
        if self.state != State::Asking {
            return Vec::new();
        }
        self.state = State::Header;
        self.unanswered = 0;
        self.deadline = None;
        self.end = Some(header.end);
        vec![Action::Header(header)]
    }

    /// Refused arrived.
    pub fn handle_refused(&mut self, refusal: Refusal, now: Millis) -> Vec<Action> {
        match (self.state, refusal) {
            (State::Finished | State::Header | State::Storing { .. }, _) => Vec::new(),
            (State::Asking | State::Pulling | State::Following, Refusal::Busy) => {
                if self.state == State::Asking {
                    // It is there, and knows more than any copy.
                    self.unanswered = 0;
                }
                self.deadline = Some(now + self.config.retry_min);
                Vec::new()
            }
            (State::Asking | State::Pulling | State::Following, Refusal::Unknown) => {
                let held = self.state != State::Asking;
                let mut actions = Vec::new();
                if !std::mem::replace(&mut self.caught_up, true) {
                    actions.push(Action::CaughtUp);
                }
                self.finish();
                actions.push(Action::Finished { held });
                actions
            }
            (State::Asking | State::Pulling | State::Following, Refusal::Lost) => {
                self.deadline = Some(now + self.config.retry_max);
                vec![Action::Lost]
            }
            (State::Asking | State::Pulling | State::Following, Refusal::Superseded { by }) => {
                self.deadline = Some(now + self.config.retry_max);
                vec![Action::Superseded(by)]
            }
        }
    }

    /// The header is durable: start, or go on, pulling.
    pub fn header_durable(&mut self, now: Millis) -> Vec<Action> {
        if self.state != State::Header {
            return Vec::new();
        }
        self.state = State::Pulling;
        self.retry = self.config.retry_min;
        let mut actions = self.note_caught_up();
        actions.extend(self.pull(now));
        actions
    }

    /// Entries arrived.
    pub fn handle_entries(
        &mut self,
        after: Cursor,
        entries: Vec<TransferEntry>,
        more: bool,
        closed: bool,
        now: Millis,
    ) -> Vec<Action> {
        let pulling = matches!(self.state, State::Pulling | State::Following);
        if !pulling || after != self.after {
            return Vec::new();
        }
        self.retry = self.config.retry_min;
        self.unanswered = 0;
        let closed = closed && !more;
        match entries.last() {
            Some(last) => {
                self.follow = self.config.follow_interval;
                self.state = State::Storing { upto: last.cursor, closed };
                self.deadline = None;
                vec![Action::Entries(entries)]
            }
            None if more => {
                // The giver cannot read what is next yet: asked again at once, a node that pulls from
                // itself would do nothing else.
                self.deadline = Some(now + self.config.retry_min);
                self.note_caught_up()
            }
            None => self.proceed(false, closed, now),
        }
    }

    /// The entries last given are durable.
    pub fn entries_durable(&mut self, now: Millis) -> Vec<Action> {
        let State::Storing { upto, closed } = self.state else { return Vec::new() };
        self.after = upto;
        self.state = State::Pulling;
        // The pull that follows also tells the giver what it may delete, even if nothing more
        // was announced.
        self.proceed(true, closed, now)
    }

    /// What the giver last sent is not durable, and will not be: it is asked for again.
    pub fn not_stored(&mut self, now: Millis) {
        match self.state {
            State::Header => self.state = State::Asking,
            State::Storing { .. } => self.state = State::Pulling,
            State::Asking | State::Pulling | State::Following | State::Finished => return,
        }
        self.deadline = Some(now + self.retry);
        self.retry = (self.retry * 2).min(self.config.retry_max);
    }

    /// Something new is there to pull.
    pub fn handle_nudge(&mut self, now: Millis) -> Vec<Action> {
        if self.state == State::Following { self.pull(now) } else { Vec::new() }
    }

    /// The session's filters are among the new owner's routes from `head` on: where these are
    /// known the giver's are not needed. `patient`: the giver may wait for nodes that are away.
    pub fn routed(&mut self, head: RouteHead, patient: bool) -> Vec<Action> {
        match self.state {
            State::Pulling | State::Following | State::Storing { .. } => {
                self.routed = Some((head, patient));
                vec![Action::Send(Body::Routed { head, patient })]
            }
            // A header may name more filters: the caller asks for its routes again with it.
            State::Asking | State::Header | State::Finished => Vec::new(),
        }
    }

    /// What was last said of the new owner's routes, if anything.
    #[must_use]
    pub fn routed_again(&self) -> Option<Action> {
        self.routed.map(|(head, patient)| Action::Send(Body::Routed { head, patient }))
    }

    fn proceed(&mut self, more: bool, closed: bool, now: Millis) -> Vec<Action> {
        self.closed |= closed;
        let mut actions = self.note_caught_up();
        let drained = Mutation::DrainedWhenCaughtUp.is_on() && self.caught_up;
        self.closed |= drained;
        if more && !drained {
            actions.extend(self.pull(now));
        } else if self.closed {
            self.caught_up = true;
            self.finish();
            actions.push(Action::Send(Body::Drained));
            actions.push(Action::Finished { held: true });
        } else {
            self.state = State::Following;
            if !std::mem::replace(&mut self.caught_up, true) {
                actions.push(Action::CaughtUp);
            }
            self.deadline = Some(now + self.follow);
            self.follow = (self.follow * 2).min(self.config.follow_max);
            // Said again on every round, in case it was lost.
            actions.extend(self.routed_again());
        }
        actions
    }

    fn note_caught_up(&mut self) -> Vec<Action> {
        let complete = self.end.is_some_and(|end| self.after >= end);
        if complete && !std::mem::replace(&mut self.caught_up, true) {
            return vec![Action::CaughtUp];
        }
        Vec::new()
    }

    fn pull(&mut self, now: Millis) -> Vec<Action> {
        self.ask(now, Body::Pull { after: self.after })
    }

    fn ask(&mut self, now: Millis, question: Body) -> Vec<Action> {
        self.unanswered = self.unanswered.saturating_add(1);
        self.deadline = Some(now + self.retry);
        self.retry = (self.retry * 2).min(self.config.retry_max);
        vec![Action::Send(question)]
    }

    fn finish(&mut self) {
        self.state = State::Finished;
        self.unanswered = 0;
        self.deadline = None;
    }
}

#[cfg(test)]
pub(super) mod tests;
