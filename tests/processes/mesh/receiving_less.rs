//! Subscription filters, thinning and delivery rates, through handovers and restarts.

use std::process::Command;

use verge_mqtt_proto::{QoS, ReasonCode};

use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::paho::PAHO;
use crate::programs::output_of;
use crate::python::python_with;
use crate::rules::{configured, connected, next_row, rule, subscriber};
use crate::site::Site;
use crate::time::{millis, now, pause};

const FILTERS: &str = "session.subscription_filters=true";
const WITHHELD: &str = "verge_deliveries_withheld_total";
const LOW: &[(&str, &str)] = &[("soc", "10")];
const HIGH: &[(&str, &str)] = &[("soc", "90")];

fn pair<const N: usize>(site: &Site, settings: [&str; N]) -> [Node; 2] {
    let a = site.mesh_node("a", "regional", &[]).with(settings).started();
    let b = site.mesh_node("b", "rsu", &[&a]).with(settings).started();
    linked(&[&a, &b]);
    [a, b]
}

/// What a client gets before the message `end`, which `publisher` sends now.
fn until_end(client: &mut Client, publisher: &mut Client) -> Vec<String> {
    publisher.publish("end", "end", QoS::AtLeastOnce);
    publisher.settle();
    let texts = std::iter::repeat_with(|| client.next().text().to_owned());
    texts.take_while(|text| text != "end").collect()
}

fn publish_both(publisher: &mut Client, qos: QoS) {
    for (properties, text) in [(HIGH, "high"), (LOW, "low")] {
        publisher.properties = properties;
        publisher.publish("fleet/1", text, qos);
    }
    publisher.settle();
}

#[test]
fn generated_filters_select_what_a_model_selects_before_and_after_a_handover() {
    let site = Site::new();
    let nodes = pair(&site, [FILTERS]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/processes/subscription_filters.py");
    let ports = nodes.each_ref().map(|node| node.mqtt.port().to_string());
    assert_eq!(output_of(Command::new(python_with(PAHO)).arg(script).args(ports)), "ok\n");
    nodes.iter().for_each(Node::balances);
}

#[test]
fn a_filter_holds_offline_after_a_kill_and_where_its_session_is_recovered() {
    let site = Site::new();
    let [a, mut b] = pair(&site, [FILTERS, "session.copies=2"]);
    let (mut car, mut publisher) = (Client::v4("car"), connected(&a, "publisher"));
    car.connect(b.mqtt);
    car.subscribe("fleet/+?soc<20", QoS::AtLeastOnce);
    car.subscribe("end", QoS::AtLeastOnce);
    routed(&a, "end", &b);
    for qos in QoS::ALL {
        publish_both(&mut publisher, qos);
        assert_eq!(car.next().text(), "low");
    }
    assert_eq!(b.metric(WITHHELD, "reason=\"subscription_filter\""), 3);
    car.disconnect();
    b.kill();
    b.start();
    linked(&[&a, &b]);
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert!(car.connect(b.mqtt));
    assert_eq!(until_end(&mut car, &mut publisher), ["low"]);

    car.disconnect();
    pause(millis(500));
    b.kill();
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert!(car.connect_patiently(a.mqtt));
    assert_eq!(car.next().text(), "low", "it has waited in a forward log");
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert_eq!(until_end(&mut car, &mut publisher), ["low"]);

    car.subscribe("fleet/+", QoS::AtLeastOnce);
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert_eq!(until_end(&mut car, &mut publisher), ["high", "low"]);
    car.unsubscribe(&["fleet/+?anything"]);
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert_eq!(until_end(&mut car, &mut publisher), [""; 0]);
}

#[test]
fn a_filter_selects_retained_messages_and_a_mismatch_is_an_event() {
    let site = Site::new();
    let dropped = rule(
        "dropped",
        "SELECT reason, payload FROM '$events/delivery_dropped'",
        "{ type = 'republish', topic = 'dropped', payload = '${.}' }",
    );
    let node = configured(&site, site.node("one"), &dropped).with([FILTERS]).started();
    let mut publisher = connected(&node, "publisher");
    for (properties, topic) in [(HIGH, "fleet/high"), (LOW, "fleet/low")] {
        publisher.properties = properties;
        publisher.publish_with(topic, topic, QoS::AtLeastOnce, true);
    }
    publisher.settle();
    let mut car = subscriber(&node, "car", "end");
    car.subscribe("$local/fleet/#?soc<20", QoS::AtLeastOnce);
    assert_eq!(until_end(&mut car, &mut publisher), ["fleet/low"]);
    let mut office = subscriber(&node, "office", "dropped");
    publish_both(&mut publisher, QoS::AtLeastOnce);
    let row = next_row(&mut office);
    assert_eq!([&row["reason"], &row["payload"]], ["subscription_filter", "high"]);
    for filter in ["$share/g/a?x=1", "$every/100/$share/g/a", "$every/49/a", "$queue/a?x=1", "a?"] {
        assert_eq!(car.subscribe(filter, QoS::AtLeastOnce), ReasonCode::TopicFilterInvalid);
    }
    let mut old = Client::v4("old");
    old.connect(node.mqtt);
    assert_eq!(old.try_subscribe("a?x>y", QoS::AtLeastOnce), None);
    node.balances();
}

#[test]
fn thinning_is_by_publisher_and_topic_without_tiles_and_spares_safety() {
    let site = Site::new();
    let topics = "topics=[{filter='cam/#', tile='geohash:2-6'}, {filter='brake', class='safety'}]";
    let [a, b] = pair(&site, [topics]);
    let mut car = subscriber(&a, "car", "end");
    // Thinned subscriptions are granted QoS 0, and a message of QoS 1 may overtake theirs.
    car.subscribe("end", QoS::AtMostOnce);
    assert_eq!(car.subscribe("$every/3600000/cam/#", QoS::AtLeastOnce), ReasonCode::Success);
    car.subscribe("$every/3600000/brake", QoS::AtLeastOnce);
    car.subscribe("$every/50/quick", QoS::AtLeastOnce);
    car.disconnect();
    assert!(car.connect(b.mqtt));
    let (mut one, mut two) = (connected(&b, "one"), connected(&b, "two"));
    for (topic, text) in [
        ("cam/u/2/8/1/z/front", "first"),
        ("cam/u/2/8/1/y/front", "another tile"),
        ("cam/u/2/8/1/z/rear", "another topic"),
    ] {
        one.publish(topic, text, QoS::AtLeastOnce);
    }
    one.settle();
    two.publish("cam/u/2/8/1/z/front", "another publisher", QoS::AtMostOnce);
    assert_eq!(until_end(&mut car, &mut two), ["first", "another topic", "another publisher"]);
    (0..3).for_each(|_| one.publish("brake", "safety", QoS::AtLeastOnce));
    assert_eq!(until_end(&mut car, &mut one), ["safety"; 3]);
    for _ in 0..2 {
        one.publish("quick", "due", QoS::AtLeastOnce);
        assert_eq!(until_end(&mut car, &mut one), ["due"]);
        pause(millis(60));
    }
    assert_eq!(b.metric(WITHHELD, "reason=\"thinned\""), 1);
    car.unsubscribe(&["$every/50/quick"]);
    one.publish("quick", "due", QoS::AtLeastOnce);
    assert_eq!(until_end(&mut car, &mut one), [""; 0]);
}

#[test]
fn a_backlog_arrives_at_its_sessions_rate_whole_and_in_order_across_a_handover() {
    const MESSAGES: u64 = 10_000;
    let site = Site::new();
    let rates = "sessions=[{clients='car', deliver_rate_max=1000}]";
    let [a, b] = pair(&site, [rates, "queue.messages_max=20000"]);
    let (mut car, mut publisher) = (Client::v5("car"), connected(&a, "publisher"));
    car.connect(a.mqtt);
    car.subscribe("mail", QoS::ExactlyOnce);
    car.disconnect();
    (0..MESSAGES).for_each(|it| publisher.publish("mail", &it.to_string(), QoS::ExactlyOnce));
    publisher.settle();
    let began = now();
    car.connect(a.mqtt);
    for number in 0..MESSAGES {
        if number == MESSAGES / 2 {
            car.vanish();
            assert!(car.connect(b.mqtt));
        }
        assert_eq!(car.next().text(), number.to_string());
    }
    println!("{MESSAGES} messages took {:?}", began.elapsed());
    assert!(began.elapsed() >= millis(9_000));
    assert_eq!(car.farewell, None);
}

#[test]
fn beyond_a_rate_qos_0_is_dropped_but_safety_passes_and_no_publisher_waits() {
    let site = Site::new();
    let settings =
        ["session.deliver_bytes_rate_max=100", "topics=[{filter='brake', class='safety'}]"];
    let node = site.node("one").with(settings).started();
    let (mut car, mut publisher) = (subscriber(&node, "car", "#"), connected(&node, "publisher"));
    (0..50).for_each(|_| publisher.publish("t", &"x".repeat(49), QoS::AtMostOnce));
    (0..2_000).for_each(|_| publisher.publish("t", &"y".repeat(999), QoS::AtLeastOnce));
    publisher.publish("brake", "safety", QoS::AtLeastOnce);
    publisher.settle();
    car.work_until("the warning has overtaken the queue", |car| car.has_received("safety"));
    let passed = std::iter::from_fn(|| car.take()).filter(|it| it.qos == QoS::AtMostOnce).count();
    assert!((2..10).contains(&passed), "{passed}");
    assert_eq!(node.metric(WITHHELD, "reason=\"deliver_rate\""), 50 - passed as u64);
}

#[test]
fn a_stream_is_not_granted_in_silence() {
    let site = Site::new();
    let warns = site.node("warns").with(["session.unsupported_filters=warn"]).started();
    assert_eq!(connected(&warns, "a").subscribe("$stream/s", QoS::AtMostOnce), ReasonCode::Success);
    connected(&warns, "b").subscribe("$stream/t", QoS::AtMostOnce);
    assert_eq!(warns.log().matches("session.unsupported_filters").count(), 1);
    let refuses = site.node("refuses").started();
    let answer = connected(&refuses, "a").subscribe("$stream/s", QoS::AtMostOnce);
    assert_eq!(answer, ReasonCode::TopicFilterInvalid);
}

#[test]
fn retained_values_that_wait_for_a_rate_come_once_and_only_if_they_still_match() {
    let site = Site::new();
    let settings = [FILTERS, "sessions=[{clients='car', deliver_rate_max=10}]"];
    let node = site.node("one").with(settings).started();
    let mut publisher = connected(&node, "publisher");
    let mut retain_all = |properties, text| {
        publisher.properties = properties;
        (0..20).for_each(|it| {
            publisher.publish_with(&format!("fleet/{it:02}"), text, QoS::AtLeastOnce, true)
        });
        publisher.properties = LOW;
        publisher.publish_with("fleet/last", "last", QoS::AtLeastOnce, true);
        publisher.settle();
    };
    retain_all(LOW, "low");
    let mut car = connected(&node, "car");
    car.subscribe("fleet/+?soc<20", QoS::AtMostOnce);
    retain_all(HIGH, "high");
    let texts = std::iter::repeat_with(|| car.next().text().to_owned());
    assert!(texts.take_while(|text| text != "last").all(|text| text == "low"));
}

#[test]
fn an_automatic_subscription_has_its_expression_and_a_rewrite_cannot_drop_one() {
    let site = Site::new();
    let auto = "auto_subscribe=[{filter='fleet/+?soc<${clientid}', qos=1}]";
    let rewrite =
        "rewrite=[{action='subscribe', filter='old', regex='^old$', destination='$share/g/new'}]";
    let node = site.node("one").with([FILTERS, auto, rewrite]).started();
    let (mut car, mut publisher) = (subscriber(&node, "20", "end"), connected(&node, "99&soc>0"));
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert_eq!(until_end(&mut car, &mut publisher), ["low"]);
    assert_eq!(publisher.take(), None);
    assert_eq!(car.subscribe("old?a=1", QoS::AtLeastOnce), ReasonCode::TopicFilterInvalid);
}

#[test]
fn a_new_expression_does_not_discard_what_waited_for_a_dead_node() {
    let site = Site::new();
    let [a, mut b] = pair(&site, [FILTERS]);
    let (mut car, mut publisher) =
        (subscriber(&b, "car", "fleet/+?soc<20"), connected(&a, "publisher"));
    routed(&a, "fleet/+", &b);
    car.disconnect();
    pause(millis(500));
    b.kill();
    publish_both(&mut publisher, QoS::AtLeastOnce);
    assert!(car.connect_patiently(a.mqtt));
    car.subscribe("fleet/+?soc>20", QoS::AtLeastOnce);
    b.start();
    assert_eq!(car.next().text(), "low");
}

#[test]
fn a_subscription_is_named_by_its_text_after_the_key_has_changed() {
    let site = Site::new();
    let mut node = site.node("one").started();
    let mut car = subscriber(&node, "car", "end");
    let restart = |mut node: Node, car: &mut Client, setting| {
        node.terminate();
        let node = node.with([setting]).started();
        assert!(car.connect_patiently(node.mqtt));
        node
    };
    let filters = |node: &Node| {
        let all = node.list("subscriptions");
        let mut all = Vec::from_iter(all.iter().map(|one| one["filter"].to_string()));
        all.sort();
        all.join(" ")
    };
    car.subscribe("fleet/+/x?soc<20", QoS::AtLeastOnce);
    car.subscribe("other?a=1", QoS::AtLeastOnce);
    car.disconnect();
    node = restart(node, &mut car, FILTERS);
    car.unsubscribe(&["other?a=1"]);
    car.subscribe("fleet/+/x?soc<20", QoS::AtLeastOnce);
    assert_eq!(filters(&node), r#""end" "fleet/+/x""#);
    car.disconnect();
    node = restart(node, &mut car, "session.subscription_filters=false");
    car.unsubscribe(&["fleet/+/x?soc<20", "end?a=1"]);
    assert_eq!(filters(&node), r#""end""#);
}

#[test]
fn a_group_prefers_other_members_to_a_paced_one_whose_queue_fills() {
    let site = Site::new();
    let rate = "sessions=[{clients='paced', deliver_rate_max=1}]";
    let node = site.node("one").with([rate, "queue.messages_max=100"]).started();
    let (_paced, mut quick) =
        (subscriber(&node, "paced", "$share/g/t"), subscriber(&node, "quick", "$share/g/t"));
    let mut publisher = connected(&node, "publisher");
    std::thread::scope(|scope| {
        scope.spawn(|| (0..480).for_each(|_| drop(quick.next())));
        for _ in 0..600 {
            publisher.publish("t", "x", QoS::AtLeastOnce);
            publisher.settle();
        }
    });
}

#[test]
fn a_queue_that_a_rate_has_filled_takes_safety() {
    let site = Site::new();
    let safety = "topics=[{filter='brake', class='safety'}]";
    let node =
        site.node("one").with(["session.deliver_rate_max=1", "queue.messages_max=20", safety]);
    let node = node.started();
    let (mut car, mut publisher) = (subscriber(&node, "car", "#"), connected(&node, "publisher"));
    (0..50).for_each(|_| publisher.publish("t", "x", QoS::AtLeastOnce));
    (0..10).for_each(|it| publisher.publish("brake", &it.to_string(), QoS::AtLeastOnce));
    publisher.settle();
    car.work_until("all have come", |car| (0..10).all(|it| car.has_received(&it.to_string())));
}

#[test]
fn a_worker_is_held_to_its_rate() {
    let site = Site::new();
    let node = site.node("one").with(["session.deliver_rate_max=20"]).started();
    node.ctl(["queues", "add", "jobs", "jobs/#"]);
    let (mut publisher, began) = (connected(&node, "publisher"), now());
    let mut worker = subscriber(&node, "worker", "$queue/jobs");
    (0..60).for_each(|it| publisher.publish("jobs/1", &it.to_string(), QoS::AtLeastOnce));
    publisher.settle();
    worker.work_until("all have come", |it| (0..60).all(|job| it.has_received(&job.to_string())));
    assert!(began.elapsed() >= millis(1_900));
}

#[test]
fn every_selecting_subscription_that_is_granted_survives_a_handover() {
    let site = Site::new();
    let [a, b] = pair(&site, [FILTERS]);
    for (id, expression) in [
        ("short", String::new()),
        ("long", format!("&{}", "soc<20&".repeat(6) + &" ".repeat(200) + "soc>0")),
    ] {
        let mut car = connected(&a, id);
        let mut subscribe = |number: &usize| {
            car.subscribe(&format!("{id}/{number}?soc<20{expression}"), QoS::AtLeastOnce)
        };
        let granted =
            (0..600).take_while(|number| subscribe(number) != ReasonCode::QuotaExceeded).count();
        assert!((150..=512).contains(&granted), "{granted}");
        assert_eq!(
            car.subscribe(&"plain".repeat(100), QoS::AtLeastOnce),
            ReasonCode::QuotaExceeded
        );
        assert!(car.connect(b.mqtt));
        let mut publisher = connected(&b, "publisher");
        publisher.properties = LOW;
        for number in (0..granted).rev() {
            publisher.publish(&format!("{id}/{number}"), "low", QoS::AtLeastOnce);
            assert_eq!(car.next().topic, format!("{id}/{number}"));
        }
        publisher.settle();
    }
}

#[test]
fn automatic_subscriptions_can_differ_in_their_periods() {
    let site = Site::new();
    let auto = "auto_subscribe=[{filter='$every/60000/fleet/#'}, {filter='fleet/#?soc<20', qos=1}]";
    let node = site.node("one").with([FILTERS, auto]).started();
    let (mut car, mut publisher) = (subscriber(&node, "car", "end"), connected(&node, "publisher"));
    (0..2).for_each(|_| publish_both(&mut publisher, QoS::AtLeastOnce));
    let mut got = until_end(&mut car, &mut publisher);
    got.sort_unstable();
    assert_eq!(got, ["high", "low", "low"]);
}
