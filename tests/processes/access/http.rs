//! An HTTP service with EMQX's contract, for logins and for permissions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::ReasonCode::{BadUserNameOrPassword, ServerUnavailable};

use super::{log_in, may_publish, may_subscribe, node_with, refusal, topics_before};
use crate::site::Site;
use crate::time::{SOON, pause};
use crate::web::{self, Response};

fn ok(body: &Value) -> Response {
    (200, body.to_string().into_bytes())
}

fn login(head: &str, body: &[u8]) -> Response {
    let request: Value = serde_json::from_slice(body).unwrap();
    assert!(head.contains("authorization: Bearer service-secret\r\n"), "{head}");
    let acl = json!([{"permission": "allow", "action": "all", "topic": "own/${clientid}"}]);
    match (request["username"].as_str().unwrap(), request["password"] == "right") {
        ("broken", _) => (500, Vec::new()),
        ("slow", _) => {
            pause(SOON);
            (204, Vec::new())
        }
        ("local", _) => ok(&json!({"result": "ignore"})),
        ("boss", true) => ok(&json!({"result": "allow", "is_superuser": true})),
        ("a\", \"password\": \"right", _) | (_, false) => ok(&json!({"result": "deny"})),
        (_, true) => ok(&json!({"result": "allow", "acl": acl})),
    }
}

fn chain(more: &str) -> String {
    format!(
        "[[auth.chain]]\ntype = 'http'\nurl = 'http://{}/login'\nsecret_env = 'SERVICE'\n\
         headers = {{ authorization = 'Bearer ${{secret}}' }}\ntimeout = '2s'\n{more}\n\
         [[auth.chain]]\ntype = 'builtin'\n",
        web::serve(login)
    )
}

#[test]
fn a_link_allows_denies_passes_or_fails() {
    let site = Site::new();
    let toml = chain("") + "[authz]\nno_match = 'deny'\n";
    let node = node_with(&site, &toml).env("SERVICE", "service-secret").started();
    for name in ["local", "broken", "car"] {
        let user = json!({"user_id": name, "password": "own"});
        assert!(node.send("POST", "/api/v1/users", &user) < 300);
    }
    assert_eq!(refusal(&node, "local", "own"), None, "the next link decides");
    assert_eq!(refusal(&node, "car", "own"), Some(BadUserNameOrPassword), "a denial is final");
    assert_eq!(refusal(&node, "broken", "own"), Some(ServerUnavailable));
    assert_eq!(refusal(&node, "a\", \"password\": \"right", "x"), Some(BadUserNameOrPassword));

    let mut car = log_in(&node, "car", "right").unwrap();
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| refusal(&node, "slow", "right"));
        let mut served = 0;
        while !slow.is_finished() {
            assert!(may_publish(&mut car, "own/car") && !may_publish(&mut car, "own/boss"));
            served += 1;
        }
        assert!(served > 2, "others are served while a login waits");
        assert_eq!(slow.join().unwrap(), Some(ServerUnavailable));
    });
    assert!(!node.log().contains("service-secret"));
}

#[test]
fn a_failing_link_passes_if_configured_so() {
    let site = Site::new();
    let toml = chain("on_failure = 'pass'");
    let node = node_with(&site, &toml).env("SERVICE", "service-secret").started();
    assert!(
        node.send("POST", "/api/v1/users", &json!({"user_id": "broken", "password": "own"})) < 300
    );
    assert_eq!(refusal(&node, "broken", "own"), None);
    assert!(refusal(&node, "broken", "other").is_some());
}

#[test]
fn a_service_decides_each_topic_once_and_denies_while_it_fails() {
    let site = Site::new();
    let (asked, is_broken) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (count, fails) = (Arc::clone(&asked), Arc::clone(&is_broken));
    let service = web::serve(move |_, body| {
        count.fetch_add(1, Ordering::Relaxed);
        let request: Value = serde_json::from_slice(body).unwrap();
        let topic = request["topic"].as_str().unwrap();
        match (fails.load(Ordering::Relaxed), topic.starts_with("t/") && topic != "t/secret") {
            (true, _) => (503, Vec::new()),
            (false, true) => ok(&json!({"result": "allow"})),
            (false, false) => ok(&json!({"result": "deny"})),
        }
    });
    let source =
        format!("[[authz.sources]]\ntype = 'http'\nurl = 'http://{service}'\ncache_ttl = '1h'\n");
    let node = node_with(&site, &(chain("") + &source)).env("SERVICE", "service-secret").started();
    let mut car = log_in(&node, "car", "right").unwrap();
    assert!(may_publish(&mut car, "t/a") && !may_publish(&mut car, "u"));
    let before = asked.load(Ordering::Relaxed);
    assert!((0..20).all(|_| may_publish(&mut car, "t/a")));
    assert_eq!(asked.load(Ordering::Relaxed), before, "answers are cached");

    assert!(may_subscribe(&mut car, "t/#"));
    let mut boss = log_in(&node, "boss", "right").unwrap();
    for topic in ["t/1", "t/secret", "t/2", "t/1", "t/end"] {
        boss.publish(topic, "x", QoS::AtLeastOnce);
    }
    boss.settle();
    assert_eq!(topics_before(&mut car, "t/end"), ["t/1", "t/2", "t/1"]);

    is_broken.store(true, Ordering::Relaxed);
    assert!(!may_subscribe(&mut car, "t/new/#"));
    assert!(may_publish(&mut boss, "t/new"));
    is_broken.store(false, Ordering::Relaxed);
    assert_eq!(car.next().topic, "t/new", "a message waits for the service");
    assert!(node.metric("verge_authorization_source_failures_total", "") > 0);
    node.balances();
}
