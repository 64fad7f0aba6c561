//! A region of a city's size: its units are leaves of two servers, and each has many offline sessions.

use verge_model::Role;
use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::family::Family;
use crate::invariants;
use crate::plan::Site;
use crate::power::Power;
use crate::seeds::number;
use crate::topology::Topology;
use crate::world::node::Node;
use crate::world::{Act, MS, SECOND, World};

const SERVERS: usize = 2;

/// A family without faults of its own, whose messages must come once and in order.
const FAMILY: Family = Family::PingPong;

/// Vehicles that get commands and move while the others stay offline.
const MOVERS_MAX: usize = 200;

fn wait(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) {
    let has_come = world.run_while(world.now + 120 * SECOND, |world| !holds(world));
    assert_eq!(world.oracle.failures, [""; 0]);
    assert!(has_come, "not within two minutes: {what}");
}

/// Connects one new vehicle at each of these units, and parks it.
fn park_vehicles(world: &mut World, units: std::ops::Range<usize>, wave: usize) {
    for client in std::mem::take(&mut world.clients) {
        world.oracle.receivers.remove(&client.name);
    }
    for node in units {
        let name = format!("v{wave}-{node}");
        let wants = [(format!("cmd/{name}"), QoS::ExactlyOnce)];
        world.add_client(&name, ProtocolVersion::V5, &wants, node);
    }
    while world.clients.iter().any(|it| !it.up || !it.subscribed) {
        world.run_until(world.now + 200 * MS);
        assert_eq!(world.oracle.failures, [""; 0]);
    }
    (0..world.clients.len()).for_each(|client| world.plan(0, Act::Park { client, polite: true }));
    world.run_until(world.now + 100 * MS);
}

fn delivered(world: &World) -> usize {
    world.oracle.receivers.values().map(|receiver| receiver.deliveries.len()).sum()
}

fn frames_at(world: &World, node: usize) -> u64 {
    world.nodes[node].process.as_ref().expect("it runs").hub.core().counters().frames
}

/// The last unit has no clients, and the one before it is off while vehicles move.
fn holds_in_a_city(units: usize, sessions: usize) {
    let site = |role| Site { role, region: "north", reads_v2x: false };
    let sites = [vec![site(Role::Regional); SERVERS], vec![site(Role::Rsu); units]].concat();
    let mut world = World::new(1, &sites, FAMILY, Topology::Leaves, Power::of(0));
    let (off, bystander) = (sites.len() - 2, sites.len() - 1);
    let links = 2 * SERVERS * units + SERVERS * (SERVERS - 1);
    wait(&mut world, "all are linked", |world| world.links() == links);
    world.run_until(world.now + 40 * SECOND);
    let frames = frames_at(&world, bystander);

    let (began, waves) = (world.now, sessions.div_ceil(off - SERVERS));
    (0..waves).for_each(|wave| park_vehicles(&mut world, SERVERS..off, wave));
    let entries = |world: &World, server: usize| {
        world.nodes[server].process.as_ref().map_or(0, |it| it.hub.core().counters().entries)
    };
    let is_registered =
        |world: &World| (0..SERVERS).all(|it| entries(world, it) >= sessions as u64);
    wait(&mut world, "both servers know every session", is_registered);
    let is_stored = |node: &Node| node.process.as_ref().is_some_and(|it| it.writer.is_empty());
    wait(&mut world, "they have stored all", |world| world.nodes[..SERVERS].iter().all(is_stored));

    let (movers, office) = (world.clients.len().min(MOVERS_MAX), world.clients.len());
    world.oracle.keep_log();
    world.add_client("app-0", ProtocolVersion::V5, &[], SERVERS);
    world.run_until(world.now + 2 * SECOND);
    world.plan(world.now, Act::Crash { node: off, down: 600 * SECOND });
    for client in 0..movers {
        let (name, at) = (world.clients[client].name.clone(), world.now + client as u64 * 20 * MS);
        world.oracle.counts_from(&name, world.now);
        for step in 0..3 {
            let (topic, at) = (format!("cmd/{name}"), at + step as u64 * 3 * SECOND);
            world.plan(at, Act::Publish { client: office, topic, qos: QoS::ExactlyOnce });
            let to = SERVERS + (client + 1 + 7 * step) % (off - SERVERS);
            world.plan(at + 100 * MS, Act::Roam { client, to, polite: true });
        }
    }
    world.run_until(world.now + 30 * SECOND);
    assert_eq!(delivered(&world), 3 * movers);
    // Only clock readings and comparisons come unasked, and no more often than once a minute from a server.
    let unasked = SERVERS as u64 * (1 + (world.now - began) / (60 * SECOND));
    assert!(frames_at(&world, bystander) - frames <= unasked, "a bystander was told something");

    world.plan(world.now, Act::Crash { node: 0, down: SECOND });
    world.run_until(world.now + 2 * SECOND);
    wait(&mut world, "the server is linked again", |world| world.links() == links - 2 * SERVERS);
    assert!(is_registered(&world));
    for client in 0..movers {
        let topic = format!("cmd/{}", world.clients[client].name);
        world.plan(world.now, Act::Publish { client: office, topic, qos: QoS::ExactlyOnce });
    }
    wait(&mut world, "every command has arrived", |world| delivered(world) == 4 * movers);
    invariants::judge(&mut world, FAMILY);
    assert_eq!(world.oracle.failures, [""; 0], "{}", world.oracle.log_of_failures());
}

#[test]
fn sessions_move_among_many_offline_ones_and_a_bystander_hears_nothing() {
    holds_in_a_city(20, 500);
}

/// `VERGE_SIM_UNITS` and `VERGE_SIM_SESSIONS` choose another size.
#[test]
#[ignore = "large: make soak"]
fn two_thousand_units_hold_a_million_sessions() {
    let size = |name, usual| number(name).map_or(usual, |count| count as usize);
    holds_in_a_city(size("VERGE_SIM_UNITS", 2_000), size("VERGE_SIM_SESSIONS", 1_000_000));
}
