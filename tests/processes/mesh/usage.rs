//! What realms use, against a relay that counts their packets; and their limits.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use verge_mqtt_proto::{DecodeLimits, QoS, ReasonCode, packet_size};

use super::relay::{Relay, Way};
use crate::client::Client;
use crate::functions::{deploy, tagging};
use crate::node::{Node, linked, routed};
use crate::ports;
use crate::programs::{output_of, run};
use crate::python::python_with;
use crate::rules::{configured, rule};
use crate::site::Site;
use crate::time::{millis, now, pause, until};

const REALMS: [&str; 2] = ["a", "b"];

#[derive(Debug, Default, Clone, Copy)]
struct Passed {
    bytes: usize,
    messages: usize,
}

/// What has passed between the clients of a realm and any node.
#[derive(Default, Clone)]
struct Counted {
    inward: Arc<Mutex<Passed>>,
    outward: Arc<Mutex<Passed>>,
}

impl Counted {
    /// An address that leads one connection to `node`.
    fn way_to(&self, node: SocketAddr) -> SocketAddr {
        let (listener, counted) = (TcpListener::bind("127.0.0.1:0").expect("a port"), self.clone());
        let addr = listener.local_addr().expect("it is bound");
        std::thread::spawn(move || {
            let ((client, _), node) =
                (listener.accept().expect("a client"), TcpStream::connect(node).expect("a node"));
            std::thread::scope(|scope| {
                scope.spawn(|| pass(&client, &node, &counted.inward));
                pass(&node, &client, &counted.outward);
            });
        });
        addr
    }

    fn row(&self, realm: &str) -> Value {
        let [inward, outward] =
            [&self.inward, &self.outward].map(|it| *it.lock().expect("no relay has panicked"));
        json!({"realm": realm, "messages_in": inward.messages, "bytes_in": inward.bytes,
            "messages_out": outward.messages, "bytes_out": outward.bytes})
    }
}

fn pass(mut from: &TcpStream, mut to: &TcpStream, passed: &Mutex<Passed>) {
    let (mut read, mut unframed) = (vec![0; 64 << 10], Vec::new());
    to.set_nodelay(true).expect("it is a socket");
    while let Ok(count @ 1..) = from.read(&mut read) {
        unframed.extend_from_slice(&read[..count]);
        while let Some(size) = packet_size(&unframed, &DecodeLimits::default()).expect("MQTT")
            && size <= unframed.len()
        {
            let mut passed = passed.lock().expect("no relay has panicked");
            passed.bytes += size;
            passed.messages += usize::from(unframed[0] >> 4 == 3);
            unframed.drain(..size);
        }
        // What a node sends to a client that has left counts too.
        let _ = to.write_all(&read[..count]);
    }
    let _ = to.shutdown(Shutdown::Write);
}

/// The node with a listener for each of [`REALMS`] beside its own.
fn with_realms(node: Node) -> (Node, [SocketAddr; 2]) {
    let [a, b] = REALMS.map(|_| ports::free());
    let listeners =
        [format!("url='tcp://{a}', mountpoint='a/'"), format!("url='tcp://{b}', mountpoint='b/'")];
    (node.with_listeners(&listeners), [a, b])
}

#[test]
fn usage_in_a_delta_table_is_what_a_relay_saw_through_handovers_a_partition_and_a_restart() {
    let (site, python) = (Site::new(), python_with("deltalake==1.8.0"));
    let rules = rule("usage", "SELECT * FROM '$events/usage'", "{ type = 'sink', name = 'usage' }")
        + &rule("copy", "SELECT payload FROM 'a/up'", "{ type = 'republish', topic = 'copies' }");
    let node = |name, role| {
        with_realms(
            configured(&site, site.mesh_node(name, role, &[]), &rules).with(["usage.interval=1s"]),
        )
    };
    let ((desk, at_desk), (unit, at_unit)) = (node("desk", "regional"), node("unit", "rsu"));
    let sink = "[[sinks]]\nname = 'usage'\ntype = 'delta'\ntable = 'usage'\n\
        types = { incarnation = 'long', seq = 'long', from = 'timestamp', to = 'timestamp' }";
    let cloud =
        configured(&site, site.cloud("cloud", &[]), sink).with(["lake.commit_interval=200ms"]);
    let mut nodes = [desk, unit, cloud];
    let relay = Relay::new(
        nodes.iter().map(Node::mesh_addr).collect(),
        &[Ipv4Addr::LOCALHOST.into(); 3],
        1,
    );
    for (index, node) in nodes.iter_mut().enumerate() {
        node.args(["--set", &format!("mesh.advertise={}", relay.front(index))]);
        node.args(["--join", &relay.front(0).to_string()]);
        node.start();
    }
    linked(&[&nodes[0], &nodes[1]]);

    let counted = REALMS.map(|_| Counted::default());
    let mut cars = [Client::v5("car"), Client::v4("car")];
    let mut drive = |at: [SocketAddr; 2], messages: usize| {
        for ((car, counted), addr) in cars.iter_mut().zip(&counted).zip(at) {
            // After a partition, the merger of its two sessions may end a connection.
            until("the car stays connected", || {
                car.connect_patiently(counted.way_to(addr));
                car.work(millis(300));
                car.is_connected()
            });
            car.subscribe("up", QoS::ExactlyOnce);
            for number in 0..messages {
                let payload = "x".repeat(if number == 7 { 9_000 } else { number });
                car.publish("up", &payload, QoS::ALL[number % 3]);
            }
            car.settle();
            car.work(millis(300));
            car.disconnect();
        }
    };
    drive(at_desk, 30);
    drive(at_unit, 60);
    relay.around(1, Way::CUT);
    drive(at_unit, 20);
    drive(at_desk, 10);
    relay.around(1, Way::CLEAR);
    linked(&[&nodes[0], &nodes[1]]);
    drive(at_unit, 10);
    nodes[1].terminate();
    nodes[1].start();
    drive(at_unit, 10);

    let sums = "SELECT realm, CAST(sum(messages_in) AS BIGINT) AS messages_in, CAST(sum(bytes_in) AS BIGINT) AS bytes_in, \
        CAST(sum(messages_out) AS BIGINT) AS messages_out, CAST(sum(bytes_out) AS BIGINT) AS bytes_out \
        FROM usage GROUP BY realm ORDER BY realm";
    let query = |sql| {
        let answer =
            run(&mut site.verge_cloud(["query", sql, "--lake", "lake", "--format", "json"]));
        serde_json::from_slice::<Value>(&answer.stdout).unwrap_or_default()
    };
    let seen = || json!([counted[0].row("a"), counted[1].row("b")]);
    until("the table has what the relay saw", || query(sums) == seen());
    let read = "import deltalake, json, sys\n\
        rows = deltalake.QueryBuilder().register('usage', deltalake.DeltaTable(sys.argv[1])).execute(sys.argv[2])\n\
        print(json.dumps(rows.read_all().to_struct_array().to_pylist()))";
    let read =
        output_of(Command::new(python).args(["-c", read]).arg(site.lake().join("usage")).arg(sums));
    assert_eq!(serde_json::from_str::<Value>(&read).unwrap(), seen());
    let checks = query(
        "SELECT count(*) = count(DISTINCT concat(realm, node, incarnation, '/', seq)) AS once, \
         sum(rule_actions) = 140 AS actions, sum(session_seconds) > sum(connection_seconds) AS offline FROM usage",
    );
    assert_eq!(checks, json!([{"once": true, "actions": true, "offline": true}]));

    // The unit has counted only since its restart.
    let [desk, unit, _] = &nodes;
    assert_eq!(desk.metric("verge_realm_messages_in_total", "realm=\"a\""), 40);
    assert_eq!(unit.get("/api/v1/usage?realm=b")["items"][0]["messages_in"], 50);
    assert!(
        desk.ctl(["usage", "a"]).lines().nth(1).unwrap().split_whitespace().take(2).eq(["a", "50"])
    );
}

#[test]
fn quotas_are_set_for_a_running_mesh_and_a_noisy_tenant_slows_only_itself() {
    let site = Site::new();
    let issuer = "settings.issuers=desk";
    let desk = site.mesh_node("desk", "regional", &[]).with([issuer]).started();
    let (unit, [a, b]) = with_realms(site.mesh_node("unit", "rsu", &[&desk]).with([issuer]));
    let unit = unit.started();
    linked(&[&desk, &unit]);
    let mut office = Client::v5("office");
    office.connect(desk.mqtt);
    office.subscribe("+/up", QoS::AtLeastOnce);
    routed(&unit, "+/up", &desk);
    let [mut new, mut old, mut away] = [Client::v5("new"), Client::v4("old"), Client::v5("away")];
    let mut quiet = Client::v5("quiet");
    [&mut new, &mut old, &mut away].into_iter().for_each(|car| _ = car.connect(a));
    quiet.connect(b);
    away.disconnect();

    let limits = "realms=[{name='a', publish_rate_max=50, sessions_max=3}]";
    desk.ctl(["config", "set", limits]);
    until("the unit has the quota", || unit.metric("verge_realm_sessions", "realm=\"a\"") == 3);
    assert_eq!(unit.ready_lines().len(), 1);
    assert!(Client::v5("fourth").try_connect(a).is_err());

    new.refused = Some(Vec::new());
    let began = now();
    (0..200).for_each(|_| new.publish("up", "new", QoS::AtLeastOnce));
    new.settle();
    let (refused, took) = (new.refused.take().unwrap(), began.elapsed());
    assert!(refused.iter().all(|code| *code == ReasonCode::QuotaExceeded));
    let passed = 200 - refused.len();
    assert!((50..=51 + took.as_millis() as usize / 20).contains(&passed), "{passed} in {took:?}");
    assert_eq!(unit.metric("verge_realm_refused_total", "realm=\"a\""), refused.len() as u64 + 1);

    // MQTT 3.1.1 cannot be refused, so it is slowed, and loses nothing.
    let began = now();
    (0..120).for_each(|_| old.publish("up", "old", QoS::AtLeastOnce));
    (0..200).for_each(|_| quiet.publish("up", "quiet", QoS::AtLeastOnce));
    quiet.settle();
    new.publish("up", "in its turn", QoS::AtLeastOnce);
    new.settle();
    old.settle();
    assert!(began.elapsed() >= millis(1_300));
    let got = Vec::from_iter((0..passed + 321).map(|_| office.next().text().to_owned()));
    assert_eq!(got.iter().filter(|text| *text == "old").count(), 120);

    desk.ctl(["config", "set", "realms=[]"]);
    until("the quota is lifted", || Client::v5("fourth").try_connect(a).is_ok());
    pause(millis(100));
    (0..200).for_each(|_| new.publish("up", "new", QoS::AtLeastOnce));
    new.settle();
}

#[test]
fn a_rule_starts_the_counting_and_a_stop_reports_the_open_interval() {
    let site = Site::new();
    let (node, [a, _]) = with_realms(site.node("alone"));
    let mut node = node.started();
    let (mut car, mut office) = (Client::v5("car"), Client::v5("office"));
    car.connect(a);
    office.connect(node.mqtt);
    office.subscribe("usage/a", QoS::AtLeastOnce);
    office.disconnect();
    assert!(node.ctl(["usage", "--json"]).contains("it counts no usage"));
    let action = json!({"type": "republish", "topic": "usage/${realm}", "payload": "${.}", "qos": 1, "retain": false});
    let rule = json!({"id": "usage", "sql": "SELECT * FROM '$events/usage'", "actions": [action]});
    node.post("/api/v1/rules", &rule);
    deploy(&site, &node, "f", &tagging("t", 0), &["--on", "a/up", "--publish", "out"]);
    let mut sent = 0;
    until("the function has run for the realm", || {
        sent += 1;
        crate::rules::send(&mut car, "up", &json!(1));
        node.metric("verge_realm_function_fuel_total", "realm=\"a\"") > 0
    });
    node.terminate();
    node.start();
    office.connect(node.mqtt);
    let mut reported = 0;
    while reported < sent {
        let row: Value = serde_json::from_slice(&office.next().payload).unwrap();
        assert_eq!([&row["event"], &row["node"]], ["realm.usage", "alone"]);
        reported += row["messages_in"].as_u64().unwrap();
    }
    assert_eq!(reported, sent);
}

#[test]
fn the_open_interval_is_reported_once_after_a_crash() {
    let site = Site::new();
    let republish = "{type='republish', topic='usage', payload='${messages_in}', qos=1}";
    let toml = rule("usage", "SELECT * FROM '$events/usage' WHERE messages_in > 0", republish);
    let mut node =
        configured(&site, site.node("alone").with(["usage.interval=24h"]), &toml).started();
    let mut office = Client::v5("office");
    office.connect(node.mqtt);
    office.subscribe("usage", QoS::AtLeastOnce);
    for count in [5, 3] {
        let mut car = crate::rules::connected(&node, "car");
        (0..count).for_each(|_| car.publish("up", "x", QoS::AtLeastOnce));
        car.settle();
        office.disconnect();
        pause(millis(3_000));
        node.kill();
        node.start();
        office.connect(node.mqtt);
        assert_eq!(office.next().text(), count.to_string());
        office.settle();
    }
}

#[test]
fn neither_reconnecting_nor_properties_get_past_a_realms_rate() {
    const LONG: &str = match str::from_utf8(&[b'x'; 50_000]) {
        Ok(text) => text,
        Err(_) => "",
    };
    let site = Site::new();
    let (node, [a, _]) = with_realms(site.node("alone"));
    let node = node.with(["realms=[{name='a', publish_bytes_rate_max=1000}]"]).started();
    let is_refused = || {
        let mut car = Client::v5("car").with_clean_start();
        (car.refused, car.properties) = (Some(Vec::new()), &[("padding", LONG)]);
        car.connect(a);
        car.publish("up", "", QoS::AtLeastOnce);
        car.settle();
        car.disconnect();
        until("the realm has no client", || node.list("sessions").is_empty());
        car.refused == Some(vec![ReasonCode::QuotaExceeded])
    };
    assert_eq!([(); 3].map(|()| is_refused()), [false, true, true]);
}

#[test]
fn clients_without_a_realm_are_counted() {
    let site = Site::new();
    let node = site.node("alone").with(["usage.interval=1s"]).started();
    let mut car = crate::rules::connected(&node, "car");
    (0..10).for_each(|_| car.publish("up", "x", QoS::AtLeastOnce));
    car.settle();
    until("they are counted", || node.metric("verge_realm_messages_in_total", "realm=\"\"") == 10);
}

#[test]
fn a_drain_reports_the_open_interval_of_a_node_without_sessions() {
    let site = Site::new();
    let republish = "{type='republish', topic='usage', payload='${messages_in}', qos=1}";
    let toml = rule("usage", "SELECT * FROM '$events/usage'", republish);
    let desk = site.mesh_node("desk", "regional", &[]).started();
    let unit = site.mesh_node("unit", "rsu", &[&desk]).with(["usage.interval=24h"]);
    let unit = configured(&site, unit, &toml).started();
    linked(&[&desk, &unit]);
    let mut office = crate::rules::subscriber(&desk, "office", "usage");
    routed(&unit, "usage", &desk);
    let mut car = Client::v4("car").with_clean_start();
    car.connect(unit.mqtt);
    (0..5).for_each(|_| car.publish("up", "x", QoS::AtLeastOnce));
    car.settle();
    car.disconnect();
    until("its session has ended", || unit.list("sessions").is_empty());
    unit.ctl(["drain", "--stay"]);
    assert_eq!(office.next().text(), "5");
}
