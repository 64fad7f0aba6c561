//! Publishing, requests and subscriptions over HTTP.

use std::io::{BufRead as _, BufReader};

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{call, call_with};
use crate::node::{agent, linked, routed};
use crate::rules::{configured, connected, subscriber};
use crate::site::Site;

#[test]
fn an_acknowledged_message_survives_a_kill() {
    let site = Site::new();
    let mut node = site.node("alone").started();
    let mut car = subscriber(&node, "car", "cmd/car");
    car.disconnect();
    let publish = |body: Value| call(&node, "POST", "publish", &body);
    let binary =
        json!({"topic": "cmd/car", "payload": "/wA=", "payload_encoding": "base64", "qos": 2});
    assert_eq!(publish(binary), (200, json!({"reason_code": 0, "message": "Success"})));
    assert_eq!(publish(json!({"topic": "nobody", "qos": 1})).0, 202);
    let many: Value =
        (0..300).map(|n| json!({"topic": "cmd/car", "payload": n.to_string(), "qos": 1})).collect();
    assert_eq!(call(&node, "POST", "publish/bulk", &many).0, 200);
    for wrong in
        [json!({"topic": "a/#"}), json!({"topic": "cmd/car", "qos": 3}), json!({"payload": "x"})]
    {
        assert_eq!(publish(wrong.clone()).0, 400, "{wrong}");
        assert_eq!(
            call(&node, "POST", "publish/bulk", &json!([{"topic": "cmd/car", "qos": 1}, wrong])).0,
            400
        );
    }
    assert_eq!(publish(json!({"topic": "$SYS/broker/version"})).0, 403);
    assert_eq!(publish(json!({"topic": "cmd/car", "payload": "last", "qos": 1})).0, 200);

    node.kill();
    node.start();
    car.connect(node.mqtt);
    assert_eq!(car.next().payload, [0xff, 0]);
    (0..300).for_each(|n| assert_eq!(car.next().text(), n.to_string()));
    assert_eq!(car.next().text(), "last");
}

#[test]
fn a_caller_has_the_permissions_of_its_name_and_needs_the_role() {
    let site = Site::new();
    std::fs::write(site.path("acl"), "topic read #\nuser backend\ntopic write cmd/#\n").unwrap();
    let key = |name: &str, role: &str| {
        std::fs::write(site.path(name), format!("the-secret-of-{name}")).unwrap();
        format!("[[admin.api_keys]]\nname = '{name}'\nrole = '{role}'\nsecret_file = '{name}'\n")
    };
    let toml = key("backend", "operator") + &key("watcher", "viewer");
    let node =
        configured(&site, site.node("guarded"), &toml).with(["authz.acl_file=acl"]).started();
    let mut all = subscriber(&node, "all", "#");
    let as_key = |name: &str, request, body: Value| {
        call_with(
            &node,
            request,
            &[("authorization", &format!("Bearer the-secret-of-{name}"))],
            &body,
        )
    };
    for qos in 0..3 {
        assert_eq!(
            as_key("backend", ("POST", "publish"), json!({"topic": "other", "qos": qos})).0,
            403
        );
        assert_eq!(
            as_key("watcher", ("POST", "publish"), json!({"topic": "cmd/1", "qos": qos})).0,
            403
        );
    }
    let mixed =
        json!([{"topic": "other", "qos": 1}, {"topic": "cmd/1", "payload": "x", "retain": true}]);
    let (status, results) = as_key("backend", ("POST", "publish/bulk"), mixed);
    assert_eq!(
        (status, &results[0]["reason_code"], &results[1]["reason_code"]),
        (202, &json!(0x87), &json!(0))
    );
    assert_eq!(all.next().topic, "cmd/1");
    for name in ["backend", "watcher"] {
        assert_eq!(as_key(name, ("GET", "subscribe?filter=$share/g/other"), Value::Null).0, 403);
    }
    let payload = |name| {
        as_key(name, ("GET", "retained?filter=cmd/%2B"), Value::Null).1["items"][0]["payload"]
            .clone()
    };
    assert_eq!((payload("backend"), payload("watcher")), (json!("x"), Value::Null));
}

#[test]
fn a_request_gets_the_response_of_a_vehicle_at_another_node() {
    let site = Site::new();
    let office = site.mesh_node("office", "regional", &[]).started();
    let road = site.mesh_node("road", "rsu", &[&office]).started();
    linked(&[&office, &road]);
    let stream = agent()
        .get(format!("http://{}/api/v1/subscribe?filter=ask&qos=1", road.admin))
        .call()
        .unwrap();
    routed(&office, "ask", &road);
    let mut car = connected(&road, "car");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let lines = BufReader::new(stream.into_body().into_reader()).lines().map(Result::unwrap);
            let request: Value = lines.filter_map(|line| serde_json::from_str(&line).ok()).next().unwrap();
            assert_eq!((&request["payload"], &request["properties"]["user_properties"]), (&json!("soc?"), &json!({"k": "v"})));
            let topic = request["properties"]["response_topic"].as_str().unwrap();
            let stray = json!({"topic": topic, "payload": "no", "qos": 1, "properties": {"correlation_data": "other"}});
            call(&road, "POST", "publish", &stray);
            car.publish(topic, "71", QoS::AtLeastOnce);
            car.settle();
        });
        let request = json!({"topic": "ask", "payload": "soc?", "qos": 1, "properties": {"user_properties": {"k": "v"}}});
        let (status, response) = call(&office, "POST", "request", &request);
        assert_eq!((status, &response["payload"]), (200, &json!("71")));
    });
    assert_eq!(
        call(&office, "POST", "request", &json!({"topic": "nobody", "timeout_ms": 50})).0,
        504
    );
}
