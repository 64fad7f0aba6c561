//! Convergence: a node's routes are the filters of its sessions and one marker for each of their groups,
//! and every replica of them in its region is equal. What a region is known to want elsewhere covers
//! just what its nodes want.

use std::collections::{BTreeMap, BTreeSet};

use verge_broker_core::router::presence::Presence;
use verge_broker_core::shard::api::{Answer, Query};
use verge_model::Now;

use crate::oracle::GROUP;
use crate::world::World;
use crate::world::node::Process;

pub(super) fn unsettled(world: &mut World) -> Option<String> {
    let clocks: Vec<_> = (0..world.nodes.len()).map(|node| world.clock(node)).collect();
    let mut routes = Vec::new();
    for (node, now) in world.nodes.iter_mut().zip(clocks).filter(|(node, _)| !node.is_lost) {
        let Some(process) = &mut node.process else { return Some(format!("{} is down", node.id)) };
        let wanted = due_routes(process, now);
        let own: BTreeSet<String> = process.hub.core().own_routes().map(str::to_owned).collect();
        if own != wanted {
            return Some(format!("{} routes {own:?}, its sessions want {wanted:?}", node.id));
        }
        routes.push((node.id.clone(), node.region, own));
    }
    for node in &world.nodes {
        let Some(process) = &node.process else { continue };
        let core = process.hub.core();
        if node.is_leaf() {
            // It is told only of its neighbours' routes, and of the groups of its own clients.
            let own = |filter: &str| {
                core.own_routes().any(|route| route.starts_with(GROUP) && filter.ends_with(route))
            };
            let neighbours = BTreeSet::from_iter(core.linked_neighbours());
            let linked = routes.iter().filter(|(origin, ..)| neighbours.contains(&origin.key()));
            for (origin, _, own) in linked {
                let of = core.remote_routes().filter(|(key, _)| *key == origin.key());
                if *own != of.map(|(_, filter)| filter.to_string()).collect() {
                    return Some(format!("{} lacks routes of its neighbour {origin}", node.id));
                }
            }
            let of_others = core.remote_routes().filter(|(key, _)| !neighbours.contains(key));
            let mut told = of_others.chain(core.region_routes());
            if let Some((_, filter)) = told.find(|(_, filter)| !own(filter)) {
                return Some(format!("the leaf {} knows of {filter}", node.id));
            }
            continue;
        }
        let others = routes.iter().filter(|(origin, ..)| *origin != node.id);
        for (origin, _, own) in others.filter(|(_, region, _)| *region == node.region) {
            let of = core.remote_routes().filter(|(key, _)| *key == origin.key());
            let known: BTreeSet<String> = of.map(|(_, filter)| filter.to_string()).collect();
            if known != *own {
                return Some(format!("{} knows {known:?} of {origin}, not {own:?}", node.id));
            }
        }
        let told: Vec<_> = core.region_routes().collect();
        let told: BTreeSet<&str> = told.iter().map(|(_, filter)| &**filter).collect();
        let beyond = routes.iter().filter(|(_, region, _)| *region != node.region);
        let wanted: BTreeSet<&str> =
            beyond.flat_map(|(.., own)| own.iter().map(String::as_str)).collect();
        // A topic that a filter wants: nothing here has more levels.
        let topic = |filter: &str| filter.replace(['#', '+'], "0");
        let covers = |one: &&str, other: &str| {
            **one == *other || verge_mqtt_proto::matches(one, &topic(other))
        };
        let missing = wanted.iter().find(|filter| !told.iter().any(|one| covers(one, filter)));
        let stale = told.iter().find(|filter| !wanted.iter().any(|one| covers(one, filter)));
        if missing.is_some() || stale.is_some() {
            return Some(format!("{} knows {told:?} of other regions, not {wanted:?}", node.id));
        }
    }
    None
}

/// The filters of a node's sessions, and for each group the marker that says if a member is connected.
fn due_routes(process: &mut Process, now: Now) -> BTreeSet<String> {
    let mut connected = BTreeSet::new();
    for answer in process.query(&Query::Sessions, now) {
        let Answer::Sessions(sessions) = answer else { continue };
        connected.extend(sessions.into_iter().filter(|it| it.connected).map(|it| it.client));
    }
    let mut is_online = BTreeMap::<String, bool>::new();
    for answer in process.query(&Query::Subscriptions, now) {
        let Answer::Subscriptions(subscriptions) = answer else { continue };
        for held in subscriptions {
            let filter = held.filter.as_str().to_owned();
            *is_online.entry(filter).or_default() |= connected.contains(&held.client);
        }
    }
    let mut routes = BTreeSet::new();
    for (filter, is_online) in is_online {
        if filter.starts_with(GROUP) {
            let presence = if is_online { Presence::Online } else { Presence::Offline };
            routes.insert(presence.marker(&filter).expect("filters are short").to_string());
        }
        routes.insert(filter);
    }
    // A work queue has one route, whatever its workers have subscribed to.
    for queue in process.shared.work_queues() {
        routes.remove(queue.queue_group.as_str());
        routes.insert(queue.share_group.to_string());
    }
    routes
}
