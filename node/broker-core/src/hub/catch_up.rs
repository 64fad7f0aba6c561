//! Follows how far the node has [caught up](crate::catch_up).

use std::time::Duration;

use verge_broker_types::ids::ShardIndex;
use verge_model::{Millis, NodeKey, Now, Role};

use super::Hub;
use crate::catch_up::{CatchUp, Freshness};
use crate::hub::HubOutput;
use crate::mail::Mail;

/// How often shards are asked whether the sessions of an earlier disk are back.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Nodes to which sessions have moved get this long to ask for their segments.
const ROUNDS_MIN: u32 = 5;

/// How long after meeting its mesh a node waits for the last routes. Those that come later are backfilled.
const ROUTES_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Until when routes are awaited, once the members have been met.
    routes_until: Option<Millis>,
    issuers: Vec<NodeKey>,
    state: CatchUp,
    ask_at: Millis,
    /// How often they were asked.
    rounds: u32,
    /// Shards that have yet to answer.
    unanswered: u16,
    /// Whether all sessions had been offered when they were asked, and none has any left to claim.
    is_complete: bool,
}

/// `sources`: for each linked node that has the issuers' settings, whether this one has had them.
fn freshness(before: Freshness, sources: impl Iterator<Item = bool>) -> Freshness {
    match sources.max() {
        Some(true) => Freshness::Current,
        None if before != Freshness::Behind => Freshness::CutOff,
        Some(false) | None => Freshness::Behind,
    }
}

impl Hub {
    /// The same hub, which is behind until it has the settings of one of these nodes.
    #[must_use]
    pub fn with_issuers(mut self, issuers: Vec<NodeKey>) -> Self {
        let has_others = issuers.iter().any(|it| *it != self.shared.node);
        if has_others || !issuers.is_empty() && self.core.is_joining() {
            self.progress.state.settings = Freshness::Behind;
            self.progress.issuers = issuers;
        }
        *self.shared.catch_up.write() = self.progress.state;
        self
    }

    /// The same hub, whose node [keeps its messages](crate::unrouted) until it knows its mesh's routes.
    #[must_use]
    pub fn awaiting_routes(mut self) -> Self {
        let is_leaf = self.shared.leaves.is_leaf();
        let is_new = !is_leaf && self.core.is_joining();
        if is_new || self.core.lacks_routes() || self.shared.unrouted.messages() > 0 {
            self.shared.unrouted.await_routes();
            if is_leaf || self.core.lacks_routes() {
                self.resume_change();
            }
        }
        self
    }

    /// Goes on fetching the routes of a node that is no leaf. Returns whether it has them, or waits no longer.
    #[cold]
    pub(super) fn review_routes(&mut self, may_fetch: bool, now: Now) -> bool {
        if !may_fetch || !self.core.has_met_mesh() || self.core.awaits_own_sessions() {
            self.progress.routes_until = None;
            return false;
        }
        let until = *self.progress.routes_until.get_or_insert(now.mono + ROUTES_WITHIN);
        let is_done = self.core.fetch_routes() || until <= now.mono;
        // The router must have them before any shard is told.
        self.drain(now);
        self.progress.routes_until.take_if(|_| is_done);
        is_done
    }

    /// Lets the shards forward what they have kept back.
    pub(super) fn release_unrouted(&mut self) {
        if self.shared.unrouted.release() {
            let messages = self.shared.unrouted.messages();
            tracing::info!(messages, "forwarding what was accepted before the routes were known");
        }
        let tell = |to| HubOutput::Mail { to: ShardIndex(to), mail: Mail::RoutesKnown };
        self.outputs.extend((0..self.config.shards).map(tell));
    }

    /// All settings that [`Self::poll_setting`] has returned are in force.
    pub fn note_settings_applied(&mut self) {
        let Self { core, shared, progress: Progress { issuers, state, .. }, .. } = self;
        let before = *state;
        (state.lacks_members, state.lacks_sessions) =
            (core.is_joining(), core.awaits_own_sessions());
        if let Some(peers) = core.poll_settings_progress().filter(|_| !issuers.is_empty()) {
            // Any node relays to an issuer what it has missed.
            let is_source = |peer: &NodeKey| {
                issuers.contains(peer)
                    || issuers.contains(&shared.node)
                    || core.info(*peer).is_some_and(|it| it.role == Role::Regional)
            };
            let sources = peers.into_iter().filter(|(peer, _)| is_source(peer));
            state.settings = freshness(state.settings, sources.map(|(_, has_matched)| has_matched));
        }
        if *issuers == [shared.node]
            && (state.settings == Freshness::Current || core.is_only_seed())
        {
            // Nobody else changes them.
            (state.settings, *issuers) = (Freshness::Current, Vec::new());
        }
        if state.settings != Freshness::Behind {
            core.note_settings_whole();
        }
        if *state != before {
            *shared.catch_up.write() = *state;
            self.components.things.review_members();
        }
    }

    pub(super) fn own_sessions_due(&self) -> Option<Millis> {
        (self.core.awaits_own_sessions() && self.progress.unanswered == 0)
            .then_some(self.progress.ask_at)
    }

    pub(super) fn ask_for_own_sessions(&mut self, now: Now) {
        if self.own_sessions_due().is_some_and(|due| due <= now.mono) {
            self.progress.ask_at = now.mono + ASK_EVERY;
            self.progress.unanswered = self.config.shards;
            self.progress.rounds += 1;
            self.progress.is_complete =
                self.progress.rounds > ROUNDS_MIN && self.core.has_all_offers(now.mono);
            let ask = |to| HubOutput::Mail { to: ShardIndex(to), mail: Mail::ClaimOwnSessions };
            self.outputs.extend((0..self.config.shards).map(ask));
        }
    }

    pub(super) fn note_unclaimed(&mut self, count: usize, now: Now) {
        self.progress.unanswered -= 1;
        self.progress.is_complete &= count == 0 && self.core.has_all_offers(now.mono);
        if self.progress.unanswered == 0 && self.progress.is_complete {
            tracing::info!("the sessions of this node's earlier disk are back");
            self.progress.rounds = 0;
            self.core.sessions_are_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Freshness::{Behind, Current, CutOff};
    use super::*;

    #[test]
    fn a_node_is_behind_until_one_source_has_matched_and_again_after_a_cut() {
        let mut state = Behind;
        let links: [&[bool]; 6] = [&[], &[false], &[false, true], &[], &[false], &[]];
        let states = links.map(|sources| {
            state = freshness(state, sources.iter().copied());
            state
        });
        assert_eq!(states, [Behind, Behind, Current, CutOff, Behind, Behind]);
    }
}
