//! One direction of a simulated path: a queue in front of a link whose rate may vary.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::ms;

/// Bytes that the link carries in one slot.
pub(super) const SLOT: usize = 100;

const RUN_MIN: Duration = Duration::from_secs(40);
const STEP_AT: Duration = Duration::from_secs(20);

/// A link's rate, in kbit/s.
#[derive(Debug, Clone)]
pub(in crate::congestion) enum Rate {
    Steady(u64),
    /// The first rate, and from [`STEP_AT`] on the second.
    Step(u64, u64),
    /// A radio link: its rate drifts, it sends in bursts, and it stands still for a part of the time.
    Radio {
        kbit: Range<u64>,
        stalled: f64,
    },
}

impl Rate {
    /// The times at which the link can carry a slot, up to `until` at least.
    pub(super) fn slots(&self, rng: &mut StdRng, until: Duration) -> Vec<Duration> {
        let (mut slots, mut time, mut credit) = (Vec::new(), Duration::ZERO, 0.0);
        let (mut level, mut drifts_at, mut is_stalled) = (0.5_f64, Duration::ZERO, false);
        while time < RUN_MIN.max(until) {
            let (kbit, gap) = match self {
                Self::Steady(kbit) => (*kbit as f64, Duration::from_micros(100)),
                Self::Step(first, second) => {
                    (*if time < STEP_AT { first } else { second } as f64, ms(1))
                }
                Self::Radio { kbit, stalled } => {
                    if time >= drifts_at {
                        level = (level + rng.random_range(-0.3..0.3)).clamp(0.0, 1.0);
                        (drifts_at, is_stalled) = (time + ms(500), rng.random_bool(*stalled));
                    }
                    let span = kbit.end as f64 / kbit.start as f64;
                    let kbit = if is_stalled { 0.0 } else { kbit.start as f64 * span.powf(level) };
                    let gap_max = if rng.random_bool(0.05) { 40 } else { 8 };
                    (kbit, ms(rng.random_range(1..=gap_max)))
                }
            };
            time += gap;
            credit += kbit * 125.0 * gap.as_secs_f64() / SLOT as f64;
            slots.extend(std::iter::repeat_n(time, credit as usize));
            credit = credit.fract();
        }
        slots
    }
}

pub(super) struct Bottleneck {
    slots: Vec<Duration>,
    buffer_bytes: usize,
    /// The end of the queue, in bytes of all slots.
    tail: usize,
    /// When the last packet arrives.
    pub(super) last_arrival: Duration,
}

impl Bottleneck {
    pub(super) fn new(slots: Vec<Duration>, buffer_bytes: usize) -> Self {
        Self { slots, buffer_bytes, tail: 0, last_arrival: Duration::ZERO }
    }

    /// Bytes that the link could have carried by then.
    pub(super) fn room_until(&self, time: Duration) -> usize {
        self.slots.partition_point(|slot| *slot < time) * SLOT
    }

    /// How long a small packet would wait.
    pub(super) fn wait_at(&self, time: Duration) -> Duration {
        let slot = self.tail.max(self.room_until(time)) / SLOT;
        self.time_of(slot).saturating_sub(time)
    }

    /// Queues a packet, and says when it leaves unless the buffer is full.
    pub(super) fn pass(&mut self, bytes: usize, time: Duration) -> Option<Duration> {
        let head = self.room_until(time);
        let tail = self.tail.max(head) + bytes;
        (tail - head <= self.buffer_bytes).then(|| {
            self.tail = tail;
            self.time_of((tail - 1) / SLOT)
        })
    }

    fn time_of(&self, slot: usize) -> Duration {
        self.slots[slot.min(self.slots.len() - 1)]
    }
}
