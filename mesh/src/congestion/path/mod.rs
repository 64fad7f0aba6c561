//! Simulates a path in virtual time, with real, saturated QUIC connections on it.

mod bottleneck;
mod end;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quinn_proto::congestion::{ControllerFactory, CubicConfig};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::bottleneck::Bottleneck;
pub(super) use self::bottleneck::Rate;
use self::end::End;

/// How long a run takes at most.
const RUN: Duration = Duration::from_secs(100);

/// How often the wait in front of the narrowest part is sampled.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);

pub(super) type Control = Arc<dyn ControllerFactory + Send + Sync>;

thread_local! {
    static NOW: Cell<Instant> = Cell::new(tokio::time::Instant::now().into_std());
    static WALL_CLOCK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The time of this thread's path.
pub(super) fn now() -> Instant {
    NOW.get()
}

/// Its wall clock, which starts at another fraction of a minute for each seed.
pub(super) fn wall_clock() -> Duration {
    WALL_CLOCK.get()
}

/// What happens to packets, each way. Times are milliseconds.
#[derive(Debug, Clone)]
pub(super) struct Path {
    pub(super) rate: Rate,
    pub(super) delay: u64,
    /// Up to so much longer, without overtaking.
    pub(super) jitter: u64,
    /// The part that is lost by radio.
    pub(super) loss: f64,
    /// Bytes that may wait in front of the narrowest part.
    pub(super) buffer: usize,
    /// How much longer packets take from the second second on.
    pub(super) detour: u64,
    /// When nothing arrives.
    pub(super) cuts: &'static [Range<u64>],
    /// Whether both ends send.
    pub(super) both: bool,
    /// How many links use the path, and when the first one is dialled.
    pub(super) links: usize,
    pub(super) dialled: u64,
    /// When nobody has anything to send.
    pub(super) idle: Range<u64>,
    /// When an upload with CUBIC shares it, and the bytes that it has in flight at most.
    pub(super) upload: Range<u64>,
    pub(super) upload_window: u64,
    /// When it is measured.
    pub(super) measured: Range<u64>,
}

/// What came of it.
#[derive(Debug, Default)]
pub(super) struct Carried {
    /// The part of the path's rate that the links read together, on the worse way.
    pub(super) used: f64,
    /// How long a warning would have waited in front of the narrowest part, at the median.
    pub(super) wait_median: Duration,
    /// How long 99 of 100 packets waited there at most.
    pub(super) wait_p99: Duration,
    /// The longest time in which a link could read nothing.
    pub(super) stood: Duration,
}

impl Path {
    /// Runs the links with this congestion control.
    pub(super) fn carry(&self, control: &Control, seed: u8) -> Carried {
        let mut rng = StdRng::seed_from_u64(seed.into());
        let slots = [(); 2].map(|()| self.rate.slots(&mut rng, ms(self.measured.end)));
        self.carry_over(slots, control, seed)
    }

    /// Even ends dial, and send on the first way.
    pub(super) fn carry_over(
        &self,
        slots: [Vec<Duration>; 2],
        control: &Control,
        seed: u8,
    ) -> Carried {
        let (start, mut rng) = (now(), StdRng::seed_from_u64(seed.into()));
        let wall_start = ms(1_300) * seed.into();
        WALL_CLOCK.set(wall_start);
        let mut ways = slots.map(|slots| Bottleneck::new(slots, self.buffer));
        let mut ends = self.ends(control, seed);
        let measured = span(&self.measured);
        let mut under_way: BTreeMap<(Duration, u64), (usize, BytesMut)> = BTreeMap::new();
        let (mut time, mut number, mut buffer) = (Duration::ZERO, 0, Vec::new());
        let (mut samples, mut sampled) = (Vec::new(), measured.start);
        let (mut waits, mut stood) = (vec![Duration::ZERO], Duration::ZERO);
        let mut woken: Vec<usize> = (0..ends.len()).collect();
        while time < measured.end {
            while sampled <= time {
                samples.push(ways[0].wait_at(sampled));
                sampled += SAMPLE_PERIOD;
            }
            for at in woken.drain(..) {
                let end = &mut ends[at];
                end.has_begun |= at % 2 == 1 || time >= end.busy.start;
                if !end.has_begun {
                    continue;
                }
                let read = end.work(time, span(&self.idle).contains(&time));
                if read > 0 && measured.contains(&time) && at < 2 * self.links {
                    stood = stood.max(time - end.read_at.max(measured.start));
                    (end.read, end.read_at) = (end.read + read, time);
                }
                while let Some(sent) =
                    end.connection.as_mut().and_then(|it| it.poll_transmit(now(), 10, &mut buffer))
                {
                    for packet in buffer.chunks(sent.segment_size.unwrap_or(sent.size)) {
                        let way = &mut ways[at % 2];
                        waits.extend(measured.contains(&time).then(|| way.wait_at(time)));
                        if let Some(arrival) = self.arrival(way, packet.len(), time, &mut rng) {
                            number += 1;
                            under_way.insert((arrival, number), (at ^ 1, packet.into()));
                        }
                    }
                    buffer.clear();
                }
            }
            // An end does nothing but for a packet, a timer of whole milliseconds, or to dial.
            let due = ends.iter_mut().zip(0..).filter_map(|(end, at)| {
                let due = match end.has_begun {
                    true => end.connection.as_mut()?.poll_timeout()? - start,
                    false => end.busy.start,
                };
                Some((ms(due.max(time).as_millis() as u64 + 1), at))
            });
            let (due, at) = due.min().unwrap_or((RUN, 0));
            let next = under_way.first_entry().filter(|next| next.key().0 < due);
            let next = next.map(|next| next.remove_entry());
            time = next.as_ref().map_or(due, |((arrival, _), _)| *arrival);
            NOW.set(start + time);
            WALL_CLOCK.set(wall_start + time);
            woken.push(next.map_or(at, |(_, (to, packet))| {
                ends[to].receive(1 - to % 2, packet);
                to
            }));
        }
        let (mut used, links) = (f64::MAX, &ends[..2 * self.links]);
        for (from, way) in ways.iter().enumerate().take(1 + usize::from(self.both)) {
            let readers = || links.iter().skip(1 - from).step_by(2);
            let room = way.room_until(measured.end) - way.room_until(measured.start);
            used = used.min(readers().map(|end| end.read).sum::<usize>() as f64 / room as f64);
            let silent = readers().map(|end| measured.end - end.read_at.max(measured.start));
            stood = silent.fold(stood, Duration::max);
        }
        samples.sort_unstable();
        waits.sort_unstable();
        let (wait_median, wait_p99) = (samples[samples.len() / 2], waits[waits.len() * 99 / 100]);
        Carried { used, wait_median, wait_p99, stood }
    }

    /// The ends of the links, which begin one after another, and then those of the upload.
    fn ends(&self, control: &Control, seed: u8) -> Vec<End> {
        let never = || Duration::ZERO..Duration::ZERO;
        let links = (0..self.links as u32).flat_map(|link| {
            let busy = ms(self.dialled) + ms(300) * link..RUN;
            let back = if self.both { busy.clone() } else { never() };
            End::pair(Arc::clone(control), [busy, back], u64::MAX, seed)
        });
        let cubic = Arc::new(CubicConfig::default());
        let upload = End::pair(cubic, [span(&self.upload), never()], self.upload_window, seed);
        links.chain(upload.into_iter().filter(|_| !self.upload.is_empty())).collect()
    }

    /// When a packet arrives, unless it is lost.
    fn arrival(
        &self,
        way: &mut Bottleneck,
        bytes: usize,
        time: Duration,
        rng: &mut StdRng,
    ) -> Option<Duration> {
        if self.cuts.iter().any(|cut| span(cut).contains(&time)) {
            return None;
        }
        let leaves = way.pass(bytes, time)?;
        let detour = if time > ms(1_000) { self.detour } else { 0 };
        let takes = ms(self.delay + detour) + ms(self.jitter).mul_f64(rng.random());
        way.last_arrival = way.last_arrival.max(leaves + takes);
        (!rng.random_bool(self.loss)).then_some(way.last_arrival)
    }
}

fn span(millis: &Range<u64>) -> Range<Duration> {
    ms(millis.start)..ms(millis.end)
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
