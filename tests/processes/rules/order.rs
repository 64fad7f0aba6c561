//! The rows of a vehicle keep their order when it roams.
//!
//! `VERGE_SINK_KILLS` sets how often the nodes and the cloud tier are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::actions::logged_rows;
use super::contract::{kills, lines};
use super::{configured, rule, send};
use crate::background::beside;
use crate::client::Client;
use crate::faults::shim::Faults;
use crate::node::{Node, linked};
use crate::programs::output_of;
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::{SOON, millis, now, pause, until};

const SELECT: &str = "SELECT clientid AS car, payload.n AS n, '' AS text FROM 'up'";

const CARS: usize = 8;

/// Two nodes with these actions. The first lingers longer, so the second's rows would overtake its.
fn nodes(site: &Site, actions: &str, toml: &str) -> [Node; 2] {
    nodes_with("session.copies=1", site, actions, toml)
}

fn nodes_with(setting: &str, site: &Site, actions: &str, toml: &str) -> [Node; 2] {
    let toml = rule("r", SELECT, actions) + toml;
    let node = |name, join: &[&Node], linger| {
        configured(site, site.mesh_node(name, "regional", join), &toml)
            .with([linger, setting])
            .started()
    };
    let a = node("a", &[], "uplink.linger=300ms");
    let b = node("b", &[&a], "uplink.linger=10ms");
    linked(&[&a, &b]);
    [a, b]
}

fn postgres_sink(server: &Server, more: &str) -> String {
    let url = format!("postgres://verge@{}/postgres", server.addr);
    format!(
        "[[sinks]]\nname = 'out'\ntype = 'postgres'\nurl = '{url}'\nsecret_env = 'SECRET'\ntable = 't'\n{more}"
    )
}

fn table(server: &Server, order: &str) -> Vec<Value> {
    lines(&output_of(&mut server.psql(&format!("SELECT to_json(t) FROM t ORDER BY {order}"))))
}

#[derive(Default)]
struct Journeys {
    sent: BTreeMap<String, Vec<u64>>,
    /// Each vehicle's first reports after it has moved while a node was down.
    cuts: BTreeMap<String, Vec<u64>>,
}

/// Each vehicle numbers its reports, and moves after each few. Every other one also does during an `outage`.
fn drive(nodes: [SocketAddr; 2], outage: &Mutex<()>, is_over: &AtomicBool) -> Journeys {
    let mut journeys = Journeys::default();
    let mut rng = StdRng::seed_from_u64(84);
    let mut cars = Vec::from_iter((0..CARS).map(|it| (Client::v5(&format!("car-{it}")), 0)));
    let mut places = [0; CARS];
    while !is_over.load(Ordering::Acquire) {
        let index = rng.random_range(0..CARS);
        let (car, last) = &mut cars[index];
        let calm = outage.try_lock().ok();
        let moves = rng.random_bool(0.5) && (calm.is_some() || index % 2 == 1);
        if moves && calm.is_none() {
            journeys.cuts.entry(car.id().into()).or_default().push(*last + 1);
        }
        let _moving = calm.filter(|_| moves);
        places[index] ^= usize::from(moves);
        let first = places[index];
        if car.try_connect(nodes[first]).is_err() {
            pause(millis(20));
            continue;
        }
        for _ in 0..rng.random_range(1..4) {
            *last += 1;
            car.publish("up", &json!({ "n": last }).to_string(), QoS::ExactlyOnce);
        }
        let deadline = now() + SOON;
        while !car.is_settled() {
            assert!(now() < deadline, "{} has no acknowledgement", car.id());
            // Its session is at that node, and it waits for that to return.
            if !car.is_connected() && car.try_connect(nodes[first]).is_err() {
                pause(millis(20));
            }
            car.work(millis(1));
        }
    }
    let sent = cars.into_iter().map(|(car, last)| (car.id().to_owned(), (1..=last).collect()));
    Journeys { sent: sent.collect(), ..journeys }
}

fn by_car(rows: impl IntoIterator<Item = Value>) -> BTreeMap<String, Vec<u64>> {
    let mut cars = BTreeMap::<String, Vec<u64>>::new();
    for row in rows {
        let car = row["car"].as_str().unwrap().to_owned();
        cars.entry(car).or_default().push(row["n"].as_u64().unwrap());
    }
    cars
}

fn count(cars: &BTreeMap<String, Vec<u64>>) -> usize {
    cars.values().map(Vec::len).sum()
}

#[test]
fn no_row_of_a_roaming_vehicle_is_lost_doubled_or_out_of_order_through_kills() {
    let site = Site::new();
    let server = Server::postgres(
        "CREATE TABLE t (car text, n int, text text, o bigint, arrival bigserial)",
    );
    let [a, b] = nodes(&site, "{ type = 'sink', name = 'out' }", "");
    // A loaded machine can take longer for a restart than the default wait.
    let sink = postgres_sink(&server, "order_field = 'o'\norder_wait = '2m'");
    let cloud = configured(&site, site.cloud("cloud", &[&a, &b]), &sink).env("SECRET", PASSWORD);
    let mut all = [a, b, cloud.started()];
    let (addresses, outage) = ([all[0].mqtt, all[1].mqtt], Mutex::new(()));
    let Journeys { sent, cuts } = beside(
        |is_over| drive(addresses, &outage, is_over),
        || {
            let mut rng = StdRng::seed_from_u64(50);
            for kill in 0..kills() {
                let before = all[2].metric("verge_sink_rows_total", "out");
                until("rows flow", || all[2].metric("verge_sink_rows_total", "out") > before + 20);
                pause(millis(rng.random_range(0..300)));
                let _outage = outage.lock().unwrap();
                all[kill % 3].kill();
                all[kill % 3].start();
                linked(&[&all[0], &all[1]]);
            }
        },
    );
    until("all rows are there", || table(&server, "arrival").len() >= count(&sent));
    assert_eq!(by_car(table(&server, "o")), sent);
    // Across a cut only the order field can hold. Between two cuts, rows must also arrive in order.
    let mut arrived = by_car(table(&server, "arrival"));
    for (car, cuts) in &cuts {
        arrived.get_mut(car).unwrap().sort_by_key(|n| cuts.partition_point(|cut| cut <= n));
    }
    assert_eq!(arrived, sent);
    println!("{} rows, {} kills, {} moves during one", count(&sent), kills(), count(&cuts));
}

#[test]
fn a_webhook_gets_the_rows_of_a_vehicle_from_its_old_node_first() {
    let (site, server) = (Site::new(), Server::webhook());
    let toml =
        format!("[[webhooks]]\nname = 'out'\nurl = 'http://{}/'\norder_field = 'o'\n", server.addr);
    let [a, b] = nodes(&site, "{ type = 'webhook', name = 'out' }", &toml);
    let mut car = Client::v5("car");
    server.signal("STOP");
    for (node, numbers) in [(&a, 1..=30), (&b, 31..=32), (&a, 33..=34)] {
        car.connect(node.mqtt);
        numbers.for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    }
    server.signal("CONT");
    let rows = || {
        let mut seen = BTreeSet::new();
        Vec::from_iter(logged_rows(&server).into_iter().filter(|it| seen.insert(it["n"].as_u64())))
    };
    until("all rows are there", || rows().len() == 34);
    assert_eq!(by_car(rows())["car"], Vec::from_iter(1..=34));
    assert!(rows().iter().map(|it| it["o"].as_u64().unwrap()).is_sorted_by(|a, b| a < b));
}

#[test]
fn an_upsert_keeps_the_newer_row_when_the_older_comes_from_a_node_that_was_away() {
    let site = Site::new();
    let server =
        Server::postgres("CREATE TABLE t (car text PRIMARY KEY, n int, text text, o bigint)");
    let [mut a, b] = nodes(&site, "{ type = 'sink', name = 'out' }", "");
    let (mut car, mut other) = (Client::v5("car"), Client::v5("other"));
    car.connect(a.mqtt);
    send(&mut car, "up", &json!({"n": 1}));
    other.connect(a.mqtt);
    (1..=3).for_each(|n| send(&mut other, "up", &json!({ "n": n })));
    car.connect(b.mqtt);
    send(&mut car, "up", &json!({"n": 2}));
    a.kill();

    let sink = postgres_sink(&server, "order_field = 'o'\nupsert = ['car']\norder_wait = '1s'");
    let cloud =
        configured(&site, site.cloud("cloud", &[&b]), &sink).env("SECRET", PASSWORD).started();
    let state = || json!(by_car(table(&server, "car")));
    until("the wait for the old node has ended", || state() == json!({"car": [2]}));
    assert_eq!(cloud.metric("verge_sink_order_given_up_total", "out"), 1);
    a.start();
    until("its rows have come", || a.metric("verge_outbox_rows", "out") == 0);
    assert_eq!(state(), json!({"car": [2], "other": [3]}));
}

#[test]
fn rows_wait_for_an_old_node_that_stalls_during_the_move() {
    ["session.copies=1", "session.copies=2"].into_iter().for_each(move_from_a_stalled_node);
}

fn move_from_a_stalled_node(setting: &str) {
    let (site, webhook) = (Site::new(), Server::webhook());
    let server = Server::postgres("CREATE TABLE t (car text, n int, text text, arrival bigserial)");
    let toml = format!("[[webhooks]]\nname = 'out'\nurl = 'http://{}/'\n", webhook.addr);
    let actions = "{ type = 'sink', name = 'out' }, { type = 'webhook', name = 'out' }";
    let [a, b] = nodes_with(setting, &site, actions, &toml);
    let sink = postgres_sink(&server, "order_wait = '2m'");
    let _cloud =
        configured(&site, site.cloud("cloud", &[&a, &b]), &sink).env("SECRET", PASSWORD).started();
    let mut car = Client::v5("car");
    car.connect(a.mqtt);
    send(&mut car, "up", &json!({"n": 1}));
    until("the first row is there", || table(&server, "arrival").len() == 1);
    webhook.signal("STOP");
    (2..=3).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    a.signal("STOP");
    webhook.signal("CONT");
    car.connect(b.mqtt);
    send(&mut car, "up", &json!({"n": 4}));
    pause(millis(1_000));
    a.signal("CONT");
    until("all are there", || {
        table(&server, "arrival").len() == 4 && logged_rows(&webhook).len() == 4
    });
    for rows in [table(&server, "arrival"), logged_rows(&webhook)] {
        assert_eq!(by_car(rows)["car"], [1, 2, 3, 4]);
    }
}

#[test]
fn an_upsert_is_right_for_a_unit_that_boots_with_a_wrong_clock_and_no_link() {
    let site = Site::new();
    let server =
        Server::postgres("CREATE TABLE t (car text PRIMARY KEY, n int, text text, o bigint)");
    let toml = rule("r", SELECT, "{ type = 'sink', name = 'out' }");
    let head = configured(&site, site.mesh_node("head", "regional", &[]), &toml).started();
    let unit = configured(&site, site.mesh_node("unit", "rsu", &[&head]), &toml);
    let (mut unit, faults) = Faults::of(&site, unit);
    let sink = postgres_sink(&server, "order_field = 'o'\nupsert = ['car']");
    let cloud =
        configured(&site, site.cloud("cloud", &[&head]), &sink).env("SECRET", PASSWORD).started();
    let mut n = 0;
    let mut report = |node: &Node| {
        let mut car = Client::v5("car").with_clean_start();
        n += 1;
        car.connect_patiently(node.mqtt);
        send(&mut car, "up", &json!({ "n": n }));
        car.disconnect();
        n
    };
    let shows = |n: u64| {
        until("the newest row is stored", || {
            json!(by_car(table(&server, "car"))) == json!({"car": [n]})
        });
    };
    for wrong_by_secs in [600, -600] {
        shows(report(&head));
        pause(millis(1_000));
        [&head, &cloud].into_iter().for_each(|it| it.signal("STOP"));
        faults.clock(wrong_by_secs);
        unit.start();
        let alone = report(&unit);
        [&head, &cloud].into_iter().for_each(|it| it.signal("CONT"));
        shows(alone);
        unit.kill();
        pause(millis(1_000));
    }
    shows(report(&head));
}

#[test]
fn a_table_of_connections_shows_a_vehicle_that_starts_clean_at_its_next_node_as_connected() {
    let site = Site::new();
    let server = Server::postgres("CREATE TABLE t (car text PRIMARY KEY, event text, o bigint)");
    let sql = r#"SELECT clientid AS car, event FROM "$events/client_connected", "$events/client_disconnected""#;
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    let a = configured(&site, site.mesh_node("a", "regional", &[]), &toml).started();
    let b = configured(&site, site.mesh_node("b", "regional", &[&a]), &toml).started();
    linked(&[&a, &b]);
    let sink = postgres_sink(&server, "order_field = 'o'\nupsert = ['car']");
    let cloud =
        configured(&site, site.cloud("cloud", &[&a, &b]), &sink).env("SECRET", PASSWORD).started();
    let _connections = [&a, &b].map(|node| {
        let mut car = Client::v5("car").with_clean_start();
        car.connect(node.mqtt);
        pause(millis(100));
        car
    });
    until("all events are written", || cloud.metric("verge_sink_rows_total", "out") == 3);
    assert_eq!(table(&server, "car")[0]["event"], "client.connected");
}
