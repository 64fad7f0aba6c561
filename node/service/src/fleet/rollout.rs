//! An issuer's order of restarts.
//!
//! A node that needs a restart keeps asking for its turn, and reports the outcome. One node goes first.
//! Then come roadside units, a few at a time, then servers one by one, and last the issuer. A node that
//! fails or stays away stops the rollout until a revision begins the next.
//!
//! Only one node fetches a new program, until that has rejoined with it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_model::{NodeId, UnixMillis};

/// How often a node asks for its turn.
pub(super) const ASK_PERIOD: Duration = Duration::from_secs(1);

/// A rank is through when none of it has asked for so long.
const QUIET: Duration = Duration::from_secs(3);

/// How long a node may take to fetch a program, before another one tries and later ranks go on.
const FETCH_TIME: Duration = Duration::from_secs(900);

/// Most programs of one rollout.
const ROLLOUT_PROGRAMS_MAX: usize = 64;

const CAUSE_CHARS_MAX: usize = 400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Rank {
    Unit,
    Server,
    Issuer,
}

/// What a node tells the issuer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Report {
    /// It would be back, with either configuration, `within` that time. It names no epoch if it cannot
    /// verify the latest revisions.
    Waiting {
        epoch: Option<u64>,
        rank: Rank,
        within: Duration,
    },
    Rejoined,
    Failed(String),
    /// It wants to take a step to the program with this hash, and otherwise asks `again_in` that time.
    Program {
        epoch: u64,
        rank: Rank,
        program: String,
        stage: Stage,
        again_in: Duration,
    },
    /// It has rejoined with that program.
    Runs(String),
    /// It cannot fetch or store that program now.
    Lacks(String),
    /// It has kept that program, and has gone back since.
    Abandoned {
        program: String,
        cause: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Fetch,
    Restart { within: Duration },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Go,
    Wait,
    Stopped,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Rollout {
    epoch: u64,
    restarted: usize,
    restarting: BTreeMap<NodeId, Turn>,
    stopped: Option<(NodeId, String)>,
    /// By their hashes.
    #[serde(default)]
    programs: BTreeMap<String, Proving>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Proving {
    /// This node tries it, and no other before that time.
    By(NodeId, UnixMillis),
    Done,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Turn {
    epoch: u64,
    rank: Rank,
    due: UnixMillis,
}

/// Who has asked in an epoch. It is not stored.
#[derive(Debug, Default)]
pub(super) struct Askers {
    /// The epoch, and its first request.
    began: Option<(u64, UnixMillis)>,
    /// Each node's rank, and when it is expected to ask again.
    nodes: BTreeMap<NodeId, (Rank, UnixMillis)>,
}

/// The restarts for the latest change that needs them.
#[derive(Debug, Serialize, ToSchema)]
pub struct RolloutView {
    /// Nodes that have restarted and rejoined.
    pub restarted: usize,
    /// Nodes that are restarting.
    pub restarting: Vec<String>,
    /// Why no more nodes restart.
    pub stopped: Option<String>,
}

impl Rollout {
    /// Follows the revisions and the time.
    pub(super) fn advance(&mut self, epoch: u64, now: UnixMillis) {
        if self.epoch != epoch {
            (self.epoch, self.restarted, self.stopped) = (epoch, 0, None);
            self.programs.retain(|_, it| *it == Proving::Done);
            while self.programs.len() > ROLLOUT_PROGRAMS_MAX / 2 {
                self.programs.pop_first();
            }
        }
        self.restarting.retain(|node, turn| {
            if turn.due <= now && turn.epoch == epoch {
                self.stopped.get_or_insert((node.clone(), "it has not come back".to_owned()));
            }
            now < turn.due
        });
    }

    pub(super) fn handle(
        &mut self,
        (node, report): (&NodeId, Report),
        askers: &mut Askers,
        units_max: usize,
        now: UnixMillis,
    ) -> Verdict {
        let turn = self.restarting.remove(node).filter(|it| it.epoch == self.epoch);
        match report {
            Report::Waiting { epoch, rank, within } if self.is_open(epoch) => {
                if askers.is_first(self.epoch, (node, rank), now, now)
                    && self.give_turn((node, rank), within, units_max, now)
                {
                    return Verdict::Go;
                }
            }
            Report::Program { epoch, rank, program, stage, again_in }
                if self.is_open(Some(epoch)) =>
            {
                let next = now + again_in.min(FETCH_TIME);
                let may_go = askers.is_first(epoch, (node, rank), now, next)
                    && self.may_try(node, program, now)
                    && match stage {
                        Stage::Fetch => true,
                        Stage::Restart { within } => {
                            self.give_turn((node, rank), within, units_max, now)
                        }
                    };
                if may_go {
                    let busy = if stage == Stage::Fetch { now + FETCH_TIME } else { now };
                    askers.nodes.insert(node.clone(), (rank, busy));
                    return Verdict::Go;
                }
            }
            Report::Rejoined => self.restarted += usize::from(turn.is_some()),
            Report::Runs(program) => {
                self.restarted += usize::from(turn.is_some());
                let is_tester = |it: &&mut Proving| {
                    turn.is_some() || matches!(it, Proving::By(by, _) if by == node)
                };
                self.programs
                    .get_mut(&program)
                    .filter(is_tester)
                    .into_iter()
                    .for_each(|it| *it = Proving::Done);
            }
            Report::Lacks(program) => {
                let is_its = |it: &Proving| matches!(it, Proving::By(by, _) if by == node);
                self.programs.retain(|hash, it| *hash != program || !is_its(it));
                askers.nodes.remove(node);
            }
            Report::Abandoned { program, cause } => {
                if self.programs.remove(&program).is_some() {
                    self.stop(node, &cause);
                }
            }
            Report::Failed(cause)
                if turn.is_some() || self.stopped.as_ref().is_some_and(|it| it.0 == *node) =>
            {
                self.stop(node, &cause);
            }
            Report::Waiting { .. } | Report::Program { .. } | Report::Failed(_) => {}
        }
        if self.stopped.is_some() { Verdict::Stopped } else { Verdict::Wait }
    }

    fn stop(&mut self, node: &NodeId, cause: &str) {
        self.stopped = Some((node.clone(), cause.chars().take(CAUSE_CHARS_MAX).collect()));
    }

    fn is_open(&self, epoch: Option<u64>) -> bool {
        epoch.is_none_or(|it| it == self.epoch) && self.stopped.is_none()
    }

    fn give_turn(
        &mut self,
        (node, rank): (&NodeId, Rank),
        within: Duration,
        units_max: usize,
        now: UnixMillis,
    ) -> bool {
        let is_beside_units = self.restarting.values().all(|it| it.rank == Rank::Unit);
        let max =
            if rank == Rank::Unit && is_beside_units && self.restarted > 0 { units_max } else { 1 };
        let has_room = self.restarting.len() < max;
        let turn =
            Turn { epoch: self.epoch, rank, due: now + within.min(Duration::from_secs(3_600)) };
        self.restarting.extend(has_room.then(|| (node.clone(), turn)));
        has_room
    }

    /// Whether a program has proved itself, or this is the node that tries it first.
    fn may_try(&mut self, node: &NodeId, program: String, now: UnixMillis) -> bool {
        match self.programs.get(&program) {
            Some(Proving::Done) => true,
            Some(Proving::By(by, until)) if now < *until || self.restarting.contains_key(by) => {
                by == node
            }
            None if self.programs.len() >= ROLLOUT_PROGRAMS_MAX || program.len() > 64 => false,
            Some(Proving::By(..)) | None => {
                self.programs.insert(program, Proving::By(node.clone(), now + FETCH_TIME));
                true
            }
        }
    }

    pub(super) fn view(&self) -> RolloutView {
        RolloutView {
            restarted: self.restarted,
            restarting: self.restarting.keys().map(NodeId::to_string).collect(),
            stopped: self.stopped.as_ref().map(|(node, cause)| format!("{node}: {cause}")),
        }
    }
}

impl Askers {
    /// Notes a request, and when the `next` will come. Returns whether no earlier rank waits.
    fn is_first(
        &mut self,
        epoch: u64,
        (node, rank): (&NodeId, Rank),
        now: UnixMillis,
        next: UnixMillis,
    ) -> bool {
        if self.began.is_some_and(|(known, at)| known != epoch || now < at) {
            *self = Self::default();
        }
        let (_, began) = *self.began.get_or_insert((epoch, now));
        self.nodes.insert(node.clone(), (rank, next));
        rank == Rank::Unit
            || began + QUIET <= now
                && self.nodes.values().all(|(other, at)| *other >= rank || *at + QUIET <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Go, Stopped, Wait};
    use super::*;

    #[derive(Default)]
    struct Issuer {
        rollout: Rollout,
        askers: Askers,
        epoch: u64,
        secs: u64,
    }

    impl Issuer {
        fn hear(&mut self, node: &str, report: Report) -> Verdict {
            let now = UnixMillis(self.secs * 1_000);
            self.rollout.advance(self.epoch, now);
            self.rollout.handle((&node.parse().unwrap(), report), &mut self.askers, 2, now)
        }

        fn ask(&mut self, node: &str) -> Verdict {
            let rank = if node.starts_with("server") { Rank::Server } else { Rank::Unit };
            self.hear(
                node,
                Report::Waiting { epoch: Some(self.epoch), rank, within: Duration::from_secs(60) },
            )
        }
    }

    #[test]
    fn one_unit_goes_first_then_a_few_and_then_servers_alone() {
        let mut it = Issuer::default();
        assert_eq!(["server", "a", "b", "a"].map(|node| it.ask(node)), [Wait, Go, Wait, Go]);
        it.hear("a", Report::Rejoined);
        assert_eq!(["server", "b", "c", "d"].map(|node| it.ask(node)), [Wait, Go, Go, Wait]);
        assert_eq!(["b", "c"].map(|node| it.hear(node, Report::Rejoined)), [Wait, Wait]);
        it.secs = 5;
        assert_eq!(["server", "server2", "d"].map(|node| it.ask(node)), [Go, Wait, Wait]);
    }

    #[test]
    fn one_unit_proves_a_program_before_others_fetch_it_and_servers_wait_for_slow_ones() {
        let (mut it, restart) =
            (Issuer::default(), Stage::Restart { within: Duration::from_secs(60) });
        let ask = |it: &mut Issuer, node: &str, stage| {
            let rank = if node == "server" { Rank::Server } else { Rank::Unit };
            it.hear(
                node,
                Report::Program {
                    epoch: 0,
                    rank,
                    program: "p".into(),
                    stage,
                    again_in: ASK_PERIOD,
                },
            )
        };
        assert_eq!(
            ["server", "a", "b"].map(|node| ask(&mut it, node, Stage::Fetch)),
            [Wait, Go, Wait]
        );
        it.hear("a", Report::Lacks("p".into()));
        assert_eq!(["b", "a"].map(|node| ask(&mut it, node, Stage::Fetch)), [Go, Wait]);
        it.hear("b", Report::Lacks("p".into()));
        assert_eq!(ask(&mut it, "a", Stage::Fetch), Go);
        assert_eq!(["b", "a"].map(|node| ask(&mut it, node, restart)), [Wait, Go]);
        it.hear("b", Report::Runs("p".into()));
        assert_eq!(ask(&mut it, "b", Stage::Fetch), Wait);
        it.hear("a", Report::Runs("p".into()));
        assert_eq!(["b", "c"].map(|node| ask(&mut it, node, Stage::Fetch)), [Go, Go]);
        it.secs = 100;
        assert_eq!(["server", "b", "c"].map(|node| ask(&mut it, node, restart)), [Wait, Go, Go]);
        it.secs = 105;
        assert_eq!(ask(&mut it, "server", Stage::Fetch), Go);
    }

    #[test]
    fn a_failure_or_silence_in_a_turn_stops_it_until_the_next_epoch() {
        let mut it = Issuer::default();
        assert_eq!([it.hear("b", Report::Failed("not asked".into())), it.ask("a")], [Wait, Go]);
        assert_eq!([it.hear("a", Report::Failed("no start".into())), it.ask("b")], [Stopped; 2]);
        it.epoch = 1;
        assert_eq!(it.ask("b"), Go);
        it.secs = 60;
        assert_eq!(it.ask("a"), Stopped);
        assert_eq!(it.rollout.view().stopped.unwrap(), "b: it has not come back");
    }
}
