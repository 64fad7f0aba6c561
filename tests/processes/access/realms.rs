//! Principals in realms: sessions, bans, bound ClientIds and quotas.

use serde_json::json;
use verge_mqtt_proto::{QoS, ReasonCode};

use super::{farewell_of, log_in, may_subscribe, node_with, refusal, topics_before};
use crate::client::{Client, NoConnection, Testament};
use crate::formats;
use crate::node::Node;
use crate::ports;
use crate::site::Site;
use crate::time::{millis, now, pause, until};

/// A node with the tenants `a` and `b`, and a listener without a mountpoint.
struct Tenants {
    node: Node,
    b: std::net::SocketAddr,
    whole: std::net::SocketAddr,
}

impl Tenants {
    /// `more` follows the chain.
    fn new(site: &Site, more: &str) -> Self {
        let (b, whole) = (ports::free(), ports::free());
        let toml = format!(
            "mountpoint = 'a/'\n[[listeners]]\nurl = 'tcp://{b}'\nmountpoint = 'b/'\n\
             [[listeners]]\nurl = 'tcp://{whole}'\n[[auth.chain]]\ntype = 'builtin'\n{more}"
        );
        Self { node: node_with(site, &toml).started(), b, whole }
    }

    fn with_users(self, names: &[&str]) -> Self {
        for name in names {
            let user = json!({"user_id": name, "password": "right"});
            assert!(self.node.send("POST", "/api/v1/users", &user) < 300);
        }
        self
    }

    fn office(&self) -> Client {
        let mut office = Client::v5("office").with_clean_start();
        office.connect(self.whole);
        office
    }
}

fn user(name: &str) -> Client {
    Client::v5(name).with_user(name, "right")
}

#[test]
fn security_equal_names_in_two_realms_share_neither_session_nor_ban() {
    let site = Site::new();
    let mut tenants = Tenants::new(&site, "").with_users(&["car"]);
    let (mut of_a, mut of_b) = (user("car"), user("car").with_clean_start());
    of_a.connect(tenants.node.mqtt);
    assert!(may_subscribe(&mut of_a, "cmd"));
    of_a.disconnect();
    let mut office = tenants.office();
    office.publish("a/cmd", "stop", QoS::ExactlyOnce);
    office.settle();
    assert!(!of_b.connect(tenants.b));
    tenants.node.kill();
    tenants.node.start();
    assert!(of_a.connect(tenants.node.mqtt));
    assert_eq!(of_a.next().text(), "stop");

    of_b.connect(tenants.b);
    tenants.node.ctl(["ban", "principal", "b:car"]);
    assert!(farewell_of(&mut of_b).is_some());
    assert_eq!(of_b.try_connect(tenants.b), Err(NoConnection::Refused(ReasonCode::Banned)));
    assert!(may_subscribe(&mut of_a, "still/here"));
    assert_eq!(tenants.node.list("bans")[0]["realm"], "b");
}

/// `tests/golden/realms.py` says what is in the directory.
#[test]
fn mounted_sessions_users_and_bans_of_the_release_before_realms_open_whole() {
    let site = Site::new();
    formats::copy("format-3", "guarded", &site);
    let mut tenants = Tenants::new(&site, "");
    assert_eq!(refusal(&tenants.node, "thief", "right"), Some(ReasonCode::Banned));
    assert_eq!(refusal(&tenants.node, "car", "wrong"), Some(ReasonCode::BadUserNameOrPassword));
    // Namesakes in the other realm neither get these sessions nor end them.
    assert!(!user("car").with_clean_start().connect(tenants.b));
    assert!(!user("van").connect(tenants.node.mqtt));
    tenants.node.kill();
    tenants.node.start();
    let mut office = tenants.office();
    for (name, realm, at) in [("car", "a", tenants.node.mqtt), ("van", "b", tenants.b)] {
        office.publish(&format!("{realm}/cmd/end"), "x", QoS::AtLeastOnce);
        office.settle();
        let mut client = user(name);
        assert!(client.connect(at), "{name}");
        assert_eq!(topics_before(&mut client, "cmd/end"), ["cmd/1", "cmd/2", "cmd/3"], "{name}");
    }
    tenants.node.balances();
}

#[test]
fn security_after_an_upgrade_a_tenant_does_not_get_the_session_of_an_unmounted_namesake() {
    let site = Site::new();
    formats::copy("format-3", "guarded", &site);
    let quota = "[[realms]]\nname = 'a'\nsessions_max = 2\n";
    let mut tenants = Tenants::new(&site, quota).with_users(&["twin", "third"]);
    let mut unmounted = user("twin");
    unmounted.connect(tenants.whole);
    assert!(may_subscribe(&mut unmounted, "a/cmd"));
    unmounted.disconnect();
    tenants.node.terminate();
    tenants.node.start();
    assert!(!user("twin").connect(tenants.node.mqtt));
    assert!(unmounted.connect(tenants.whole));

    assert!(user("car").connect(tenants.node.mqtt));
    let full = Err(NoConnection::Refused(ReasonCode::QuotaExceeded));
    assert_eq!(user("third").try_connect(tenants.node.mqtt), full, "the older session counts");
}

#[test]
fn a_realm_has_no_more_connections_and_sessions_than_its_quota() {
    let site = Site::new();
    let quota = "[[realms]]\nname = 'a'\nconnections_max = 1\nsessions_max = 2\n";
    let mut tenants = Tenants::new(&site, quota).with_users(&["one", "two", "three"]);
    let (a, full) = (tenants.node.mqtt, Err(NoConnection::Refused(ReasonCode::QuotaExceeded)));
    let (mut one, mut two) = (user("one"), user("two"));
    one.connect(a);
    assert_eq!(two.try_connect(a), full);
    assert_eq!(user("two").try_connect(tenants.b), Ok(false));
    let mut again = user("one");
    assert_eq!(again.try_connect(a), Ok(true), "a takeover needs no second place");
    again.disconnect();
    until("the place is free", || two.try_connect(a).is_ok());
    two.disconnect();
    tenants.node.terminate();
    tenants.node.start();
    assert_eq!(user("three").try_connect(a), full);
    one.connect(a);
    one = one.with_clean_start();
    one.connect(a);
    one.disconnect();
    until("the session has ended", || user("three").try_connect(a).is_ok());
}

#[test]
fn a_realm_that_has_queued_or_retained_its_quota_is_refused_and_loses_nothing() {
    let site = Site::new();
    let quota = "[[realms]]\nname = '*'\nqueued_bytes_max = 20000\nretained_max = 2\n";
    let tenants = Tenants::new(&site, quota).with_users(&["car", "sender"]);
    let mut sender = log_in(&tenants.node, "sender", "right").unwrap();
    let mut is_taken = |topic: &str, payload: &str, retain| {
        sender.refused = Some(Vec::new());
        sender.publish_with(topic, payload, QoS::AtLeastOnce, retain);
        sender.settle();
        let refused = sender.refused.take().unwrap();
        assert!(refused.iter().all(|it| *it == ReasonCode::QuotaExceeded), "{refused:?}");
        refused.is_empty()
    };
    assert_eq!(["1", "2", "3", "1"].map(|it| is_taken(it, "x", true)), [true, true, false, true]);
    assert!(is_taken("2", "", true) && is_taken("3", "x", true));

    let mut car = user("car");
    car.connect(tenants.node.mqtt);
    assert!(may_subscribe(&mut car, "cmd/#"));
    car.disconnect();
    let taken = (0..100).take_while(|_| is_taken("cmd/x", &"x".repeat(1_000), false)).count();
    assert!((10..=21).contains(&taken), "{taken}");
    let mut reader = Client::v5("reader").with_user("car", "right");
    reader.connect(tenants.node.mqtt);
    assert!(may_subscribe(&mut reader, "live"));
    let mut office = tenants.office();
    office.publish("a/live", "x", QoS::ExactlyOnce);
    assert_eq!(reader.next().topic, "live", "a full realm costs a connected client nothing");
    reader.disconnect();
    office.publish("a/live", "x", QoS::AtLeastOnce);
    office.settle();
    reader.connect(tenants.node.mqtt);
    assert_eq!(reader.next().topic, "live", "nor an absent one that has less than its share");
    reader.disconnect();
    let mut other = user("sender");
    other.connect(tenants.b);
    other.publish_with("3", "x", QoS::AtLeastOnce, true);
    other.settle();
    car.connect(tenants.node.mqtt);
    until("the queue has room", || {
        car.work(millis(20));
        is_taken("cmd/end", "x", false)
    });
    assert_eq!(topics_before(&mut car, "cmd/end").len(), taken);
    tenants.node.balances();
}

#[test]
fn security_a_listener_binds_the_client_id_to_the_name() {
    let site = Site::new();
    let replacing = ports::free();
    let toml = format!(
        "client_id = 'match'\n[[listeners]]\nurl = 'tcp://{replacing}'\nclient_id = 'replace'\n\
         [[auth.chain]]\ntype = 'builtin'\n"
    );
    let node = node_with(&site, &toml).started();
    assert!(
        node.send("POST", "/api/v1/users", &json!({"user_id": "car", "password": "right"})) < 300
    );
    let mut posing = Client::v5("van").with_user("car", "right");
    let invalid = NoConnection::Refused(ReasonCode::ClientIdentifierNotValid);
    assert_eq!(posing.try_connect(node.mqtt), Err(invalid));
    assert_eq!(user("car").try_connect(node.mqtt), Ok(false));
    assert_eq!(posing.try_connect(replacing), Ok(true), "it is the session of car");
    assert_eq!(node.list("clients")[0]["client"], "car/car");
    assert!(Client::v5("car").try_connect(replacing).is_err());
}

#[test]
fn security_a_ban_stops_wills_and_delayed_messages() {
    let site = Site::new();
    let tenants = Tenants::new(&site, "").with_users(&["car", "van"]);
    let mut office = tenants.office();
    assert!(may_subscribe(&mut office, "a/#"));
    for (name, secs) in [("car", 3), ("van", 4)] {
        let mut client = user(name);
        let will = Testament { topic: format!("{name}/will"), text: "x".into(), delay_secs: 3 };
        client.testament = (name == "car").then_some(will);
        client.connect(tenants.node.mqtt);
        client.publish(&format!("$delayed/{secs}/{name}/later"), "x", QoS::AtLeastOnce);
        client.settle();
        client.vanish();
    }
    tenants.node.ctl(["ban", "username", "car"]);
    pause(millis(2_000));
    assert!(topics_before(&mut office, "a/van/later").is_empty());
    tenants.node.balances();
}

#[test]
fn security_a_ban_of_an_unverified_name_stops_them_too_after_a_restart() {
    let site = Site::new();
    let mqtt = ports::free();
    let toml = format!("[[listeners]]\nurl = 'tcp://{mqtt}'\ntrust_username = true\n");
    let mut node = site.configured("trusting", mqtt, &toml).started();
    let mut office = Client::v5("office");
    office.connect(node.mqtt);
    assert!(may_subscribe(&mut office, "#"));
    office.disconnect();
    for (name, secs) in [("car", 4), ("van", 6)] {
        let mut client = Client::v5(&format!("unit-{secs}")).with_user(name, "any");
        client.testament =
            Some(Testament { topic: format!("{name}/will"), text: "x".into(), delay_secs: 4 });
        client.connect(node.mqtt);
        client.publish(&format!("$delayed/{secs}/{name}/later"), "x", QoS::AtLeastOnce);
        client.settle();
        client.vanish();
    }
    until("both have left", || node.list("clients").is_empty());
    node.ctl(["ban", "username", "car"]);
    node.terminate();
    node.start();
    office.connect(node.mqtt);
    let mut topics = [office.next().topic, office.next().topic];
    topics.sort();
    assert_eq!(topics, ["van/later", "van/will"]);
}

#[test]
fn delayed_messages_count_towards_the_quota_of_their_realm() {
    let site = Site::new();
    let quota = "[[realms]]\nname = '*'\nqueued_bytes_max = 20000\n";
    let mut tenants = Tenants::new(&site, quota).with_users(&["car"]);
    let taken = |at, topic: &str| {
        let mut car = user("car");
        car.connect(at);
        car.refused = Some(Vec::new());
        (0..50).for_each(|_| car.publish(topic, &"x".repeat(1_000), QoS::AtLeastOnce));
        car.settle();
        50 - car.refused.take().unwrap().len()
    };
    assert!((10..=21).contains(&taken(tenants.node.mqtt, "$delayed/3600/x")));
    tenants.node.terminate();
    tenants.node.start();
    assert_eq!(taken(tenants.node.mqtt, "$delayed/3600/x"), 0);
    assert!(taken(tenants.b, "$delayed/1/x") >= 10);
    until("published messages no longer count", || taken(tenants.b, "x") == 50);
}

#[test]
fn a_ban_in_a_realm_spares_the_delayed_messages_of_a_namesake_outside() {
    let site = Site::new();
    let tenants = Tenants::new(&site, "").with_users(&["car"]);
    tenants.node.ctl(["ban", "principal", "a:car"]);
    let mut car = user("car");
    car.connect(tenants.whole);
    assert!(may_subscribe(&mut car, "a/#"));
    car.publish("$delayed/1/a/later", "x", QoS::AtLeastOnce);
    assert_eq!(car.next().topic, "a/later");
}

#[test]
fn security_failed_logins_are_slowed_and_lock_nobody_out() {
    let site = Site::new();
    let tenants = Tenants::new(&site, "").with_users(&["car"]);
    until("a failed login takes a while", || {
        let began = now();
        assert_eq!(refusal(&tenants.node, "car", "wrong"), Some(ReasonCode::BadUserNameOrPassword));
        now() - began >= millis(900)
    });
    assert_eq!(refusal(&tenants.node, "car", "right"), None);
}
