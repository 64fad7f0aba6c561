//! Clients of a roadside unit whose backhaul is cut.

use std::ops::Range;

use verge_mqtt_proto::{QoS, ReasonCode};

use super::country::Country;
use super::relay::Way;
use crate::client::{Client, NoConnection};
use crate::node::routed;
use crate::site::Site;
use crate::time::{millis, pause, until};

#[test]
fn who_subscribes_behind_a_cut_gets_what_was_published_since_when_it_heals() {
    let site = Site::new();
    let mut country = Country::new(&site, 2, []).started();
    let (mut operator, mut vehicle) = (Client::v5("operator"), Client::v5("vehicle"));
    operator.connect(country.nodes[0].mqtt);
    // First the link outlives the cut; then the node's routes come anew, by a clock that began again.
    for (topic, restarts) in [("first", false), ("second", true)] {
        country.relay.around(1, Way::CUT);
        if restarts {
            country.nodes[1].kill();
            country.nodes[1].start();
        }
        send(&mut operator, topic, 0..10);
        pause(millis(1_000));
        vehicle.connect_patiently(country.nodes[1].mqtt);
        vehicle.subscribe(topic, QoS::ExactlyOnce);
        pause(millis(1_000));
        send(&mut operator, topic, 10..200);
        country.relay.around(1, Way::CLEAR);
        routed(&country.nodes[0], topic, &country.nodes[1]);
        send(&mut operator, topic, 200..250);
        expect(&mut vehicle, 10..250);
    }
    assert_eq!(country.nodes[0].metric("verge_late_routes_forwarded_messages_total", ""), 380);
    assert_eq!(country.nodes[0].metric("verge_late_routes_missed_total", ""), 0);
    country.balances();
}

#[test]
fn a_cut_off_unit_keeps_messages_for_a_subscription_that_it_cannot_know_through_a_restart() {
    let site = Site::new();
    let mut country = Country::new(&site, 2, ["mesh.late_routes_bytes_max=64KiB"]).started();
    let (mut operator, mut vehicle) = (Client::v5("operator"), Client::v5("vehicle"));
    vehicle.connect(country.nodes[1].mqtt);
    pause(millis(500));
    country.relay.around(1, Way::CUT);
    send(&mut vehicle, "reports", 0..10);
    pause(millis(1_000));
    operator.connect_patiently(country.nodes[0].mqtt);
    operator.subscribe("reports", QoS::ExactlyOnce);
    pause(millis(1_000));
    (10..500).step_by(70).for_each(|first| send(&mut vehicle, "reports", first..first + 70));
    country.nodes[1].kill();
    country.nodes[1].start();
    vehicle.connect_patiently(country.nodes[1].mqtt);
    (500..1_000).step_by(100).for_each(|first| send(&mut vehicle, "reports", first..first + 100));
    country.relay.around(1, Way::CLEAR);
    expect(&mut operator, 10..1_000);
    assert_eq!(country.nodes[1].metric("verge_late_routes_missed_total", ""), 0);
    country.balances();
}

#[test]
fn a_vehicle_that_comes_behind_a_cut_is_treated_as_configured_and_loses_nothing() {
    let refused = Err(NoConnection::Refused(ReasonCode::ServerUnavailable));
    for (policy, answer) in [("wait", Ok(true)), ("new_session", Ok(false)), ("refuse", refused)] {
        let site = Site::new();
        let country = Country::new(&site, 2, [&format!("handover.unreachable={policy}")]).started();
        let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
        let (mut operator, mut vehicle) = (Client::v5("operator"), Client::v5("vehicle"));
        operator.connect(region.mqtt);
        vehicle.connect(region.mqtt);
        vehicle.subscribe("commands", QoS::ExactlyOnce);
        vehicle.disconnect();
        routed(rsu, "commands", region);
        pause(millis(500));

        country.relay.around(1, Way::CUT);
        assert_eq!(vehicle.try_connect(rsu.mqtt), answer, "{policy}");
        let incomplete = ("verge-handover".into(), "incomplete".into());
        assert_eq!(vehicle.told.contains(&incomplete), answer.is_ok(), "{policy}");
        if answer == Ok(false) {
            vehicle.subscribe("commands", QoS::ExactlyOnce);
        }
        pause(millis(500));
        // They are in the old log, and are made up for too.
        send(&mut operator, "commands", 0..100);
        country.relay.around(1, Way::CLEAR);
        routed(region, "commands", rsu);
        if answer.is_err() {
            assert!(vehicle.connect(rsu.mqtt));
        }
        expect(&mut vehicle, 0..100);
        country.balances();
    }
}

#[test]
fn who_starts_clean_behind_a_cut_is_rid_of_the_session_that_was_known_there() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    let (mut operator, mut before) = (Client::v5("operator"), Client::v5("vehicle"));
    operator.connect(region.mqtt);
    before.connect(region.mqtt);
    before.subscribe("old", QoS::ExactlyOnce);
    before.disconnect();
    routed(rsu, "old", region);
    pause(millis(500));

    country.relay.around(1, Way::CUT);
    send(&mut operator, "old", 100..110);
    let mut vehicle = starts_clean();
    assert!(!vehicle.connect(rsu.mqtt));
    vehicle.subscribe("new", QoS::ExactlyOnce);
    pause(millis(3_000));
    country.relay.around(1, Way::CLEAR);
    routed(region, "new", rsu);
    send(&mut operator, "old", 110..120);
    send(&mut operator, "new", 0..10);
    expect(&mut vehicle, 0..10);
    country.balances();
}

#[test]
fn a_session_begun_behind_a_cut_outlasts_a_clean_start_that_could_not_know_of_it() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    country.relay.around(1, Way::CUT);
    // Each makes its claim a greater one.
    for _ in 0..3 {
        let mut before = starts_clean();
        before.connect(region.mqtt);
        before.disconnect();
    }
    let (mut operator, mut vehicle) = (Client::v5("operator"), Client::v5("vehicle"));
    operator.connect_patiently(rsu.mqtt);
    assert!(!vehicle.connect(rsu.mqtt));
    vehicle.subscribe("commands", QoS::ExactlyOnce);
    vehicle.disconnect();
    send(&mut operator, "commands", 0..10);
    country.relay.around(1, Way::CLEAR);
    until("one node has the session", || rsu.metric("verge_handover_given_sessions_total", "") > 0);

    assert!(vehicle.connect(region.mqtt));
    expect(&mut vehicle, 0..10);
    routed(rsu, "commands", region);
    send(&mut operator, "commands", 10..20);
    expect(&mut vehicle, 10..20);
    country.balances();
}

/// A vehicle that starts clean, and whose session lasts.
fn starts_clean() -> Client {
    let mut vehicle = Client::v5("vehicle");
    vehicle.clean_start = true;
    vehicle
}

fn send(operator: &mut Client, topic: &str, numbers: Range<u32>) {
    numbers.for_each(|number| operator.publish(topic, &number.to_string(), QoS::ExactlyOnce));
    operator.settle();
}

/// These come, in order, and no more.
fn expect(vehicle: &mut Client, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(vehicle.next().text(), number.to_string()));
    vehicle.work(millis(300));
    assert_eq!(vehicle.take(), None);
}

#[test]
fn only_the_first_vehicle_waits_for_a_node_that_is_silent() {
    const WAIT_SECS: u64 = 4;
    let site = Site::new();
    let country =
        Country::new(&site, 2, [&format!("handover.unreachable_wait={WAIT_SECS}s")]).started();
    let (old, new) = (&country.nodes[0], &country.nodes[1]);
    let mut vehicles = ["first", "second"].map(Client::v5);
    for vehicle in &mut vehicles {
        let topic = vehicle.id().to_owned();
        vehicle.connect(old.mqtt);
        vehicle.subscribe(&topic, QoS::AtLeastOnce);
        vehicle.disconnect();
        routed(new, &topic, old);
    }
    pause(millis(500));
    country.relay.around(0, Way::CUT);
    let [first, second] = &mut vehicles;
    assert!(first.connect(new.mqtt));
    // The link's silence is known to within two seconds.
    pause(millis(2_000));
    let began = crate::time::now();
    assert!(second.connect(new.mqtt));
    assert!(began.elapsed().as_secs() < WAIT_SECS, "it has waited as long as the first");
    assert!(second.told.contains(&("verge-handover".into(), "incomplete".into())));
}
