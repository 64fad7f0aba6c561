//! Nodes and links that are slow, not dead: silence is not taken for an answer.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use verge_model::wire::TOKEN;
use verge_mqtt_proto::{Connect, ProtocolVersion, QoS, ReasonCode, UserProperties};

use super::country::Country;
use super::relay::Way;
use crate::client::{Client, NoConnection, Testament, bytes_of, connect};
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{SOON, millis, pause, until};
use crate::ws::{Web, frame};

#[test]
fn a_client_is_refused_while_the_replicas_are_silent_and_keeps_its_session() {
    for returns_token in [false, true] {
        let site = Site::new();
        let first = site.mesh_node("r1", "regional", &[]).started();
        let [second, third] =
            ["r2", "r3"].map(|name| site.mesh_node(name, "regional", &[&first]).started());
        let rsu = site.mesh_node("rsu", "rsu", &[&first]).started();
        let replicas = [&first, &second, &third];
        linked(&[&first, &second, &third, &rsu]);
        let mut vehicle = Client::v5("vehicle");
        vehicle.returns_token = returns_token;
        vehicle.connect(first.mqtt);
        vehicle.subscribe("commands", QoS::ExactlyOnce);
        vehicle.disconnect();
        routed(&rsu, "commands", &first);

        replicas.iter().for_each(|node| node.signal("STOP"));
        let answer = vehicle.try_connect(rsu.mqtt);
        replicas.iter().for_each(|node| node.signal("CONT"));
        assert_eq!(answer, Err(NoConnection::Refused(ReasonCode::ServerUnavailable)));
        linked(&[&first, &second, &third, &rsu]);
        assert!(vehicle.connect(rsu.mqtt), "with a token: {returns_token}");
    }
}

#[test]
fn a_connect_whose_socket_is_closed_evicts_nobody() {
    let site = Site::new();
    let live = site.mesh_node("live", "regional", &[]).started();
    let stalled = site.mesh_node("stalled", "rsu", &[&live]).started();
    linked(&[&live, &stalled]);
    let connected = |name: &str, node: &Node| {
        let mut vehicle = Client::v5(name);
        vehicle.connect(node.mqtt);
        vehicle.subscribe(name, QoS::AtLeastOnce);
        vehicle
    };
    let cases = [("far", &live, false), ("far-clean", &live, true), ("near", &stalled, false)];
    let mut vehicles = cases.map(|(name, node, _)| connected(name, node));
    routed(&stalled, "far-clean", &live);
    routed(&live, "near", &stalled);

    stalled.signal("STOP");
    // A signal takes effect when the process is next scheduled.
    pause(millis(200));
    for (name, _, clean_start) in cases {
        let packet = connect(name, ProtocolVersion::V5, clean_start);
        let mut socket = TcpStream::connect(stalled.mqtt).unwrap();
        socket.write_all(&bytes_of(&packet, ProtocolVersion::V5)).unwrap();
    }
    stalled.signal("CONT");
    pause(millis(1_500));

    let mut operator = Client::v5("operator");
    operator.connect(live.mqtt);
    for vehicle in &mut vehicles {
        operator.publish(vehicle.id(), "still there", QoS::AtLeastOnce);
        operator.settle();
        assert_eq!(vehicle.next().text(), "still there");
    }
}

#[test]
fn a_client_that_gives_up_behind_a_stalled_link_keeps_its_old_connection() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(region.mqtt);
    vehicle.subscribe("commands", QoS::ExactlyOnce);
    routed(rsu, "commands", region);

    country.relay.around(1, Way::CUT);
    let token = [(TOKEN, vehicle.told.iter().find(|(name, _)| name == TOKEN).unwrap().1.as_str())];
    let mut packet = connect("vehicle", ProtocolVersion::V5, false);
    packet.properties.user_properties = UserProperties::from_pairs(&token);
    let mut socket = TcpStream::connect(rsu.mqtt).unwrap();
    socket.write_all(&bytes_of(&packet, ProtocolVersion::V5)).unwrap();
    until("the claim has begun", || rsu.metric("verge_handover_started_sessions_total", "") == 1);
    drop(socket);
    pause(millis(1_000));
    country.relay.around(1, Way::CLEAR);
    until("the claim is given back", || rsu.metric("verge_handover_given_sessions_total", "") == 1);

    let mut operator = Client::v5("operator");
    operator.connect(rsu.mqtt);
    operator.publish("commands", "still there", QoS::ExactlyOnce);
    operator.settle();
    assert_eq!(vehicle.next().text(), "still there");
}

#[test]
fn a_websocket_close_without_fin_evicts_nobody() {
    let (site, ws) = (Site::new(), crate::ports::free());
    let live = site.mesh_node("live", "regional", &[]).started();
    let mut rsu = site.mesh_node("rsu", "rsu", &[&live]);
    rsu.args(["--listen", &format!("ws://{ws}")]);
    rsu.start();
    linked(&[&live, &rsu]);
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(live.mqtt);
    vehicle.subscribe("commands", QoS::AtLeastOnce);

    live.signal("STOP");
    pause(millis(200));
    let packet = bytes_of(&connect("vehicle", ProtocolVersion::V5, false), ProtocolVersion::V5);
    let mut web = Web::granted(ws);
    web.send(&frame(0x82, &packet));
    pause(millis(200));
    web.send(&frame(0x88, &1_000_u16.to_be_bytes()));
    // A Takeover may have left just before the Close, and counts as fresh for 250 ms.
    pause(millis(800));
    live.signal("CONT");
    pause(millis(1_500));

    vehicle.publish("commands", "still there", QoS::AtLeastOnce);
    assert_eq!(vehicle.next().text(), "still there");
}

#[test]
fn retained_publications_behind_a_cut_all_arrive_and_the_kept_value_comes_last() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    let (mut office, mut device) = (Client::v5("office"), Client::v5("device"));
    office.connect(region.mqtt);
    office.subscribe("status", QoS::ExactlyOnce);
    device.connect(rsu.mqtt);
    routed(rsu, "status", region);

    country.relay.around(1, Way::CUT);
    (0..20).for_each(|number| {
        device.publish_with("status", &number.to_string(), QoS::ExactlyOnce, true)
    });
    device.settle();
    pause(millis(50));
    office.publish_with("status", "newest", QoS::ExactlyOnce, true);
    assert_eq!(office.next().text(), "newest");
    country.relay.around(1, Way::CLEAR);

    let mut older = Vec::new();
    while older.len() < 20 {
        older.extend(office.next().text().parse::<u32>());
    }
    assert_eq!(older, Vec::from_iter(0..20));
    assert_eq!(office.next().text(), "newest");
    office.work(millis(300));
    assert_eq!(office.take(), None);
    country.balances();
}

#[test]
fn a_client_whose_will_was_published_behind_its_back_is_made_to_reconnect() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    let (mut office, mut device) = (Client::v5("office"), Client::v5("device"));
    office.connect(region.mqtt);
    office.subscribe("status", QoS::ExactlyOnce);
    device.testament =
        Some(Testament { topic: "status".into(), text: "offline".into(), delay_secs: 0 });
    device.connect(rsu.mqtt);
    until("the region keeps the Will", || region.metric("verge_mesh_wills_kept", "") == 1);

    country.relay.around(1, Way::CUT);
    until("the unit is down", || region.metric("verge_link_up", "") == 0);
    assert_eq!(office.next().text(), "offline");
    country.relay.around(1, Way::CLEAR);
    linked(&[region, rsu]);
    device.work_until("the connection is closed", |device| !device.is_connected());
    assert_eq!(device.farewell, Some(ReasonCode::UnspecifiedError));

    assert!(device.connect(rsu.mqtt));
    device.publish("status", "online", QoS::ExactlyOnce);
    device.settle();
    assert_eq!(office.next().text(), "online", "the Will came once");
}

#[test]
fn a_pause_of_the_node_is_not_its_clients_silence() {
    let site = Site::new();
    let node = site.mesh_node("rsu", "rsu", &[]).started();
    let packet = Connect { keep_alive_secs: 1, ..connect("vehicle", ProtocolVersion::V4, true) };
    let mut socket = TcpStream::connect(node.mqtt).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    socket.write_all(&bytes_of(&packet, ProtocolVersion::V4)).unwrap();
    socket.read_exact(&mut [0; 4]).unwrap();
    let mut ping = |pause_millis| {
        pause(millis(pause_millis));
        socket.write_all(&[0xC0, 0]).unwrap();
    };
    node.signal("STOP");
    [700; 4].into_iter().for_each(&mut ping);
    node.signal("CONT");
    ping(500);
    let mut answers = [0; 10];
    socket.read_exact(&mut answers).unwrap();
    assert_eq!(answers[..], [0xD0, 0].repeat(5));
}

#[test]
fn a_client_is_made_to_reconnect_if_the_will_of_its_earlier_connection_was_published() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    let (mut office, mut device) = (Client::v5("office"), Client::v5("device"));
    office.connect(region.mqtt);
    office.subscribe("status", QoS::ExactlyOnce);
    device.testament =
        Some(Testament { topic: "status".into(), text: "offline".into(), delay_secs: 0 });
    device.connect(rsu.mqtt);
    until("the region keeps the Will", || region.metric("verge_mesh_wills_kept", "") == 1);

    country.relay.around(1, Way::CUT);
    // The unit publishes this Will too, behind the cut.
    device.vanish();
    pause(millis(200));
    assert!(device.connect(rsu.mqtt));
    until("the unit is down", || region.metric("verge_link_up", "") == 0);
    assert_eq!(office.next().text(), "offline");
    country.relay.around(1, Way::CLEAR);
    linked(&[region, rsu]);
    device.work_until("the connection is closed", |device| !device.is_connected());
}
