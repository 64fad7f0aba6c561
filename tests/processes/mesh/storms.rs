//! Traffic on a mesh with bad paths and faults.
//!
//! These tests need the machine to themselves. `make test` runs the first one last, with four nodes;
//! `make soak` runs all with four, and `make storms` with many for long. `VERGE_MESH_NODES` and
//! `VERGE_MESH_SECS` set the size, and `VERGE_MESH_SEED` replays a run as far as real time allows.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::country::Country;
use super::relay::Way;
use super::traffic::{Plan, Stage, run};
use crate::faults::full::Mount;
use crate::site::Site;
use crate::time::{Duration, SOON, millis, now, pause};

/// Nodes by default: enough for each kind of fault.
const NODES: u64 = 4;

/// Seconds of traffic by default.
const SECS: u64 = 12;

/// A path by cellular networks. `VERGE_MESH_DELAY_MS` (each way) and `VERGE_MESH_LOSS_PERCENT` make
/// it another.
fn bad() -> Way {
    Way {
        delay: millis(setting("VERGE_MESH_DELAY_MS", 40)),
        jitter: millis(10),
        loss: setting("VERGE_MESH_LOSS_PERCENT", 2) as f64 / 100.0,
        late: 0.02,
        ..Way::CLEAR
    }
}

fn setting(name: &str, usual: u64) -> u64 {
    std::env::var(name).map_or(usual, |text| text.parse().expect("a number"))
}

/// What every node gets of every publisher goes over so many links in a second for each core: a quarter of
/// what it can carry at some 350 µs each, since it carries the relay and the clients, too. Queues that only
/// grow show nothing but that.
const HOPS_A_CORE: usize = 600;

/// Messages of each publisher in a second at most.
const RATE_MAX: usize = 40;

fn plan(nodes: usize, seed: u64) -> Plan {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (publishers, roaming_publishers) = (nodes, 2);
    let links = (publishers + roaming_publishers) * (nodes - 1);
    let rate = (cores * HOPS_A_CORE / links).clamp(1, RATE_MAX) as u64;
    Plan {
        publishers,
        roaming_publishers,
        rate,
        settled: 2,
        steady: nodes,
        restless: 0,
        movers_once: true,
        moves_every: Duration::from_millis(1_500),
        seed,
    }
}

/// Nodes, duration and seed.
fn measures() -> (usize, Duration, u64) {
    let (nodes, secs) = (setting("VERGE_MESH_NODES", NODES), setting("VERGE_MESH_SECS", SECS));
    let seed = setting("VERGE_MESH_SEED", 5);
    println!("VERGE_MESH_NODES={nodes} VERGE_MESH_SECS={secs} VERGE_MESH_SEED={seed}");
    let nodes = usize::try_from(nodes).expect("a number of processes");
    (nodes, Duration::from_secs(secs), seed)
}

#[test]
#[ignore = "needs the machine to itself: make soak"]
fn nothing_is_lost_while_sessions_roam_on_bad_paths() {
    let (nodes, span, seed) = measures();
    let site = Site::new();
    // Nobody is served before it is known what the node before it did, however long that takes: so
    // nothing comes twice either, or out of order.
    let patient = ["handover.lookup=10s", "handover.unreachable_wait=20s", "handover.hold=20s"];
    let mut country = Country::new(&site, nodes, patient).started();
    let mut rng = StdRng::seed_from_u64(seed);
    let plan = plan(nodes, seed);
    let outcome = run(&mut country, plan, |country, _| {
        let (bad, end) = (bad(), now() + span);
        while now() < end {
            country.relay.everywhere(bad);
            pause(millis(rng.random_range(1_000..4_000)));
            // Some path flaps, for less than its link takes to notice.
            let (one, other) = pair(nodes, &mut rng);
            for _ in 0..3 {
                country.relay.between(one, other, Way::CUT);
                pause(millis(rng.random_range(50..800)));
                country.relay.between(one, other, bad);
                pause(millis(rng.random_range(50..500)));
            }
        }
        country.relay.everywhere(Way::CLEAR);
    });
    println!("{outcome:?}, {:?}", country.relay.carried_in_all());
    // Every second and a half somebody moves; some take long.
    let moves_min = span.as_secs() / 4;
    assert!(outcome.moves >= moves_min && outcome.forgotten == 0, "{outcome:?}");
    assert_eq!(outcome.overtaken, 0, "{outcome:?}");
    country.has_let_go(SOON);
    country.balances();
}

#[test]
#[ignore = "needs the machine to itself: make soak"]
fn nothing_is_lost_whatever_happens_to_nodes_and_paths() {
    let (nodes, span, seed) = measures();
    let site = Site::new();
    let disk = Mount::tmpfs(&site, &Country::name(nodes - 1), 160);
    let mut country = Country::new(&site, nodes, ["storage.write_buffer_bytes=4194304"]).started();
    let mut rng = StdRng::seed_from_u64(seed);
    let plan = Plan { restless: 2, ..plan(nodes, seed) };
    let outcome = run(&mut country, plan, |country, stage| {
        let end = now() + span;
        let mut number = 0;
        while now() < end || number < Fault::ALL.len() {
            let fault = Fault::ALL[number % Fault::ALL.len()];
            number += 1;
            pause(millis(rng.random_range(300..1_500)));
            stage.while_broken(|| {
                country.has_let_go(SOON);
                fault.happen(country, stage, disk.as_ref(), &mut rng);
                country.linked();
            });
        }
    });
    println!("{outcome:?}, {:?}", country.relay.carried_in_all());
    country.has_let_go(SOON);
    country.balances();
    for node in &mut country.nodes {
        assert!(node.is_running(), "{}", node.name);
    }
}

#[test]
#[ignore = "needs the machine to itself: make soak"]
fn nothing_is_lost_or_doubled_while_nodes_and_links_stall() {
    let (nodes, span, seed) = measures();
    let site = Site::new();
    let mut country = Country::new(&site, nodes, []).started();
    let mut rng = StdRng::seed_from_u64(seed);
    // Publishers and subscribers move during the stalls, also to and from the stalled node.
    let plan = Plan { steady: 3 * nodes, ..plan(nodes, seed) };
    let outcome = run(&mut country, plan, |country, _| {
        let end = now() + span.max(Duration::from_secs(60));
        while now() < end {
            pause(millis(rng.random_range(500..2_000)));
            let ((one, other), kind) = (pair(nodes, &mut rng), rng.random_range(0..3));
            let stall = |is_on: bool| {
                let way = if is_on { Way::CUT } else { Way::CLEAR };
                match kind {
                    0 => country.nodes[one].signal(if is_on { "STOP" } else { "CONT" }),
                    1 => country.relay.around(one, way),
                    _ => country.relay.between(one, other, way),
                }
            };
            let lasts = millis(rng.random_range(1_000..8_000));
            println!("stall of kind {kind}, nodes {one} and {other}, {lasts:?}");
            stall(true);
            pause(lasts);
            stall(false);
        }
    });
    println!("{outcome:?}");
    assert!(outcome.moves > 0 && (outcome.forgotten, outcome.again) == (0, 0), "{outcome:?}");
    country.has_let_go(SOON);
    country.balances();
}

fn pair(nodes: usize, rng: &mut StdRng) -> (usize, usize) {
    let one = rng.random_range(0..nodes);
    let other = (one + rng.random_range(1..nodes)) % nodes;
    (one, other)
}

/// What happens.
#[derive(Debug, Clone, Copy)]
enum Fault {
    /// A node is killed and started again.
    Killed,
    /// A node stands still for seconds.
    Stopped,
    /// A node's interface goes down: nobody reaches it, clients included.
    LinkDown,
    /// A node's kernel drops what other nodes send.
    Dropped,
    /// Two nodes do not hear each other.
    Apart,
    /// One node does not hear another, which hears it.
    Deaf,
    /// A node is alone, longer than its links bear.
    Alone,
    /// A node's disk is full.
    Full,
    /// All nodes are killed at once.
    AllKilled,
}

impl Fault {
    const ALL: [Self; 9] = [
        Self::Killed,
        Self::Apart,
        Self::Stopped,
        Self::Deaf,
        Self::LinkDown,
        Self::Full,
        Self::Dropped,
        Self::Alone,
        Self::AllKilled,
    ];

    fn happen(
        self,
        country: &mut Country<'_>,
        stage: &Stage,
        disk: Option<&Mount>,
        rng: &mut StdRng,
    ) {
        let nodes = country.nodes.len();
        let (one, other) = pair(nodes, rng);
        println!("{self:?} {one} {other}");
        let mut some_time = |from: u64, to: u64| millis(rng.random_range(from..to));
        match self {
            Self::Killed => {
                country.nodes[one].kill();
                pause(some_time(0, 1_500));
                country.nodes[one].start();
            }
            Self::Stopped => {
                stage.set_open(one, false);
                country.nodes[one].signal("STOP");
                pause(some_time(500, 6_000));
                country.nodes[one].signal("CONT");
                stage.set_open(one, true);
            }
            Self::LinkDown => {
                stage.set_open(one, false);
                if country.land.places[one].set_link(false) {
                    pause(some_time(300, 5_000));
                    country.land.places[one].set_link(true);
                }
                stage.set_open(one, true);
            }
            Self::Dropped => {
                if country.land.places[one].set_drop(true) {
                    pause(some_time(300, 5_000));
                    country.land.places[one].set_drop(false);
                }
            }
            Self::Apart => {
                country.relay.between(one, other, Way::CUT);
                pause(some_time(2_000, 12_000));
                country.relay.between(one, other, Way::CLEAR);
            }
            Self::Deaf => {
                country.relay.one_way(other, one, Way::CUT);
                pause(some_time(2_000, 6_000));
                country.relay.one_way(other, one, Way::CLEAR);
            }
            Self::Alone => {
                country.relay.around(one, Way::CUT);
                pause(some_time(11_000, 14_000));
                country.relay.around(one, Way::CLEAR);
            }
            Self::Full => {
                let Some(disk) = disk else { return };
                disk.fill();
                pause(some_time(1_000, 3_000));
                disk.empty();
            }
            Self::AllKilled => {
                for node in &mut country.nodes {
                    node.kill();
                }
                pause(some_time(0, 500));
                for node in &mut country.nodes {
                    node.spawn();
                }
                for node in &mut country.nodes {
                    node.is_ready();
                }
            }
        }
    }
}
