//! An issuer's order of restarts.
//!
//! A node that needs a restart keeps asking for its turn, and reports the outcome. One node goes first.
//! Then come roadside units, a few at a time, then servers one by one, and last the issuer. A node that
//! fails or stays away stops the rollout until a revision begins the next.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_model::{NodeId, UnixMillis};

/// How often a node asks for its turn.
pub(super) const ASK_PERIOD: Duration = Duration::from_secs(1);

/// A rank is through when none of it has asked for so long.
const QUIET: Duration = Duration::from_secs(3);

const CAUSE_CHARS_MAX: usize = 400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Turn {
    epoch: u64,
    rank: Rank,
    due: UnixMillis,
}

/// When each rank last asked, in an epoch. It is not stored.
#[derive(Debug, Default)]
pub(super) struct Askers(Option<(u64, [UnixMillis; 3])>);

/// The restarts for the latest change that needs them.
#[derive(Debug, Serialize, ToSchema)]
#[non_exhaustive]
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
            Report::Waiting { epoch, rank, within }
                if epoch.is_none_or(|it| it == self.epoch) && self.stopped.is_none() =>
            {
                let epoch = self.epoch;
                let is_beside_units = self.restarting.values().all(|it| it.rank == Rank::Unit);
                let max = if rank == Rank::Unit && is_beside_units && self.restarted > 0 {
                    units_max
                } else {
                    1
                };
                if askers.is_first(epoch, rank, now) && self.restarting.len() < max {
                    let due = now + within.min(Duration::from_secs(3_600));
                    self.restarting.insert(node.clone(), Turn { epoch, rank, due });
                    return Verdict::Go;
                }
            }
            Report::Rejoined => self.restarted += usize::from(turn.is_some()),
            Report::Failed(cause)
                if turn.is_some() || self.stopped.as_ref().is_some_and(|it| it.0 == *node) =>
            {
                self.stopped = Some((node.clone(), cause.chars().take(CAUSE_CHARS_MAX).collect()));
            }
            Report::Waiting { .. } | Report::Failed(_) => {}
        }
        if self.stopped.is_some() { Verdict::Stopped } else { Verdict::Wait }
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
    /// Notes a request. Returns whether no earlier rank waits.
    fn is_first(&mut self, epoch: u64, rank: Rank, now: UnixMillis) -> bool {
        self.0.take_if(|it| it.0 != epoch || it.1.iter().any(|at| *at > now));
        let (_, asked) = self.0.get_or_insert((epoch, [now; 3]));
        asked[rank as usize] = now;
        asked[..rank as usize].iter().all(|at| *at + QUIET <= now)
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
