//! The mesh at the size of a country's roads, in one thread and in virtual time:
//! `cargo run --release -p verge-mesh-proto --example many`. Prints the tables of
//! `docs/reference/performance.md`. An argument chooses one part: `members`, `registry`, `routes`.
#![expect(clippy::print_stdout, clippy::wildcard_enum_match_arm, reason = "a program that prints")]

mod world;

use std::alloc::System;

use bytes::Bytes;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use verge_mesh_proto::{RegistryEntry, Restored, RestoredRoutes, RouteHead, SubscriptionEntry};
use verge_model::{Claim, ClientKey, NodeKey};

use self::world::{Sent, World, name};

const SECOND: u64 = 1_000;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() {
    let only = std::env::args().nth(1);
    let wanted = |part: &str| only.as_deref().is_none_or(|only| only == part);
    if wanted("members") {
        members();
    }
    if wanted("registry") {
        registry_memory();
        registry_repair();
    }
    if wanted("routes") {
        routes_memory();
    }
}

/// How large a mesh forms, what it says while nothing happens, whether it declares anybody dead who
/// is not, how soon a subscription and a heal are known everywhere.
fn members() {
    println!(
        "| nodes | forms in | idle B/s a node | of it SWIM | packets/s a node | false deaths \
         | watched | subscription everywhere in | a death known in | heals in |\n\
         |---|---|---|---|---|---|---|---|---|---|"
    );
    for (count, watched) in [(16, 3_600), (64, 3_600), (200, 3_600), (500, 600)] {
        let mut world = World::new(count, 7, |_| Restored::default());
        world.loss = 0.05;
        let all_up = |world: &World| world.nodes.iter().all(|node| node.up == count - 1);
        let start = world.now;
        assert!(world.run(start + 300 * SECOND, all_up), "{count} nodes form a mesh");
        let forms = world.now - start;
        let end = world.now + 60 * SECOND;
        world.run(end, |_| false);

        let (start, before) = (world.now, world.sent);
        let downs: u64 = world.nodes.iter().map(|node| node.downs).sum();
        world.run(start + watched * SECOND, |_| false);
        let idle = rate(before, world.sent, watched, count);
        let false_deaths: u64 = world.nodes.iter().map(|node| node.downs).sum::<u64>() - downs;

        let start = world.now;
        world.at(0, |core, now| core.add_route("cmd/obu-1", now));
        let known = |world: &World| world.nodes[1..].iter().all(|node| node.routes_added == 1);
        assert!(world.run(start + 60 * SECOND, known), "a subscription is known everywhere");
        let subscription = world.now - start;

        let sides: Vec<bool> = (0..count).map(|node| node % 2 == 0).collect();
        world.part(Some(sides));
        let end = world.now + 120 * SECOND;
        world.run(end, |_| false);
        world.part(None);
        let start = world.now;
        assert!(world.run(start + 300 * SECOND, all_up), "a mesh of {count} heals");
        let heals = world.now - start;

        world.end(count - 1);
        let start = world.now;
        let dead = |world: &World| world.nodes[..count - 1].iter().all(|node| node.up == count - 2);
        let known = world.run(start + 300 * SECOND, dead);
        let death = if known { millis(world.now - start) } else { "more than 300 s".into() };
        println!(
            "| {count} | {} | {:.0} | {:.0} | {:.1} | {false_deaths} | {watched} s | {} | {death} \
             | {} |",
            millis(forms),
            idle.0,
            idle.1,
            idle.2,
            millis(subscription),
            millis(heals)
        );
    }
}

fn rate(before: Sent, after: Sent, secs: u64, nodes: usize) -> (f64, f64, f64) {
    let each = |bytes: u64| bytes as f64 / secs as f64 / nodes as f64;
    let swim = each(after.datagram_bytes - before.datagram_bytes);
    let frames = each(after.frame_bytes - before.frame_bytes);
    let packets = each(after.datagrams + after.frames - before.datagrams - before.frames);
    (swim + frames, swim, packets)
}

fn millis(millis: u64) -> String {
    format!("{:.2} s", millis as f64 / 1_000.0)
}

/// A session as a vehicle has it: four subscriptions, one of them its own.
fn session(number: u64, epoch: u64) -> (ClientKey, Bytes) {
    let client = ClientKey::anonymous(&format!("obu-{number:08}"));
    let claim = Claim { epoch, node: name(usize::try_from(number % 16).expect("small")).key() };
    let mut entry = RegistryEntry::new(claim, false);
    let filter = format!("cmd/obu-{number:08}");
    entry.subscribe(
        claim,
        SubscriptionEntry {
            filter,
            qos: 1,
            no_local: false,
            retain_as_published: false,
            retain_handling: 0,
            id: None,
        },
    );
    (client, entry.encode().expect("an entry is small"))
}

const SESSIONS: u64 = 1_000_000;

/// Every hundredth has moved.
const CHANGED_EVERY: u64 = 100;

/// What one of two holders has, if sessions have moved on so many `sides`.
fn sessions(side: u64, sides: u64) -> Restored {
    let epoch = |number: u64| 1 + u64::from(side < sides && number % CHANGED_EVERY == side);
    let registry = (0..SESSIONS).map(|number| session(number, epoch(number))).collect();
    Restored { registry, ..Restored::default() }
}

fn allocated() -> u64 {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated.saturating_sub(stats.bytes_deallocated) as u64
}

/// What a holder keeps of each session.
fn registry_memory() {
    let size: usize = (0..1_000).map(|number| session(number, 1).1.len()).sum();
    let before = allocated();
    let world = World::new(1, 1, |_| sessions(0, 0));
    let after = allocated();
    assert_eq!(world.nodes[0].core.counters().entries, SESSIONS);
    println!(
        "\nregistry: {SESSIONS} sessions of {} encoded bytes, {} B each in memory",
        size / 1_000,
        (after - before) / SESSIONS
    );
}

/// Two holders of a million sessions meet: equal, then with 10,000 that changed on one side, and on each.
fn registry_repair() {
    for sides in 0..=2 {
        let mut world = World::new(2, 1, |node| sessions(node as u64, sides));
        let start = world.now;
        let linked = |world: &World| world.nodes.iter().all(|node| node.core.peers().len() == 1);
        assert!(world.run(start + 60 * SECOND, linked), "two nodes meet");
        let (start, before) = (world.now, world.sent);
        let changed = (0..SESSIONS).filter(|number| number % CHANGED_EVERY < sides);
        let clients: Vec<ClientKey> = changed.map(|number| session(number, 1).0).collect();
        let equal = |world: &World| {
            clients.iter().all(|client| {
                let known = world.nodes.iter().map(|node| node.core.registry_entry(client));
                known.flatten().all(|known| known.owner_claim().epoch == 2)
            })
        };
        let mut checked = 0;
        let repaired = world.run(start + 60 * SECOND, |world| {
            world.now >= checked + 10 && {
                checked = world.now;
                equal(world)
            }
        });
        assert!(repaired, "the holders are equal in the end");
        let took = world.now - start;
        world.run(start + 20 * SECOND, |_| false);
        let bytes = world.sent.frame_bytes - before.frame_bytes;
        println!(
            "repair of two holders of {SESSIONS} with {} changed on {sides} sides: {:.2} MB, {}",
            SESSIONS / CHANGED_EVERY,
            bytes as f64 / 1e6,
            millis(took)
        );
    }
}

/// What a node keeps of each filter of another node.
fn routes_memory() {
    let before = allocated();
    let nodes = 16;
    let world = World::new(1, 1, |_| {
        let of = |node: usize| {
            let each = SESSIONS / nodes as u64;
            let route =
                |number: u64| (format!("cmd/obu-{:08}", number * 16 + node as u64).into(), number);
            let head = RouteHead { incarnation: 1, seq: each };
            let origin: NodeKey = name(node + 1).key();
            RestoredRoutes { origin, head, routes: (0..each).map(route).collect() }
        };
        Restored { routes: (0..nodes).map(of).collect(), ..Restored::default() }
    });
    let after = allocated();
    let known = world.nodes[0].core.remote_routes().count() as u64;
    println!("\nroutes: {known} of {nodes} nodes, {} B each in memory", (after - before) / known);
}
