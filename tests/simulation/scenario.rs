//! A run from its beginning to its end: a mesh forms, has its trouble, and settles.

use verge_mqtt_proto::QoS;

use crate::diary::Diary;
use crate::family::{BUSY, Family, SPILLS, STRICT_BORDERS, WHIMS};
use crate::fickle::{FICKLE, TOPICS};
use crate::invariants;
use crate::plan::Plan;
use crate::power::Power;
use crate::world::{Act, MS, SECOND, World};

/// How long a mesh may take to form.
const FORMING_MAX: u64 = 30 * SECOND;

/// How long a mesh may take to settle once trouble is over: some rounds of the slowest back-off,
/// the linger of old routes, and the time for which messages are remembered after it; and as long as a client that
/// came back may take to send again what it has in flight, twice if it has begun.
const SETTLING_MAX: u64 = 300 * SECOND;

/// How long clients of a node that is lost for good may take to have what it owed them.
const RESCUED: u64 = 30 * SECOND;

/// Runs a plan to its end. The world that comes back has been judged.
pub(crate) fn run(plan: &Plan) -> World {
    run_with(plan, |_| ())
}

/// As [`run`], with a change to the world before its mesh forms.
pub(crate) fn run_with(plan: &Plan, prepare: impl FnOnce(&mut World)) -> World {
    let Plan { family, seed, topology, nodes, sites, clients, acts } = plan;
    let (family, nodes) = (*family, *nodes);
    let mut world = World::new(*seed ^ 0x5bd1_e995, sites, family, *topology, Power::of(*seed));
    for node in world.nodes.iter_mut().filter(|_| (SPILLS..STRICT_BORDERS).contains(seed)) {
        node.queue_bound = Some([2, 4, 8][(seed / 3 % 3) as usize]);
    }
    prepare(&mut world);
    for part in clients {
        world.add_client(&part.name, part.version, &part.wants, part.node);
        if part.name.starts_with(FICKLE) {
            let diary = Diary { has_faults: !family.is_fault_free(), ..Diary::default() };
            world.oracle.diaries.insert(part.name.clone(), diary);
        }
        if let Some(client) = world.clients.last_mut() {
            let vehicle = part.name.starts_with('v');
            client.has_wills = family.has_wills() && vehicle;
            client.next_terms = part.terms;
            client.message_expiry_secs = Family::SKEWED.contains(&family).then_some(600);
            if family == Family::WillsTakenOver {
                // A session that is resumed within the delay has no Will published [MQTT-3.1.3-9].
                client.will_delay_secs = 0;
            }
            // None, the last, or often an older one; whatever the family.
            client.keeps_token_of = seed / 7 % 3;
            if Family::OVERLAPS.contains(&family) {
                client.keeps_token_of = u64::from(part.name != crate::overlap::TOKENLESS);
                client.reuses_ids = seed.is_multiple_of(2);
            }
            client.steered = family.is_steered() && vehicle;
        }
    }
    let end = world.now + FORMING_MAX;
    let formed = world.run_while(end, |world| {
        world.clients.iter().any(|client| !client.up || !client.subscribed)
            || world.links() != world.links_due()
            || invariants::routes_differ(world).is_some()
            || invariants::copies_lack(world)
    });
    if !formed {
        let why = invariants::routes_differ(&mut world).unwrap_or_else(|| "somebody waits".into());
        world.oracle.fail("a mesh forms", why);
        return world;
    }
    for client in 0..world.clients.len() {
        let name = world.clients[client].name.clone();
        let now = world.now;
        world.oracle.counts_from(&name, now);
    }
    if family == Family::Far {
        world.network.move_apart(150, 0.05);
    }
    if family == Family::Storm || Family::OF_ORDER.contains(&family) {
        world.network.move_apart(45, 0.02);
    }
    if family.is_rush() {
        world.network.move_apart(45, 0.02);
        world.gap = 10 * MS;
    }
    if family == Family::Fetched {
        world.network.move_together();
    }
    if (BUSY..WHIMS).contains(seed) {
        world.network.left_out = [0.1, 0.5, 0.9][(seed % 3) as usize];
    }
    world.write_back();
    let start = world.now;
    for (at, act) in acts {
        world.plan(start + at, act.clone());
    }
    world.run_until(start + family.trouble());
    invariants::judge_before_heal(&mut world, family);
    world.heal();
    if let Some(node) = world.nodes.iter().position(|node| node.is_lost) {
        // Its operator gives it up when all its clients are served elsewhere.
        world.run_until(world.now + RESCUED);
        let to = (node + 1) % nodes;
        world.plan(world.now, Act::Forget { node, to });
    }
    if settles(&mut world) && probe(&mut world) {
        invariants::judge(&mut world, family);
    } else if let Some(why) = invariants::unsettled(&mut world) {
        world.oracle.fail("a mesh settles", why);
    }
    world
}

fn settles(world: &mut World) -> bool {
    world.run_while(world.now + SETTLING_MAX, |world| invariants::unsettled(world).is_some())
}

/// Publishes once more to all that fickle clients may want, so that a subscription that was lost shows.
fn probe(world: &mut World) -> bool {
    if world.oracle.diaries.is_empty() {
        return true;
    }
    let Some(client) = world.clients.iter().position(|it| it.name == "app-0") else { return true };
    for topic in TOPICS {
        let act = Act::Publish { client, topic: topic.into(), qos: QoS::ExactlyOnce };
        world.plan(world.now + SECOND, act);
    }
    world.run_until(world.now + 2 * SECOND);
    settles(world)
}
