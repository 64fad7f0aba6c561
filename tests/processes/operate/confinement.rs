//! Regional nodes hold a unit to its leases. The thief runs a unit with its valid key, and with users and
//! permissions of its own.

use std::fs;

use verge_mqtt_proto::QoS::{AtLeastOnce, AtMostOnce};
use verge_mqtt_proto::ReasonCode;

use super::desk::{applied, blank, dialled, unit_with};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::ports;
use crate::programs::{output_of, run};
use crate::site::Site;
use crate::time::{millis, until};

pub(super) const VIOLATIONS: &str = "verge_mesh_grant_violations_total";
const PASSWORD: &str = "secret";
pub(super) const MUNICH: &str = "48.14,11.57,500";
const PASING: &str = "48.15,11.55,500";
const BERLIN: &str = "52.52,13.40,500";

const ACL: &str = r#"
roles = { dispatch = ["office", "watcher", "worker"] }
rules = [
    { permission = "allow", action = "all", topics = ["car/${username}/#", "$aws/things/${username}/#"] },
    { permission = "allow", action = "subscribe", subscription = "plain", topic = "news/#" },
    { permission = "allow", action = "publish", topic = "jobs/9" },
    { permission = "allow", action = "subscribe", username = "board", topic = "car/+/state" },
    { permission = "allow", action = "all", role = "dispatch", topics = "all" },
]
"#;

pub(super) fn user(name: &str) -> Client {
    Client::v5(name).with_user(name, PASSWORD)
}

fn write_users(site: &Site, file: &str, names: &[&str]) {
    fs::write(site.path("password"), PASSWORD).expect("a file can be written");
    for name in names {
        let password = fs::File::open(site.path("password")).expect("it was written");
        let status = site.verge(["passwd", file, name]).stdin(password).status();
        assert!(status.expect("it starts").success());
    }
}

/// The issuer of a new mesh with built-in users, an ACL file, shadows and a work queue.
pub(super) fn secured_desk(site: &Site) -> Node {
    let (mut desk, mesh) = (blank(site, "desk"), ports::free());
    output_of(&mut site.verge([
        "init",
        "first",
        "--node-id",
        "desk",
        "--advertise",
        &mesh.to_string(),
    ]));
    desk.mesh = Some(mesh);
    desk.args([
        "--config",
        "first/verge.toml",
        "--set",
        "admin.api_keys=",
        "--set",
        "things.enabled=true",
    ]);
    desk.start();
    let acl = site.path("acl.toml");
    fs::write(&acl, ACL).expect("a file can be written");
    let sources = r#"authz.sources=[{ type = "file", path = "@files/acl.toml" }]"#;
    desk.ctl(["config", "set", "--file", &acl.display().to_string(), sources]);
    for name in ["office", "watcher", "worker", "board", "7", "8", "9"] {
        let user = serde_json::json!({ "password": PASSWORD });
        assert_eq!(desk.send("PUT", &format!("/api/v1/users/{name}"), &user), 200);
    }
    applied(&desk, &[&desk]);
    desk
}

pub(super) fn unit_at(site: &Site, desk: &Node, name: &str, area: &str) -> Node {
    let token = desk.ctl(["join-token", name, "--area", area]);
    unit_with(site, desk, name, &token).with(["things.enabled=true"])
}

pub(super) fn started(desk: &Node, unit: Node) -> Node {
    let unit = unit.started();
    linked(&[desk, &unit]);
    unit
}

/// It admits the names in its own file, and lets them do anything.
pub(super) fn thief(site: &Site, desk: &Node) -> Node {
    write_users(site, "thief.users", &["office", "spy", "7", "8"]);
    let own = [
        "fleet.accept_config=false",
        "fleet.grants=count",
        r#"auth.chain=[{ type = "password_file", path = "thief.users" }, { type = "builtin" }]"#,
        "things.backends=spy",
    ];
    started(desk, unit_at(site, desk, "thief", BERLIN).with(own))
}

/// All that a client gets before the message `end`.
pub(super) fn received(client: &mut Client) -> Vec<String> {
    std::iter::repeat_with(|| client.next().text().to_owned())
        .take_while(|it| it != "end")
        .collect()
}

fn refusal(node: &Node, site: &Site, name: &str, id: &str) -> String {
    let url = format!("tcp://{}", node.mqtt);
    let args = [
        "sub", "--url", &url, "-u", name, "-P", PASSWORD, "-i", id, "-c", "-t", "news/#", "-W", "5",
    ];
    String::from_utf8_lossy(&run(&mut site.verge(args)).stderr).into_owned()
}

#[test]
fn security_a_unit_with_a_valid_key_gets_nothing_that_is_not_its_own() {
    let site = Site::new();
    let desk = secured_desk(&site);
    desk.ctl(["queues", "add", "work", "jobs/#"]);
    let (honest, thief) =
        (started(&desk, unit_at(&site, &desk, "honest", MUNICH)), thief(&site, &desk));
    let (mut car, mut office, mut watcher) = (user("7"), user("office"), user("watcher"));
    car.connect(honest.mqtt);
    car.subscribe("car/7/cmd", AtLeastOnce);
    routed(&desk, "car/7/cmd", &honest);
    watcher.connect(desk.mqtt);
    watcher.subscribe("$share/g/car/+/state", AtLeastOnce);
    office.connect(desk.mqtt);
    office.subscribe("car/+/state", AtLeastOnce);
    office.publish_with("car/7/route", "retained", AtLeastOnce, true);
    office.publish_with("news/map", "for all", AtLeastOnce, true);
    office.publish("jobs/1", "job", AtLeastOnce);
    office.settle();
    office.disconnect();
    car.publish(
        "$aws/things/7/shadow/update",
        r#"{"state": {"reported": {"pin": "private"}}}"#,
        AtLeastOnce,
    );
    car.settle();

    let mut spy = user("spy");
    spy.connect(thief.mqtt);
    for filter in ["$share/g/car/+/state", "$queue/work", "$aws/things/+/shadow/#", "#"] {
        assert_eq!(spy.subscribe(filter, AtLeastOnce), ReasonCode::GrantedQos1, "{filter}");
    }
    routed(&desk, "#", &thief);
    assert_eq!(spy.next().text(), "for all");
    spy.publish("$aws/things/7/shadow/get", "", AtLeastOnce);
    spy.work_until("the thief's node gives up", |it| {
        it.take().is_some_and(|it| {
            assert!(!it.text().contains("private"), "{}", it.text());
            it.topic.ends_with("/get/rejected")
        })
    });

    for (name, id, words) in
        [("7", "7", "busy"), ("7", "other", "busy"), ("office", "office", "authorized")]
    {
        let said = refusal(&thief, &site, name, id);
        assert!(said.contains(words), "{name} {id}: {said}");
    }
    let mut clean = user("7").with_clean_start();
    if clean.try_connect(thief.mqtt).is_ok() {
        clean.work_until("it is sent away", |it| !it.is_connected());
    }
    assert!(user("worker").try_connect(thief.mqtt).is_err(), "it has no hash of the back office");

    let states = Vec::from_iter((0..20).map(|it| format!("state {it}")));
    states.iter().for_each(|it| car.publish("car/7/state", it, AtLeastOnce));
    car.publish("car/7/state", "end", AtLeastOnce);
    car.settle();
    assert_eq!(received(&mut watcher), states, "the thief takes no share");
    assert!(office.connect(desk.mqtt), "its session is where it was");
    assert_eq!(received(&mut office), states);
    office.publish("car/7/cmd", "at most once", AtMostOnce);
    office.publish("car/7/cmd", "unlock", AtLeastOnce);
    ["car/7/cmd", "news/1"].into_iter().for_each(|it| office.publish(it, "end", AtLeastOnce));
    office.settle();
    assert_eq!(received(&mut car), ["at most once", "unlock"]);
    assert_eq!(received(&mut spy), [""; 0]);
    assert!(car.is_connected() && thief.list("retained").len() == 1);
    let mut worker = user("worker");
    worker.connect(desk.mqtt);
    worker.subscribe("$queue/work", AtLeastOnce);
    assert_eq!(worker.next().text(), "job");
    assert!(desk.metric("verge_mesh_unleased_total", "read") > 20);
    assert!(desk.metric(VIOLATIONS, "read") > 20 && desk.metric(VIOLATIONS, "claim") >= 3);
    let alarms = desk.ctl(["alarms"]);
    assert!(alarms.contains("thief: it ") && !alarms.contains("honest: it "), "{alarms}");

    // As a peer it would be sent everything.
    let mut thief = thief.with(["mesh.topology=full"]);
    thief.terminate();
    thief.start();
    until("it is refused", || {
        thief.log().contains("confined as a leaf") || desk.log().contains("confined as a leaf")
    });
    assert!(thief.list("retained").iter().all(|it| it["topic"] == "news/map"));

    desk.ctl(["confinement", "set", "--mode", "count"]);
    until("it has all retained values", || thief.list("retained").len() == 2);
}

#[test]
fn vehicles_roam_among_confined_units_and_lose_nothing_when_nodes_restart() {
    let site = Site::new();
    let mut desk = secured_desk(&site);
    let mut second = dialled(&site, &desk, "second", ["regional", "default"]);
    let [mut first, near, far] = [("first", MUNICH), ("near", PASING), ("far", BERLIN)]
        .map(|(name, area)| started(&desk, unit_at(&site, &desk, name, area)));
    [&first, &near, &far].into_iter().for_each(|unit| linked(&[&second, unit]));
    let (mut car, mut office) = (user("7"), user("office"));
    office.connect(desk.mqtt);
    office.publish_with("car/7/route", "retained", AtLeastOnce, true);
    office.settle();
    car.connect(near.mqtt);
    car.subscribe("car/7/#", AtLeastOnce);
    assert_eq!(car.next().text(), "retained");
    let send = |office: &mut Client, text: &str| {
        office.publish("car/7/cmd", text, AtLeastOnce);
        office.settle();
    };
    for (step, node) in [&first, &far, &desk, &near, &first].into_iter().enumerate() {
        car.disconnect();
        send(&mut office, &step.to_string());
        assert!(car.connect_patiently(node.mqtt));
        assert_eq!(car.next().text(), step.to_string());
    }

    // Its unit is off while the vehicle moves far away, and both servers forget their leases.
    car.disconnect();
    first.terminate();
    send(&mut office, "backlog");
    office.disconnect();
    for server in [&mut desk, &mut second] {
        server.terminate();
        server.start();
    }
    linked(&[&desk, &second, &far]);
    assert!(car.connect_patiently(far.mqtt));
    first.start();
    assert_eq!(car.next().text(), "backlog");
    car.work(millis(200));
    assert!(car.take().is_none());
    for server in [&desk, &second] {
        assert_eq!(server.metric(VIOLATIONS, "read"), 0, "{}", server.name);
    }
}

#[test]
fn a_unit_refuses_a_subscription_that_it_would_not_be_sent_until_its_grant_covers_it() {
    let site = Site::new();
    let desk = secured_desk(&site);
    write_users(&site, "unit.users", &["watcher"]);
    let chain =
        r#"auth.chain=[{ type = "password_file", path = "unit.users" }, { type = "builtin" }]"#;
    let unit = started(&desk, unit_at(&site, &desk, "unit", MUNICH).with([chain]));
    let (mut watcher, mut car) = (user("watcher"), user("8"));
    watcher.connect(unit.mqtt);
    let codes =
        ["car/+/state", "$local/car/+/cam", "news/#"].map(|it| watcher.subscribe(it, AtLeastOnce));
    assert_eq!(
        codes,
        [ReasonCode::NotAuthorized, ReasonCode::GrantedQos1, ReasonCode::GrantedQos1]
    );
    assert!(unit.log().contains("grant the unit --subscribe"));
    let test =
        serde_json::json!({"username": "board", "action": "subscribe", "topic": "car/+/state"});
    assert_eq!(desk.post("/api/v1/auth/test?node=unit", &test)["authorization"]["result"], "deny");
    assert!(
        desk.ctl_refuses(["grants", "set", "unit", "--subscribe", "$share/g/a"])
            .contains("plain filters")
    );
    desk.ctl(["grants", "set", "unit", "--subscribe", "car/+/state"]);
    until("the unit has its grant", || {
        watcher.subscribe("car/+/state", AtLeastOnce) == ReasonCode::GrantedQos1
    });
    routed(&desk, "car/+/state", &unit);
    car.connect(desk.mqtt);
    car.publish("car/8/state", "seen", AtLeastOnce);
    car.settle();
    assert_eq!(watcher.next().text(), "seen");

    assert!(user("office").try_connect(unit.mqtt).is_err());
    desk.ctl(["grants", "set", "unit", "--subscribe", "#"]);
    until("the unit is given the user", || user("office").try_connect(unit.mqtt).is_ok());
    assert!(desk.ctl(["confinement"]).contains("by --subscribe '#': unit"));
    assert!(desk.ctl_refuses(["confinement", "set", "--leases-max", "0"]).contains("leases_max"));
}

#[test]
fn security_a_far_unit_is_no_neighbour_and_a_near_one_takes_no_work() {
    let site = Site::new();
    let desk = secured_desk(&site);
    desk.ctl(["queues", "add", "work", "jobs/#"]);
    let dialled = |name, area| unit_at(&site, &desk, name, area).with(["mesh.dials_only=false"]);
    let [far, near] =
        [("far", MUNICH), ("near", BERLIN)].map(|(name, area)| started(&desk, dialled(name, area)));
    let thief = thief(&site, &desk);
    linked(&[&near, &thief]);
    let links = far.list("members").into_iter().filter(|it| it["linked"] == true);
    assert!(links.into_iter().all(|it| it["role"] != "rsu" || it["node_id"] == "far"));

    let (mut spy, mut car, mut worker) = (user("spy"), user("9"), user("worker"));
    spy.connect(thief.mqtt);
    spy.subscribe("$queue/work", AtLeastOnce);
    car.connect(near.mqtt);
    let jobs = Vec::from_iter((0..20).map(|it| it.to_string()).chain(["end".to_owned()]));
    jobs.iter().for_each(|it| car.publish("jobs/9", it, AtLeastOnce));
    car.settle();
    spy.work(millis(500));
    worker.connect(desk.mqtt);
    worker.subscribe("$queue/work", AtLeastOnce);
    assert_eq!(received(&mut worker), jobs[..20]);
    assert!(spy.take().is_none());
}

#[test]
fn security_no_unit_of_another_region_takes_or_ends_a_back_office_session() {
    let site = Site::new();
    let desk = secured_desk(&site);
    let north = dialled(&site, &desk, "north", ["regional", "north"]);
    linked(&[&desk, &north]);
    write_users(&site, "unit.users", &["office", "board"]);
    let unit = |name: &str, own: [&str; 2]| {
        let token = desk.ctl(["join-token", name, "--region", "north"]);
        let chain = r#"auth.chain=[{ type = "password_file", path = "unit.users" }]"#;
        started(&north, unit_with(&site, &desk, name, &token).with(own).with([chain]))
    };
    let honest = unit("honest", ["fleet.accept_config=true", "fleet.grants=enforce"]);
    let thief = unit("thief", ["fleet.accept_config=false", "fleet.grants=count"]);
    // Only its subscription tells that the second is no vehicle.
    let (mut clients, mut car) = (["office", "board"].map(user), user("7"));
    for client in &mut clients {
        client.connect(desk.mqtt);
        client.subscribe("car/+/state", AtLeastOnce);
        client.disconnect();
    }
    car.connect(desk.mqtt);
    car.publish("car/7/state", "private", AtLeastOnce);
    car.settle();

    applied(&desk, &[&honest]);
    for client in &mut clients {
        let name = client.id().to_owned();
        assert!(refusal(&honest, &site, &name, &name).contains("authorized"));
        for mut spy in [user(&name), user(&name).with_clean_start()] {
            if spy.try_connect(thief.mqtt).is_ok() {
                spy.work(millis(1_000));
                assert!(spy.take().is_none());
            }
        }
        assert!(client.connect(desk.mqtt), "the session of {name} is where it was");
        assert_eq!(client.next().text(), "private");
        client.disconnect();
    }
    let [office, _] = &mut clients;
    assert!(office.connect(north.mqtt) && office.connect(desk.mqtt), "a regional node may take it");
    user("office").with_clean_start().connect(north.mqtt);
    office.work(millis(1_000));
    assert!(!office.is_connected(), "and may end it");
    let alarms = desk.ctl(["alarms"]);
    assert!(alarms.contains("thief: it claimed"), "{alarms}");
}

#[test]
fn a_unit_refuses_a_subscription_that_only_its_own_permissions_allow() {
    let site = Site::new();
    let mut desk = secured_desk(&site);
    let unit = started(&desk, unit_at(&site, &desk, "unit", MUNICH));
    let change = serde_json::json!({ "target": "role:rsu", "set": { "authz.no_match": "allow" } });
    let said = desk.post("/api/v1/config", &change)["warnings"].to_string();
    assert!(said.contains("is not set for regional nodes"), "{said}");
    applied(&desk, &[&unit]);
    let mut car = user("7");
    car.connect(unit.mqtt);
    let (granted, refused) = (ReasonCode::GrantedQos1, ReasonCode::NotAuthorized);
    let filters = ["maps/1", "car/7/cmd", "car/8/cmd", "news/#", "$local/maps/1"];
    assert_eq!(
        filters.map(|it| car.subscribe(it, AtLeastOnce)),
        [refused, granted, refused, granted, granted]
    );
    assert!(unit.log().contains("the permissions of the regional nodes"));

    // A Mosquitto file grants every subscription, and permits less.
    let with_file = |text: &str| {
        let file = site.path("unit.acl");
        fs::write(&file, text).expect("a file can be written");
        let sources = r#"authz.sources=[{ type = "file", path = "@files/unit.acl" }]"#;
        let file = file.display().to_string();
        desk.ctl([
            "config",
            "set",
            "--role",
            "rsu",
            "--file",
            &file,
            sources,
            "authz.no_match=deny",
        ]);
        applied(&desk, &[&unit]);
    };
    with_file("pattern read car/%u/#\npattern read maps/#\n");
    assert_eq!(["#", "car/#"].map(|it| car.subscribe(it, AtLeastOnce)), [refused, granted]);
    with_file("pattern read car/%u/#\npattern read news/today\n");
    assert_eq!(car.subscribe("#", AtLeastOnce), granted);

    desk.signal("STOP");
    assert_eq!(car.subscribe("car/7/route", AtLeastOnce), granted, "as behind a cut");
    desk.kill();
}

#[test]
fn a_unit_gives_up_the_sessions_that_enforcement_would_starve() {
    let site = Site::new();
    let desk = secured_desk(&site);
    desk.ctl(["confinement", "set", "--mode", "count"]);
    let unit = started(&desk, unit_at(&site, &desk, "unit", MUNICH));
    applied(&desk, &[&unit]);
    let [mut office, mut watcher, mut worker, mut car] =
        ["office", "watcher", "worker", "7"].map(user);
    for (client, filter) in [
        (&mut office, "car/+/state"),
        (&mut watcher, "car/+/state"),
        (&mut worker, "news/#"),
        (&mut car, "car/7/#"),
    ] {
        client.connect(unit.mqtt);
        assert_eq!(client.subscribe(filter, AtLeastOnce), ReasonCode::GrantedQos1);
    }
    office.disconnect();
    let said = desk.ctl_refuses(["confinement", "set", "--mode", "enforce"]);
    assert!(said.contains(r#"subscribed to "car/+/state""#) && said.contains("force"), "{said}");

    desk.ctl(["confinement", "set", "--mode", "enforce", "--force"]);
    until("it is sent away", || {
        watcher.work(millis(10));
        !watcher.is_connected()
    });
    assert_eq!(watcher.farewell, Some(ReasonCode::NotAuthorized));
    routed(&desk, "car/+/state", &desk);
    until("both sessions have moved", || desk.metric("verge_sessions", "") == 2);
    let mut other = user("8");
    other.connect(desk.mqtt);
    other.publish("car/8/state", "kept", AtLeastOnce);
    other.settle();
    for client in [&mut office, &mut watcher] {
        assert!(client.connect(desk.mqtt));
        assert_eq!(client.next().text(), "kept");
    }
    [&mut worker, &mut car].into_iter().for_each(|it| it.work(millis(50)));
    assert!(worker.is_connected() && car.is_connected());
}

#[test]
fn a_connection_that_a_vehicle_has_lost_keeps_it_out_of_a_far_unit_only_for_seconds() {
    let site = Site::new();
    let desk = secured_desk(&site);
    let [first, far] = [("first", MUNICH), ("far", BERLIN)]
        .map(|(name, area)| started(&desk, unit_at(&site, &desk, name, area)));
    let [mut car, mut parked] = ["7", "8"].map(user);
    for client in [&mut car, &mut parked] {
        client.connect(first.mqtt);
        client.subscribe("news/#", AtLeastOnce);
    }
    let _half_open = car.go_out_of_range();
    assert!(user("8").try_connect(far.mqtt).is_err());
    let mut attempts = (0..30).map(|_| {
        parked.work(millis(500));
        car.try_connect(far.mqtt)
    });
    assert!(attempts.next().is_some_and(|it| it.is_err()));
    assert_eq!(attempts.find_map(Result::ok), Some(true));
    parked.work(millis(500));
    assert!(parked.is_connected() && user("8").try_connect(far.mqtt).is_err());
    assert_eq!(desk.metric(VIOLATIONS, "claim"), 0);
}

#[test]
fn a_unit_that_is_short_of_leases_gives_its_oldest_sessions_to_a_regional_node() {
    let site = Site::new();
    let desk = secured_desk(&site);
    desk.ctl(["confinement", "set", "--leases-max", "3"]);
    let unit = started(&desk, unit_at(&site, &desk, "unit", MUNICH));
    let mut cars = ["7", "8", "9"].map(user);
    for car in &mut cars {
        car.connect_patiently(unit.mqtt);
        let topic = format!("car/{}/cmd", car.id());
        car.subscribe(&topic, AtLeastOnce);
        car.disconnect();
    }
    until("a session has moved", || !desk.list("sessions").is_empty());
    assert_eq!(
        Vec::from_iter(desk.list("sessions").iter().map(|session| session["client"].clone())),
        ["7/7"]
    );
    assert!(cars[0].connect(desk.mqtt));
}
