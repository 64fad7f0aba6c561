//! Interleaves the brokers' measurements. A shared machine's speed can change twofold within a
//! second, which would decide a comparison of consecutive runs. So each measurement is split into
//! slices. All brokers keep running and get one slice per round, and a figure covers all slices.

use std::io;

use super::run::Timing;

/// How long a slice is at most, in seconds.
const SLICE_SECS: f64 = 0.15;
/// What goes before each slice but the first and is not measured, in seconds: windows and caches fill.
const RUN_UP_SECS: f64 = 0.03;

/// A measurement that can be interrupted.
pub(super) trait Sliced {
    /// What it finds.
    type Found;
    /// Goes on for so long, and leaves the broker with nothing to do.
    fn slice(&mut self, timing: Timing);
    /// Ends it.
    fn finish(self) -> Self::Found;
}

/// Gives each its `timing` in turns; one that could not begin keeps its place.
pub(super) fn in_turns<M: Sliced>(
    mut all: Vec<io::Result<M>>,
    timing: Timing,
) -> Vec<io::Result<M::Found>> {
    let slices = (timing.seconds / SLICE_SECS).ceil().max(1.0);
    for round in 0..slices as usize {
        let warmup = if round == 0 { timing.warmup } else { RUN_UP_SECS };
        let timing = Timing { warmup, seconds: timing.seconds / slices };
        let count = all.len();
        // Another one begins each round, so that what the machine does at even times does not meet the same one.
        for place in round..round + count {
            if let Ok(one) = &mut all[place % count] {
                one.slice(timing);
            }
        }
    }
    all.into_iter().map(|one| one.map(M::finish)).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    struct Noted<'a> {
        name: char,
        order: &'a RefCell<String>,
        seconds: f64,
    }

    impl Sliced for Noted<'_> {
        type Found = f64;

        fn slice(&mut self, timing: Timing) {
            self.order.borrow_mut().push(self.name);
            self.seconds += timing.seconds;
        }

        fn finish(self) -> f64 {
            self.seconds
        }
    }

    #[test]
    fn each_gets_its_time_in_slices_and_who_could_not_begin_keeps_its_place() {
        let order = RefCell::new(String::new());
        let noted = |name| Ok(Noted { name, order: &order, seconds: 0.0 });
        let all = vec![noted('a'), Err(io::Error::other("refused")), noted('b'), noted('c')];
        let found = in_turns(all, Timing { warmup: 0.3, seconds: 0.5 });
        assert_eq!(*order.borrow(), ["abc", "bca", "bca", "cab"].concat());
        let found: Vec<_> = found.into_iter().map(Result::ok).collect();
        assert_eq!(found, [Some(0.5), None, Some(0.5), Some(0.5)]);
    }
}
