//! Packet traces of one client, and distributed traces of one message.

use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message as _;
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{call, call_with, column};
use crate::client::Client;
use crate::node::{linked, routed};
use crate::rules::{configured, connected, kafka, rule, subscriber};
use crate::site::Site;
use crate::time::until;
use crate::web;

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[test]
fn a_trace_follows_its_client_from_node_to_node_and_shows_no_password() {
    let site = Site::new();
    let a = site.mesh_node("a", "rsu", &[]).started();
    let b = site.mesh_node("b", "rsu", &[&a]).started();
    linked(&[&a, &b]);
    assert_eq!(call(&a, "PUT", "traces/car", &json!({})).1["unanswered"], json!([]));
    let mut car = Client::v5("car").with_user("driver", "hunter2");
    car.connect(a.mqtt);
    car.subscribe("cmd", QoS::AtMostOnce);
    connected(&a, "other").publish("cmd", "unlock", QoS::AtMostOnce);
    assert_eq!(car.next().text(), "unlock");
    car.disconnect();
    until("the connection has ended", || a.get("/api/v1/traces/car").to_string().contains("CLOSE"));
    car.connect(b.mqtt);

    let trace = a.get("/api/v1/traces/car");
    let packets = ["CONNECT", "CONNACK", "SUBSCRIBE", "SUBACK", "PUBLISH"];
    assert_eq!(
        column(&trace, "packet").as_array().unwrap()[..5],
        packets.map(Value::from),
        "{trace}"
    );
    assert_eq!(trace["items"][4]["summary"], "cmd qos=0 bytes=6 payload=unlock");
    let at_b = trace["items"].as_array().unwrap().iter().filter(|it| it["node"] == "b");
    assert_eq!(
        at_b.map(|it| it["packet"].clone()).collect::<Value>(),
        json!(["CONNECT", "CONNACK"])
    );
    assert!(trace.to_string().contains("DISCONNECT") && !trace.to_string().contains("hunter2"));
    assert_eq!(call(&b, "DELETE", "traces/car", &Value::Null).1["items"], json!([]));
}

/// The collector and the webhook are imitations.
#[test]
fn a_traceparent_reaches_other_nodes_webhooks_and_sinks_and_gets_their_spans() {
    let (site, server) = (Site::new(), kafka::with_topic());
    let (spans, hooks) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(String::new())));
    let (exported, hooked) = (Arc::clone(&spans), Arc::clone(&hooks));
    let collector = web::serve(move |head, body| {
        if head.starts_with("POST /v1/traces ") {
            let mut request = ExportTraceServiceRequest::decode(body).unwrap();
            exported.lock().unwrap().append(&mut request.resource_spans[0].scope_spans[0].spans);
        } else {
            hooked.lock().unwrap().push_str(head);
        }
        (200, Vec::new())
    });
    let otlp = format!("traces.otlp_url=http://{collector}");
    let actions = "{ type = 'sink', name = 'out' }, { type = 'webhook', name = 'hook' }";
    let toml = rule("r", "SELECT payload FROM 'up'", actions)
        + &format!("[[webhooks]]\nname = 'hook'\nurl = 'http://{collector}/hook'");
    let a = configured(&site, site.mesh_node("a", "rsu", &[]), &toml).with([&otlp]).started();
    let b = site.mesh_node("b", "rsu", &[&a]).with([&otlp]).started();
    let toml = format!(
        "[[sinks]]\nname = 'out'\ntype = 'kafka'\nbrokers = ['{}']\ntopic = 't'",
        server.addr
    );
    let _cloud = configured(&site, site.cloud("cloud", &[&a]), &toml).with([&otlp]).started();
    let _subscriber = subscriber(&b, "app", "up");
    routed(&a, "up", &b);

    let published = call_with(
        &a,
        ("POST", "publish"),
        &[("traceparent", TRACEPARENT)],
        &json!({"topic": "up", "qos": 1}),
    );
    assert_eq!(published.0, 200);
    until("three spans are exported", || spans.lock().unwrap().len() == 3);
    let mut spans = spans.lock().unwrap().clone();
    spans.sort_by(|one, other| one.name.cmp(&other.name));
    let [forward, publish, sink] = &spans[..] else { panic!("{spans:?}") };
    assert!(
        spans
            .iter()
            .all(|span| span.trace_id
                == 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736_u128.to_be_bytes())
    );
    assert_eq!(publish.parent_span_id, 0x00f0_67aa_0ba9_02b7_u64.to_be_bytes());
    assert_eq!((&forward.parent_span_id, &*sink.name), (&publish.span_id, "sink"));
    until("the webhook has it", || {
        hooks.lock().unwrap().contains(&format!("traceparent: {TRACEPARENT}"))
    });
    let read = "c = k.Consumer({**server, 'group.id': 'g'})\nc.assign([k.TopicPartition('t', 0, 0)])\nprint(c.poll(20).headers())";
    assert!(kafka::python(&server, read).contains(TRACEPARENT));
}
