//! What a terminal costs beside an MQTT client: `make bench-terminals`.

use std::net::SocketAddr;

use verge_mqtt_proto::{PacketId, ProtocolVersion, Publish, QoS};

use super::gbt32960::{ANSWERING, logged_in};
use super::{Line, frame_of, listening, messages, xor};
use crate::client::{Client, bytes_of, connect};
use crate::node::Node;
use crate::rules::subscriber;
use crate::site::Site;

const REPORTS: usize = 50_000;
const SENDERS: usize = 500;
const IDLE: usize = 8_000;

/// A connection, and what it sends in each round.
struct Sender {
    line: Line,
    report: Vec<u8>,
}

/// The node's CPU ticks for rounds in which each sender has one report answered with so many bytes.
fn ticks(node: &Node, office: &mut Client, mut senders: Vec<Sender>, answer_bytes: usize) -> u64 {
    let before = node.ticks();
    for _ in 0..REPORTS / SENDERS {
        senders.iter_mut().for_each(|sender| sender.line.send(&sender.report));
        (0..SENDERS).for_each(|_| drop(office.next()));
        senders.iter_mut().for_each(|sender| drop(sender.line.read(answer_bytes)));
    }
    node.ticks() - before
}

fn mqtt(addr: SocketAddr, id: &str) -> Line {
    let mut line = Line::to(addr);
    line.send(&bytes_of(&connect(id, ProtocolVersion::V5, false), ProtocolVersion::V5));
    let length = line.read(2)[1];
    line.read(length.into());
    line
}

#[test]
#[ignore = "benchmark: make bench-terminals"]
fn cost_of_a_report() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one").with(["node.shards=1"]), "gbt32960", ANSWERING);
    let node = node.started();
    let mut office = subscriber(&node, "office", "gbt32960/+/upstream/info");
    let vins = Vec::from_iter((0..SENDERS).map(|number| format!("TESTVEH{number:010}")));
    for message in messages("gbt32960").iter().filter(|it| it["decoded"]["Cmd"] == 2) {
        let (frame, json) = (frame_of(message), message["decoded"].to_string());
        let client = |vin: &String| {
            let (topic, payload) = (&format!("gbt32960/{vin}/upstream/info"), json.as_bytes());
            let (qos, packet_id, properties) = (QoS::AtLeastOnce, PacketId::new(1), <_>::default());
            let publish =
                Publish { dup: false, qos, retain: false, topic, packet_id, properties, payload };
            Sender { line: mqtt(node.mqtt, vin), report: bytes_of(&publish, ProtocolVersion::V5) }
        };
        let terminal = |vin: &String| {
            let mut report = [&frame[..4], vin.as_bytes(), &frame[21..frame.len() - 1]].concat();
            report.push(xor(&report[2..]));
            Sender { line: logged_in(addr, vin), report }
        };
        let plain = ticks(&node, &mut office, vins.iter().map(client).collect(), 4);
        let own = ticks(&node, &mut office, vins.iter().map(terminal).collect(), 31);
        let (id, bytes, ratio) = (&message["id"], json.len(), own as f64 / plain as f64);
        println!("{id}, {bytes} B of JSON: {own} ticks, MQTT {plain}, ratio {ratio:.2}");
    }
}

#[test]
#[ignore = "benchmark: make bench-terminals"]
fn memory_of_an_idle_terminal() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "gbt32960", ANSWERING);
    let node = node.started();
    let mut kept = Vec::new();
    let mut each = |open: &dyn Fn(&str) -> Line| {
        let vin = |number| format!("TESTVEH{number:010}");
        let mut add = |count| (0..count).for_each(|_| kept.push(open(&vin(kept.len()))));
        add(IDLE / 8);
        let before = node.resident_bytes_peak();
        add(IDLE);
        (node.resident_bytes_peak() - before) / IDLE as u64
    };
    let terminal = each(&|vin| logged_in(addr, vin));
    let client = each(&|vin| {
        let (mut line, filter) = (mqtt(node.mqtt, vin), format!("gbt32960/{vin}/dnstream"));
        line.send(
            &[
                &[0x82, filter.len() as u8 + 6, 0, 1, 0, 0, filter.len() as u8],
                filter.as_bytes(),
                &[1],
            ]
            .concat(),
        );
        line.read(6);
        line
    });
    println!("idle terminal: {terminal} B; MQTT client with the same session: {client} B");
}
