//! A node is held to its grant. A thief is a node that does not enforce grants itself.

use verge_mqtt_proto::QoS;

use super::desk::applied;
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::programs::{output_of, run};
use crate::site::Site;
use crate::time::{millis, pause, until};

const VIOLATIONS: &str = "verge_mesh_grant_violations_total";
const HONEST: [&str; 1] = ["settings.issuers=desk"];
const THIEF: [&str; 2] = ["settings.issuers=desk", "fleet.accept_config=false"];

fn is_linked(node: &Node, other: &str) -> bool {
    node.list("members").iter().any(|it| it["node_id"] == other && it["linked"] == true)
}

#[test]
fn security_messages_beyond_a_grant_are_first_counted_and_then_refused() {
    let site = Site::new();
    let desk = site.mesh_node("desk", "regional", &[]).with(HONEST).started();
    let honest = site.mesh_node("honest", "rsu", &[&desk]).with(HONEST).started();
    let mut thief =
        site.mesh_node("thief", "rsu", &[&desk]).with(THIEF).with(["uplink.select=+/1"]).started();
    let cloud =
        site.cloud("cloud", &[&desk]).with(HONEST).with(["lake.commit_interval=100ms"]).started();
    linked(&[&desk, &honest, &thief]);
    assert!(
        desk.ctl_refuses(["config", "set", "fleet.grants=enforce"]).contains("it has no grant")
    );
    desk.ctl(["grants", "set", "cloud", "--role", "cloud"]);
    for node in ["honest", "thief"] {
        desk.ctl(["grants", "set", node, "--publish", "car/#"]);
    }
    until("all have them", || {
        honest.list("grants").len() == 3 && !desk.ctl(["alarms"]).contains("grant")
    });
    let (mut app, mut forger) = (Client::v5("app"), Client::v5("forger"));
    app.connect(desk.mqtt);
    app.subscribe("#", QoS::AtLeastOnce);
    [&honest, &thief].into_iter().for_each(|node| routed(node, "#", &desk));
    forger.connect(thief.mqtt);
    forger.publish("cmd/0", "counted", QoS::AtLeastOnce);
    forger.settle();
    assert_eq!((app.next().text(), desk.metric(VIOLATIONS, "message")), ("counted", 1));
    assert!(desk.ctl(["alarms"]).contains(r#"thief: it published on "cmd/0""#));

    desk.ctl(["config", "set", "fleet.grants=enforce"]);
    applied(&desk, &[&desk, &honest, &cloud]);
    forger.publish_with("cmd/1", "forged", QoS::AtLeastOnce, true);
    forger.publish("cmd/1", "forged", QoS::AtMostOnce);
    forger.publish("car/1", "granted", QoS::AtLeastOnce);
    forger.settle();
    assert_eq!(app.next().text(), "granted");
    let lake = site.lake().display().to_string();
    let rows = || {
        output_of(&mut site.verge_cloud(["query", "SELECT topic FROM messages", "--lake", &lake]))
    };
    until("the granted row is stored", || rows().contains("car/1"));
    assert!(!rows().contains("cmd/1"));
    thief.terminate();
    let before = desk.metric(VIOLATIONS, "message");
    thief.start();
    until("the retained value is offered in a repair", || {
        desk.metric(VIOLATIONS, "message") > before
    });
    assert_eq!((desk.list("retained").len(), honest.list("retained").len()), (0, 0));

    // An honest unit acknowledges only what the others take.
    let url = format!("tcp://{}", honest.mqtt);
    let publish =
        |text| run(&mut site.verge(["pub", "--url", &url, "-q", "1", "-t", "cmd/2", "-m", text]));
    assert!(String::from_utf8_lossy(&publish("refused").stderr).contains("Not authorized"));
    desk.ctl(["grants", "set", "honest", "--publish", "cmd/#"]);
    until("the wider grant is in force", || publish("wider").status.success());
    assert_eq!(app.next().text(), "wider");
}

#[test]
fn security_a_unit_cannot_be_the_cloud_tier_or_regional_or_decommission_others() {
    let site = Site::new();
    let desk = site
        .mesh_node("desk", "regional", &[])
        .with(HONEST)
        .with(["fleet.grants=enforce", "uplink.select=#"])
        .started();
    for node in ["as-cloud", "as-regional", "thief", "victim"] {
        desk.ctl(["grants", "set", node]);
    }
    let mut car = Client::v5("car");
    car.connect(desk.mqtt);
    car.publish("t", "row", QoS::AtLeastOnce);
    car.settle();
    let _cloud = site.cloud("as-cloud", &[&desk]).with(THIEF).started();
    let _regional = site.mesh_node("as-regional", "regional", &[&desk]).with(THIEF).started();
    let [thief, mut victim, _unknown] = ["thief", "victim", "unknown"]
        .map(|it| site.mesh_node(it, "rsu", &[&desk]).with(THIEF).started());
    for words in [
        "as-cloud: it claims the role cloud",
        "as-regional: it claims the role regional",
        "unknown: it has no grant",
    ] {
        until(words, || desk.ctl(["alarms"]).contains(words));
    }
    assert!(!["as-cloud", "as-regional", "unknown"].iter().any(|it| is_linked(&desk, it)));
    assert_eq!(desk.get("/api/v1/overview")["nodes"][0]["status"]["uplink_pending"], 1);

    linked(&[&desk, &thief, &victim]);
    victim.terminate();
    until("it has left", || {
        [&desk, &thief].iter().all(|it| it.list("members").iter().any(|it| it["state"] == "left"))
    });
    thief.ctl(["forget-node", "victim"]);
    until("the desk has heard it", || desk.metric(VIOLATIONS, "decommission") > 0);
    pause(millis(1_100));
    assert!(desk.list("members").iter().any(|it| it["node_id"] == "victim"));
}

#[test]
fn security_a_unit_raises_warnings_only_in_its_area() {
    let site = Site::new();
    let v2x = ["v2x.topics=v2x/#", "node.position=48,11"];
    let desk = site.mesh_node("desk", "regional", &[]).with(HONEST).with(v2x).started();
    desk.ctl(["config", "set", "fleet.grants=enforce"]);
    for node in ["honest", "thief"] {
        desk.ctl(["grants", "set", node, "--area", "48,11,2000"]);
    }
    let honest = site.mesh_node("honest", "rsu", &[&desk]).with(HONEST).with(v2x).started();
    let thief = site.mesh_node("thief", "rsu", &[&desk]).with(THIEF).with(v2x).started();
    linked(&[&desk, &honest, &thief]);
    applied(&desk, &[&desk, &honest]);
    let raise = |at, cause| ["warnings", "raise", "v2x/denm/x", "--position", at, "--cause", cause];
    assert!(honest.ctl_refuses(raise("49,11", "1")).contains("Not authorized"));
    thief.ctl(raise("49,11", "2"));
    thief.ctl(raise("48.01,11", "3"));
    until("both have come", || {
        desk.metric(VIOLATIONS, "message") > 0 && !desk.list("warnings").is_empty()
    });
    pause(millis(2_000));
    assert_eq!(desk.list("warnings").iter().map(|it| it["cause"].clone()).collect::<Vec<_>>(), [3]);
}

#[test]
fn an_enrolled_unit_follows_its_grant_to_another_region() {
    let site = Site::new();
    let desk = super::desk::desk(&site, &[]);
    let unit = super::desk::unit(&site, &desk, "rsu-1");
    applied(&desk, &[&unit]);
    let to_north = ["grants", "set", "rsu-1", "--region", "north"];
    assert!(desk.ctl_refuses(to_north).contains("has no regional node"));
    desk.ctl(["grants", "set", "north-1", "--region", "north", "--role", "regional"]);
    desk.ctl(to_north);
    assert!(
        desk.ctl_refuses(["grants", "set", "north-1", "--role", "rsu"])
            .contains("last regional node")
    );
    until("it knows that it is isolated", || {
        desk.ctl(["alarms"]).contains("no message enters or leaves")
    });
    until("it is back", || {
        desk.list("members").iter().any(|it| it["region"] == "north" && it["linked"] == true)
    });
}

#[test]
fn confined_units_publish_the_wills_of_a_dead_regional_node() {
    let site = Site::new();
    let mut desk = site.mesh_node("desk", "regional", &[]).with(HONEST).started();
    desk.ctl(["config", "set", "fleet.grants=enforce"]);
    let units = ["a", "b"].map(|name| {
        desk.ctl(["grants", "set", name, "--publish", name]);
        site.mesh_node(name, "rsu", &[&desk]).with(HONEST).started()
    });
    linked(&[&desk, &units[0], &units[1]]);
    applied(&desk, &units.each_ref());
    let mut watchers = units.each_ref().map(|unit| {
        let mut watcher = Client::v5(&unit.name);
        watcher.connect(unit.mqtt);
        watcher.subscribe("gone", QoS::AtLeastOnce);
        watcher
    });
    let mut app = Client::v5("app");
    app.testament =
        Some(crate::client::Testament { topic: "gone".into(), text: "app".into(), delay_secs: 0 });
    app.connect(desk.mqtt);
    until("both keep it", || units.iter().all(|it| it.metric("verge_mesh_wills_kept", "") == 1));
    desk.kill();
    watchers.iter_mut().for_each(|it| assert_eq!(it.next().text(), "app"));
}

#[test]
fn narrowing_a_grant_keeps_the_acknowledged_backlog_and_then_refuses_the_topic() {
    let site = Site::new();
    let mut desk = site
        .mesh_node("desk", "regional", &[])
        .with(HONEST)
        .with(["fleet.grants=enforce"])
        .started();
    desk.ctl(["grants", "set", "unit"]);
    let mut unit = site.mesh_node("unit", "rsu", &[&desk]).with(THIEF).started();
    let [mut app, mut car] = ["app", "car"].map(Client::v5);
    app.connect(desk.mqtt);
    app.subscribe("#", QoS::AtLeastOnce);
    app.disconnect();
    routed(&unit, "#", &desk);
    car.connect(unit.mqtt);
    desk.kill();
    (0..200).for_each(|it| car.publish("old", &it.to_string(), QoS::AtLeastOnce));
    car.settle();
    car.disconnect();
    unit.kill();
    desk.start();
    assert!(
        desk.ctl(["grants", "set", "unit", "--publish", "new/#"])
            .contains("until its backlog has left")
    );
    assert!(desk.ctl(["alarms"]).contains("unit is draining"));

    unit.start();
    app.connect(desk.mqtt);
    (0..200).for_each(|it| assert_eq!(app.next().text(), it.to_string()));
    until("it has drained", || !desk.ctl(["alarms"]).contains("draining"));
    car.connect(unit.mqtt);
    let mut only_second = |topics: [&str; 2]| {
        topics.into_iter().for_each(|it| car.publish(it, it, QoS::AtLeastOnce));
        car.settle();
        assert_eq!(app.next().text(), topics[1]);
    };
    only_second(["old", "new/1"]);
    desk.ctl(["grants", "set", "unit", "--publish", "new/2", "--drop-backlog"]);
    only_second(["new/1", "new/2"]);
    unit.kill();
    desk.ctl(["grants", "delete", "unit"]);
    desk.ctl(["grants", "set", "unit", "--publish", "new/3"]);
    assert_eq!(desk.list("grants")[0]["draining"], serde_json::json!(["new/2"]));
}

#[test]
fn draining_waits_for_a_delayed_will_but_not_for_a_connected_client() {
    let site = Site::new();
    let desk = super::desk::desk(&site, &[]);
    let unit = super::desk::unit(&site, &desk, "rsu-1");
    applied(&desk, &[&desk, &unit]);
    let mut app = Client::v5("app");
    app.connect(desk.mqtt);
    app.subscribe("old", QoS::AtLeastOnce);
    let [lost, _connected] = ["lost", "connected"].map(|name| {
        let mut car = Client::v5(name);
        car.testament = Some(crate::client::Testament {
            topic: "old".into(),
            text: name.into(),
            delay_secs: 10,
        });
        car.connect(unit.mqtt);
        car
    });
    drop(lost);
    until("it is gone", || unit.metric("verge_clients_connected", "") == 1);
    desk.ctl(["grants", "set", "rsu-1", "--publish", "new"]);
    assert_eq!(app.next().text(), "lost");
    until("it has drained", || !desk.ctl(["alarms"]).contains("grant"));
}

#[test]
fn a_smaller_area_keeps_the_acknowledged_warnings_and_then_refuses_others() {
    let site = Site::new();
    let v2x = ["v2x.topics=v2x/#", "node.position=48,11"];
    let mut desk = site
        .mesh_node("desk", "regional", &[])
        .with(HONEST)
        .with(v2x)
        .with(["fleet.grants=enforce"])
        .started();
    desk.ctl(["grants", "set", "unit"]);
    let mut unit = site.mesh_node("unit", "rsu", &[&desk]).with(THIEF).with(v2x).started();
    linked(&[&desk, &unit]);
    let raise =
        |cause| ["warnings", "raise", "v2x/denm/x", "--position", "48.01,11", "--cause", cause];
    desk.terminate();
    unit.ctl(raise("1"));
    unit.terminate();
    desk.start();
    desk.ctl(["grants", "set", "unit", "--area", "48,11,100"]);
    assert_eq!(desk.list("grants")[0]["draining_areas"][0], "anywhere");
    unit.start();
    until("it has drained", || !desk.ctl(["alarms"]).contains("draining"));
    assert_eq!((desk.list("warnings").len(), desk.metric(VIOLATIONS, "message")), (1, 0));
    unit.ctl(raise("2"));
    until("the next is refused", || desk.metric(VIOLATIONS, "message") > 0);
    assert_eq!(desk.list("warnings").len(), 1);
}

#[test]
fn neither_enforcement_nor_a_first_grant_drops_a_backlog_unasked() {
    let site = Site::new();
    let desk = site.mesh_node("desk", "regional", &[]).with(HONEST).started();
    let enforce = ["config", "set", "fleet.grants=enforce"];
    desk.ctl(["grants", "set", "away", "--area", "48,11,100"]);
    assert!(desk.ctl_refuses(enforce).contains("away has not answered"));
    desk.ctl(["revoke-node", "away"]);
    desk.ctl(enforce);
    applied(&desk, &[&desk]);

    let unit = site.mesh_node("unit", "rsu", &[&desk]).with(HONEST).started();
    until("it is refused", || desk.ctl(["alarms"]).contains("unit: it has no grant"));
    assert!(
        desk.ctl_refuses(["grants", "set", "unit", "--publish", "a"])
            .contains("would lose its backlog")
    );
    desk.ctl(["grants", "set", "unit"]);
    linked(&[&desk, &unit]);
    assert!(
        desk.ctl(["grants", "set", "unit", "--publish", "a"])
            .contains("until its backlog has left")
    );
}
