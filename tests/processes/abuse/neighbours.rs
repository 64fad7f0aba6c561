//! Clients who break no rule, and keep a node as busy as they can.

use std::io::{Read as _, Write as _};

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use verge_mqtt_proto::Packet;

use super::floods::transient;
use super::quic_crowd::{Crowd, subscribe_on, subscribe_to};
use super::{V5, read_until, subscribe};
use crate::bad_input::Raw;
use crate::node::Node;
use crate::ports;
use crate::quic::Road;
use crate::site::Site;
use crate::time::{millis, pause, until};
use crate::traffic::{Traffic, shards};

const CROWD: usize = 400;

/// Bytes that a QUIC stream may bring before it is read.
const STREAM_WINDOW: u32 = 64 * 1024;

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_message_for_a_few_passes_a_broadcast_that_came_before_it() {
    let site = Site::new();
    let node = site.node("busy").with(["node.shards=1"]).started();
    let topic = |number| match number {
        0 => "one",
        1..=20 => "around",
        _ => "all",
    };
    let crowd: Vec<_> = (0..CROWD).map(|number| subscriber(&node, number, topic(number))).collect();
    let order = order_of_writes(&node, &crowd, &["all", "around", "one"]);
    let last = |wanted| order.iter().rposition(|number| topic(*number) == wanted).unwrap();
    assert!(last("one") < 50 && last("around") < 100, "{} {}", last("one"), last("around"));
}

#[test]
fn security_a_warning_for_a_crowd_passes_a_broadcast_that_came_before_it() {
    const WARNED: usize = 150;
    let (site, mqtt) = (Site::new(), ports::free());
    let toml = format!(
        "[[listeners]]\nurl = \"tcp://{mqtt}\"\n\
         [[topics]]\nfilter = \"denm\"\nclass = \"safety\"\n"
    );
    let node = site.configured("busy", mqtt, &toml).with(["node.shards=1"]).started();
    // Those who are warned are sent the broadcast too, and are every other of its subscribers.
    let is_warned = |number: usize| number % 2 == 1 && number < 2 * WARNED;
    let mut crowd: Vec<_> = (0..CROWD).map(|number| subscriber(&node, number, "all")).collect();
    for (_, raw) in crowd.iter_mut().enumerate().filter(|(number, _)| is_warned(*number)) {
        subscribe_at(raw, "denm");
    }
    let order = order_of_writes(&node, &crowd, &["all", "denm"]);
    let last = order.iter().rposition(|number| is_warned(*number)).unwrap();
    assert!(last < WARNED + 50, "{last}");
    for (number, raw) in crowd.iter_mut().enumerate() {
        gets(raw, &transient("all", b"m"));
        if is_warned(number) {
            gets(raw, &transient("denm", b"m"));
        }
    }
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_nothing_is_dropped_of_an_output_because_it_waits_its_turn() {
    let site = Site::new();
    let node = site.node("busy").with(["node.shards=1", "queue.output_bytes_high=32768"]).started();
    let mut crowd: Vec<_> = (0..CROWD).map(|number| subscriber(&node, number, "all")).collect();
    // So much fits into a socket that is not read.
    let flood = window("all", 250).repeat(2);
    let mut source = Raw::connected_as(&node, V5, 0, "source");
    source.send(&flood);
    crowd.iter_mut().for_each(|raw| gets(raw, &flood));
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_crowd_that_is_sent_all_it_can_read_has_its_share() {
    beside_each_transport("broadcasts", |road, traffic| {
        let node = &road.node;
        let mut crowd: Vec<_> = (0..CROWD).map(|number| subscriber(node, number, "all")).collect();
        let (mut source, window) = (Raw::connected_as(node, V5, 0, "source"), window("all", 4));
        traffic.beside(|| {
            source.send(&window);
            crowd.iter_mut().for_each(|raw| gets(raw, &window));
        });
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_crowd_over_quic_that_is_sent_all_it_can_read_has_its_share() {
    beside_each_transport("broadcasts over QUIC", |road, traffic| {
        let crowd = Crowd::at(road, STREAM_WINDOW);
        // Every other on a data stream.
        let vehicle = async |number| {
            let (connection, control) = crowd.connected(number).await;
            let mut streams = [control, connection.open_bi().await.unwrap()];
            streams.rotate_left(number % 2);
            subscribe_on(&mut streams[0]).await;
            streams
        };
        let mut vehicles: Vec<_> = (0..CROWD).map(|number| crowd.run(vehicle(number))).collect();
        let (mut source, window) =
            (Raw::connected_as(&road.node, V5, 0, "source"), window("all", 4));
        let mut got = window.clone();
        traffic.beside(|| {
            source.send(&window);
            for [(_, stream), _] in &mut vehicles {
                crowd.run(stream.read_exact(&mut got)).expect("all of it comes");
                assert!(got == window);
            }
        });
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_crowd_with_full_windows_has_its_share() {
    beside_each_transport("full windows", |road, traffic| {
        let own = |number| {
            let topic = format!("own/{number}");
            (subscriber(&road.node, number, &topic), window(&topic, 32))
        };
        let mut crowd: Vec<_> = (0..CROWD).map(own).collect();
        crowd.iter_mut().for_each(|(raw, window)| raw.send(window));
        traffic.beside(|| {
            for (raw, window) in &mut crowd {
                gets(raw, window);
                raw.send(window);
            }
        });
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_flood_over_tcp_leaves_the_thread_to_quic_too() {
    beside_each_transport("a flood", |road, traffic| {
        let mut hasty = Raw::connected_as(&road.node, V5, 0, "hasty");
        hasty.0.set_nonblocking(true).unwrap();
        let (flood, mut at) = (transient("nobody", b"m").repeat(50_000), 0);
        traffic.beside(|| match hasty.0.write(&flood[at..]) {
            Ok(written) => at = (at + written) % flood.len(),
            Err(_) => pause(millis(1)),
        });
    });
}

/// One case beside clients over TCP, and beside one over QUIC.
fn beside_each_transport(what: &str, case: impl Fn(&Road, &Traffic)) {
    for transport in ["TCP", "QUIC"] {
        let mut road = Road::new();
        road.node = road.node.with(shards()).started();
        let traffic = if transport == "TCP" { Traffic::at(&road.node) } else { over_quic(&road) };
        case(&road, &traffic);
        traffic.end(&mut road.node, &format!("{what}, others over {transport}"));
    }
}

/// A vehicle that is sent what it publishes, at QoS 0.
fn over_quic(road: &Road) -> Traffic {
    let socket = Crowd::at(road, STREAM_WINDOW);
    let (_, mut control) = socket.run(socket.connected(CROWD));
    socket.run(subscribe_to("good", &mut control));
    Traffic::by(&road.node, move |numbers| {
        let sent: Vec<_> = numbers.flat_map(|it| transient("good", &it.to_be_bytes())).collect();
        let mut got = vec![0; sent.len()];
        socket.run(control.0.write_all(&sent)).expect("the node reads");
        socket.run(control.1.read_exact(&mut got)).expect("the node sends");
        assert_eq!(got, sent, "everything, in order");
    })
}

/// The node finds one message for each topic waiting, of a source each; the order in which the crowd is first written to.
fn order_of_writes(node: &Node, crowd: &[Raw], topics: &[&str]) -> Vec<usize> {
    let mut sources: Vec<_> =
        topics.iter().map(|topic| (Raw::connected_as(node, V5, 0, topic), topic)).collect();
    // The kernel tells of sockets in the order in which they became ready.
    let watch = epoll::create(CreateFlags::CLOEXEC).expect("an epoll can be made");
    for (number, raw) in (0..).zip(crowd) {
        let once = EventFlags::IN | EventFlags::ONESHOT;
        epoll::add(&watch, &raw.0, EventData::new_u64(number), once).expect("it is a socket");
    }
    node.signal("STOP");
    // The thread that takes the signal stops the others, when it has a processor.
    until("all its threads stand", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it runs");
        let mut states =
            threads.flatten().flat_map(|it| std::fs::read_to_string(it.path().join("status")));
        states.all(|status| status.contains("State:\tT"))
    });
    sources.iter_mut().for_each(|(raw, topic)| raw.send(&transient(topic, b"m")));
    node.signal("CONT");
    let (mut events, mut order) = (Vec::with_capacity(crowd.len()), Vec::new());
    until("all have theirs", || {
        events.clear();
        epoll::wait(&watch, spare_capacity(&mut events), Some(&Timespec::default()))
            .expect("it is an epoll");
        order.extend(events.iter().map(|event| event.data.u64() as usize));
        order.len() == crowd.len()
    });
    order
}

fn subscriber(node: &Node, number: usize, topic: &str) -> Raw {
    let mut raw = Raw::connected_as(node, V5, 0, &format!("one-{number}"));
    subscribe_at(&mut raw, topic);
    raw
}

fn subscribe_at(raw: &mut Raw, topic: &str) {
    raw.send(&subscribe(1, std::iter::once(topic.to_owned()), 0));
    read_until(raw, |packet| matches!(packet, Packet::Suback(_)));
}

/// So many messages of the size of a CAM, each another.
fn window(topic: &str, count: u8) -> Vec<u8> {
    (0..count).flat_map(|number| transient(topic, &[number; 200])).collect()
}

fn gets(raw: &mut Raw, packets: &[u8]) {
    let mut got = vec![0; packets.len()];
    raw.0.read_exact(&mut got).expect("all of it comes");
    assert!(got == packets);
}
