//! Tests congestion control on simulated paths. `--nocapture` prints the figures.

use std::sync::Arc;

use super::ShortQueues;
use super::path::{Carried, Control, Path, Rate, ms, now, wall_clock};

const MEGABIT: Path = Path {
    rate: Rate::Steady(1_000),
    delay: 10,
    jitter: 0,
    loss: 0.0,
    buffer: 62_500,
    detour: 0,
    cuts: &[],
    both: false,
    links: 1,
    dialled: 0,
    idle: 0..0,
    upload: 0..0,
    upload_window: u64::MAX,
    measured: 10_000..20_000,
};
const WIDE: Path = Path { rate: Rate::Steady(10_000), buffer: 625_000, ..MEGABIT };
const CELLULAR: Path = Path { delay: 40, jitter: 10, loss: 0.02, ..WIDE };
const FLAPPING: Path = Path { cuts: &[6_000..6_700, 6_900..7_600, 7_800..8_500], ..CELLULAR };
const MODEM: Path = Path {
    rate: Rate::Steady(2_000),
    delay: 25,
    buffer: 192_000,
    measured: 10_000..40_000,
    ..MEGABIT
};
const BESIDE_UPLOAD: Path = Path { upload: 1..40_000, ..MODEM };

/// Runs of each path, of which the median counts.
const RUNS: u8 = 9;

#[test]
fn a_narrow_path_is_busy_and_nobody_waits_long_in_front_of_it() {
    for (delay, wait_max) in [(2, 50), (10, 50), (50, 70)] {
        let Carried { used, wait_p99, .. } = median(&Path { delay, ..MEGABIT });
        assert!(used > 0.85 && wait_p99 <= ms(wait_max));
    }
}

#[test]
fn a_very_narrow_path_does_not_take_its_own_packets_for_cross_traffic() {
    for kbit in [64, 128, 256, 512] {
        let path = Path { rate: Rate::Steady(kbit), ..MODEM };
        let (Carried { used, wait_median, wait_p99, .. }, packet) =
            (median(&path), ms(12_000 / kbit));
        assert!(used > 0.85 && wait_median <= 2 * packet && wait_p99 <= 5 * packet);
    }
}

#[test]
fn a_wide_path_is_used_and_losses_by_radio_do_not_matter() {
    let lossy = Path { rate: Rate::Steady(20_000), delay: 20, loss: 0.05, ..WIDE };
    for path in [WIDE, lossy, Path { buffer: 6_250, ..WIDE }, CELLULAR, FLAPPING] {
        let Carried { used, wait_p99, .. } = median(&path);
        assert!(used > 0.8 && wait_p99 <= ms(40));
    }
}

#[test]
fn a_route_that_becomes_longer_is_used_and_gets_a_short_queue_again() {
    for detour in [15, 50, 150] {
        assert!(median(&Path { detour, ..WIDE }).used > 0.8);
        let later = median(&Path { detour, measured: 20_000..30_000, ..WIDE });
        assert!(later.used > 0.8 && later.wait_median <= ms(20));
    }
}

#[test]
fn a_rate_that_changes_is_followed_within_a_second() {
    let after = |rate| median(&Path { rate, measured: 21_000..23_000, ..MODEM });
    let (faster, slower) = (after(Rate::Step(1_000, 8_000)), after(Rate::Step(8_000, 2_000)));
    assert!(faster.used > 0.9 && slower.used > 0.85 && slower.wait_median <= ms(40));
}

#[test]
fn a_radio_link_is_used_although_it_drifts_and_stalls() {
    let good = median(&Path { rate: Rate::Radio { kbit: 2_000..12_000, stalled: 0.0 }, ..MODEM });
    assert!(good.used > 0.85 && good.wait_median <= ms(30));
    let weak = median(&Path { rate: Rate::Radio { kbit: 500..6_000, stalled: 0.1 }, ..MODEM });
    assert!(weak.used > 0.8 && weak.wait_median <= ms(200));
}

#[test]
fn a_link_gets_a_share_beside_an_upload_and_leaves_it_one() {
    for path in [
        BESIDE_UPLOAD,
        Path { upload: 8_000..40_000, measured: 14_000..40_000, ..MODEM },
        Path { dialled: 4_000, measured: 16_000..40_000, ..BESIDE_UPLOAD },
        Path { upload_window: 80_000, ..BESIDE_UPLOAD },
        Path { buffer: 20_000, ..BESIDE_UPLOAD },
    ] {
        assert!((0.25..0.6).contains(&median(&path).used));
    }
}

#[test]
fn a_link_gets_a_share_of_a_queue_that_holds_seconds() {
    let long = Path { upload: 1..100_000, measured: 45_000..100_000, ..MODEM };
    for (dialled, upload) in [(0, 8_000..100_000), (6_000, 1..100_000)] {
        let path = Path { rate: Rate::Steady(512), dialled, upload, ..long.clone() };
        assert!((0.2..0.6).contains(&median(&path).used));
    }
}

#[test]
fn a_backlog_does_not_flood_a_path_that_became_slow_while_the_link_was_idle() {
    let (rate, idle) = (Rate::Step(20_000, 1_000), 5_000..22_000);
    let path = Path { rate, idle, measured: 22_000..28_000, ..MODEM };
    assert!(median(&path).wait_p99 <= ms(300));
}

#[test]
fn the_queue_is_short_again_after_an_upload() {
    let ended = Path { upload: 1..15_000, measured: 22_000..40_000, ..MODEM };
    for path in [ended.clone(), Path { dialled: 4_000, measured: 28_000..40_000, ..ended }] {
        let Carried { used, wait_median, .. } = median(&path);
        assert!(used > 0.9 && wait_median <= ms(30));
    }
}

#[test]
fn links_on_one_path_do_not_compete_with_each_other() {
    let Carried { used, wait_median, stood, .. } = median(&Path { links: 3, ..MODEM });
    assert!(used > 0.9 && wait_median <= ms(70) && stood < ms(500));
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
    let control: Control = Arc::new(ShortQueues { clock: now, wall_clock });
    let mut runs: Vec<Carried> = (0..RUNS).map(|seed| path.carry(&control, seed)).collect();
    runs.sort_by(|one, other| one.used.total_cmp(&other.used));
    let median = runs.swap_remove(runs.len() / 2);
    println!("{path:?}: {median:.3?}");
    median
}
