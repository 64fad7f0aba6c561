//! Webhooks and bridges, which buffer on disk.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::json;
use verge_mqtt_proto::QoS;

use super::contract::{Kind, Subject, contract, lines};
use super::{configured, connected, rule, send, subscriber};
use crate::client::Client;
use crate::programs::{Running, installed};
use crate::servers::Server;
use crate::site::Site;
use crate::time::{millis, until};
use crate::{ports, web};

#[test]
fn webhook_contract() {
    let server = Server::webhook();
    let config = format!("url = 'http://{}/'", server.addr);
    let poison = json!({"n": "many"});
    contract(
        &Site::new(),
        Subject { kind: Kind::Webhook, server, config, poison, refuses: true, read: logged_rows },
    );
}

#[test]
fn one_vehicle_with_more_refused_rows_than_a_webhook_holds_stops_no_other() {
    let (site, server) = (Site::new(), Server::webhook());
    let toml = format!(
        "[[webhooks]]\nname = 'w'\nurl = 'http://{}/'\nbody = '${{payload}}'\n{}",
        server.addr,
        rule("r", "SELECT * FROM 't'", "{ type = 'webhook', name = 'w' }")
    );
    let node = configured(&site, site.node("hooks"), &toml).started();
    let (mut bad, mut good) = (connected(&node, "bad"), connected(&node, "good"));
    let large = json!({"n": 0, "text": "refused", "more": "x".repeat(250_000)});
    (0..90).for_each(|_| send(&mut bad, "t", &large));
    (1..=3).for_each(|n| send(&mut good, "t", &json!({"n": n, "text": ""})));
    until("all are settled", || {
        node.metric("verge_outbox_dead_letters", "") == 90
            && node.metric("verge_outbox_rows", "") == 0
            && logged_rows(&server).len() >= 3
    });
    assert_eq!(Vec::from_iter(logged_rows(&server).iter().map(|row| &row["n"])), [1, 2, 3]);
}

#[test]
fn a_two_way_bridge_keeps_a_retained_change_from_an_outage() {
    let (site, mut server) = (Site::new(), Server::mosquitto());
    let mut there = Client::v5("there");
    there.connect(server.addr);
    there.publish_with("t/sign", "old", QoS::AtLeastOnce, true);
    there.settle();
    server.stop();
    let toml = format!(
        "[[bridges]]\nname = 'b'\nurl = 'tcp://{}'\nsubscribe = ['t/#']\n{}",
        server.addr,
        rule("out", "SELECT * FROM 't/#'", "{ type = 'bridge', name = 'b' }")
    );
    let node = configured(&site, site.node("bridging"), &toml).started();
    let mut here = subscriber(&node, "here", "t/#");
    here.publish_with("t/sign", "new", QoS::AtLeastOnce, true);
    assert_eq!(here.next().text(), "new");
    until("it waits", || node.metric("verge_outbox_stalled_seconds", "") > 0);
    server.start_again();
    assert_eq!(here.next().text(), "new", "the subscription brings Mosquitto's value");
}

#[test]
fn bridge_contract() {
    contract(&Site::new(), mosquitto(Kind::Bridge, "payload = '${.}'"));
}

/// A destination that ends at Mosquitto. `config` is followed by the keys of a bridge to it.
pub(super) fn mosquitto(kind: Kind, config: &str) -> Subject {
    let server = Server::mosquitto();
    let read = |server: &Server| {
        let mut reader = Client::v5("reader");
        reader.connect(server.addr);
        reader.subscribe("t", QoS::AtLeastOnce);
        reader.publish("t", "end", QoS::AtLeastOnce);
        let texts = std::iter::repeat_with(|| reader.next().text().to_owned());
        let mut texts: Vec<_> = texts.take_while(|text| text != "end").collect();
        reader.work(millis(20));
        texts.extend(std::iter::from_fn(|| reader.take()).map(|it| it.text().to_owned()));
        let mut log = File::options().create(true).append(true).open(server.path("rows")).unwrap();
        texts
            .iter()
            .filter(|text| *text != "end")
            .for_each(|text| writeln!(log, "{text}").unwrap());
        logged_rows(server)
    };
    read(&server);
    let config = format!("{config}\nurl = 'tcp://{}'\ntopic = 't'", server.addr);
    Subject {
        kind,
        server,
        config,
        poison: json!({"text": "x".repeat(20_000)}),
        refuses: false,
        read,
    }
}

pub(super) fn logged_rows(server: &Server) -> Vec<serde_json::Value> {
    let text = std::fs::read_to_string(server.path("rows")).unwrap();
    lines(text.rsplit_once('\n').map_or("", |(whole, _)| whole))
}

#[test]
fn a_webhook_gets_its_rows_in_order_after_an_outage_and_a_kill() {
    let site = Site::new();
    let (is_up, requests) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let (serves, seen) = (Arc::clone(&is_up), Arc::clone(&requests));
    let service = web::serve(move |head, body| {
        assert!(
            head.contains("authorization: Bearer a$b\r\n")
                && head.contains("idempotency-key: hooks/"),
            "{head}"
        );
        let status = match (serves.load(Ordering::Relaxed), body) {
            (false, _) => 503,
            (true, b"2") => 422,
            (true, _) => 204,
        };
        let line = format!("{} {}", head.split(' ').nth(1).unwrap(), String::from_utf8_lossy(body));
        seen.lock().unwrap().extend((status == 204).then_some(line));
        (status, Vec::new())
    });
    let toml = format!(
        "[[webhooks]]\nname = 'w'\nurl = 'http://{service}/cars/${{car}}'\nbody = '${{n}}'\n\
         secret_env = 'TOKEN'\nheaders = {{ Authorization = 'Bearer ${{secret}}' }}\n{}",
        rule(
            "r",
            "SELECT payload.car AS car, payload.n AS n FROM 't'",
            "{ type = 'webhook', name = 'w' }"
        )
    );
    let mut node = configured(&site, site.node("hooks"), &toml).env("TOKEN", "a$b").started();
    let mut client = connected(&node, "client");
    for (car, number) in [("a", 1), ("b", 2), ("../x?y", 3)] {
        send(&mut client, "t", &json!({"car": car, "n": number}));
    }
    until("the failure shows", || node.ctl(["outbox"]).contains("HTTP status 503"));
    node.kill();
    is_up.store(true, Ordering::Relaxed);
    node.start();
    until("the rows have arrived", || requests.lock().unwrap().len() == 2);
    assert_eq!(*requests.lock().unwrap(), ["/cars/a 1", "/cars/..%2Fx%3Fy 3"]);
    assert_eq!(node.metric("verge_outbox_rejected_rows_total", "webhook:w"), 1);
}

#[test]
fn a_backlog_drops_its_oldest_rows_at_its_bound_and_counts_them() {
    let site = Site::new();
    let toml = rule("r", "SELECT payload FROM 't'", "{ type = 'sink', name = 'away' }");
    let node = configured(&site, site.node("bounded"), &toml)
        .with(["uplink.backlog_bytes_max=100KB"])
        .started();
    let mut client = connected(&node, "client");
    for _ in 0..300 {
        send(&mut client, "t", &json!("x".repeat(1_000)));
    }
    let of = |name: &str| node.metric(name, "sink:away");
    until("every row waits or is counted", || {
        of("verge_outbox_rows") + of("verge_outbox_dropped_rows_total") == 300
    });
    assert!((80..100).contains(&of("verge_outbox_rows")) && of("verge_outbox_bytes") <= 100_000);
    let rows = of("verge_outbox_rows").to_string();
    assert!(node.ctl(["delete", "outbox", "sink:away"]).contains(&rows));
    until("no row waits", || of("verge_outbox_rows") == 0);
}

#[test]
fn a_row_that_a_webhook_keeps_refusing_waits_as_a_dead_letter_until_it_is_replayed() {
    let site = Site::new();
    let (is_known, taken) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let (knows, seen) = (Arc::clone(&is_known), Arc::clone(&taken));
    let service = web::serve(move |_, body| {
        let is_taken = body != b"1" || knows.load(Ordering::Relaxed);
        seen.lock().unwrap().extend(is_taken.then(|| body[0]));
        (if is_taken { 204 } else { 404 }, Vec::new())
    });
    let toml = format!(
        "[[webhooks]]\nname = 'w'\nurl = 'http://{service}/'\nbody = '${{payload}}'\n{}",
        rule("r", "SELECT * FROM 't'", "{ type = 'webhook', name = 'w' }")
    );
    let mut node = configured(&site, site.node("hooks"), &toml).started();
    let mut client = connected(&node, "client");
    (1..=3).for_each(|number| send(&mut client, "t", &json!(number)));
    until("later rows pass", || node.metric("verge_outbox_dead_letters", "webhook:w") == 1);
    until("they are settled", || {
        taken.lock().unwrap().len() == 2 && node.metric("verge_outbox_rows", "webhook:w") == 0
    });
    node.kill();
    node.start();
    assert!(node.ctl(["dead-letters"]).contains("HTTP status 404"));
    is_known.store(true, Ordering::Relaxed);
    node.ctl(["dead-letters", "replay", "webhook:w", "--all"]);
    until("it is delivered", || taken.lock().unwrap().ends_with(b"1"));
    assert_eq!(node.list("dead-letters").len(), 0);
}

#[test]
fn a_bridge_exchanges_messages_with_mosquitto_without_a_loop() {
    let site = Site::new();
    let other = ports::free();
    let toml = format!(
        "[[bridges]]\nname = 'b'\nurl = 'tcp://{other}'\nsubscribe = ['both/#']\n{}",
        rule("out", "SELECT * FROM 'up/#', 'both/#'", "{ type = 'bridge', name = 'b' }")
    );
    let mut node = configured(&site, site.node("bridging"), &toml).started();
    let mut here = subscriber(&node, "here", "both/#");
    here.publish_with("up/early", "kept", QoS::AtLeastOnce, true);
    here.settle();
    node.kill();

    let config = site.configure(
        "mosquitto",
        &format!("listener {} 127.0.0.1\nallow_anonymous true\nlog_dest none\n", other.port()),
    );
    let _mosquitto = Running::spawn(installed("mosquitto").args(["-c", &config]));
    until("Mosquitto listens", || TcpStream::connect(other).is_ok());
    let mut there = Client::v5("there");
    there.connect(other);
    there.publish_with("both/first", "1", QoS::AtLeastOnce, true);
    there.settle();
    there.subscribe("up/#", QoS::AtLeastOnce);
    node.start();
    assert_eq!(there.next().text(), "kept");
    here.connect(node.mqtt);
    assert_eq!(here.next().topic, "both/first");

    // Mosquitto keeps this for the bridge's session.
    assert!(node.terminate().success());
    there.subscribe("both/later", QoS::AtLeastOnce);
    there.publish("both/later", "2", QoS::AtLeastOnce);
    assert_eq!(there.next().text(), "2");
    node.start();
    here.connect(node.mqtt);
    while here.next().topic != "both/later" {}
    here.publish("up/end", "", QoS::AtLeastOnce);
    here.settle();
    let before_end = std::iter::repeat_with(|| there.next().topic).take_while(|it| it != "up/end");
    assert!(!before_end.into_iter().any(|topic| topic == "both/later"), "it was not sent back");
}
