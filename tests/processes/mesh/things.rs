//! Shadows and jobs, with real nodes.

use std::process::Command;

use serde_json::{Value, json};
use verge_mqtt_proto::{QoS, ReasonCode};

use crate::client::{Client, NoConnection, Testament};
use crate::node::{Node, linked, routed};
use crate::programs::output_of;
use crate::python::python_with;
use crate::site::Site;
use crate::time::until;

pub(super) const ON: &str = "things.enabled=true";
const USERS: &str = "auth.chain=[{type='builtin'}]";
const SHADOW: &str = "/things/car/shadow";

#[test]
fn aws_s_sdk_begins_a_job_at_one_unit_and_ends_it_at_the_next() {
    let (site, python) = (Site::new(), python_with("awsiotsdk==1.31.2"));
    let [head, a, b] = mesh(&site, USERS);
    head.post("/api/v1/users", &json!({"user_id": "car", "password": "right", "roles": ["bus"]}));
    until("the units know the user", || [&a, &b].iter().all(|it| it.list("users").len() == 1));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/processes/mesh/aws_sdk.py");
    let ports = [&a, &b].map(|it| it.mqtt.port().to_string());
    let key = std::fs::read_to_string(head.data_dir().join("admin.secret")).unwrap();
    output_of(
        Command::new(python)
            .arg(script)
            .args(ports)
            .arg(head.admin.to_string())
            .env("ADMIN_KEY", key.trim()),
    );
    until("it has succeeded", || a.get("/api/v1/jobs/update")["executions"]["succeeded"] == 1);
    assert_eq!(a.list("things").iter().map(|it| &it["has_delta"]).collect::<Vec<_>>(), [false]);
}

#[test]
fn a_shadow_follows_its_vehicle_without_the_regional_node_and_merges_with_its_changes() {
    let site = Site::new();
    let [mut head, mut a, mut b] = mesh(&site, ON);
    ask(&mut vehicle(&a, "car"), "shadow/update", &json!({"state": {"reported": {"a": 1}}}));
    until("it has arrived", || a.metric("verge_things_unsent_changes", "") == 0);
    head.kill();
    assert_eq!(
        ask(&mut vehicle(&b, "car"), "shadow/update", &json!({"state": {"reported": {"b": 1}}}))["version"],
        2
    );
    assert_eq!(b.answer("/things/van/shadow").0, 500);
    [&mut a, &mut b].into_iter().for_each(Node::kill);
    head.start();
    head.ctl([
        "shadows",
        "update",
        "car",
        "--desired",
        r#"{"b": 2}"#,
        "--reported",
        r#"{"a": null}"#,
    ]);
    b.start();
    until("both have merged", || [&head, &b].iter().all(|it| it.get(SHADOW)["version"] == 3));
    assert_eq!(
        b.get(SHADOW)["state"],
        json!({"desired": {"b": 2}, "reported": {"b": 1}, "delta": {"b": 2}})
    );
}

#[test]
fn acknowledged_updates_survive_a_kill_feed_a_rule_once_and_are_in_a_backup() {
    let site = Site::new();
    let toml = r#"[[rules]]
        id = "versions"
        sql = 'SELECT payload.current.version AS v FROM "$aws/things/+/shadow/update/documents"'
        actions = [{type = "republish", topic = "versions", payload = "${v}", qos = 1}]"#;
    let mut node = site.node("one").with([ON, "node.shards=2"]);
    node.args(["--config", &site.configure("one", toml)]);
    node.start();
    let [mut car, mut reader] = ["car", "reader"].map(Client::v5);
    reader.connect(node.mqtt);
    reader.subscribe("versions", QoS::AtLeastOnce);
    reader.disconnect();
    node.ctl(["jobs", "add", "j", "--things", "car", "--document", "{}"]);
    car.connect(node.mqtt);
    for n in 1..=400 {
        let update = json!({"state": {"reported": {"n": n}}}).to_string();
        car.publish("$aws/things/car/shadow/update", &update, QoS::AtLeastOnce);
        car.work_until("the window has room", |it| it.unacknowledged() < 20);
    }
    car.settle();
    node.kill();
    node.start();
    reader.connect(node.mqtt);
    (1..=400).for_each(|n| assert_eq!(reader.next().text(), n.to_string()));
    let [backup, data] = ["backup", "one.data"].map(|it| site.path(it).display().to_string());
    output_of(&mut site.verge(["backup", &backup, "--admin", &node.admin.to_string()]));
    node.kill();
    std::fs::remove_dir_all(&data).unwrap();
    output_of(&mut site.verge(["restore", &backup, "--data-dir", &data]));
    node.start();
    let shadow = node.get(SHADOW);
    assert_eq!([&shadow["version"], &shadow["state"]["reported"]["n"]], [400, 400]);
    assert!(node.ctl(["jobs", "executions", "j", "--status", "queued"]).contains("car"));
}

#[test]
fn a_job_with_a_file_goes_to_its_share_stops_at_its_failure_rate_and_is_resumed() {
    let site = Site::new();
    let [head, a, b] = mesh(&site, ON);
    let list = site.path("list").display().to_string();
    std::fs::write(&list, "\u{feff}v0\r\nv1\r\nv2\r\nv3\r\n").unwrap();
    let hash = head.ctl(["files", "add", &list]).trim().to_owned();
    let mut cars =
        [(&a, "v0"), (&b, "v1"), (&a, "v2"), (&b, "v3")].map(|(node, name)| vehicle(node, name));
    head.ctl([
        "jobs",
        "add",
        "j",
        "--things",
        &format!("@{list}"),
        "--file",
        &hash,
        "--percent=25",
        "--stop-percent=50",
        "--stop-after=2",
    ]);
    let counts = |status: &str, count| {
        until(status, || head.get("/api/v1/jobs/j")["executions"][status] == count)
    };
    counts("queued", 1);
    assert!(head.ctl_refuses(["files", "delete", &hash]).contains("the job j"));
    head.ctl(["jobs", "set", "j", "--percent", "100"]);
    counts("queued", 4);
    for (car, status) in cars.iter_mut().zip(["FAILED", "SUCCEEDED"]) {
        assert_eq!(
            ask(car, "jobs/start-next", &json!({}))["execution"]["jobDocument"]["file"]["sha256"],
            hash
        );
        ask(car, "jobs/j/update", &json!({"status": status}));
    }
    let queued = |car: &mut Client| ask(car, "jobs/get", &json!({}))["queuedJobs"] != json!([]);
    until("the units know", || !cars.iter_mut().any(queued));
    counts("queued", 2);
    assert!(head.answer("/readyz").1.contains("failure rate"));
    let first = b.get("/api/v1/jobs/j/executions?limit=3");
    assert_eq!([&first["next"], &b.list("jobs/j/executions?after=v2")[0]["thing"]], ["v2", "v3"]);

    head.ctl(["jobs", "cancel", "j", "--thing", "v3"]);
    assert!(head.ctl(["jobs", "retry", "j"]).contains('1'));
    assert!(head.ctl_refuses(["jobs", "retry", "j", "--thing", "v1"]).contains("SUCCEEDED"));
    head.ctl(["jobs", "resume", "j"]);
    until("it goes on", || cars.each_mut().map(queued) == [true, false, true, false]);
    for at in [0, 2] {
        ask(&mut cars[at], "jobs/j/update", &json!({"status": "SUCCEEDED"}));
    }
    until("it is complete", || a.get("/api/v1/jobs/j")["status"] == "COMPLETED");
    assert_eq!(b.list("jobs/j/executions")[0]["attempt"], 2);
}

#[test]
fn a_queued_delta_is_withheld_once_its_value_is_no_longer_desired() {
    let site = Site::new();
    let ([node, unit, _other], mut car) = (mesh(&site, ON), Client::v5("car"));
    car.connect(unit.mqtt);
    car.subscribe("$aws/things/car/shadow/update/delta", QoS::AtLeastOnce);
    car.disconnect();
    routed(&node, "$aws/things/car/shadow/update/delta", &unit);
    until("the unit gets no more changes", || unit.metric("verge_things_watched", "") == 0);
    let [at, _] = ["open", "shut"].map(|it| {
        node.post(SHADOW, &json!({"state": {"desired": {"lock": it}}}))["timestamp"]
            .as_u64()
            .unwrap()
    });
    until("they are late", || node.get(SHADOW)["timestamp"].as_u64() > Some(at + 3));
    car.connect(unit.mqtt);
    assert!(car.next().text().contains("shut"));
}

#[test]
fn the_session_of_an_offline_vehicle_is_told_of_a_deleted_job() {
    let site = Site::new();
    let ([head, unit, _other], mut car) = (mesh(&site, ON), Client::v5("car"));
    car.connect_patiently(unit.mqtt);
    car.subscribe("$aws/things/car/jobs/notify-next", QoS::AtLeastOnce);
    routed(&head, "$aws/things/car/jobs/notify-next", &unit);
    head.ctl(["jobs", "add", "j", "--things", "car", "--document", "{}"]);
    assert!(car.next().text().contains("jobId"));
    car.disconnect();
    until("the unit has passed it on", || {
        ["watched", "unsent_changes"].map(|it| unit.metric(&format!("verge_things_{it}"), ""))
            == [0; 2]
    });
    head.ctl(["jobs", "delete", "j", "--force"]);
    car.connect(unit.mqtt);
    assert!(!car.next().text().contains("execution"));
}

#[test]
fn a_thing_outlives_a_thousand_deleted_shadows() {
    let site = Site::new();
    let (node, mut car) = (site.node("one").with([ON]).started(), Client::v5("car"));
    car.connect(node.mqtt);
    car.subscribe("$aws/things/car/shadow/name/+/delete/+", QoS::AtLeastOnce);
    for trip in 0..1_100 {
        for (verb, body) in [("update", r#"{"state": {}}"#), ("delete", "")] {
            car.publish(
                &format!("$aws/things/car/shadow/name/{trip}/{verb}"),
                body,
                QoS::AtMostOnce,
            );
        }
    }
    (0..1_100).for_each(|_| assert!(car.next().topic.ends_with("accepted")));
    until("the oldest are forgotten", || node.metric("verge_things_documents", "") < 1_064);
}

#[test]
fn wills_and_delayed_requests_wait_for_room_while_the_regional_node_is_silent() {
    let site = Site::new();
    let [head, unit, other] = mesh(&site, ON);
    let (mut car, mut van) = (vehicle(&other, "car"), vehicle(&unit, "van"));
    let update = |n: u32| json!({"state": {"reported": {"n": n}}}).to_string();
    car.disconnect();
    let with_will = |name: &str| {
        let mut client = Client::v5(name).with_clean_start();
        let topic = format!("$aws/things/{name}/shadow/get");
        client.testament = Some(Testament { topic, text: String::new(), delay_secs: 0 });
        client.try_connect(unit.mqtt).map(|_| client)
    };
    let mut sender = Client::v5("other-id").with_user("car", "").with_clean_start();
    sender.connect_patiently(unit.mqtt);
    for n in 0..1_000 {
        sender.publish("$delayed/2/$aws/things/car/shadow/update", &update(n), QoS::AtLeastOnce);
        sender.work_until("the window has room", |it| it.unacknowledged() < 20);
    }
    sender.settle();
    sender.disconnect();
    head.signal("STOP");
    until("the thing has no room", || {
        matches!(
            with_will("car").map(|mut it| it.disconnect()),
            Err(NoConnection::Refused(ReasonCode::ServerBusy))
        )
    });
    assert!(with_will("bus").is_ok());
    van.publish("$delayed/1/$aws/things/van/shadow/update", &update(0), QoS::AtLeastOnce);
    assert_eq!(van.next().topic, "$aws/things/van/shadow/update/accepted");
    head.signal("CONT");
    until("all are done", || head.answer(SHADOW).1.contains(r#""version":1000"#));
    assert_eq!(head.get(SHADOW)["state"]["reported"]["n"], 999);
}

#[test]
fn security_a_rule_cannot_republish_to_a_thing_under_a_mountpoint() {
    let site = Site::new();
    let toml = r#"[[rules]]
        id = "echo"
        sql = 'SELECT payload.to AS reply, payload FROM "ask"'
        actions = [{type = "republish", topic = "${reply}", payload = "${payload}", qos = 1}]"#;
    let mut node = site.node("one").with([ON]);
    node.args(["--config", &site.configure("one", toml)]);
    node.start();
    let mut van = Client::v5("van");
    van.connect(node.mqtt);
    van.subscribe("answer", QoS::AtLeastOnce);
    for to in ["acme/$aws/things/car/shadow/update", "answer"] {
        van.publish("ask", &json!({"to": to, "state": {}}).to_string(), QoS::AtLeastOnce);
    }
    assert_eq!(van.next().topic, "answer");
    assert_eq!(node.answer("/things/acme%2Fcar/shadow").0, 404);
}

#[test]
fn security_a_unit_serves_only_the_things_of_its_grant() {
    let site = Site::new();
    let settings = [ON, "settings.issuers=head"];
    let head = site.mesh_node("head", "regional", &[]).with(settings).started();
    head.ctl(["config", "set", "fleet.grants=enforce"]);
    for node in ["honest", "thief"] {
        // A grant of only some of a thing's topics does not do.
        let topics = ["$aws/things/van/#", "$aws/things/car/shadow/update"];
        head.ctl(["grants", "set", node, "--publish", topics[0], "--publish", topics[1]]);
    }
    let [honest, thief] = [("honest", true), ("thief", false)].map(|(name, obeys)| {
        let accepts = format!("fleet.accept_config={obeys}");
        site.mesh_node(name, "rsu", &[&head]).with(settings).with([&*accepts]).started()
    });
    linked(&[&head, &honest, &thief]);
    let state = json!({"state": {}});
    until("it refuses", || honest.send("GET", SHADOW, &Value::Null) == 403);
    let mut car = Client::v5("car");
    car.refused = Some(Vec::new());
    car.connect_patiently(honest.mqtt);
    car.publish("$aws/things/car/shadow/update", &state.to_string(), QoS::AtLeastOnce);
    car.settle();
    assert_eq!(car.refused, Some(vec![ReasonCode::NotAuthorized]));
    [SHADOW, "/things/van/shadow"].iter().for_each(|it| drop(thief.post(it, &state)));
    until("the granted one has come", || head.answer("/things/van/shadow").0 == 200);
    assert_eq!(head.answer(SHADOW).0, 404);
    assert!(head.metric("verge_mesh_grant_violations_total", "message") > 0);
}

#[test]
fn security_a_vehicle_reaches_only_its_own_thing_whatever_its_client_id() {
    let site = Site::new();
    let node = site.node("one").with([ON, USERS, "things.backends=office"]).started();
    let [mut van, mut office] = ["van", "office"].map(|name| {
        node.post("/api/v1/users", &json!({"user_id": name, "password": "right"}));
        let mut client = Client::v5("car").with_user(name, "right");
        client.connect(node.mqtt);
        client.subscribe("$aws/#", QoS::AtLeastOnce);
        client
    });
    for filter in [
        "$aws/things/car/#",
        "$queue/$aws/events/#",
        "$aws/things/+/jobs/notify",
        "$share/g/$aws/things/car/shadow/#",
    ] {
        assert_eq!(van.subscribe(filter, QoS::AtLeastOnce), ReasonCode::NotAuthorized, "{filter}");
    }
    van.refused = Some(Vec::new());
    for topic in [
        "$aws/things/car/shadow/update",
        "$delayed/1/$aws/things/car/jobs/get",
        "$aws/things/van/shadow/update/delta",
    ] {
        van.publish(topic, r#"{"state": {}}"#, QoS::AtLeastOnce);
    }
    van.settle();
    assert_eq!(van.refused, Some(vec![ReasonCode::NotAuthorized; 3]));
    [SHADOW, "/things/van/shadow"]
        .iter()
        .for_each(|it| assert_eq!(node.post(it, &json!({"state": {}}))["version"], 1));
    assert_eq!(
        [van.next().topic, office.next().topic],
        ["van", "car"].map(|it| format!("$aws/things/{it}/shadow/update/accepted"))
    );
}

pub(super) fn mesh(site: &Site, more: &str) -> [Node; 3] {
    let settings = [ON, "settings.issuers=head", "node.shards=2", more];
    let head = site.mesh_node("head", "regional", &[]).with(settings).started();
    let [a, b] = ["a", "b"].map(|it| site.mesh_node(it, "rsu", &[&head]).with(settings).started());
    linked(&[&head, &a, &b]);
    [head, a, b]
}

pub(super) fn vehicle(node: &Node, name: &str) -> Client {
    let mut client = Client::v4(name).with_clean_start();
    client.connect_patiently(node.mqtt);
    client.subscribe(&format!("$aws/things/{name}/shadow/+/accepted"), QoS::AtLeastOnce);
    client
}

pub(super) fn ask(client: &mut Client, topic: &str, request: &Value) -> Value {
    let topic = format!("$aws/things/{}/{topic}", client.id());
    client.publish(&topic, &request.to_string(), QoS::AtLeastOnce);
    let answer = client.next();
    assert_eq!(answer.topic, topic + "/accepted", "{}", answer.text());
    serde_json::from_slice(&answer.payload).expect("an answer is JSON")
}
