//! Checks the detector's warnings against the trace's incidents, and who got them against the
//! positions that the vehicles reported. Times are milliseconds since 1970.

use std::collections::BTreeMap;

use verge_model::LatLon;
use verge_v2x::Summary;

use super::detector::{STANDS_SECS, station};
use super::report::Hazards;
use super::trace::{Incident, Trace};

/// A vehicle this near to the edge of an area may be warned or not.
const EDGE_M: f64 = 10.0;

/// A warning is of an incident if it is of the same vehicle, and this near to it.
const SAME_PLACE_M: f64 = 50.0;

/// A vehicle is due a warning once it has been in the area for this long, on one connection.
const DUE_AFTER_MS: u64 = 1_000;

/// How late a node may act on a position.
const LAG_MS: u64 = 5_000;

/// What the vehicles sent and received.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// Whether vehicles send CAMs, and the detector is deployed.
    pub(super) is_on: bool,
    /// `None` if the trace has no list.
    incidents: Option<Vec<Incident>>,
    /// By track.
    fixes: BTreeMap<usize, Vec<Fix>>,
    /// By action id.
    warnings: BTreeMap<(u32, u16), Warning>,
}

/// A position that a vehicle reported.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fix {
    pub(super) at: u64,
    pub(super) position: LatLon,
    /// Differs between the connections of a vehicle.
    pub(super) connection: u64,
}

#[derive(Debug)]
struct Warning {
    position: LatLon,
    relevance_m: f64,
    began: u64,
    ended: u64,
    /// When each track first received it.
    received: BTreeMap<usize, u64>,
}

impl Observations {
    pub(super) fn new(is_on: bool, incidents: Option<Vec<Incident>>) -> Self {
        Self { is_on, incidents, ..Self::default() }
    }

    pub(super) fn sent(&mut self, track: usize, fix: Fix) {
        self.fixes.entry(track).or_default().push(fix);
    }

    pub(super) fn received(&mut self, track: usize, summary: &Summary, now: u64) {
        let (Some(denm), Some(position), Some(time)) =
            (summary.warning, summary.position, summary.time)
        else {
            return;
        };
        let warning = self
            .warnings
            .entry((denm.originating_station_id, denm.sequence_number))
            .or_insert_with(|| Warning {
                position,
                relevance_m: denm.relevance_m.unwrap_or(0).into(),
                began: u64::MAX,
                ended: u64::MAX,
                received: BTreeMap::new(),
            });
        if denm.termination.is_some() {
            warning.ended = warning.ended.min(time);
        } else {
            warning.began = warning.began.min(time);
            warning.received.entry(track).or_insert(now);
        }
    }

    pub(super) fn judge(&self, trace: &Trace) -> Hazards {
        let mut hazards = Hazards { deployed: self.is_on, ..Hazards::default() };
        for warning in self.warnings.values() {
            for (track, fixes) in &self.fixes {
                let count = match warning.received.get(track) {
                    Some(at) if warning.may_concern(fixes, *at) => &mut hazards.vehicles_warned,
                    Some(_) => &mut hazards.vehicles_warned_needlessly,
                    None if warning.is_due(fixes) => &mut hazards.vehicles_missed,
                    None => continue,
                };
                *count += 1;
            }
        }
        if let Some(incidents) = self.incidents.as_ref().filter(|_| self.is_on) {
            self.judge_incidents(incidents, trace, &mut hazards);
        }
        hazards
    }

    fn judge_incidents(&self, incidents: &[Incident], trace: &Trace, hazards: &mut Hazards) {
        let (mut found, mut missed, mut unexplained) =
            (0, 0, self.warnings.iter().collect::<Vec<_>>());
        for incident in incidents {
            let Some(track) = trace.tracks.iter().position(|it| it.vehicle == incident.vehicle)
            else {
                continue;
            };
            let before = unexplained.len();
            unexplained.retain(|((by, _), warning)| {
                *by != station(track)
                    || warning.position.distance_m(incident.position) > SAME_PLACE_M
            });
            let seen_secs = incident.goes_at.min(f64::from(trace.end_ms()) / 1000.0)
                - incident.stops_at.max(0.0);
            if unexplained.len() < before {
                found += 1;
            } else if seen_secs > STANDS_SECS + 1.0 {
                missed += 1;
            }
        }
        (hazards.incidents_found, hazards.incidents_missed) = (Some(found), Some(missed));
        hazards.false_alarms = Some(unexplained.len() as u64);
    }
}

impl Warning {
    /// Whether a node could have taken the vehicle to be in the area, before it got the warning.
    fn may_concern(&self, fixes: &[Fix], received_at: u64) -> bool {
        let first = fixes.partition_point(|fix| fix.at + LAG_MS < self.began).saturating_sub(1);
        let mut known = fixes[first..].iter().take_while(|fix| fix.at <= received_at);
        known.any(|fix| fix.position.distance_m(self.position) <= self.relevance_m + EDGE_M)
    }

    fn is_due(&self, fixes: &[Fix]) -> bool {
        let is_inside = |fix: &Fix| {
            (self.began..self.ended).contains(&fix.at)
                && fix.position.distance_m(self.position) < self.relevance_m - EDGE_M
        };
        let mut stays =
            fixes.chunk_by(|a, b| a.connection == b.connection && is_inside(a) && is_inside(b));
        stays.any(|stay| stay[stay.len() - 1].at >= stay[0].at + DUE_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use verge_v2x::Kind;

    use super::super::trace::{Row, Track};
    use super::*;

    const HERE: LatLon = LatLon { lat: 48.0, lon: 11.0 };
    const FAR: LatLon = LatLon { lat: 48.1, lon: 11.0 };

    fn denm(track: usize) -> Summary {
        let warning = verge_v2x::Warning {
            originating_station_id: station(track),
            sequence_number: 1,
            detection_time: 0,
            validity_secs: 600,
            relevance_m: Some(500),
            cause: None,
            sub_cause: None,
            termination: None,
        };
        Summary {
            time: Some(0),
            position: Some(HERE),
            warning: Some(warning),
            ..Summary::new(Kind::Denm, None)
        }
    }

    #[test]
    fn each_kind_of_mistake_is_counted() {
        let row = Row { at_ms: 300_000, position: HERE, speed: 0.0, heading: 0.0 };
        let trace = Trace {
            tracks: ["a", "b", "c", "d"]
                .map(|it| Track { vehicle: it.into(), rows: vec![row] })
                .into(),
        };
        let incident = |vehicle: &str, stops_at| Incident {
            vehicle: vehicle.into(),
            stops_at,
            goes_at: stops_at + 90.0,
            position: HERE,
        };
        let incidents = Some(vec![incident("a", 0.0), incident("b", 0.0), incident("d", 290.0)]);
        let mut seen = Observations::new(true, incidents);
        for (track, position) in [HERE, HERE, FAR, FAR].into_iter().enumerate() {
            [0, 2_000]
                .into_iter()
                .for_each(|at| seen.sent(track, Fix { at, position, connection: 0 }));
        }
        for (receiver, sender) in [(0, 0), (2, 0), (0, 2), (1, 2)] {
            seen.received(receiver, &denm(sender), 10);
        }
        let it = seen.judge(&trace);
        assert_eq!([it.incidents_found, it.incidents_missed, it.false_alarms], [Some(1); 3]);
        assert_eq!(
            [it.vehicles_warned, it.vehicles_missed, it.vehicles_warned_needlessly],
            [3, 1, 1]
        );
    }
}
