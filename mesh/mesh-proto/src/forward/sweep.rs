//! Determines when no message for a session that left this region can still enter it. See
//! `docs/internals/sessions.md#between-regions`.
//!
//! A cross-region message is planned again at each hop, and routes also travel hop by hop, through
//! regional nodes. To *sweep* a node is to wait until the routes and messages it has to pass on
//! have gone one hop further:
//!
//! | step | every regional node sweeps | afterwards |
//! |---|---|---|
//! | 1 | its region | the new owner's region knows its routes |
//! | 2 | itself | regional nodes of other regions know them |
//! | 3 | itself | all nodes know them |
//! | 4 | its region | messages planned earlier are at regional nodes |
//! | 5 | itself | those messages have crossed between regions |
//!
//! A [flush](super::flush) covers the last hop. One sweep serves all requests made before it began.
//! No sweep state is stored: a waiting node asks again on each new link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use verge_model::{Millis, Mutation, NodeKey};

use crate::effects::Effects;
use crate::limits::{ABROAD_FLUSHES_MAX, SWEEP_PATIENCE, SWEEP_PERIOD};
use crate::output::Lane;
use crate::wire::{Frame, RouteHead, Sweep, SweepFrame, SweepStep};

const ALL: [Sweep; 4] = [Sweep::Node, Sweep::Region, Sweep::Mesh, Sweep::Logs];

/// What is asked of others for a sweep, step by step.
const fn steps(of: Sweep) -> &'static [Sweep] {
    match of {
        Sweep::Node => &[],
        Sweep::Region => &[Sweep::Node],
        Sweep::Mesh => &[Sweep::Region, Sweep::Node, Sweep::Node, Sweep::Region, Sweep::Node],
        Sweep::Logs => &[Sweep::Mesh],
    }
}

/// Numbers of steps that wait, by their node and sweep.
type Askers = BTreeMap<(NodeKey, Sweep), u64>;

#[derive(Debug)]
pub(crate) struct Sweeps {
    own: NodeKey,
    jobs: [Job; ALL.len()],
    steps: u64,
    /// Owners abroad that logs wait for, the oldest first.
    logs: VecDeque<Log>,
    /// How many of them the sweep that runs is for, and how many of these are swept.
    covered: usize,
    swept: usize,
    given_up: u64,
}

#[derive(Debug)]
struct Log {
    owner: NodeKey,
    head: RouteHead,
    until: Millis,
}

/// Sweeps of one kind, one at a time.
#[derive(Debug, Default)]
struct Job {
    running: Option<Run>,
    /// Who asked since that began.
    next: Askers,
    rests_until: Millis,
}

#[derive(Debug, Default)]
struct Run {
    askers: Askers,
    /// Steps that were begun, and the number of the last.
    begun: usize,
    number: u64,
    awaited: BTreeSet<NodeKey>,
}

impl Sweeps {
    pub(crate) fn new(own: NodeKey) -> Self {
        let (jobs, logs) = Default::default();
        Self { own, jobs, steps: 0, logs, covered: 0, swept: 0, given_up: 0 }
    }

    /// A log waits for an owner in another region.
    pub(crate) fn want(&mut self, owner: NodeKey, head: RouteHead, now: Millis) {
        self.logs.push_back(Log { owner, head, until: now + SWEEP_PATIENCE });
        if self.logs.len() > ABROAD_FLUSHES_MAX {
            self.logs[0].until = now;
        }
    }

    /// The next owner that is swept, or waited for no longer.
    pub(crate) fn poll_swept(&mut self) -> Option<(NodeKey, RouteHead)> {
        self.swept = self.swept.checked_sub(1)?;
        self.covered = self.covered.saturating_sub(1);
        self.logs.pop_front().map(|log| (log.owner, log.head))
    }

    pub(crate) fn handle_frame(&mut self, peer: NodeKey, frame: SweepFrame) {
        match frame {
            SweepFrame::Ask(Sweep::Logs, _) => {}
            SweepFrame::Ask(sweep, step) => {
                self.jobs[sweep as usize].next.insert((peer, step.of), step.number);
            }
            SweepFrame::Done(step) => {
                let run = self.jobs[step.of as usize].running.as_mut();
                if let Some(run) = run.filter(|run| run.number == step.number) {
                    run.awaited.remove(&peer);
                }
            }
        }
    }

    /// A link is up: what was asked on an earlier one is asked again, and not answered.
    pub(crate) fn peer_up(&mut self, peer: NodeKey, fx: &mut Effects) {
        for (of, job) in ALL.into_iter().zip(&mut self.jobs) {
            job.next.retain(|(asker, _), _| *asker != peer);
            let Some(run) = &mut job.running else { continue };
            run.askers.retain(|(asker, _), _| *asker != peer);
            if run.awaited.contains(&peer) {
                let step = SweepStep { of, number: run.number };
                let ask = SweepFrame::Ask(steps(of)[run.begun - 1], step);
                fx.send(peer, Lane::Control, &Frame::Sweep(ask));
            }
        }
    }

    /// A node will not come back: steps that wait for it are made again, without it.
    pub(crate) fn forget(&mut self, node: NodeKey) {
        for run in self.jobs.iter_mut().filter_map(|job| job.running.as_mut()) {
            if run.awaited.contains(&node) {
                run.awaited.clear();
                run.begun -= 1;
            }
        }
    }

    /// Begins sweeps that were asked for, and gives up logs that have waited for too long.
    pub(crate) fn handle_timeout(&mut self, now: Millis) {
        for of in ALL {
            if self.begins(of).is_none_or(|at| at > now) {
                continue;
            }
            let job = &mut self.jobs[of as usize];
            job.running = Some(Run { askers: std::mem::take(&mut job.next), ..Run::default() });
            match of {
                Sweep::Node => {}
                Sweep::Region | Sweep::Mesh => job.rests_until = now + SWEEP_PERIOD,
                Sweep::Logs => self.covered = self.logs.len(),
            }
        }
        let overdue = self.logs.iter().skip(self.swept).take_while(|log| log.until <= now).count();
        if overdue > 0 {
            tracing::warn!(
                logs = overdue,
                "a node has been unreachable for too long: its messages for sessions that left \
                 this region will not reach them; see `verge ctl nodes` at regional nodes"
            );
            self.swept += overdue;
            self.given_up += overdue as u64;
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        let begins = ALL.into_iter().filter_map(|of| self.begins(of));
        begins.chain(self.logs.get(self.swept).map(|log| log.until)).min()
    }

    /// Whether this node is to be swept, until [`node_swept`](Self::node_swept).
    pub(crate) fn sweeps_node(&self) -> bool {
        self.jobs[Sweep::Node as usize].running.is_some()
    }

    pub(crate) fn node_swept(&mut self, fx: &mut Effects) {
        self.end(Sweep::Node, fx);
    }

    /// Goes on where all have answered. `asked` says who is asked for the steps of a sweep.
    pub(crate) fn push(&mut self, asked: impl Fn(Sweep) -> Vec<NodeKey>, fx: &mut Effects) {
        for of in [Sweep::Region, Sweep::Mesh, Sweep::Logs] {
            while let Some(run) = &mut self.jobs[of as usize].running
                && run.awaited.is_empty()
            {
                let Some(sweep) = steps(of).get(run.begun) else {
                    self.end(of, fx);
                    break;
                };
                let nodes = if Mutation::BordersNotSwept.is_on() { Vec::new() } else { asked(of) };
                self.steps += 1;
                (run.begun, run.number) = (run.begun + 1, self.steps);
                run.awaited.extend(&nodes);
                let ask = SweepFrame::Ask(*sweep, SweepStep { of, number: run.number });
                nodes.into_iter().for_each(|node| self.send(node, ask, fx));
            }
        }
    }

    /// Logs that wait, and those that were given up.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.logs.len() as u64, self.given_up)
    }

    /// When the next sweep of a kind begins, if one is wanted and none runs.
    fn begins(&self, of: Sweep) -> Option<Millis> {
        let job = &self.jobs[of as usize];
        let is_wanted = !job.next.is_empty() || of == Sweep::Logs && self.logs.len() > self.swept;
        (is_wanted && job.running.is_none()).then_some(job.rests_until)
    }

    fn end(&mut self, sweep: Sweep, fx: &mut Effects) {
        let Some(run) = self.jobs[sweep as usize].running.take() else { return };
        if sweep == Sweep::Logs {
            self.swept = self.swept.max(self.covered);
        }
        for ((asker, of), number) in run.askers {
            self.send(asker, SweepFrame::Done(SweepStep { of, number }), fx);
        }
    }

    fn send(&mut self, to: NodeKey, frame: SweepFrame, fx: &mut Effects) {
        if to == self.own {
            self.handle_frame(to, frame);
        } else {
            fx.send(to, Lane::Control, &Frame::Sweep(frame));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::LinkState;
    use crate::output::{LinkKind, Output};

    const REGIONAL: NodeKey = NodeKey(2);
    const OWNER: NodeKey = NodeKey(3);

    fn head(seq: u64) -> RouteHead {
        RouteHead { incarnation: 1, seq }
    }

    fn linked() -> (Sweeps, Effects) {
        let mut fx = Effects::default();
        fx.set_link(REGIONAL, LinkKind::Fast, LinkState::Established);
        (Sweeps::new(NodeKey(1)), fx)
    }

    /// What is said by `now`, and the heads that are swept.
    fn turn(sweeps: &mut Sweeps, fx: &mut Effects, now: Millis) -> (Vec<Frame>, Vec<u64>) {
        sweeps.handle_timeout(now);
        sweeps.push(|_| vec![REGIONAL], fx);
        fx.flush();
        let said = std::iter::from_fn(|| fx.poll()).filter_map(|output| {
            let Output::Send { frame, .. } = output else { return None };
            Frame::decode(frame).unwrap()
        });
        let swept = std::iter::from_fn(|| sweeps.poll_swept()).map(|(_, head)| head.seq);
        (said.collect(), swept.collect())
    }

    fn step(number: u64) -> SweepStep {
        SweepStep { of: Sweep::Logs, number }
    }

    fn ask(number: u64) -> Vec<Frame> {
        vec![Frame::Sweep(SweepFrame::Ask(Sweep::Mesh, step(number)))]
    }

    #[test]
    fn a_sweep_is_for_those_who_waited_when_it_began() {
        let ((mut sweeps, mut fx), now) = (linked(), Millis(0));
        sweeps.want(OWNER, head(1), now);
        sweeps.want(OWNER, head(2), now);
        assert_eq!(turn(&mut sweeps, &mut fx, now), (ask(1), vec![]));
        sweeps.want(OWNER, head(3), now);
        sweeps.peer_up(REGIONAL, &mut fx);
        assert_eq!(turn(&mut sweeps, &mut fx, now), (ask(1), vec![]), "on a new link");
        sweeps.handle_frame(REGIONAL, SweepFrame::Done(step(1)));
        assert_eq!(turn(&mut sweeps, &mut fx, now), (vec![], vec![1, 2]));
        assert_eq!(turn(&mut sweeps, &mut fx, now), (ask(2), vec![]));
        sweeps.handle_frame(REGIONAL, SweepFrame::Done(step(1)));
        assert_eq!(turn(&mut sweeps, &mut fx, now), (vec![], vec![]), "an old answer");
        sweeps.forget(REGIONAL);
        assert_eq!(turn(&mut sweeps, &mut fx, now), (ask(3), vec![]), "of whoever is next");
    }

    #[test]
    fn who_never_answers_is_given_up_and_that_is_counted() {
        let (mut sweeps, mut fx) = linked();
        sweeps.want(OWNER, head(1), Millis(0));
        turn(&mut sweeps, &mut fx, Millis(0));
        sweeps.want(OWNER, head(2), Millis(5));
        let end = Millis(0) + SWEEP_PATIENCE;
        assert_eq!(sweeps.poll_timeout(), Some(end));
        assert_eq!(turn(&mut sweeps, &mut fx, end), (vec![], vec![1]));
        sweeps.handle_frame(REGIONAL, SweepFrame::Done(step(1)));
        assert_eq!(turn(&mut sweeps, &mut fx, end), (vec![], vec![]), "the other came later");
        assert_eq!(sweeps.counts(), (1, 1));
    }
}
