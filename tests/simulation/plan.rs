//! What a seed makes happen, as a list: it can be run with parts left out.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_model::Role;
use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::client::Terms;
use crate::family::{COUNTRY, Family, WIDE};
use crate::topology::{TOPOLOGY_SEEDS, Topology};
use crate::world::{Act, MS, SECOND};

/// What the topics of retained messages begin with.
pub(crate) const SIGN: &str = "sign/";

/// How long trouble lasts.
pub(crate) const TROUBLE: u64 = 20 * SECOND;

/// Nodes of the smallest wide mesh; there are up to twice as many.
const FEWEST: usize = 100;

const REGIONS: [&str; 3] = ["north", "south", "east"];

/// A run.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// Which kind.
    pub(crate) family: Family,
    /// What decides all that the plan does not: latencies, and the order of what is ready at once.
    pub(crate) seed: u64,
    pub(crate) topology: Topology,
    /// How many nodes have clients and faults: the first of the sites.
    pub(crate) nodes: usize,
    /// What each of them is, and where.
    pub(crate) sites: Vec<Site>,
    /// Who takes part.
    pub(crate) clients: Vec<Part>,
    /// What happens when, from the moment the mesh has formed.
    pub(crate) acts: Vec<(u64, Act)>,
}

/// What a node is for, and in which region.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Site {
    pub(crate) role: Role,
    pub(crate) region: &'static str,
    pub(crate) reads_v2x: bool,
}

impl Site {
    /// A region of a regional node and roadside units.
    fn one_region(nodes: usize) -> Vec<Self> {
        let role = |node| if node == 0 { Role::Regional } else { Role::Rsu };
        (0..nodes)
            .map(|node| Self { role: role(node), region: "north", reads_v2x: false })
            .collect()
    }

    /// All regions, each with two regional nodes.
    fn country(nodes: usize) -> Vec<Self> {
        let role = |node| if node < 2 * REGIONS.len() { Role::Regional } else { Role::Rsu };
        (0..nodes)
            .map(|node| Self {
                role: role(node),
                region: REGIONS[node % REGIONS.len()],
                reads_v2x: false,
            })
            .collect()
    }

    /// Regions, each of a roadside unit and a regional node or two.
    fn regions(count: usize, rng: &mut StdRng) -> Vec<Self> {
        let mut sites = Vec::new();
        for region in REGIONS.into_iter().take(count) {
            let regional = rng.random_range(1..=2);
            let roles = std::iter::repeat_n(Role::Regional, regional).chain([Role::Rsu]);
            sites.extend(roles.map(|role| Self { role, region, reads_v2x: false }));
        }
        sites
    }
}

/// A client, and where it begins.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) version: ProtocolVersion,
    pub(crate) wants: Vec<(String, QoS)>,
    pub(crate) node: usize,
    /// What its CONNECT asks for, until an act changes that.
    pub(crate) terms: Terms,
}

impl Plan {
    /// The plan of a seed.
    pub(crate) fn of(family: Family, seed: u64) -> Self {
        let (topology, seed) = (Topology::of(seed), seed % TOPOLOGY_SEEDS);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x706c_616e);
        let is_fickle = Family::FICKLE.contains(&family) || Family::OVERLAPS.contains(&family);
        let own_cast = Family::BY_TWO_WAYS.contains(&family)
            || family.is_rush()
            || is_fickle
            || family.is_of_one_broker();
        let sites = if family == Family::WideAbroad {
            Site::country(FEWEST + 10 * ((seed - COUNTRY) % 11) as usize)
        } else if family.has_borders() {
            let count = if family.is_rush() { rng.random_range(2..=3) } else { 2 };
            Site::regions(count, &mut rng)
        } else if family.is_rush() {
            Site::one_region(rng.random_range(4..=10))
        } else if is_fickle || family.is_of_one_broker() {
            Site::one_region(rng.random_range(3..=6))
        } else if own_cast {
            Site::one_region(3)
        } else if family == Family::Wide {
            Site::one_region(FEWEST + 10 * ((seed - WIDE) % 11) as usize)
        } else {
            Site::one_region(rng.random_range(3..=4))
        };
        let nodes = sites.len();
        let plan =
            Self { family, seed, topology, nodes, sites, clients: Vec::new(), acts: Vec::new() };
        let mut maker = Maker { rng, plan, others: Vec::new(), vehicles: Vec::new() };
        if !own_cast {
            maker.cast();
            maker.messages();
        }
        maker.trouble();
        maker.plan.acts.extend(topology.changes(family.trouble(), &mut maker.rng));
        maker.plan.acts.sort_by_key(|(at, _)| *at);
        topology.extend(&mut maker.plan.sites);
        maker.plan
    }

    /// The plan without some of its acts.
    pub(crate) fn without(&self, acts: Range<usize>) -> Self {
        let mut less = self.clone();
        less.acts.drain(acts);
        less
    }

    /// The plan without a client, and without what it does.
    pub(crate) fn without_client(&self, gone: usize) -> Self {
        let mut less = self.clone();
        less.clients.remove(gone);
        less.acts.retain_mut(|(_, act)| {
            let Some(client) = act.client_mut() else { return true };
            let stays = *client != gone;
            *client -= usize::from(*client > gone);
            stays
        });
        less
    }
}

impl std::fmt::Display for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { family, seed, topology, nodes, sites, clients, acts } = self;
        writeln!(f, "{family:?}, {topology:?}, seed {seed}, {nodes} nodes")?;
        if family.has_borders() {
            writeln!(f, "  {sites:?}")?;
        }
        for (number, Part { name, version, wants, node, terms }) in clients.iter().enumerate() {
            writeln!(f, "  client {number}: {name}, {version:?}, at node {node}, wants {wants:?}")?;
            if *terms != Terms::LASTING {
                writeln!(f, "    {terms:?}")?;
            }
        }
        for (at, act) in acts {
            writeln!(f, "  {:>6}.{:03} ms {act:?}", at / MS, at % MS)?;
        }
        Ok(())
    }
}

/// A plan in the making.
pub(crate) struct Maker {
    pub(crate) rng: StdRng,
    pub(crate) plan: Plan,
    /// Applications that publish.
    pub(crate) others: Vec<usize>,
    pub(crate) vehicles: Vec<usize>,
}

/// The client that sends commands.
pub(crate) const OPERATOR: usize = 0;

impl Maker {
    pub(crate) fn add(&mut self, name: String, wants: Vec<(String, QoS)>, node: usize) -> usize {
        let version = if self.rng.random() { ProtocolVersion::V5 } else { ProtocolVersion::V4 };
        self.plan.clients.push(Part { name, version, wants, node, terms: Terms::LASTING });
        self.plan.clients.len() - 1
    }

    fn cast(&mut self) {
        let nodes = self.plan.nodes;
        let wills = ("wills/#".to_owned(), QoS::ExactlyOnce);
        let wills = if self.plan.family.has_wills() { vec![wills] } else { Vec::new() };
        self.add("operator".into(), wills.clone(), 0);
        let count = if self.plan.family == Family::Publisher { 2 } else { 1 };
        for number in 0..count {
            let node = self.rng.random_range(1..nodes);
            let client = self.add(format!("app-{number}"), wills.clone(), node);
            self.others.push(client);
        }
        let workers = if self.plan.family.has_group() { 3 } else { 0 };
        for number in 0..workers {
            let wants = vec![("$share/g/job/#".into(), QoS::ExactlyOnce)];
            let node = self.rng.random_range(0..nodes);
            self.add(format!("worker-{number}"), wants, node);
        }
        let vehicles = if self.plan.family.is_wide() { 12..=20 } else { 2..=3 };
        for number in 0..self.rng.random_range(vehicles) {
            let name = format!("v{number}");
            let command = format!("cmd/{name}");
            let wants = vec![(command, QoS::ExactlyOnce), ("denm/#".into(), QoS::AtLeastOnce)];
            let node = self.rng.random_range(0..nodes);
            let client = self.add(name, wants, node);
            self.vehicles.push(client);
        }
        if self.plan.family == Family::Storm {
            // It stays where it is, and wants all there is.
            let wants =
                vec![("cmd/#".into(), QoS::ExactlyOnce), ("denm/#".into(), QoS::ExactlyOnce)];
            let node = self.rng.random_range(0..nodes);
            self.add("tower".into(), wants, node);
        }
    }

    pub(crate) fn at(&mut self) -> u64 {
        self.rng.random_range(0..TROUBLE)
    }

    pub(crate) fn put(&mut self, at: u64, act: Act) {
        self.plan.acts.push((at, act));
    }

    /// Numbered commands for each vehicle, and warnings for all.
    fn messages(&mut self) {
        for vehicle in self.vehicles.clone() {
            let topic = format!("cmd/{}", self.plan.clients[vehicle].name);
            for _ in 0..self.rng.random_range(10..25) {
                let at = self.at();
                let qos =
                    if self.rng.random_bool(0.8) { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
                self.put(at, Act::Publish { client: OPERATOR, topic: topic.clone(), qos });
            }
        }
        for client in self.others.clone() {
            for _ in 0..self.rng.random_range(5..20) {
                let at = self.at();
                let kind = if self.plan.family.has_group() { "job" } else { "denm" };
                let topic = format!("{kind}/{}", self.rng.random_range(0..2));
                let qos = if self.rng.random() { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
                self.put(at, Act::Publish { client, topic, qos });
            }
        }
    }
}
