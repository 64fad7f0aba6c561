//! Tests congestion control on simulated paths. `--nocapture` prints the figures.

use std::sync::Arc;

use super::ShortQueues;
use super::path::{Carried, Path, ms, now};

const MEGABIT: Path = Path {
    kbit_per_second: 1_000,
    delay: 10,
    jitter: 0,
    loss: 0.0,
    buffer: 500,
    others: 0,
    cuts: &[],
    both: false,
};
const WIDE: Path = Path { kbit_per_second: 10_000, ..MEGABIT };
const CELLULAR: Path = Path { delay: 40, jitter: 10, loss: 0.02, ..WIDE };
const FLAPPING: Path = Path { cuts: &[6_000..6_700, 6_900..7_600, 7_800..8_500], ..CELLULAR };

/// Runs of each path, of which the median counts.
const RUNS: u8 = 9;

#[test]
fn a_narrow_path_is_busy_and_nobody_waits_long_in_front_of_it() {
    for (delay, waited_max) in [(2, 50), (10, 50), (50, 70)] {
        let Carried { used, waited, .. } = median(&Path { delay, ..MEGABIT });
        assert!(used > 0.85 && waited <= ms(waited_max));
    }
}

#[test]
fn a_wide_path_is_used_and_losses_by_radio_do_not_matter() {
    let lossy = Path { kbit_per_second: 20_000, delay: 20, loss: 0.05, ..WIDE };
    for path in [WIDE, lossy, Path { buffer: 5, ..WIDE }, CELLULAR, FLAPPING] {
        let Carried { used, waited, .. } = median(&path);
        assert!(used > 0.8 && waited <= ms(40));
    }
}

#[test]
fn a_queue_that_others_fill_leaves_a_share() {
    for others in [15, 50, 150] {
        assert!(median(&Path { others, ..WIDE }).used > 0.8);
    }
}

#[test]
fn two_ends_that_both_have_much_to_send_do_not_wait_for_each_other() {
    let narrow = [2, 10, 50].map(|delay| Path { delay, ..MEGABIT });
    for path in narrow.into_iter().chain([WIDE, CELLULAR, FLAPPING]) {
        let Carried { used, stood, .. } = median(&Path { both: true, ..path });
        assert!(used > 0.15 && stood < ms(1_000));
    }
}

fn median(path: &Path) -> Carried {
    let run = |seed| path.carry(Arc::new(ShortQueues { clock: now }), seed);
    let mut runs: Vec<Carried> = (0..RUNS).map(run).collect();
    runs.sort_by(|one, other| one.used.total_cmp(&other.used));
    let median = runs.swap_remove(runs.len() / 2);
    println!("{path:?}: {median:.3?}");
    median
}
