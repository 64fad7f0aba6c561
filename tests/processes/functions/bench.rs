//! What a node spends on one message beyond accepting it: for a CAM's position beside the decoder
//! alone, and for an empty function beside a rule that republishes.

use std::hint::black_box;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use verge_model::LatLon;
use verge_mqtt_proto::{ProtocolVersion, Publish, PublishProperties, QoS};
use verge_v2x::{Kind, Summary};

use super::{deploy, module, state};
use crate::client::{bytes_of, connect};
use crate::node::Node;
use crate::rules::{configured, rule, subscriber};
use crate::site::Site;
use crate::time::{millis, now, pause};

const PINGREQ: [u8; 2] = [0xc0, 0];
const BURST: usize = 250;
const MESSAGES: usize = 2_000 * BURST;
const TICK_MICROS: f64 = 10_000.0;

/// The node's CPU time for each of many QoS 0 messages, in microseconds.
fn cost(node: &Node, payload: &[u8]) -> f64 {
    let version = ProtocolVersion::V4;
    let (topic, qos, properties) = ("in", QoS::AtMostOnce, PublishProperties::default());
    let publish =
        Publish { dup: false, qos, retain: false, topic, packet_id: None, properties, payload };
    let mut burst = bytes_of(&publish, version).repeat(BURST);
    burst.extend(PINGREQ);
    let mut socket = TcpStream::connect(node.mqtt).unwrap();
    socket.write_all(&bytes_of(&connect("car", version, true), version)).unwrap();
    socket.read_exact(&mut [0; 4]).unwrap();
    let before = node.ticks();
    for _ in 0..MESSAGES / BURST {
        socket.write_all(&burst).unwrap();
        socket.read_exact(&mut [0; 2]).unwrap();
        // The function's queue must not overflow.
        pause(millis(1));
    }
    (node.ticks() - before) as f64 * TICK_MICROS / MESSAGES as f64
}

#[test]
#[ignore = "benchmark: make bench-edge"]
fn a_cam_beside_its_decoder_and_a_function_beside_a_rule() {
    let site = Site::new();
    let position = Some(LatLon { lat: 48.1, lon: 11.5 });
    let cam =
        verge_v2x::encode_cam(&Summary { position, ..Summary::new(Kind::Cam, Some(1)) }).unwrap();
    let began = now();
    (0..MESSAGES).for_each(|_| assert!(verge_v2x::summarize(black_box(&cam), 0).is_ok()));
    let decoder = began.elapsed().as_secs_f64() * 1e6 / MESSAGES as f64;

    // The circle is elsewhere, so each message is matched by position and none is delivered.
    let of = |node: Node| {
        let _far = subscriber(&node, "far", "$geo/10,10,100/in");
        (cost(&node, &cam), node)
    };
    let (plain, _) = of(site.node("plain").started());
    let (routed, node) = of(site.node("v2x").with(["v2x.topics=in"]).started());
    assert_eq!(node.metric("verge_v2x_messages_total", "\"decoded\""), MESSAGES as u64);
    let toml = rule("r", "SELECT payload FROM 'in'", "{ type = 'republish', topic = 'out' }");
    let (ruled, _) = of(configured(&site, site.node("rule"), &toml).started());
    let node = site.node("function").started();
    deploy(&site, &node, "f", &module("", ""), &["--on", "in"]);
    let (called, node) = of(node);
    let dropped = &state(&node, "f").unwrap()["dropped"];

    let [routed, ruled, called] = [routed, ruled, called].map(|cost| cost - plain);
    println!("a message alone: {plain:.2} us; beyond that:");
    println!("CAM {routed:.2} us, decoder {decoder:.2} us: {:.2} times", routed / decoder);
    println!(
        "function {called:.2} us, rule {ruled:.2} us: {:.2} times; {dropped} calls dropped",
        called / ruled
    );
}
