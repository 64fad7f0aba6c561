//! Stations raise, move, end and repeat warnings at any node. Nodes and vehicles must end with what one
//! node would have.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand::rngs::StdRng;
use verge_broker_types::options::NODE_RANGE_M;
use verge_model::{LatLon, Role};
use verge_mqtt_proto::{ProtocolVersion, QoS};

use super::REALMS;
use crate::client::Terms;
use crate::family::Family;
use crate::plan::{Part, Plan, TROUBLE};
use crate::world::node::position;
use crate::world::{Act, MS, SECOND, World};

pub(crate) const STATION: &str = "station-";
pub(crate) const DENMS: &str = "v2x/denm/";

const STATIONS: usize = 4;
const WARNINGS: u16 = 8;

/// The wall clock at the start of a run.
const EPOCH: u64 = 1_700_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Denm {
    sequence: u16,
    time: u64,
    ends: bool,
    place: LatLon,
    metres: u32,
}

impl Denm {
    pub(super) const FORGED: Self = Self {
        sequence: 0,
        time: EPOCH,
        ends: false,
        place: LatLon { lat: 48.0, lon: 11.1 },
        metres: 10_000,
    };

    pub(crate) fn payload(&self) -> Vec<u8> {
        let warning = verge_v2x::Warning {
            originating_station_id: 7,
            sequence_number: self.sequence,
            detection_time: self.time,
            validity_secs: if self.ends { 1 } else { 86_400 },
            relevance_m: Some(self.metres),
            cause: Some(3),
            sub_cause: None,
            termination: None,
        };
        let payload = verge_v2x::denm_json(&warning, self.place).expect("it is in range");
        if self.ends { verge_v2x::negation(&payload).expect("it is a DENM") } else { payload }
    }

    pub(crate) fn of(payload: &[u8]) -> Self {
        let read = || {
            let summary = verge_v2x::summarize(payload, EPOCH).ok()?;
            let (warning, time, place) = (summary.warning?, summary.time?, summary.position?);
            Some(Self {
                sequence: warning.sequence_number,
                time,
                ends: warning.termination.is_some(),
                place,
                metres: warning.relevance_m?,
            })
        };
        read().expect("payloads are unchanged")
    }
}

/// The model: the latest version of each warning, as ETSI's receivers keep it.
#[derive(Debug, Default)]
pub(crate) struct Road(BTreeMap<u16, Denm>);

impl Road {
    pub(crate) fn take(&mut self, denm: Denm) {
        let known = self.0.entry(denm.sequence).or_insert(denm);
        if (known.time, known.ends) < (denm.time, denm.ends) {
            *known = denm;
        }
    }

    /// The warnings in force within a distance of a place.
    fn around(&self, place: LatLon, metres: u32) -> Vec<(u16, u64)> {
        let all = self
            .0
            .values()
            .filter(|it| !it.ends && it.place.distance_m(place) <= f64::from(it.metres + metres));
        all.map(|it| (it.sequence, it.time)).collect()
    }
}

/// Adds stations and their acts to a plan.
pub(super) fn add_to(plan: &mut Plan, rng: &mut StdRng) -> Road {
    let (mut model, stations, nodes) =
        (Road::default(), plan.clients.len()..plan.clients.len() + STATIONS, plan.nodes);
    plan.sites.iter_mut().for_each(|site| site.reads_v2x = true);
    for client in stations.clone() {
        let filter = if client == stations.start {
            format!("{DENMS}#")
        } else {
            format!("$near/0/{DENMS}#")
        };
        let (name, node) = (format!("{}{STATION}{client}", REALMS[0]), rng.random_range(0..nodes));
        plan.clients.push(Part {
            name,
            version: ProtocolVersion::V5,
            wants: vec![(filter, QoS::AtLeastOnce)],
            node,
            terms: Terms::LASTING,
        });
        for _ in 0..4 {
            let (to, polite) = (rng.random_range(0..nodes), rng.random());
            plan.acts.push((rng.random_range(0..TROUBLE), Act::Roam { client, to, polite }));
            plan.acts.push((
                rng.random_range(0..TROUBLE),
                Act::Move { client, metres: rng.random_range(-1_900..1_900) },
            ));
        }
    }
    // In these families no node has the right time, so none could tell a new DENM from a recording.
    let epoch = EPOCH + if Family::SKEWED.contains(&plan.family) { 366 * 86_400_000 } else { 0 };
    for sequence in 0..WARNINGS {
        let (mut at, mut lon) = (rng.random_range(0..TROUBLE / 2), None);
        for left in (0..rng.random_range(1..=4)).rev() {
            lon = lon
                .filter(|_| rng.random_bool(0.7))
                .or(Some(11.0 + rng.random_range(0..nodes * 10) as f64 / 100.0));
            let (place, ends) =
                (LatLon { lat: 48.0, lon: lon.unwrap_or_default() }, left == 0 && rng.random());
            let metres = if ends { 50 } else { [1_000, 5_000, 10_000][rng.random_range(0..3)] };
            let denm = Denm { sequence, time: epoch + at / MS, ends, place, metres };
            model.take(denm);
            // Another station may repeat it at any later time.
            for at in [at, rng.random_range(at..TROUBLE)].into_iter().take(rng.random_range(1..=2))
            {
                plan.acts
                    .push((at, Act::Warn { client: rng.random_range(stations.clone()), denm }));
            }
            at += rng.random_range(MS..TROUBLE / 8);
        }
    }
    model
}

fn compare(world: &World, model: &Road, run: &str) {
    assert!(world.oracle.failures.is_empty(), "{run}: {:?}", world.oracle.failures);
    for (index, node) in world.nodes.iter().enumerate().filter(|(_, node)| !node.is_lost) {
        let (process, mut stored) =
            (node.process.as_ref().expect("all nodes run at the end"), Road::default());
        let listed = process.shared.extensions.v2x.warnings.list(world.clock(index).wall);
        for warning in listed.iter().filter(|warning| warning.topic.starts_with(REALMS[0])) {
            stored.take(Denm::of(&warning.payload));
        }
        let place = position(index).parse().expect("nodes have positions");
        let range = if node.role == Role::Regional { 1_000_000 } else { NODE_RANGE_M };
        assert_eq!(stored.around(place, range), model.around(place, range), "{run}, node {index}");
    }
    for (client, station) in world.clients.iter().filter_map(|it| Some((it, it.station.as_ref()?)))
    {
        let (name, place) = (&client.name, client.place());
        assert_eq!(
            station.heard.around(place, 0),
            model.around(place, 0),
            "{run}, {name} at node {}",
            client.node
        );
        for denm in station.heard.0.values() {
            assert_eq!(denm.ends, model.0[&denm.sequence].ends, "{run}, {name}: {denm:?}");
        }
    }
}

pub(super) fn judge(world: &mut World, model: &Road) {
    let stations = Vec::from_iter(
        (0..world.clients.len()).filter(|client| world.clients[*client].station.is_some()),
    );
    // A lost node may have had the only copy of what it acknowledged, so stations repeat those.
    for &client in &stations {
        let acknowledged =
            world.clients[client].station.iter().flat_map(|station| &station.acknowledged);
        for (denm, _) in
            Vec::from_iter(acknowledged.copied().filter(|(_, node)| world.nodes[*node].is_lost))
        {
            world.plan(world.now, Act::Warn { client, denm });
        }
    }
    // Each station then visits every node, or six of a larger mesh.
    let nodes = world.nodes.len();
    for round in 0..=nodes.min(6) {
        for &client in stations.iter().filter(|_| round > 0) {
            world.plan(world.now, Act::Roam { client, to: (client + round) % nodes, polite: true });
        }
        world.run_until(world.now + 10 * SECOND);
        compare(world, model, &format!("warnings in round {round}"));
    }
}
