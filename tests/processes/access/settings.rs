//! Users, rules, bans and revoked nodes: one change reaches the mesh.

use serde_json::json;
use verge_mqtt_proto::{QoS, ReasonCode};

use super::{
    farewell_of, log_in, may_publish, may_subscribe, refusal, sha256, topics_before, write,
};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::until;

const BUILT_IN: &str = "[auth]\nallow_anonymous = 'never'\n[[auth.chain]]\ntype = 'builtin'\n\
    [[authz.sources]]\ntype = 'builtin'\n";

/// A node of a mesh whose settings come from `issuer`.
fn member(site: &Site, name: &str, issuer: &str, join: &[&Node]) -> Node {
    let mut node = site.mesh_node(name, "regional", join);
    node.args(["--config", &site.configure(name, BUILT_IN)]);
    node.with([&format!("settings.issuers={issuer}")]).started()
}

fn add_user(node: &Node, name: &str, roles: &[&str]) {
    let user = json!({"user_id": name, "password": "right", "roles": roles});
    assert!(node.send("POST", "/api/v1/users", &user) < 300);
}

fn allow(site: &Site, node: &Node, subject: &str, action: &str, topic: &str) {
    let rules = json!([{"permission": "allow", "action": action, "topic": topic}]);
    node.ctl(["acl", "set", subject, &write(site, "rules.json", &rules.to_string())]);
}

fn admitted(node: &Node, name: &str) {
    until("the user has reached the node", || refusal(node, name, "right").is_none());
}

#[test]
fn changes_reach_every_node_and_a_removal_wins_over_a_stale_copy() {
    let site = Site::new();
    let mut head = member(&site, "head", "head", &[]);
    let (a, mut b) = (member(&site, "a", "head", &[&head]), member(&site, "b", "head", &[&head]));
    linked(&[&head, &a, &b]);
    let csv = format!(
        "\u{feff}user_id,password_hash,salt,is_superuser\r\ncar,{0},salt,false\r\nvan,{0},salt,false\r\n",
        sha256("salt", "right")
    );
    head.ctl(["users", "import", &write(&site, "users.csv", &csv)]);
    allow(&site, &head, "all", "subscribe", "cmd/#");
    allow(&site, &head, "roles/operator", "publish", "cmd/#");
    add_user(&head, "boss", &["operator"]);
    for node in [&a, &b] {
        until("everything has arrived", || {
            node.list("users").len() == 3 && node.list("acl").len() == 2
        });
    }

    // A queue that was filled under one permission is read, at another node, under a narrower one.
    let mut car = Client::v5("car").with_user("car", "right");
    car.connect(a.mqtt);
    assert!(may_subscribe(&mut car, "cmd/#") && !may_publish(&mut car, "cmd/van"));
    car.disconnect();
    routed(&head, "cmd/#", &a);
    let mut boss = log_in(&head, "boss", "right").unwrap();
    for topic in ["cmd/van", "cmd/car/1", "cmd/car/end"] {
        boss.publish(topic, "x", QoS::ExactlyOnce);
    }
    boss.settle();
    allow(&site, &head, "all", "subscribe", "cmd/${username}/#");
    until("the rule has arrived", || b.ctl(["acl"]).contains("${username}"));
    assert!(car.connect(b.mqtt));
    assert_eq!(topics_before(&mut car, "cmd/car/end"), ["cmd/car/1"]);

    head.ctl(["ban", "username", "car", "--for", "1h"]);
    assert!(farewell_of(&mut car).is_some());
    assert_eq!(refusal(&b, "car", "right"), Some(ReasonCode::Banned));
    head.ctl(["unban", "username", "car"]);
    admitted(&b, "car");

    b.kill();
    let mut van = log_in(&a, "van", "right").unwrap();
    head.ctl(["users", "delete", "van"]);
    assert_eq!(farewell_of(&mut van), Some(ReasonCode::NotAuthorized));
    // Node a passes the removal on while the issuer is away.
    head.kill();
    b.args(["--join", &a.mesh_addr().to_string()]);
    b.start();
    assert_eq!(refusal(&b, "car", "right"), None, "settings are stored");
    until("the removal has arrived", || refusal(&b, "van", "right").is_some());
    assert!(refusal(&a, "van", "right").is_some());
}

#[test]
fn a_stolen_node_grants_nothing_and_one_command_revokes_it() {
    let site = Site::new();
    let head = member(&site, "head", "head", &[]);
    let mut a = member(&site, "a", "head", &[&head]);
    let cloud = site.cloud("cloud", &[&head]).with(["settings.issuers=head"]).started();
    // Its thief has made it an issuer in its own configuration.
    let stolen = member(&site, "stolen", "head,stolen", &[&head]);
    linked(&[&head, &a, &stolen]);
    let is_linked = |node: &Node| {
        let members = stolen.list("members");
        members.iter().any(|it| it["node_id"] == node.name.as_str() && it["linked"] == true)
    };
    until("the cloud tier is linked", || is_linked(&cloud));
    assert!(a.ctl_refuses(["ban", "username", "car"]).contains("use head"));

    add_user(&stolen, "thief", &[]);
    stolen.ctl(["revoke-node", "a"]);
    stolen.ctl(["revoke-node", "a", "--undo"]);
    add_user(&head, "car", &[]);
    admitted(&stolen, "car");
    until("the forgery is noticed", || head.log().contains("not in settings.issuers"));
    assert!(refusal(&head, "thief", "right").is_some() && refusal(&a, "thief", "right").is_some());

    head.ctl(["revoke-node", "stolen"]);
    until("nobody links to it", || ![&head, &a, &cloud].into_iter().any(is_linked));
    a.kill();
    a.start();
    linked(&[&head, &a]);
    assert!(a.ctl(["revoked-nodes"]).contains("stolen") && !is_linked(&a));
    head.ctl(["revoke-node", "stolen", "--undo"]);
    linked(&[&head, &stolen]);
}

#[test]
fn security_additions_at_two_issuers_remove_none_of_each_other() {
    let site = Site::new();
    let mut one = member(&site, "one", "one,two", &[]);
    let mut two = member(&site, "two", "one,two", &[&one]);
    linked(&[&one, &two]);
    let add = |node: &Node, topic: &str| {
        node.send(
            "POST",
            "/api/v1/acl/all",
            &json!([{"permission": "deny", "action": "all", "topic": topic}]),
        )
    };
    until("both have caught up", || [&one, &two].iter().all(|node| add(node, "first") == 200));
    std::thread::scope(|threads| {
        for node in [&one, &two] {
            threads.spawn(move || {
                (0..3).for_each(|no| assert_eq!(add(node, &format!("{}/{no}", node.name)), 200))
            });
        }
    });
    for node in [&one, &two] {
        assert_eq!(node.list("acl")[0]["rules"].as_array().unwrap().len(), 7);
    }
    one.kill();
    assert_eq!(add(&two, "unknown to one"), 200);
    two.kill();
    one.start();
    assert_eq!(add(&one, "late"), 409);
}

#[test]
fn security_a_change_at_an_issuer_that_lags_restores_nothing() {
    let site = Site::new();
    let one = member(&site, "one", "one,two", &[]);
    let two = member(&site, "two", "one,two", &[&one]);
    linked(&[&one, &two]);
    let rule = |topic: &str| json!([{"permission": "allow", "action": "all", "topic": topic}]);
    until("both have caught up", || {
        [&one, &two].iter().all(|node| node.send("POST", "/api/v1/acl/all", &rule("first")) == 200)
    });
    for name in ["changed", "deleted"] {
        add_user(&one, name, &[]);
        admitted(&two, name);
    }
    two.signal("STOP");
    assert_eq!(one.send("PUT", "/api/v1/users/changed", &json!({"password": "new"})), 200);
    one.ctl(["users", "delete", "deleted"]);
    assert_eq!(one.send("POST", "/api/v1/acl/all", &rule("a")), 200);
    std::thread::scope(|threads| {
        for path in ["/api/v1/users/changed", "/api/v1/users/deleted"] {
            let two = &two;
            threads.spawn(move || assert_eq!(two.send("PUT", path, &json!({"roles": ["r"]})), 200));
        }
        threads.spawn(|| assert_eq!(two.send("POST", "/api/v1/acl/all", &rule("b")), 200));
        crate::time::pause(crate::time::millis(200));
        two.signal("CONT");
    });
    for node in [&one, &two] {
        until("it has all changes", || {
            node.list("users").iter().all(|user| user["roles"] == json!(["r"]))
                && node.list("acl")[0]["rules"].as_array().unwrap().len() == 3
        });
        assert!(["changed", "deleted"].iter().all(|name| refusal(node, name, "right").is_some()));
        assert!(refusal(node, "changed", "new").is_none());
    }
}
