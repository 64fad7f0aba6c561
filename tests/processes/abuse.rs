//! Clients that want more than their share: each case is answered as the standard says and counted,
//! the node's memory stays under a ceiling, and a publisher and a subscriber who behave get all
//! their messages in order meanwhile. How long those took is printed, and is worth reading where the
//! cases run one at a time (`make bench-abuse`).

mod floods;
mod kept;
mod neighbours;
mod quic_crowd;
mod transports;

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use verge_mqtt_proto::{DecodeLimits, Packet, ProtocolVersion, QoS, ReasonCode, decode};

use crate::bad_input::{Raw, levels, packet, text};
use crate::client::Client;
use crate::node::Node;
use crate::ports;
use crate::programs::{installed, output_of};
use crate::quic::Road;
use crate::site::Site;
use crate::time::{Duration, SOON, millis, now, pause, until};
use crate::traffic::{Traffic, shards};
use crate::ws::{self, Web};

const V5: ProtocolVersion = ProtocolVersion::V5;

/// 96 MiB, of which 64 are full.
const CEILING: &str = "node.memory_bytes_max=100663296";

/// The ceiling counts the program's code, of which a quick build has over 40 MiB resident.
fn ceiling(site: &Site) -> &'static str {
    let is_quick = output_of(&mut site.verge(["--version"])).contains("quick build");
    if is_quick { "node.memory_bytes_max=120MiB" } else { CEILING }
}

/// Most connections of one process of a crowd.
const CROWD_OF_A_PROCESS: u64 = 10_000;

/// Reads packets until `wanted` says it has enough.
pub(crate) fn read_until(raw: &mut Raw, mut enough: impl FnMut(&Packet<'_>) -> bool) {
    use std::io::Read as _;
    let (mut input, deadline) = (Vec::new(), now() + SOON);
    let mut bytes = vec![0; 64 * 1024];
    loop {
        let mut used = 0;
        while let Some((packet, size)) =
            decode(&input[used..], V5, &DecodeLimits::default()).expect("the node's are right")
        {
            used += size;
            if enough(&packet) {
                return;
            }
        }
        input.drain(..used);
        assert!(now() < deadline, "the node answers");
        let count = raw.0.read(&mut bytes).expect("the node answers");
        assert!(count > 0, "the node stays");
        input.extend_from_slice(&bytes[..count]);
    }
}

/// The reason of the DISCONNECT that ends a connection, after whatever came before it.
fn farewell(raw: &mut Raw) -> Option<ReasonCode> {
    let words = raw.last_words();
    let (mut rest, mut last) = (&words[..], None);
    while let Ok(Some((packet, size))) = decode(rest, V5, &DecodeLimits::default()) {
        if let Packet::Disconnect(disconnect) = packet {
            last = Some(disconnect.reason);
        }
        rest = &rest[size..];
    }
    last
}

/// A SUBSCRIBE without properties.
pub(crate) fn subscribe(id: u16, filters: impl Iterator<Item = String>, qos: u8) -> Vec<u8> {
    let mut body = [&id.to_be_bytes()[..], &[0]].concat();
    for filter in filters {
        body.extend_from_slice(&text(&filter));
        body.push(qos);
    }
    packet(0x82, &body)
}

/// A PUBLISH at QoS 1 without properties.
fn publish(first: u8, topic: &str, id: u16, payload: &[u8]) -> Vec<u8> {
    packet(first, &[&text(topic)[..], &id.to_be_bytes(), &[0], payload].concat())
}

#[test]
fn security_a_subscriber_that_never_reads_costs_its_queue_and_no_more() {
    let site = Site::new();
    let settings = ["queue.messages_max=500", "queue.bytes_max=4194304"];
    let mut node = site.node("patient").with(settings).with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut deaf = Vec::new();
    for qos in [0, 1] {
        let mut raw = Raw::connected_as(&node, V5, 0, &format!("deaf-{qos}"));
        raw.send(&subscribe(1, std::iter::once("flood".to_owned()), qos));
        read_until(&mut raw, |packet| matches!(packet, Packet::Suback(_)));
        deaf.push(raw);
    }
    let mut flood = Client::v5("flood");
    flood.connect(node.mqtt);
    let payload = "x".repeat(64 * 1024);
    // 100 MiB.
    for _ in 0..100 {
        for _ in 0..16 {
            flood.publish("flood", &payload, QoS::AtLeastOnce);
        }
        flood.settle();
        traffic.goes_on();
    }
    until("QoS 0 is dropped and counted", || {
        node.metric("verge_messages_dropped_qos0_total", "output_full") > 500
    });
    let dropped = node.get("/api/v1/ledger").to_string();
    assert!(node.metric("verge_ledger_dropped_debts_total", "queue_full") > 500, "{dropped}");
    traffic.end(&mut node, "deaf subscribers");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_many_subscribers_that_never_read_share_what_they_may_cost() {
    let site = Site::new();
    let settings = ["queue.output_bytes_high=4194304", "queue.output_bytes_total=33554432"];
    let mut node = site.node("patient").with(settings).with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut deaf = Vec::new();
    for number in 0..200 {
        let mut raw = Raw::connected_as(&node, V5, 0, &format!("deaf-{number}"));
        raw.send(&subscribe(1, std::iter::once("flood".to_owned()), 0));
        read_until(&mut raw, |packet| matches!(packet, Packet::Suback(_)));
        deaf.push(raw);
    }
    let mut flood = Client::v5("flood");
    flood.connect(node.mqtt);
    let payload = "x".repeat(64 * 1024);
    // 20 MiB for each of them, beyond what the kernel's buffers hold: 800 MiB if each had 4 MiB.
    for _ in 0..20 {
        for _ in 0..16 {
            flood.publish("flood", &payload, QoS::AtLeastOnce);
        }
        flood.settle();
        traffic.goes_on();
    }
    until("QoS 0 is dropped and counted", || {
        node.metric("verge_messages_dropped_qos0_total", "output_full") > 10_000
    });
    traffic.end(&mut node, "many deaf subscribers");
    // The kernel's memory is the machine's too: the total once more, and 256 KiB for each.
    let mib = node.socket_bytes() >> 20;
    eprintln!("their sockets hold {mib} MiB");
    assert!((1..=32 + 200 / 4).contains(&mib), "{mib} MiB in their sockets");
}

#[test]
fn security_the_largest_packets_are_taken_and_one_byte_more_is_not() {
    const LARGEST: usize = 1024 * 1024;
    let site = Site::new();
    let mut node = site.node("patient").with(shards()).started();
    let traffic = Traffic::at(&node);
    // Behind the fixed header, the topic, the packet identifier and the length of properties.
    let payload = vec![b'x'; LARGEST - 4 - 5 - 2 - 1];
    let mut raw = Raw::connected_as(&node, V5, 0, "large");
    let bytes = publish(0x32, "big", 1, &payload);
    assert_eq!(bytes.len(), LARGEST);
    traffic.beside(|| {
        raw.send(&bytes);
        read_until(&mut raw, |packet| matches!(packet, Packet::Ack(_)));
    });
    traffic.goes_on();
    for number in 1..=20 {
        let mut raw = Raw::connected_as(&node, V5, 0, "larger");
        raw.send(&publish(0x32, "big", 1, &[&payload[..], b"y"].concat()));
        assert_eq!(farewell(&mut raw), Some(ReasonCode::PacketTooLarge));
        until("it is counted", || node.closed_for("packet_too_large") == number);
    }
    // The longest topic there is.
    let mut client = Client::v5("long");
    client.connect(node.mqtt);
    let topic = "t".repeat(usize::from(u16::MAX));
    assert_eq!(client.subscribe(&topic, QoS::AtLeastOnce), ReasonCode::GrantedQos1);
    client.publish(&topic, "here", QoS::AtLeastOnce);
    assert_eq!(client.next().topic.len(), topic.len());
    traffic.end(&mut node, "large packets");
}

/// Connections of other processes, which may open as many files as the system allows. How many were served,
/// and how many not.
fn crowd(node: &Node, count: u64, how: &str, traffic: &Traffic) -> (u64, u64) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/processes/crowd.py");
    let parts = count.div_ceil(CROWD_OF_A_PROCESS);
    let start = |_| {
        let mut python = installed("python3");
        python.args([script, &node.mqtt.port().to_string(), &(count / parts).to_string(), how]);
        python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python can be started")
    };
    let mut crowds: Vec<_> = (0..parts).map(start).collect();
    let (mut served, mut refused) = (0, 0);
    for said in crowds.iter_mut().filter_map(|crowd| crowd.stdout.take()) {
        let line = BufReader::new(said).lines().next().expect("none hangs").expect("text");
        let (one, other) = line.split_once(' ').expect("two numbers");
        served += one.parse::<u64>().expect("a number");
        refused += other.parse::<u64>().expect("a number");
    }
    traffic.goes_on();
    for mut crowd in crowds {
        assert!(crowd.wait().expect("a child can be waited for").success());
    }
    (served, refused)
}

#[test]
fn security_slow_and_silent_crowds_are_bounded_and_counted() {
    let site = Site::new();
    let mqtt = ports::free();
    let toml = format!(
        "[[listeners]]\nurl = \"tcp://{mqtt}\"\nconnecting_max = 512\n\
         [session]\nconnect_timeout = \"3s\"\n"
    );
    let mut node = site.configured("bounded", mqtt, &toml).with(shards()).started();
    let traffic = Traffic::at(&node);
    let ended =
        |node: &Node| node.closed_for("connecting_full") + node.closed_for("connect_timeout");
    let (answered, closed) = crowd(&node, 2_000, "slow", &traffic);
    assert_eq!((answered, closed), (0, 2_000));
    until("each is counted", || ended(&node) == 2_000);
    assert!(node.closed_for("connect_timeout") > 0 && node.closed_for("connecting_full") > 0);
    let (answered, closed) = crowd(&node, 5_000, "silent", &traffic);
    assert_eq!((answered, closed), (0, 5_000));
    until("each is counted", || ended(&node) == 7_000);
    traffic.end(&mut node, "slow and silent crowds");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_thousands_who_connect_at_once_are_served_or_refused() {
    const COUNT: u64 = 20_000;
    let site = Site::new();
    let mut node = site.node("crowded").with(shards()).started();
    // With this the others are at a node that the crowd leaves alone: what they lose then, they lose to the machine.
    let idle = std::env::var_os("VERGE_ABUSE_ELSEWHERE");
    let mut idle = idle.map(|_| site.node("idle").with(shards()).started());
    let traffic = Traffic::at(idle.as_ref().unwrap_or(&node));
    let before = node.metric("verge_connections_accepted_total", "");
    let (answered, closed) = crowd(&node, COUNT, "connect", &traffic);
    assert_eq!(answered + closed, COUNT);
    assert_eq!(node.metric("verge_connections_accepted_total", "") - before, answered);
    // On a busy machine some of the crowd speak too long after they opened their sockets.
    let reasons = ["open_files_full", "connect_timeout"];
    assert_eq!(reasons.iter().map(|reason| node.closed_for(reason)).sum::<u64>(), closed);
    match &mut idle {
        None => traffic.end(&mut node, "a crowd that connects"),
        Some(idle) => traffic.end(idle, "a crowd that connects to another node"),
    }
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_who_never_ends_its_connect_keeps_nobody_out() {
    let site = Site::new();
    let mut node =
        site.node("patient").with(["node.shards=1", "session.connect_timeout=2m"]).started();
    let traffic = Traffic::at(&node);
    let mut crowd: Vec<_> = (0..200).map(|_| Raw::open(&node)).collect();
    for raw in &mut crowd {
        raw.0.set_nodelay(true).expect("it is TCP");
        // A CONNECT of 65,535 bytes.
        raw.send(&[0x10, 0xff, 0xff, 0x03]);
    }
    let mqtt = node.mqtt;
    let others = std::thread::spawn(move || {
        for _ in 0..1_000 {
            Client::v5("newcomer").with_clean_start().connect(mqtt);
        }
    });
    while !others.is_finished() {
        crowd.iter_mut().for_each(|raw| raw.send(&[0]));
    }
    others.join().expect("all are served");
    assert_eq!(node.closed_for("connect_timeout"), 0);
    traffic.end(&mut node, "endless CONNECTs");
}

#[test]
fn security_who_sends_halves_of_large_packets_ends_at_the_ceiling_of_memory() {
    let site = Site::new();
    let mut node = site.node("small").with([ceiling(&site)]).with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut halves: Vec<Raw> =
        (0..200).map(|number| Raw::connected_as(&node, V5, 0, &format!("half-{number}"))).collect();
    // 180 MB, if all were kept.
    let packet = publish(0x32, "big", 1, &vec![b'x'; 900_000]);
    for raw in &mut halves {
        raw.send(&packet[..packet.len() - 1]);
        traffic.goes_on();
    }
    assert!(node.log().contains("memory is full"));
    // All that wait when it is full; others have come since.
    assert_eq!(farewell(&mut halves[0]), Some(ReasonCode::QuotaExceeded));
    assert!(node.closed_for("memory_full") > 50, "{}", node.closed_for("memory_full"));
    until("there is room again", || Client::v5("late").try_connect(node.mqtt).is_ok());
    traffic.end(&mut node, "halves of packets");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_crowds_with_short_halves_of_packets_end_at_the_ceiling_of_memory() {
    for how in ["half-connect", "half-publish"] {
        let site = Site::new();
        // With two shards a CONNECT is read by its listener.
        let settings = [CEILING, "node.shards=2", "session.connect_timeout=5m"];
        let mut node = site.node("small").with(settings).started();
        let traffic = Traffic::at(&node);
        // 150 MB, if all were kept.
        crowd(&node, 5_000, how, &traffic);
        assert!(node.log().contains("memory is full"));
        assert!(node.closed_for("memory_full") > 0, "{how}");
        until("there is room again", || Client::v5("late").try_connect(node.mqtt).is_ok());
        traffic.end(&mut node, &format!("a crowd with a {how}"));
    }
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_many_queues_that_nobody_reads_end_at_the_ceiling_of_memory() {
    const DEAF: u16 = 40;
    let site = Site::new();
    let mut node = site.node("small").with([ceiling(&site)]).with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut deaf = Vec::new();
    for number in 0..DEAF {
        let mut raw = Raw::connected_as(&node, V5, 0, &format!("deaf-{number}"));
        raw.send(&subscribe(1, std::iter::once(format!("own/{number}")), 1));
        read_until(&mut raw, |packet| matches!(packet, Packet::Suback(_)));
        deaf.push(raw);
    }
    // Its packets wait their turn in the node, and it is not ended for them.
    let mut flood = Raw::connected_as(&node, V5, 0, "flood");
    let for_each = |number| publish(0x32, &format!("own/{number}"), number + 1, &[b'x'; 3_000]);
    let round: Vec<u8> = (0..DEAF).flat_map(for_each).collect();
    // 3.6 MB for each, which is not half of a queue, and 144 for all.
    for _ in 0..1_200 {
        flood.send(&round);
        let mut answers = 0;
        read_until(&mut flood, |packet| {
            assert!(matches!(packet, Packet::Ack(_)), "{packet:?}");
            answers += 1;
            answers == DEAF
        });
        pause(millis(2));
    }
    assert!(node.log().contains("memory is full"));
    until("they are ended and counted", || node.closed_for("memory_full") > 0);
    until("there is room again", || Client::v5("late").try_connect(node.mqtt).is_ok());
    traffic.end(&mut node, "queues that nobody reads");
}

#[test]
fn security_aliases_and_identifiers_out_of_place_end_the_connection_or_are_told() {
    let site = Site::new();
    let mut node = site.node("patient").with(shards()).started();
    let traffic = Traffic::at(&node);
    let alias = |topic: &str, alias: u16| {
        let properties = [&[3, 0x23][..], &alias.to_be_bytes()].concat();
        packet(0x30, &[&text(topic)[..], &properties].concat())
    };
    for (number, (what, bytes, reason)) in (1..).zip([
        ("alias 0", alias("a", 0), ReasonCode::TopicAliasInvalid),
        ("alias beyond the maximum", alias("a", 33), ReasonCode::TopicAliasInvalid),
        // "It is a Protocol Error": no mapping was set (3.3.4).
        ("an alias that was not set", alias("", 7), ReasonCode::ProtocolError),
    ]) {
        let mut raw = Raw::connected_as(&node, V5, 0, &format!("alias-{number}"));
        raw.send(&bytes);
        assert_eq!(farewell(&mut raw), Some(reason), "{what}");
        until("it is counted", || node.closed_for("topic_alias") == number);
    }
    let mut raw = Raw::connected_as(&node, V5, 0, "ids");
    // Acknowledgements of what was never sent, and ten thousand releases of nothing.
    for id in 1..=1_000_u16 {
        raw.send(&packet(0x40, &id.to_be_bytes()));
        raw.send(&packet(0x70, &id.to_be_bytes()));
    }
    let mut answers = 0;
    for _ in 0..10 {
        let burst: Vec<u8> =
            (1..=1_000_u16).flat_map(|id| packet(0x62, &id.to_be_bytes())).collect();
        raw.send(&burst);
        let wanted = answers + 1_000;
        read_until(&mut raw, |packet| {
            if let Packet::Ack(ack) = packet {
                assert_eq!(ack.reason, ReasonCode::PacketIdentifierNotFound);
                answers += 1;
            }
            answers == wanted
        });
        traffic.goes_on();
    }
    raw.send(&packet(0x62, &[0, 0]));
    assert!(farewell(&mut raw).is_some(), "packet identifier 0");
    traffic.end(&mut node, "identifiers");
}

#[test]
fn security_a_session_with_too_many_filters_is_told_and_counted() {
    let site = Site::new();
    let mut node = site.node("patient").with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut raw = Raw::connected_as(&node, V5, 0, "greedy");
    let (mut granted, mut refused) = (0, 0);
    for packet_id in 1..=100_u16 {
        let filters = (0..1_000).map(|number| format!("greedy/{packet_id}/{number}"));
        raw.send(&subscribe(packet_id, filters, 0));
        read_until(&mut raw, |packet| {
            let Packet::Suback(suback) = packet else { return false };
            for code in suback.reasons.iter() {
                granted += u64::from(!code.is_error());
                refused += u64::from(code == ReasonCode::QuotaExceeded);
            }
            true
        });
        if packet_id % 10 == 0 {
            traffic.goes_on();
        }
    }
    assert_eq!((granted, refused), (10_000, 90_000));
    assert_eq!(node.metric("verge_subscriptions_refused_total", "Quota exceeded"), refused);
    traffic.end(&mut node, "100,000 filters");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_flood_of_retained_messages_and_who_asks_for_all_of_them_are_bounded() {
    let site = Site::new();
    let mut node =
        site.node("patient").with(["retained.messages_max=2000"]).with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut raw = Raw::connected_as(&node, V5, 0, "hoarder");
    let (mut kept, mut refused) = (0_u64, 0_u64);
    for round in 0..50 {
        let burst: Vec<u8> = (1..=100)
            .flat_map(|id| publish(0x33, &format!("hoard/{round}/{id}"), id, &[b'x'; 1_000]))
            .collect();
        raw.send(&burst);
        let mut answers = 0;
        read_until(&mut raw, |packet| {
            if let Packet::Ack(ack) = packet {
                answers += 1;
                kept += u64::from(!ack.reason.is_error());
                refused += u64::from(ack.reason == ReasonCode::QuotaExceeded);
            }
            answers == 100
        });
    }
    assert_eq!((kept, refused), (2_000, 3_000), "the node's own topics take no room");
    assert_eq!(node.metric("verge_retained_refused_messages_total", ""), refused);
    assert_eq!(node.metric("verge_retained_messages", ""), 2_000);
    traffic.goes_on();
    // Twenty who subscribe to everything again and again, and do not read.
    let storm: Vec<u8> =
        (1..=500).flat_map(|id| subscribe(id, std::iter::once("#".to_owned()), 0)).collect();
    let mut stormers: Vec<Raw> = (0..20)
        .map(|number| {
            let mut raw = Raw::connected_as(&node, V5, 0, &format!("storm-{number}"));
            raw.send(&storm);
            raw
        })
        .collect();
    for _ in 0..20 {
        traffic.goes_on();
    }
    let again = subscribe(501, std::iter::once("#".to_owned()), 0);
    until("what nobody reads is dropped and counted", || {
        stormers.iter_mut().for_each(|raw| raw.send(&again));
        node.metric("verge_messages_dropped_qos0_total", "output_full") > 0
    });
    drop(stormers);
    traffic.end(&mut node, "retained messages");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_packets_that_take_longer_than_to_read_them_wait_in_their_socket() {
    use std::io::Write as _;
    let retained = packet(0x31, &[&text("hoard")[..], &[0], b"some bytes"].concat());
    let again = subscribe(1, std::iter::once("again".to_owned()), 0);
    // What is retained may wait for a slow disk too.
    for (what, bytes, mib_max) in [("SUBSCRIBEs", again, 16), ("retained messages", retained, 96)] {
        let site = Site::new();
        let mut node = site.node("patient").with(shards()).started();
        let traffic = Traffic::at(&node);
        let before = node.resident_bytes_peak();
        let mut raw = Raw::connected_as(&node, V5, 0, "hasty");
        let mut answers = raw.0.try_clone().expect("a socket can be shared");
        answers.set_read_timeout(None).expect("it is a socket");
        let reader = std::thread::spawn(move || std::io::copy(&mut answers, &mut std::io::sink()));
        raw.0.set_write_timeout(Some(Duration::from_millis(50))).expect("it is a socket");
        let (flood, mut at) = (bytes.repeat(10_000), 0);
        traffic.beside(|| at = (at + raw.0.write(&flood[at..]).unwrap_or(0)) % flood.len());
        let mib = node.resident_bytes_peak().saturating_sub(before) >> 20;
        assert!(mib < mib_max, "{what}: {mib} MiB more");
        assert!(!reader.is_finished(), "{what}: it may go on");
        traffic.end(&mut node, &format!("{what} without pause"));
    }
}

#[test]
fn security_ten_thousand_levels_are_refused_however_often() {
    let site = Site::new();
    let mut node = site.node("patient").with(shards()).started();
    let traffic = Traffic::at(&node);
    let (filter, topic) =
        (subscribe(1, std::iter::once(levels()), 0), publish(0x32, &levels(), 2, b""));
    let times = traffic.beside(|| {
        let mut raw = Raw::connected_as(&node, V5, 0, "deep");
        raw.send(&filter);
        read_until(&mut raw, |packet| {
            matches!(packet, Packet::Suback(it) if it.reasons.iter().eq([ReasonCode::TopicFilterInvalid]))
        });
        raw.send(&topic);
        assert_eq!(farewell(&mut raw), Some(ReasonCode::TopicNameInvalid));
    });
    until("each is counted", || node.closed_for("topic_name") == times);
    traffic.end(&mut node, "10,000 levels");
}

#[test]
fn security_text_frames_are_refused_however_often() {
    let site = Site::new();
    let (mut node, addr) = ws::started(&site, shards());
    let traffic = Traffic::at(&node);
    let times = traffic.beside(|| {
        let mut web = Web::connected(addr);
        web.send(&ws::frame(0x81, b"hello"));
        assert_eq!(web.close_code(), 1_003);
    });
    until("each is counted", || node.closed_for("websocket_text_frame") == times);
    traffic.end(&mut node, "WebSocket text frames");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_floods_of_quic_streams_are_bounded_and_counted() {
    let mut road = Road::new();
    let mut flood = road.script("quic_streams", &["flood"]);
    road.node = road.node.with(shards()).started();
    let traffic = Traffic::at(&road.node);
    let times = traffic.beside(|| assert!(output_of(&mut flood).ends_with("ok\n")));
    assert!(road.node.metric("verge_streams_reset_total", "partial_bytes_max") >= times);
    traffic.end(&mut road.node, "QUIC streams");
}
