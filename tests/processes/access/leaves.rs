//! Leaves get users and their rules on demand.

use serde_json::json;
use verge_mqtt_proto::ReasonCode::{BadUserNameOrPassword, NotAuthorized, ServerUnavailable};

use super::{farewell_of, log_in, may_publish, refusal, write};
use crate::client::{Client, NoConnection};
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::until;

const RULES: &str = "[authz]\nno_match = 'allow'\n[[authz.sources]]\ntype = 'builtin'\n";
const PASSWORDS: &str = "[auth]\nallow_anonymous = 'never'\n[[auth.chain]]\ntype = 'builtin'\n";

/// A regional node that issues settings, and a leaf that pins the role `signal`.
fn region(site: &Site, toml: &str) -> [Node; 2] {
    let start = |name, role, join: &[&Node]| {
        let mut node = site.mesh_node(name, role, join);
        node.args(["--config", &site.configure(name, toml)]);
        let node = node.with(["mesh.topology=leaves", "auth.pinned_roles=signal"]);
        node.with(["settings.issuers=r"]).started()
    };
    let server = start("r", "regional", &[]);
    let leaf = start("a", "rsu", &[&server]);
    linked(&[&server, &leaf]);
    [server, leaf]
}

fn add_user(server: &Node, name: &str, role: &str) {
    let user = json!({"user_id": name, "password": "right", "roles": [role]});
    assert!(server.send("POST", "/api/v1/users", &user) < 300);
}

fn deny(server: &Node, subject: &str, topic: &str) {
    let rules = json!([{"permission": "deny", "action": "publish", "topic": topic}]);
    assert!(server.send("PUT", &format!("/api/v1/acl/{subject}"), &rules) < 300);
}

#[test]
fn behind_a_cut_a_leaf_knows_the_users_that_it_has_seen_or_pinned_and_no_others_as_absent() {
    let site = Site::new();
    let [mut server, mut leaf] = region(&site, &[PASSWORDS, RULES].concat());
    add_user(&server, "light", "signal");
    ["seen", "gone", "unseen"].into_iter().for_each(|name| add_user(&server, name, "car"));
    deny(&server, "users/light", "secret");
    assert_eq!(refusal(&leaf, "nobody", "right"), Some(BadUserNameOrPassword));
    assert_eq!(refusal(&leaf, "seen", "wrong"), Some(BadUserNameOrPassword));
    let mut gone = log_in(&leaf, "gone", "right").unwrap();
    server.ctl(["users", "delete", "gone"]);
    assert_eq!(farewell_of(&mut gone), Some(NotAuthorized));
    assert!(leaf.ctl_refuses(["users"]).contains("ask a regional node"));

    server.kill();
    leaf.terminate();
    leaf.start();
    let refusals = ["seen", "unseen", "gone", "nobody"].map(|name| refusal(&leaf, name, "right"));
    assert_eq!(
        refusals,
        [None, Some(ServerUnavailable), Some(ServerUnavailable), Some(ServerUnavailable)]
    );
    let mut light = log_in(&leaf, "light", "right").unwrap();
    assert_eq!(["phase", "secret"].map(|topic| may_publish(&mut light, topic)), [true, false]);

    server.start();
    until("the user is fetched", || refusal(&leaf, "unseen", "right").is_none());
    let csv = "user_id,password,is_superuser\nseen,new,false\n";
    server.ctl(["users", "import", &write(&site, "users.csv", csv)]);
    until("its copy has changed", || refusal(&leaf, "seen", "new").is_none());
}

#[test]
fn security_a_client_whose_rules_a_leaf_lacks_is_not_let_in_without_them() {
    let site = Site::new();
    let [mut server, leaf] = region(&site, RULES);
    let connect = |id: &str| {
        let mut client = Client::v5(id).with_clean_start();
        client.try_connect(leaf.mqtt).map(|_| client)
    };
    until("the leaf has all of the few rules", || connect("first").is_ok());
    let mut early = connect("car-299").ok().unwrap();
    (0..300).for_each(|number| deny(&server, &format!("clients/car-{number}"), "secret"));
    until("its rule is fetched", || !may_publish(&mut early, "secret"));
    assert!(may_publish(&mut early, "open"));
    assert!(!may_publish(&mut connect("car-298").ok().unwrap(), "secret"));

    server.kill();
    assert!(matches!(connect("car-297"), Err(NoConnection::Refused(ServerUnavailable))));
    assert!(!may_publish(&mut connect("car-298").ok().unwrap(), "secret"));
}

#[test]
fn security_a_unit_keeps_its_clients_and_their_rules_as_it_becomes_a_peer_and_a_leaf_again() {
    let site = Site::new();
    let toml = |topology| format!("[mesh]\ntopology = '{topology}'\n{PASSWORDS}{RULES}");
    let start = |name, role, join: &[&Node]| {
        let mut node = site.default_mesh_node(name, role, join).with(["settings.issuers=r"]);
        node.args(["--config", &site.configure(name, &toml("auto"))]);
        node.started()
    };
    let mut server = start("r", "regional", &[]);
    let mut unit = start("a", "rsu", &[&server]);
    linked(&[&server, &unit]);
    for name in ["seen", "unseen"] {
        add_user(&server, name, "car");
        deny(&server, &format!("users/{name}"), "secret");
    }
    let mut seen = log_in(&unit, "seen", "right").unwrap();
    until("it has its rule", || !may_publish(&mut seen, "secret"));
    let mut change = |server: &Node, unit: &Node, topology, status| {
        site.configure("r", &toml(topology));
        server.hang_up();
        until("the unit has changed", || {
            assert_eq!(["open", "secret"].map(|it| may_publish(&mut seen, it)), [true, false]);
            unit.status("/api/v1/users") == Some(status)
        });
    };
    change(&server, &unit, "full", 200);
    change(&server, &unit, "leaves", 409);
    change(&server, &unit, "full", 200);

    server.kill();
    unit.terminate();
    unit.start();
    assert!(!may_publish(&mut log_in(&unit, "unseen", "right").unwrap(), "secret"));
}
