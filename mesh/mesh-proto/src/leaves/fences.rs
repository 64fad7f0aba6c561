//! Rounds by which a leaf learns that its servers have its routes, and have routed all it has accepted.

use verge_model::NodeKey;

use crate::wire::RouteHead;

#[derive(Debug, Default)]
pub(crate) struct Fences {
    asked: u64,
    begun: u64,
    passed: u64,
    /// The leaf has messages outside its logs, so no round can end.
    pub(crate) is_held: bool,
    /// A sweep asks no leaf, so a leaf begins one only behind a fence.
    sweeps: Vec<FencedSweep>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FencedSweep {
    pub(crate) owner: NodeKey,
    pub(crate) head: RouteHead,
    round: u64,
}

impl Fences {
    /// Returns the first round that begins after now.
    pub(crate) fn ask(&mut self) -> u64 {
        self.asked = self.begun + 1;
        self.asked
    }

    pub(crate) fn ask_for_sweep(&mut self, owner: NodeKey, head: RouteHead) {
        let round = self.ask();
        self.sweeps.push(FencedSweep { owner, head, round });
    }

    /// Whether a round runs. One that was asked for begins now.
    pub(crate) fn run(&mut self) -> bool {
        if self.begun == self.passed {
            self.begun = self.asked;
        }
        self.begun > self.passed && !self.is_held
    }

    /// Ends the round. Returns the sweeps that have waited for it.
    pub(crate) fn pass(&mut self) -> Vec<FencedSweep> {
        self.passed = self.begun;
        self.sweeps.extract_if(.., |sweep| sweep.round <= self.passed).collect()
    }

    /// Ends all rounds: the node is a leaf no more, and its servers have routed all its messages.
    pub(crate) fn pass_all(&mut self) -> Vec<FencedSweep> {
        self.begun = self.asked;
        self.pass()
    }

    pub(crate) fn passed(&self) -> u64 {
        self.passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_round_answers_no_later_request() {
        let mut fences = Fences::default();
        assert!(!fences.run());
        assert_eq!([fences.ask(), fences.ask()], [1, 1]);
        assert!(fences.run());
        fences.ask_for_sweep(NodeKey(1), RouteHead::default());
        assert!(fences.run() && fences.pass().is_empty());
        assert!(fences.run());
        assert_eq!((fences.pass().len(), fences.passed(), fences.run()), (1, 2, false));
    }
}
