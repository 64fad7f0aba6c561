//! Each workload's results as table columns. The first column is the headline figure. Higher is
//! better for names that end in `/s`, and lower for all others.

use super::Figures;
use crate::bench::run::Outcome;
use crate::bench::workloads::conns::Connected;
use crate::bench::workloads::crowd::{Fanned, Restarted};
use crate::bench::workloads::durable::{Durable, PAYLOAD_BYTES, Trickled};
use crate::bench::workloads::roam::Roamed;
use crate::bench::workloads::store::Kept;
use crate::bench::workloads::subs::Subscribed;

/// As fast as it goes, at half of that, and at the rate of everyone.
pub(crate) fn exchange_figures(fast: &Outcome, half: &Outcome, same: &Outcome) -> Figures {
    let (faults, notes) =
        remarks([("", fast), ("at half rate: ", half), ("at the same rate: ", same)]);
    Figures {
        values: vec![
            ("CPU s/M delivered", fast.cpu),
            ("delivered/s", Some(fast.rate)),
            ("p50 ms at the same rate", same.p50_ms),
            ("p99 ms at the same rate", same.p99_ms),
            ("p50 ms at half rate", half.p50_ms),
            ("p99 ms at half rate", half.p99_ms),
        ],
        faults,
        notes,
    }
}

/// From one broker to another, beside the same within one; each as fast as it goes and at the rate of everyone.
pub(crate) fn hop_figures(within: [&Outcome; 2], across: [&Outcome; 2]) -> Figures {
    let ([near, near_same], [far, far_same]) = (within, across);
    let (faults, notes) = remarks([
        ("at one broker: ", near),
        ("at one broker and the same rate: ", near_same),
        ("", far),
        ("at the same rate: ", far_same),
    ]);
    Figures {
        values: vec![
            ("CPU s/M delivered", far.cpu),
            ("CPU s/M at one broker", near.cpu),
            ("delivered/s", Some(far.rate)),
            ("p50 ms at the same rate", far_same.p50_ms),
            ("p50 ms at one broker", near_same.p50_ms),
            ("p99 ms at the same rate", far_same.p99_ms),
            ("p99 ms at one broker", near_same.p99_ms),
        ],
        faults,
        notes,
    }
}

/// Sessions that went from one node to another.
pub(crate) fn roam_figures(found: &Roamed) -> Figures {
    let Roamed { connack, caught_up, .. } = found;
    Figures {
        values: vec![
            ("p99 ms to CONNACK", connack.quantile_ms(0.99)),
            ("p50 ms to CONNACK", connack.quantile_ms(0.5)),
            ("p99 ms to all that waited", caught_up.quantile_ms(0.99)),
            ("p50 ms to all that waited", caught_up.quantile_ms(0.5)),
            ("CPU us/session", Some(found.cpu_us)),
        ],
        faults: found.failed + found.unknown + found.lost + found.doubled,
        notes: Vec::new(),
    }
}

/// How much went wrong in all, and what is to be minded, after the words that say where.
fn remarks<const N: usize>(outcomes: [(&str, &Outcome); N]) -> (u64, Vec<String>) {
    let faults = outcomes.iter().map(|(_, outcome)| outcome.faults);
    let notes = outcomes.iter().flat_map(|(place, outcome)| {
        outcome.notes.iter().map(move |note| format!("{place}{note}"))
    });
    (faults.sum(), notes.collect())
}

pub(crate) fn idle_figures(found: &Connected) -> Figures {
    Figures {
        values: vec![
            ("bytes/connection", Some(found.bytes_each)),
            ("connections/s", Some(found.rate)),
            ("CPU s/1000", Some(found.cpu_per_thousand)),
            ("p99 ms", found.p99_ms),
        ],
        faults: found.failed,
        notes: Vec::new(),
    }
}

pub(crate) fn held_figures(found: &Connected) -> Figures {
    let mut figures = idle_figures(found);
    figures.values.push(("messages returned", Some(found.exchanged as f64)));
    figures
}

pub(crate) fn churn_figures(found: &Connected) -> Figures {
    Figures {
        values: vec![
            ("CPU s/1000", Some(found.cpu_per_thousand)),
            ("connections/s", Some(found.rate)),
            ("p99 ms", found.p99_ms),
            ("resumed", Some(found.resumed_share)),
        ],
        faults: found.failed,
        notes: Vec::new(),
    }
}

pub(crate) fn subscribe_figures(found: &Subscribed) -> Figures {
    Figures {
        values: vec![
            ("CPU us/subscribe", found.subscribe_cpu_us),
            ("subscribes/s", Some(found.subscribe_rate)),
            ("CPU us/match", found.match_cpu_us),
            ("matches/s", Some(found.match_rate)),
            ("CPU us/unsubscribe", found.unsubscribe_cpu_us),
            ("unsubscribes/s", Some(found.unsubscribe_rate)),
            ("bytes/filter", Some(found.bytes_each)),
        ],
        faults: found.missing,
        notes: Vec::new(),
    }
}

pub(crate) fn kept_figures(found: &Kept) -> Figures {
    Figures {
        values: vec![
            ("CPU us/stored", Some(found.store_cpu_us)),
            ("stored/s", Some(found.store_rate)),
            ("CPU us/drained", Some(found.drain_cpu_us)),
            // Where nothing came there is no rate.
            ("drained/s", Some(found.drain_rate).filter(|rate| rate.is_finite())),
            ("bytes/message", Some(found.bytes_each)),
        ],
        faults: found.lost + found.wrong,
        notes: Vec::new(),
    }
}

pub(crate) fn durable_figures(found: &Durable) -> Figures {
    let drained = ("drained/s", Some(found.drain_rate));
    let faults = found.lost + found.wrong;
    if let Some([zero, one]) = &found.lived {
        let values = vec![
            ("live p99 ms in the drain", one.during_ms),
            ("live p99 ms before", one.before_ms),
            ("during/before", one.grown()),
            ("QoS 0 p99 ms in the drain", zero.during_ms),
            ("QoS 0 p99 ms before", zero.before_ms),
            ("QoS 0 during/before", zero.grown()),
            drained,
            ("CPU us/drained", Some(found.drain_cpu_us)),
            ("stored/s", Some(found.store_rate)),
        ];
        return Figures { values, faults, notes: Vec::new() };
    }
    let values = vec![
        ("CPU us/stored", Some(found.store_cpu_us)),
        ("stored/s", Some(found.store_rate)),
        ("PUBACK p50 ms", found.fast_ms[0]),
        ("PUBACK p99 ms", found.fast_ms[1]),
        ("p50 ms at half rate", found.half_ms[0]),
        ("p99 ms at half rate", found.half_ms[1]),
        ("bytes written/message", Some(found.written_each)),
        ("bytes of files/message", Some(found.disk_each)),
        ("resident bytes/message", Some(found.bytes_each)),
        ("CPU us/drained", Some(found.drain_cpu_us)),
        drained,
    ];
    Figures { values, faults, notes: Vec::new() }
}

pub(crate) fn fan_figures(found: &Fanned) -> Figures {
    Figures {
        values: vec![
            ("CPU s", Some(found.cpu_secs)),
            ("s to PUBACK", Some(found.secs)),
            ("MB written", Some(found.written_mb)),
            ("MB of files", Some(found.disk_mb)),
            ("MB resident", Some(found.resident_mb)),
            ("sessions drained/s", Some(found.drain_rate)),
        ],
        faults: found.faults,
        notes: Vec::new(),
    }
}

pub(crate) fn restart_figures(found: &Restarted) -> Figures {
    Figures {
        values: vec![
            ("bytes/parked session", Some(found.bytes_each)),
            ("after restart", Some(found.bytes_each_after)),
            ("s to ready", Some(found.ready_secs[0])),
            ("s to first CONNACK", Some(found.ready_secs[1])),
            ("s to ready, killed", found.killed_secs[0]),
            ("s to CONNACK, killed", found.killed_secs[1]),
            ("s to end", Some(found.stop_secs)),
            ("made/s", Some(found.make_rate)),
        ],
        faults: found.faults,
        notes: Vec::new(),
    }
}

/// Seconds of ten years, for which the disk of a roadside unit is to live.
const TEN_YEARS_SECS: f64 = 315_576_000.0;

pub(crate) fn trickle_figures(found: &Trickled, rate: f64) -> Figures {
    let [stored, drained] = found.written_each;
    let terabytes = drained * rate * TEN_YEARS_SECS / 1e12;
    Figures {
        values: vec![
            ("bytes written/message", Some(drained)),
            ("written/payload", Some(drained / PAYLOAD_BYTES as f64)),
            ("until stored", Some(stored)),
            ("TB in ten years", Some(terabytes)),
            ("CPU us/stored", Some(found.cpu_us)),
            ("PUBACK p50 ms", found.puback_ms[0]),
            ("PUBACK p99 ms", found.puback_ms[1]),
        ],
        faults: found.faults,
        notes: Vec::new(),
    }
}
