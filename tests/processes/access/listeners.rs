//! What a listener adds: its own chain, a mountpoint, origins, and who counts as local.

use serde_json::json;
use verge_mqtt_proto::{QoS, ReasonCode};

use super::{log_in, may_publish, may_subscribe, node_with, refusal, topics_before, write};
use crate::client::{Client, Testament};
use crate::ports;
use crate::site::Site;
use crate::ws::Web;

#[test]
fn a_mountpoint_keeps_tenants_apart() {
    let site = Site::new();
    let whole = ports::free();
    let toml = format!(
        "mountpoint = 'tenant/${{username}}/'\n[[listeners]]\nurl = 'tcp://{whole}'\n\
         [[auth.chain]]\ntype = 'builtin'\n"
    );
    let node = node_with(&site, &toml).started();
    for name in ["a", "b", "a/x"] {
        let user = json!({"user_id": name, "password": "right"});
        assert!(node.send("POST", "/api/v1/users", &user) < 300);
    }
    assert!(refusal(&node, "a/x", "right").is_some(), "its topics would lie within those of a");
    let mut outside = Client::v5("outside");
    outside.connect(whole);
    let [mut a, mut b] = ["a", "b"].map(|name| log_in(&node, name, "right").unwrap());
    assert!([&mut a, &mut b, &mut outside].into_iter().all(|client| may_subscribe(client, "#")));

    a.publish_with("t", "x", QoS::AtLeastOnce, true);
    assert_eq!((a.next().topic, outside.next().topic), ("t".into(), "tenant/a/t".into()));
    assert!(may_subscribe(&mut b, "t") && may_publish(&mut outside, "tenant/b/end"));
    assert!(topics_before(&mut b, "end").is_empty());

    let mut dying = Client::v5("dying").with_clean_start().with_user("b", "right");
    dying.testament = Some(Testament { topic: "will".into(), text: "x".into(), delay_secs: 0 });
    dying.connect(node.mqtt);
    dying.vanish();
    assert_eq!(topics_before(&mut outside, "tenant/b/will"), ["tenant/b/end"]);
    assert_eq!(b.next().topic, "will");
}

#[test]
fn a_listener_uses_only_the_links_that_it_names() {
    let site = Site::new();
    let other = ports::free();
    let toml = format!(
        "auth = ['tokens']\n[[listeners]]\nurl = 'tcp://{other}'\nauth = ['builtin']\n\
         [[auth.chain]]\ntype = 'jwt'\nname = 'tokens'\nsecret_env = 'SECRET'\n\
         [[auth.chain]]\ntype = 'builtin'\n"
    );
    let node = node_with(&site, &toml).env("SECRET", "x".repeat(32)).started();
    assert!(
        node.send("POST", "/api/v1/users", &json!({"user_id": "a", "password": "right"})) < 300
    );
    assert!(refusal(&node, "a", "right").is_some());
    assert_eq!(Client::v5("a").with_user("a", "right").try_connect(other), Ok(false));
}

#[test]
fn a_client_that_flaps_is_banned() {
    let site = Site::new();
    let node = site.node("flaps").with(["auth.flapping_connects_max=3"]).started();
    let refusals: Vec<_> = (0..5).map(|_| refusal(&node, "car", "")).collect();
    assert_eq!(refusals, [None, None, None, Some(ReasonCode::Banned), Some(ReasonCode::Banned)]);
    assert_eq!(refusal(&node, "van", ""), None);
}

#[test]
fn web_sockets_check_origins_and_forwarded_clients_are_not_local() {
    let site = Site::new();
    let (mqtt, web) = (ports::free(), ports::free());
    let toml = format!(
        "[[listeners]]\nurl = 'tcp://{mqtt}'\n\
         [[listeners]]\nurl = 'ws://{web}'\norigins = ['https://fleet.example']\n"
    );
    let _node = site.configured("web", mqtt, &toml).started();
    assert_eq!(Web::with_header(web, "User-Agent: a program"), Ok(0));
    // The page may connect, and needs credentials like any client that is not local.
    assert_eq!(Web::with_header(web, "Origin: https://fleet.example"), Ok(0x87));
    let refused = Web::with_header(web, "Origin: https://fleet.example.evil.example").unwrap_err();
    assert!(refused.starts_with("HTTP/1.1 403"), "{refused}");
    for header in ["X-Forwarded-For: 127.0.0.1", "Forwarded: for=192.0.2.7", "X-Real-IP: 192.0.2.7"]
    {
        assert_eq!(Web::with_header(web, header), Ok(0x87), "{header}");
    }
}

#[test]
fn security_a_client_keeps_the_acl_file_of_a_listener_that_a_reload_removes() {
    let site = Site::new();
    let (mqtt, acl) = (ports::free(), write(&site, "acl", "user car\ntopic own"));
    let toml = |at| {
        format!(
            "[[listeners]]\nurl = 'tcp://{at}'\ntrust_username = true\nacl_file = '{acl}'\n[authz]\nno_match = 'allow'\n"
        )
    };
    let node = site.configured("moved", mqtt, &toml(mqtt)).started();
    let mut car = log_in(&node, "car", "").unwrap();
    for _ in 0..3 {
        assert!(may_publish(&mut car, "own") && !may_publish(&mut car, "other"));
        site.configure("moved", &toml(ports::free()));
        node.ctl(["reload"]);
    }
}
