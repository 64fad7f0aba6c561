//! The shortest plan that still fails, found by leaving things out one after the other.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::fickle::WORKER;
use crate::plan::Plan;
use crate::scenario;

/// Most runs that are tried: some seconds.
const RUNS_MAX: usize = 400;

/// What became of a run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Verdict {
    /// What is wrong.
    pub(crate) failures: Vec<String>,
    /// The end of the log.
    pub(crate) tail: String,
    /// Messages, and events.
    pub(crate) messages: usize,
    pub(crate) steps: u64,
    /// Whether a session was served without its owner's word.
    pub(crate) unheard: bool,
}

impl Verdict {
    /// Which invariant does not hold.
    pub(crate) fn invariant(&self) -> Option<&str> {
        let first = self.failures.first()?;
        Some(first.split(':').next().unwrap_or(first))
    }
}

/// Runs a plan; a panic is a failure like any other.
pub(crate) fn judge(plan: &Plan) -> Verdict {
    let run = AssertUnwindSafe(|| {
        let world = scenario::run(plan);
        if std::env::var_os("VERGE_SIM_DIGESTS").is_some() {
            println!("digest of seed {}: {:x} {}", plan.seed, world.oracle.hash(), world.steps);
        }
        Verdict {
            failures: world.oracle.failures.clone(),
            tail: world.oracle.tail(),
            messages: world.oracle.messages.len(),
            steps: world.steps,
            unheard: world.served_without_owner() > 0,
        }
    });
    catch_unwind(run).unwrap_or_else(|_| Verdict {
        failures: vec!["a panic: see above".into()],
        ..Verdict::default()
    })
}

/// A plan that fails as this one does, from which nothing can be left out.
pub(crate) fn shrink(plan: &Plan, verdict: &Verdict) -> (Plan, Verdict) {
    let mut best = (plan.clone(), verdict.clone());
    let mut runs = 0;
    let mut attempt = |best: &mut (Plan, Verdict), less: Plan| {
        runs += 1;
        let verdict = if runs > RUNS_MAX { Verdict::default() } else { judge(&less) };
        let fails = verdict.invariant().is_some() && verdict.invariant() == best.1.invariant();
        if fails {
            *best = (less, verdict);
        }
        fails
    };
    let mut size = best.0.acts.len().div_ceil(2);
    while size > 0 {
        let mut from = 0;
        while from < best.0.acts.len() {
            let upto = (from + size).min(best.0.acts.len());
            let less = best.0.without(from..upto);
            if !attempt(&mut best, less) {
                from += size;
            }
        }
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    for client in (0..best.0.clients.len()).rev() {
        if best.0.clients[client].name == WORKER {
            // A group without it has no other member, and fails for that.
            continue;
        }
        let less = best.0.without_client(client);
        attempt(&mut best, less);
    }
    best
}
