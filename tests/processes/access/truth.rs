//! What says "banned", "allowed" or "saved" is true.

use serde_json::json;
use verge_mqtt_proto::QoS::AtLeastOnce;

use super::{log_in, may_publish, node_with, write};
use crate::certificates::Certificates;
use crate::client::{Client, Testament};
use crate::node::agent;
use crate::ports;
use crate::programs::run;
use crate::site::Site;

#[test]
fn security_adding_a_permission_removes_none() {
    let site = Site::new();
    let toml = "[[auth.chain]]\ntype = 'builtin'\n[authz]\nno_match = 'deny'\nsources = [{ type = 'builtin' }]\n";
    let node = node_with(&site, toml).started();
    node.post("/api/v1/users", &json!({"user_id": "bob", "password": "right"}));
    for (permission, topic) in [("allow", "a/#"), ("deny", "a/secret"), ("allow", "b")] {
        let rules = json!([{"permission": permission, "action": "publish", "topic": topic}]);
        node.ctl(["acl", "add", "users/bob", &write(&site, "rules.json", &rules.to_string())]);
    }
    let mut bob = log_in(&node, "bob", "right").unwrap();
    assert_eq!(
        ["a/x", "a/secret", "b"].map(|topic| may_publish(&mut bob, topic)),
        [true, false, true]
    );
    assert!(
        node.ctl_refuses([
            "acl",
            "add",
            "users/bob ",
            &site.path("rules.json").display().to_string()
        ])
        .contains("white space")
    );

    write(
        &site,
        "acl",
        "rules = [{ permission = 'deny', action = 'all', username = 'bob ', topic = '#' }]",
    );
    let checked = run(&mut site.verge([
        "check",
        "--strict",
        &site.configure("slip", "[authz]\nacl_file = 'acl'"),
    ]));
    assert!(
        !checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains("\"bob \""),
        "{checked:?}"
    );
}

#[test]
fn security_a_ban_that_would_ban_nobody_or_end_sooner_is_refused() {
    let site = Site::new();
    let node = node_with(&site, "[[auth.chain]]\ntype = 'builtin'\n").started();
    node.post("/api/v1/users", &json!({"user_id": "car", "password": "right"}));
    Client::v5("tcu").with_user("car", "right").connect(node.mqtt);
    for name in ["car/car", "car/tcu", "car "] {
        assert!(node.ctl_refuses(["ban", "username", name]).contains("force"), "{name}");
    }
    assert!(node.ctl(["ban", "clientid", "tcu"]).contains("another ClientId"));
    node.ctl(["ban", "username", "car"]);
    assert!(node.ctl_refuses(["ban", "username", "car", "--for", "1m"]).contains("for ever"));
    node.ctl(["ban", "username", "car", "--for", "1m", "--force"]);
}

#[test]
fn security_a_tested_decision_is_that_of_a_vehicle_with_a_certificate() {
    let site = Site::new();
    let (server, mqtt) = (Certificates::of(&site, &["127.0.0.1"]), ports::free());
    write(
        &site,
        "acl",
        "rules = [{ permission = 'deny', action = 'all', role = 'vehicle', topic = 'cmd' }]",
    );
    let toml = format!(
        "[[listeners]]\nurl = 'tls://{mqtt}'\nclient_id = 'match'\n[tls]\nclient_ca = 'ca/ca.pem'\nclient_certificate = 'optional'\n\
         [auth]\nchain = [{{ type = 'certificate', roles = ['vehicle'] }}, {{ type = 'builtin' }}]\n[authz]\nacl_file = 'acl'\nno_match = 'allow'\n"
    );
    let node = server.given_to(site.configured("unit", mqtt, &toml)).started();
    node.post("/api/v1/users", &json!({"user_id": "office", "password": "right"}));
    let test = |name: &str, id: &str| {
        node.post("/api/v1/auth/test", &json!({"username": name, "clientid": id, "topic": "cmd"}))
    };
    assert_eq!(test("car", "")["authorization"]["result"], "deny");
    assert_eq!(test("car", "other")["authentication"]["result"], "deny");
    let office = test("office", "office");
    assert_eq!(office["authorization"]["result"], "allow");
    assert!(office["warning"].as_str().unwrap().contains("certificate"), "{office}");
}

#[test]
fn security_an_acl_alone_does_not_trust_a_claimed_name() {
    let site = Site::new();
    write(&site, "acl", "user office\ntopic readwrite #\n");
    let node = site.node("unchecked").with(["authz.acl_file=acl"]).started();
    assert!(!may_publish(&mut log_in(&node, "office", "any").unwrap(), "cmd"));
}

#[test]
fn security_a_viewer_reads_no_payload_by_any_route() {
    const KEYS: [&str; 2] = ["viewer", "administrator"];
    let site = Site::new();
    let key = |role: &str| format!("the-secret-of-the-{role}");
    let entry = |role| {
        format!(
            "{{ name = '{role}', role = '{role}', secret_file = '{}' }}",
            write(&site, role, &key(role))
        )
    };
    let keys = format!("admin.api_keys=[{}]", KEYS.map(entry).join(", "));
    let rule = "rules=[{ id = 'r', sql = \"SELECT int(payload) AS n FROM 't'\", actions = [{ type = 'log' }] }, \
                { id = 'l', sql = \"SELECT payload FROM 't'\", actions = [{ type = 'log' }] }]";
    let node = site.node("watched").with([&keys, rule, "things.enabled=true"]).started();
    let mut car = Client::v5("t");
    car.testament = Some(Testament { topic: "t".into(), text: "marker".into(), delay_secs: 0 });
    car.connect(node.mqtt);
    car.publish_with("t", "marker", AtLeastOnce, true);
    car.publish("$delayed/600/t", "marker", AtLeastOnce);
    car.publish(
        "$aws/things/t/shadow/update",
        r#"{"state": {"reported": {"pin": "marker"}}}"#,
        AtLeastOnce,
    );
    car.settle();
    let read = |role: &str, path: &str| {
        let request = agent()
            .get(format!("http://{}{path}", node.admin))
            .header("authorization", format!("Bearer {}", key(role)));
        let mut answer = request.call().unwrap();
        let is_stream = answer.body().mime_type() == Some("text/event-stream");
        assert!(!is_stream || role != "viewer" || path.contains("events"), "{path}");
        if is_stream {
            String::new()
        } else {
            String::from_utf8_lossy(&answer.body_mut().read_to_vec().unwrap()).into_owned()
        }
    };
    let document: serde_json::Value =
        serde_json::from_str(&read("viewer", "/openapi.json")).unwrap();
    let routes = document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .filter(|(_, methods)| methods["get"].is_object());
    let filled = |route: &str| {
        Vec::from_iter(
            route.split('/').map(|level| if level.starts_with('{') { "t" } else { level }),
        )
        .join("/")
    };
    let paths = Vec::from_iter(routes.map(|(route, _)| filled(route)));
    let [of_viewer, of_administrator] = KEYS.map(|role| {
        Vec::from_iter(paths.iter().filter(|path| {
            ["marker", "bWFya2Vy"].iter().any(|text| read(role, path).contains(text))
        }))
    });
    assert!(
        of_viewer.is_empty() && of_administrator.len() >= 3,
        "{of_viewer:?} {of_administrator:?}"
    );
}
