//! Acknowledged data through a node's life: full queues, drains, decommissioning, new and damaged disks.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use verge_mqtt_proto::QoS::AtLeastOnce;
use verge_mqtt_proto::ReasonCode;

use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::programs::run;
use crate::site::Site;
use crate::time::{millis, pause, until};

/// A regional node that is the issuer, and two units.
pub(super) fn road<const N: usize>(site: &Site, settings: [&str; N]) -> [Node; 3] {
    let start = |name, role, join: &[&Node]| {
        site.mesh_node(name, role, join).with(["settings.issuers=r"]).with(settings).started()
    };
    let r = start("r", "regional", &[]);
    let [a, b] = ["a", "b"].map(|name| start(name, "rsu", &[&r]));
    linked(&[&r, &a, &b]);
    [r, a, b]
}

pub(super) fn subscriber(at: &Node, known_at: &Node) -> Client {
    let mut client = Client::v5("subscriber");
    client.connect(at.mqtt);
    client.subscribe("t", AtLeastOnce);
    routed(known_at, "t", at);
    client
}

pub(super) fn publish(at: &Node, numbers: Range<u32>) {
    let mut client = Client::v5(&format!("publisher-{}", numbers.start));
    client.connect(at.mqtt);
    for number in numbers {
        client.publish("t", &number.to_string(), AtLeastOnce);
        client.settle();
    }
    client.disconnect();
}

pub(super) fn receive(client: &mut Client, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(client.next().text(), number.to_string()));
}

pub(super) fn holds(node: &Node, part: &str, count: u64) {
    until(&format!("it holds {count} {part}"), || node.metric("verge_custody_held", part) == count);
}

fn warns(node: &Node, text: &str) -> bool {
    let (status, body) = node.answer("/readyz");
    status == 200 && body.contains(text)
}

/// The error of `verge ctl drain`.
fn failed_drain(site: &Site, node: &Node, options: &[&str]) -> String {
    let output =
        run(site.verge(["ctl", "--admin", &node.admin.to_string(), "drain"]).args(options));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(super) fn copy_folder(from: &Path, to: &Path) {
    assert!(run(std::process::Command::new("cp").arg("-a").args([from, to])).status.success());
}

pub(super) fn seen_down(name: &str, by: &Node) {
    until("it is seen down", || {
        by.list("members").iter().any(|it| it["node_id"] == name && it["state"] == "left")
    });
}

#[test]
fn a_subscriber_that_pauses_gets_ten_times_its_bound_from_another_node() {
    let site = Site::new();
    let [_r, a, b] = road(&site, ["queue.messages_max=20", "queue.publisher_hold_max=0s"]);
    let mut slow = subscriber(&b, &a);
    publish(&a, 0..1);
    receive(&mut slow, 0..1);
    holds(&b, "session_messages", 0);
    publish(&a, 1..201);
    holds(&b, "session_messages", 200);
    assert!(warns(&b, "half their bound"));
    receive(&mut slow, 1..201);
    until("the alarm ends", || !warns(&b, "half their bound"));
    b.balances();
}

#[test]
fn other_nodes_refuse_for_a_full_queue_that_rejects() {
    let site = Site::new();
    let [r, a, _b] = road(&site, ["queue.messages_max=5", "queue.policy=reject"]);
    let mut away = subscriber(&r, &a);
    away.disconnect();
    is_refused_until_read(&a, &mut away, &r);
}

/// Publishers at `a` are refused until the client has returned to its node, and it gets all that was accepted.
pub(super) fn is_refused_until_read(a: &Node, away: &mut Client, its_node: &Node) {
    let mut accepted = 0;
    let mut is_accepted = || {
        let body = serde_json::json!({"topic": "t", "qos": 1, "payload": accepted.to_string()});
        let is_accepted = a.send("POST", "/api/v1/publish", &body) < 300;
        accepted += u32::from(is_accepted);
        is_accepted
    };
    until("the unit refuses", || !is_accepted());
    away.connect(its_node.mqtt);
    until("it accepts again", || {
        away.work(millis(20));
        is_accepted()
    });
    assert!(accepted > 5);
    receive(away, 0..accepted);
}

#[test]
fn a_drain_moves_no_session_to_a_smaller_bound() {
    let site = Site::new();
    let [r, a, _b] = road(&site, []);
    subscriber(&r, &a).disconnect();
    publish(&a, 0..3);
    holds(&r, "session_messages", 3);
    let refused = failed_drain(&site, &r, &["--stay"]);
    assert!(refused.contains("3 session messages") && refused.contains("1 sessions"), "{refused}");
    let other = site.mesh_node("other", "regional", &[&r]).started();
    holds(&other, "session_messages", 3);
    assert!(r.ctl(["drain"]).contains("the node is empty"));
}

#[test]
fn a_node_that_holds_messages_is_not_empty_and_is_forgotten_only_by_force() {
    let site = Site::new();
    let [mut r, a, mut b] = road(&site, []);
    let _subscriber = subscriber(&b, &a);
    b.kill();
    publish(&a, 0..7);
    let refused = failed_drain(&site, &a, &[]);
    assert!(
        refused.contains("7 forward log messages") && refused.contains("wait for b"),
        "{refused}"
    );
    seen_down("a", &r);
    r.kill();
    r.start();
    let refused = r.ctl_refuses(["forget-node", "a"]);
    assert!(refused.contains("holds 7 forward log messages"), "{refused}");
    r.ctl(["forget-node", "a", "--force"]);
    assert_eq!(r.metric("verge_custody_given_up_total", "forward_log_messages"), 7);
}

#[test]
fn an_alarm_comes_before_a_node_is_forgotten() {
    let site = Site::new();
    let [r, mut a, _b] = road(&site, ["mesh.forget_after=4s"]);
    a.terminate();
    until("the alarm is raised", || warns(&r, "decommission: a has been away"));
    seen_down("a", &r);
}

#[test]
fn a_unit_that_boots_alone_gives_no_final_answer_until_it_has_caught_up() {
    let site = Site::new();
    let [mut r, mut a, _b] = road(&site, []);
    a.kill();
    r.post("/api/v1/queues", &serde_json::json!({"name": "claims", "topic_filter": "claims/#"}));
    pause(millis(200));
    r.kill();
    a.start();
    let mut worker = Client::v5("worker").with_clean_start();
    worker.connect(a.mqtt);
    assert!(warns(&a, "not caught up with the mesh: settings"));
    assert_eq!(a.status("/api/v1/queues/other"), Some(503));
    assert_eq!(
        worker.subscribe("$queue/other", AtLeastOnce),
        ReasonCode::ImplementationSpecificError
    );
    r.start();
    until("it has caught up", || !warns(&a, "not caught up"));
    assert_eq!(
        ["claims", "other"].map(|it| a.status(&format!("/api/v1/queues/{it}"))),
        [Some(200), Some(404)]
    );
}

#[test]
fn a_replaced_unit_gets_what_waited_for_it_and_what_is_published_while_it_joins() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    let mut car = subscriber(&a, &b);
    until("the registry has it", || r.status("/api/v1/sessions/subscriber") == Some(200));
    car.disconnect();
    pause(millis(500));
    a.kill();
    publish(&b, 0..5);
    fs::remove_dir_all(site.path("a.data")).expect("it is the test's");
    a.start();
    publish(&b, 5..200);
    holds(&a, "session_messages", 200);
    assert!(car.connect(a.mqtt));
    receive(&mut car, 0..200);
}

#[test]
fn a_damaged_log_is_reported_and_its_sessions_come_from_the_replica() {
    let site = Site::new();
    let [_r, mut a, b] = road(&site, ["session.copies=2", "session.copies_promise=strict"]);
    let mut car = subscriber(&a, &b);
    car.disconnect();
    publish(&b, 0..5);
    let files = fs::read_dir(site.path("a.data")).expect("it runs").flatten().map(|it| it.path());
    let log = files
        .filter(|it| it.extension().is_some_and(|it| it == "log") && !it.ends_with("audit.log"))
        .max()
        .expect("it has a log");
    let log = fs::File::options().write(true).open(log).expect("it is the test's");
    let intact = log.metadata().expect("it is open").len();
    publish(&b, 5..30);
    a.kill();
    log.write_all_at(b"damage", intact + 10).expect("it is open");
    a.start();
    assert!(warns(&a, "the write-ahead log was damaged"));
    holds(&a, "session_messages", 30);
    assert!(car.connect(a.mqtt));
    receive(&mut car, 0..30);
}

#[test]
fn a_session_that_has_moved_gets_what_waited_for_a_replaced_unit() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    let mut car = subscriber(&a, &r);
    car.disconnect();
    pause(millis(500));
    a.kill();
    publish(&r, 0..5);
    assert!(car.connect_patiently(b.mqtt));
    fs::remove_dir_all(site.path("a.data")).expect("it is the test's");
    a.start();
    receive(&mut car, 0..5);
}

#[test]
fn a_copied_disk_takes_a_new_log_id_and_loses_nothing() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    let mut reader = subscriber(&r, &a);
    a.terminate();
    let (dir, copy) = (site.path("a.data"), site.path("copy"));
    copy_folder(&dir, &copy);
    a.start();
    publish(&a, 0..10);
    receive(&mut reader, 0..10);
    a.kill();
    fs::remove_dir_all(&dir).expect("it is the test's");
    fs::rename(&copy, &dir).expect("it is the test's");
    r.signal("STOP");
    b.signal("STOP");
    a.start();
    publish(&a, 10..15);
    r.signal("CONT");
    b.signal("CONT");
    receive(&mut reader, 10..15);
    assert!(a.log().contains("has taken a new log id"));
}

#[test]
fn a_snapshot_of_a_running_node_does_not_replace_its_strict_replica() {
    let site = Site::new();
    let [_r, mut a, b] = road(&site, ["session.copies=2", "session.copies_promise=strict"]);
    let mut car = subscriber(&a, &b);
    car.disconnect();
    publish(&a, 0..5);
    a.signal("STOP");
    let (dir, snapshot) = (site.path("a.data"), site.path("snapshot"));
    copy_folder(&dir, &snapshot);
    a.signal("CONT");
    publish(&a, 5..30);
    a.kill();
    fs::remove_dir_all(&dir).expect("it is the test's");
    fs::rename(&snapshot, &dir).expect("it is the test's");
    a.spawn();
    until("it has a new log id", || a.log().contains("has taken a new log id"));
    until("it serves", || a.status("/healthz") == Some(200));
    holds(&a, "session_messages", 30);
    assert!(car.connect(a.mqtt));
    receive(&mut car, 0..30);
}

#[test]
fn an_emptied_unit_behind_a_cut_keeps_what_it_acknowledges_until_it_knows_the_routes() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    r.post("/api/v1/queues", &serde_json::json!({"name": "claims", "topic_filter": "t"}));
    let mut reader = subscriber(&b, &a);
    a.kill();
    fs::remove_dir_all(site.path("a.data")).expect("it is the test's");
    r.signal("STOP");
    b.signal("STOP");
    a.start();
    let mut local = Client::v5("local").with_clean_start();
    local.connect(a.mqtt);
    local.subscribe("t", AtLeastOnce);
    let mut car = Client::v5("car").with_clean_start();
    car.connect(a.mqtt);
    for number in 0..20 {
        car.publish("t", &number.to_string(), AtLeastOnce);
    }
    car.settle();
    receive(&mut local, 0..20);
    a.kill();
    a.start();
    let refused = failed_drain(&site, &a, &["--stay"]);
    assert!(refused.contains("20 unrouted messages"), "{refused}");
    a.ctl(["drain", "--undo"]);
    r.signal("CONT");
    b.signal("CONT");
    publish(&a, 20..40);
    receive(&mut reader, 0..40);
    holds(&a, "unrouted_messages", 0);
    let mut worker = Client::v5("worker").with_clean_start();
    worker.connect(r.mqtt);
    worker.subscribe("$queue/claims", AtLeastOnce);
    let mut done = std::collections::BTreeSet::new();
    while done.len() < 40 {
        done.insert(worker.next().text().to_owned());
    }
}

#[test]
fn a_new_unit_keeps_messages_for_a_unit_that_is_off() {
    let site = Site::new();
    let [r, _a, mut b] = road(&site, []);
    let mut away = Client::v5("subscriber");
    away.connect(b.mqtt);
    // More than one page of routes.
    for number in 0..40 {
        away.subscribe(&format!("{number}/{}", "x".repeat(1_000)), AtLeastOnce);
    }
    away.subscribe("t", AtLeastOnce);
    routed(&r, "t", &b);
    away.disconnect();
    b.kill();
    until("it is seen down", || {
        r.list("members").iter().any(|it| it["node_id"] == "b" && it["state"] == "down")
    });
    let mut new = site.mesh_node("new", "rsu", &[&r]).with(["settings.issuers=r"]).started();
    publish(&new, 0..5);
    holds(&new, "forward_log_messages", 5);
    new.kill();
    new.start();
    publish(&new, 5..10);
    b.start();
    assert!(away.connect(b.mqtt));
    receive(&mut away, 0..10);
}

#[test]
fn a_drain_names_the_absent_node_for_which_its_queues_wait() {
    let site = Site::new();
    let [r, a, mut b] = road(&site, []);
    subscriber(&a, &r).disconnect();
    b.terminate();
    seen_down("b", &a);
    a.post("/api/v1/drain?stay=true", &serde_json::json!({}));
    until("it is named", || a.get("/api/v1/drain")["held"]["waits_for"][0] == "b");
}

#[test]
fn a_drain_that_prints_json_fails_like_any_other() {
    let site = Site::new();
    let [r, a, _b] = road(&site, []);
    subscriber(&r, &a).disconnect();
    let admin = r.admin.to_string();
    let output = run(&mut site.verge(["ctl", "--admin", &admin, "--json", "drain", "--stay"]));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let state: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one object");
    assert_eq!(state["held"]["parts"]["sessions"], 1);
}

#[test]
fn a_value_that_a_client_left_at_a_stalled_node_replaces_no_later_one() {
    let site = Site::new();
    let [r, a, b] = road(&site, []);
    let mut reader = subscriber(&r, &a);
    let mut car = Client::v5("car");
    car.connect(a.mqtt);
    car.publish_with("t", "first", AtLeastOnce, true);
    car.settle();
    a.signal("STOP");
    car.publish_with("t", "open", AtLeastOnce, true);
    let mut moved = Client::v5("car");
    moved.connect_patiently(b.mqtt);
    moved.publish_with("t", "closed", AtLeastOnce, true);
    moved.settle();
    a.signal("CONT");
    reader.work(millis(2_000));
    let mut last = String::new();
    until("the reader ends with the later value", || {
        reader.work(millis(50));
        while let Some(message) = reader.take() {
            message.text().clone_into(&mut last);
        }
        last == "closed"
    });
    for node in [&r, &a, &b] {
        let mut fresh = Client::v5(&format!("fresh-{}", node.pid()));
        fresh.connect(node.mqtt);
        fresh.subscribe("t", AtLeastOnce);
        assert_eq!(fresh.next().text(), "closed");
    }
}

#[test]
fn a_node_is_not_forgotten_while_messages_wait_for_it_at_a_third() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    let _car = subscriber(&a, &b);
    a.kill();
    publish(&b, 0..3);
    until("the refusal names them", || {
        r.ctl_refuses(["forget-node", "a"]).contains("3 messages waiting for it at b")
    });
}

#[test]
fn a_subscriber_that_is_catching_up_loses_nothing_to_a_drain() {
    let site = Site::new();
    let [r, a, b] = road(&site, ["queue.messages_max=20", "queue.publisher_hold_max=0s"]);
    let mut slow = subscriber(&a, &r);
    publish(&r, 0..1);
    receive(&mut slow, 0..1);
    holds(&a, "session_messages", 0);
    publish(&r, 1..101);
    holds(&a, "session_messages", 100);
    slow.vanish();
    a.ctl(["drain", "--stay"]);
    publish(&r, 101..121);
    assert!(slow.connect(b.mqtt));
    receive(&mut slow, 1..121);
}

#[test]
fn a_subscriber_that_moves_twice_keeps_what_waits_beyond_its_bound() {
    let site = Site::new();
    let settings = ["queue.messages_max=20", "queue.publisher_hold_max=0s", "handover.linger=1s"];
    let [r, a, b] = road(&site, settings);
    let mut slow = subscriber(&a, &r);
    slow.disconnect();
    assert!(slow.connect(b.mqtt));
    until("the first move is over", || a.list("sessions").is_empty());
    publish(&r, 0..1);
    receive(&mut slow, 0..1);
    holds(&b, "session_messages", 0);
    publish(&r, 1..101);
    holds(&b, "session_messages", 100);
    slow.vanish();
    assert!(slow.connect(a.mqtt));
    receive(&mut slow, 1..101);
}

#[test]
fn a_subscriber_whose_unit_has_crashed_gets_more_than_its_bound_from_another_node() {
    let site = Site::new();
    let [r, mut a, _b] = road(&site, ["queue.messages_max=20", "queue.publisher_hold_max=0s"]);
    let mut reader = subscriber(&a, &r);
    a.kill();
    publish(&r, 0..100);
    a.start();
    holds(&a, "session_messages", 100);
    assert!(reader.connect(a.mqtt));
    receive(&mut reader, 0..100);
}

#[test]
fn a_node_is_not_forgotten_while_a_third_does_not_say_what_waits_for_it() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    a.terminate();
    seen_down("a", &r);
    b.signal("STOP");
    let refused = r.ctl_refuses(["forget-node", "a"]);
    b.signal("CONT");
    assert!(refused.contains("at b, which did not answer"), "{refused}");
}

#[test]
fn a_vehicle_that_reaches_a_replaced_unit_before_its_link_gets_what_waited_for_it() {
    for has_moved in [false, true] {
        let site = Site::new();
        let [r, mut a, b] = road(&site, ["handover.linger=1s", "handover.unreachable_wait=100ms"]);
        let mut car = subscriber(if has_moved { &b } else { &a }, &r);
        car.disconnect();
        assert!(car.connect(a.mqtt));
        until("no other node has a part of it", || b.list("sessions").is_empty());
        car.disconnect();
        pause(millis(500));
        a.kill();
        publish(&r, 0..5);
        fs::remove_dir_all(site.path("a.data")).expect("it is the test's");
        r.signal("STOP");
        b.signal("STOP");
        a.start();
        assert!(!car.connect_patiently(a.mqtt));
        r.signal("CONT");
        b.signal("CONT");
        receive(&mut car, 0..5);
    }
}

#[test]
fn a_drain_lets_a_clean_session_take_its_backlog() {
    let site = Site::new();
    let [r, a, _b] = road(&site, []);
    let mut slow = Client::v5("slow").with_clean_start();
    slow.connect(a.mqtt);
    slow.subscribe("t", AtLeastOnce);
    routed(&r, "t", &a);
    publish(&r, 0..400);
    holds(&a, "session_messages", 400);
    receive(&mut slow, 0..1);
    a.post("/api/v1/drain?stay=true", &serde_json::json!({}));
    pause(millis(300));
    receive(&mut slow, 1..400);
    until("it is redirected", || {
        slow.work(millis(20));
        slow.sent_to.is_some()
    });
}

#[test]
fn a_redirected_subscriber_has_time_to_return_before_its_bound_applies() {
    let site = Site::new();
    let [r, a, b] = road(&site, ["queue.messages_max=20", "queue.publisher_hold_max=0s"]);
    let mut car = subscriber(&a, &r);
    a.ctl(["drain", "--stay"]);
    publish(&r, 0..50);
    assert!(car.connect(b.mqtt));
    receive(&mut car, 0..50);
}

#[test]
fn a_queued_retained_value_is_followed_by_one_that_replaced_it_at_qos_0() {
    let site = Site::new();
    let node = site.node("n").started();
    let (mut car, mut sign) = (Client::v5("car"), Client::v5("sign"));
    car.connect(node.mqtt);
    car.subscribe("t", AtLeastOnce);
    car.disconnect();
    sign.connect(node.mqtt);
    sign.publish_with("t", "open", AtLeastOnce, true);
    sign.publish_with("t", "closed", verge_mqtt_proto::QoS::AtMostOnce, true);
    sign.publish("other", "", AtLeastOnce);
    sign.settle();
    car.connect(node.mqtt);
    assert_eq!([car.next().text(), car.next().text()], ["open", "closed"]);
}

#[test]
fn a_full_work_queue_keeps_what_it_has_acknowledged_to_a_3_1_1_client() {
    let site = Site::new();
    let [r, _a, _b] = road(&site, []);
    let queue = serde_json::json!({"name": "claims", "topic_filter": "t", "messages_max": 5});
    r.post("/api/v1/queues", &queue);
    let mut old = Client::v4("old");
    old.connect(r.mqtt);
    (0..20).for_each(|number| old.publish("t", &number.to_string(), AtLeastOnce));
    old.settle();
    holds(&r, "work_queue_messages", 20);
}
