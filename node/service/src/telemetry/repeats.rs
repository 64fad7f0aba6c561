//! Rate-limits repeated log lines.
//!
//! A client, an unknown host at the mesh port or a hundred thousand sessions of a lost node can
//! each trigger a line thousands of times a second. Logging them all would wear out a roadside
//! unit's disk and push everything else out of its journal.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use verge_runtime::clock::instant;

/// Lines of one kind that are written however fast they come: two for each node of a large region.
const BURST: u32 = 1_000;

/// After those, one is written in so long. Each such time without one gives room for one more.
const ONE_IN: Duration = Duration::from_secs(5);

/// Leaves lines out, and says how many. Those of the levels `debug` and `trace` were asked for, and all pass.
#[derive(Debug, Default)]
pub(super) struct Repeats(Mutex<HashMap<Identifier, Kind>>);

/// The lines of one place in the program.
#[derive(Debug)]
struct Kind {
    /// When there is room for a whole burst again.
    rested: Instant,
    left_out: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// With how many were left out before it.
    Write(u64),
    /// With how many were left out before it, since one was written.
    LeaveOut(u64),
}

impl Kind {
    fn judge(&mut self, now: Instant) -> Verdict {
        if self.rested >= now + ONE_IN * BURST {
            self.left_out += 1;
            return Verdict::LeaveOut(self.left_out - 1);
        }
        self.rested = self.rested.max(now) + ONE_IN;
        Verdict::Write(std::mem::take(&mut self.left_out))
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let about = event.metadata();
        if *about.level() > Level::INFO || about.target() == module_path!() {
            return true;
        }
        let (now, of) = (instant(), about.target());
        let first = Kind { rested: now, left_out: 0 };
        let verdict = self.0.lock().entry(about.callsite()).or_insert(first).judge(now);
        match verdict {
            Verdict::Write(0) | Verdict::LeaveOut(1..) => {}
            Verdict::Write(lines) => tracing::warn!(of, lines, "lines like the next were left out"),
            Verdict::LeaveOut(0) => {
                tracing::warn!(of, "a line repeats, and is left out for a while")
            }
        }
        matches!(verdict, Verdict::Write(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_one_line_is_written_now_and_then_and_a_rest_makes_room() {
        let began = instant();
        let mut kind = Kind { rested: began, left_out: 0 };
        assert!((0..BURST).all(|_| kind.judge(began) == Verdict::Write(0)));
        assert_eq!([(); 2].map(|()| kind.judge(began)), [0, 1].map(Verdict::LeaveOut));
        let soon = [(); 2].map(|()| kind.judge(began + ONE_IN));
        assert_eq!(soon, [Verdict::Write(2), Verdict::LeaveOut(0)]);
        let later = began + ONE_IN * BURST * 3;
        let written = (0..2 * BURST).filter(|_| matches!(kind.judge(later), Verdict::Write(_)));
        assert_eq!(written.count(), BURST as usize);
    }
}
