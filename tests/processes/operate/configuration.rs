//! Configuration through the mesh.

use std::fs;

use verge_mqtt_proto::{QoS, ReasonCode};

use super::desk::{applied, desk, status, unit};
use crate::client::Client;
use crate::node::linked;
use crate::site::Site;
use crate::time::until;

#[test]
fn log_level_limits_topic_rules_and_files_need_no_restart_and_reach_a_unit_that_was_away() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let [one, mut away] = ["rsu-1", "rsu-2"].map(|name| unit(&site, &desk, name));
    applied(&desk, &[&one, &away]);
    away.terminate();
    let [mut car, mut parked, mut app] = ["car", "parked", "app"].map(Client::v5);
    app.connect(desk.mqtt);
    app.subscribe("t/#", QoS::AtLeastOnce);
    parked.connect(one.mqtt);
    parked.subscribe("t/local", QoS::AtLeastOnce);
    parked.disconnect();
    car.connect(one.mqtt);
    car.publish("t/local", "before", QoS::AtLeastOnce);
    car.settle();
    assert_eq!(app.next().text(), "before");

    let before = status(&desk, &one)["config_hash"].clone();
    let said = desk.ctl([
        "config",
        "set",
        "log.level=debug",
        "node.shards=3",
        "--node",
        "rsu-1",
        "--dry-run",
    ]);
    assert_eq!(said, "dry run\nrsu-1: after a restart: node.shards,log.level\n");
    for (wrong, words) in [
        ("log.levl=warn", "log.level"),
        ("log.level=loud", "not a level"),
        ("authz.acl_file=absent", "absent"),
        ("settings.issuers=other", "desk"),
    ] {
        let line = desk.ctl_refuses(["config", "set", wrong]);
        assert!(line.contains(words), "{line}");
    }
    assert_eq!(desk.list("config/history").len(), 2);

    let acl = site.path("acl.toml").display().to_string();
    fs::write(&acl, "[[rules]]\npermission = 'allow'\naction = 'all'\ntopics = ['t/#']\n").unwrap();
    desk.ctl([
        "config",
        "set",
        "--role",
        "rsu",
        "log.level=debug",
        "queue.messages_max=2",
        "topics=[{ filter = 't/local', scope = 'node' }]",
        "authz.acl_file=@files/acl.toml",
        "--file",
        &acl,
    ]);
    applied(&desk, &[&one]);
    for topic in ["t/local", "t/local", "t/local", "t/far"] {
        car.publish(topic, topic, QoS::AtLeastOnce);
    }
    car.settle();
    assert_eq!(app.next().text(), "t/far");
    until("the queue has its new limit", || {
        one.metric("verge_ledger_dropped_debts_total", "queue_full") == 2
    });
    assert_eq!(car.subscribe("other", QoS::AtLeastOnce), ReasonCode::NotAuthorized);

    away.start();
    applied(&desk, &[&away]);
    let mut late = Client::v5("late");
    late.connect_patiently(away.mqtt);
    assert_eq!(late.subscribe("other", QoS::AtLeastOnce), ReasonCode::NotAuthorized);
    Client::v5("another").connect(one.mqtt);
    until("its log has more", || desk.ctl(["logs", "--node", "rsu-1"]).contains("DEBUG"));
    assert_ne!(status(&desk, &one)["config_hash"], before);
    desk.ctl(["config", "rollback"]);
    applied(&desk, &[&one]);
    assert_eq!((status(&desk, &one)["config_hash"].clone(), one.ready_lines().len()), (before, 1));
}

#[test]
fn a_unit_that_cannot_start_goes_back_and_a_retry_restarts_all_with_the_issuer_last() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let [one, two] = ["rsu-1", "rsu-2"].map(|name| unit(&site, &desk, name));
    let taken = std::net::TcpListener::bind(crate::ports::free()).unwrap();
    desk.ctl([
        "config",
        "set",
        &format!("admin.public_listen={}", taken.local_addr().unwrap()),
        "--node",
        "rsu-1",
    ]);
    until("the rollout stops", || {
        desk.ctl(["config"]).contains("stopped at rsu-1: admin.public_listen")
    });
    assert_eq!(status(&desk, &one)["config_state"], "failed");
    drop(taken);
    desk.ctl(["config", "retry"]);
    applied(&desk, &[&one]);

    desk.ctl(["config", "set", "node.shards=3"]);
    until("the units have restarted", || {
        one.ready_lines().len() == 4 && two.ready_lines().len() == 2
    });
    assert_eq!(desk.ready_lines().len(), 1);
    until("the issuer has too", || desk.ready_lines().len() == 2);
    applied(&desk, &[&desk, &one, &two]);
    assert!([&desk, &one, &two].iter().all(|it| it.get("/api/v1/node")["shards"] == 3));
}

#[test]
fn security_only_a_node_in_the_issuer_s_admin_peers_passes_changes_on() {
    let site = Site::new();
    let issuer = site
        .mesh_node("a", "regional", &[])
        .with(["settings.issuers=a", "admin.peers=b"])
        .started();
    let [peer, other] = ["b", "c"]
        .map(|it| site.mesh_node(it, "rsu", &[&issuer]).with(["settings.issuers=a"]).started());
    linked(&[&issuer, &peer, &other]);
    assert!(other.ctl_refuses(["config", "set", "log.level=warn"]).contains("admin.peers"));
    assert!(other.ctl_refuses(["join-token", "d"]).contains("admin.peers"));
    peer.ctl(["config", "set", "log.level=warn"]);
    peer.ctl(["ban", "clientid", "stolen"]);
    applied(&issuer, &[&issuer, &peer, &other]);
    assert_eq!(issuer.list("bans").len(), 1);
    assert_eq!(issuer.list("audit").iter().filter(|it| it["caller"] == "node b").count(), 2);
}

#[test]
fn security_a_new_unit_whose_configuration_fails_lets_nobody_in_until_it_is_mended() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    desk.ctl(["config", "set", "authz.acl_file=absent", "--role", "rsu"]);
    let one = unit(&site, &desk, "rsu-1");
    until("the desk knows", || desk.ctl(["alarms"]).contains("absent"));
    assert!(Client::v5("car").try_connect(one.mqtt).is_err());
    assert!(desk.ctl_refuses(["config", "rollback", "0"]).contains("authentication"));
    desk.ctl(["config", "rollback"]);
    applied(&desk, &[&one]);
    Client::v5("car").connect_patiently(one.mqtt);
}

#[test]
fn a_grant_that_changes_during_a_trial_does_not_stop_the_rollout() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let unit = unit(&site, &desk, "rsu-1");
    applied(&desk, &[&unit]);
    desk.ctl(["config", "set", "handover.hold=3s", "--role", "rsu"]);
    until("the unit has restarted", || unit.ready_lines().len() == 2);
    desk.ctl(["grants", "set", "rsu-1", "--area", "48.1,11.5,500"]);
    until("it has restarted for its grant", || unit.ready_lines().len() == 3);
    applied(&desk, &[&unit]);
}

#[test]
fn a_queues_policy_and_age_limit_need_no_restart() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    applied(&desk, &[&desk]);
    let [mut car, mut app] = ["car", "app"].map(Client::v5);
    car.connect(desk.mqtt);
    car.subscribe("t", QoS::AtLeastOnce);
    car.disconnect();
    app.connect(desk.mqtt);
    desk.ctl([
        "config",
        "set",
        "queue.messages_max=1",
        "queue.policy=drop-oldest",
        "queue.output_bytes_high=4096",
    ]);
    applied(&desk, &[&desk]);
    for text in ["old", "new"] {
        app.publish("t", text, QoS::AtLeastOnce);
        app.settle();
    }
    car.connect(desk.mqtt);
    assert_eq!(car.next().text(), "new");
    car.disconnect();
    app.publish("t", "aged", QoS::AtLeastOnce);
    app.settle();
    desk.ctl(["config", "set", "queue.age_max=1s"]);
    until("it is too old", || desk.metric("verge_ledger_dropped_debts_total", "too_old") == 1);
    assert_eq!(desk.ready_lines().len(), 1);
}
