//! Backlogs without a bound of the operator's, on a disk that gets short.

use serde_json::json;
use verge_mqtt_proto::QoS::AtLeastOnce;
use verge_mqtt_proto::ReasonCode;

use super::full::Mount;
use super::{Publisher, away, number_of};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::rules::{configured, connected, rule};
use crate::site::Site;
use crate::time::{millis, pause, until};

const DISK_MEGABYTES: u32 = 160;
const SMALL: [&str; 3] = [
    "storage.reserve_bytes=16MiB",
    "storage.write_buffer_bytes=4MiB",
    "topics=[{ filter = 'faults/command', class = 'control' }]",
];

/// Publishes twice as much as the disk holds, behind one command. From the alarm on, that is a third of the
/// small reserve each second.
fn flood(node: &Node) -> Publisher {
    let mut office = connected(node, "office");
    office.publish("faults/command", "99999999:recall", AtLeastOnce);
    office.settle();
    let (mut publisher, mut was_warned) = (Publisher::new(node, AtLeastOnce, 60_000), false);
    for _ in 0..DISK_MEGABYTES {
        publisher.publish_all(node, 32);
        let has_dropped = displaced(node) > 0;
        assert!(was_warned || !has_dropped, "no alarm came first");
        was_warned |= node.answer("/readyz").1.contains("disk: ");
        pause(millis(if was_warned { 350 } else { 100 }));
    }
    publisher
}

/// The numbers that a client gets, up to that of a new message.
fn received(client: &mut Client, node: &Node) -> Vec<u64> {
    let mut office = connected(node, "office");
    office.publish("faults/end", "88888888:end", AtLeastOnce);
    office.settle();
    std::iter::repeat_with(|| number_of(&client.next()))
        .take_while(|number| *number != 88_888_888)
        .collect()
}

fn displaced(node: &Node) -> u64 {
    node.metric("verge_ledger_dropped_debts_total", "displaced")
}

fn told_losses(client: &Client) -> usize {
    let told = client.told.iter().find(|(name, _)| name == "verge-dropped");
    told.map_or(0, |(_, count)| count.parse().unwrap())
}

/// Drops on the way are counted as the backlog arrives, some before the client connects and some after.
fn told_now_and_next(client: &mut Client, node: &Node) -> usize {
    let told_now = told_losses(client);
    client.disconnect();
    client.connect(node.mqtt);
    told_now + told_losses(client)
}

#[test]
fn one_dead_subscriber_stops_no_node_and_is_told_what_it_has_lost() {
    let site = Site::new();
    let Some(_mount) = Mount::tmpfs(&site, "node", DISK_MEGABYTES) else { return };
    let mut node = site.node("node").with(SMALL).started();
    let (mut dead, mut parked) = (away(&node, AtLeastOnce), connected(&node, "parked"));
    parked.subscribe("parked", AtLeastOnce);
    parked.publish("parked", "kept", AtLeastOnce);
    parked.vanish();
    let publisher = flood(&node);
    assert!(node.terminate().success());
    node.start();
    dead.connect(node.mqtt);
    let numbers = received(&mut dead, &node);
    assert_eq!(numbers[0], 99_999_999);
    assert!(numbers[1..].is_sorted() && numbers.len() > 500, "{}", numbers.len());
    assert_eq!(numbers.len() - 1 + told_losses(&dead), publisher.taken.len());
    dead.disconnect();
    dead.connect(node.mqtt);
    parked.connect(node.mqtt);
    assert_eq!([told_losses(&dead), told_losses(&parked)], [0, 0]);
    assert_eq!(parked.next().text(), "kept");
    node.balances();
}

/// It publishes one message.
fn notices_death(node: &Node) {
    // A link is soon seen dead only by data that is sent well after its last answer.
    pause(millis(2_500));
    Publisher::new(node, AtLeastOnce, 1).publish_all(node, 1);
    until("the link is down", || {
        node.list("members").iter().all(|member| {
            member["is_self"] == true || member["state"] == "down" && member["linked"] == false
        })
    });
}

#[test]
fn a_dead_regional_node_stops_no_unit() {
    let site = Site::new();
    let Some(_mount) = Mount::tmpfs(&site, "unit", DISK_MEGABYTES) else { return };
    let mut region = site.default_mesh_node("region", "regional", &[]).with([SMALL[2]]).started();
    let unit = site.default_mesh_node("unit", "rsu", &[&region]).with(SMALL).started();
    linked(&[&region, &unit]);
    let mut office = away(&region, AtLeastOnce);
    region.kill();
    notices_death(&unit);
    let publisher = flood(&unit);
    region.start();
    linked(&[&region, &unit]);
    office.connect(region.mqtt);
    let numbers = received(&mut office, &unit);
    let dropped = displaced(&unit);
    assert!(numbers.contains(&99_999_999) && numbers.len() > 500, "{}", numbers.len());
    assert_eq!(numbers.len() + dropped as usize, publisher.taken.len() + 2);
    assert_eq!(told_now_and_next(&mut office, &region), dropped as usize);
}

#[test]
fn one_dead_unit_stops_no_regional_node() {
    let site = Site::new();
    let Some(_mount) = Mount::tmpfs(&site, "region", DISK_MEGABYTES) else { return };
    let region = site.default_mesh_node("region", "regional", &[]).with(SMALL).started();
    let mut unit = site.default_mesh_node("unit", "rsu", &[&region]).with([SMALL[2]]).started();
    linked(&[&region, &unit]);
    let mut car = away(&unit, AtLeastOnce);
    routed(&region, "faults/+", &unit);
    unit.kill();
    notices_death(&region);
    let publisher = flood(&region);
    unit.start();
    linked(&[&region, &unit]);
    car.connect(unit.mqtt);
    let numbers = received(&mut car, &region);
    let dropped = displaced(&region);
    assert!(numbers.contains(&99_999_999) && numbers.len() > 500, "{}", numbers.len());
    assert_eq!(numbers.len() + dropped as usize, publisher.taken.len() + 2);
    assert_eq!(told_now_and_next(&mut car, &unit), dropped as usize);
    region.balances();
}

#[test]
fn a_full_outbox_or_work_queue_refuses_only_its_own_publishers() {
    for is_outbox in [true, false] {
        let site = Site::new();
        let Some(_mount) = Mount::tmpfs(&site, "node", DISK_MEGABYTES) else { return };
        let from = if is_outbox { "faults/1" } else { "nothing" };
        let hook =
            format!("[[webhooks]]\nname = 'down'\nurl = 'http://{}/'\n", crate::ports::free());
        let toml = hook
            + &rule(
                "r",
                &format!("SELECT payload FROM '{from}'"),
                "{ type = 'webhook', name = 'down' }",
            );
        let node = configured(&site, site.node("node").with(SMALL), &toml).started();
        if !is_outbox {
            node.post("/api/v1/queues", &json!({"name": "work", "topic_filter": "faults/1"}));
        }
        let mut publisher = Publisher::new(&node, AtLeastOnce, 60_000);
        let refusals = std::iter::repeat_with(|| {
            pause(millis(3));
            publisher.publish(&node)
        });
        assert_eq!(refusals.take(4_000).flatten().next(), Some(ReasonCode::QuotaExceeded));
        let (status, text) = node.answer("/readyz");
        assert!(status == 200 && text.contains("its publishers are refused"), "{text}");
        let mut other = away(&node, AtLeastOnce);
        other.connect(node.mqtt);
        other.publish("faults/other", "passes", AtLeastOnce);
        assert_eq!(other.next().text(), "passes");
        let held = || match is_outbox {
            true => node.metric("verge_outbox_rows", "webhook:down"),
            false => node.get("/api/v1/queues/work")["waiting"].as_u64().unwrap(),
        };
        until("all that was acknowledged waits", || held() == publisher.taken.len() as u64);
    }
}

#[test]
fn a_unit_keeps_what_a_full_work_queue_of_its_regional_node_cannot_take() {
    let site = Site::new();
    let Some(_mount) = Mount::tmpfs(&site, "region", DISK_MEGABYTES) else { return };
    let issuers = ["settings.issuers=region"];
    let region =
        site.default_mesh_node("region", "regional", &[]).with(SMALL).with(issuers).started();
    let unit = site.default_mesh_node("unit", "rsu", &[&region]).with(issuers).started();
    linked(&[&region, &unit]);
    region.post("/api/v1/queues", &json!({"name": "work", "topic_filter": "faults/1"}));
    until("the unit has the queue", || unit.list("queues").len() == 1);
    let mut publisher = Publisher::new(&unit, AtLeastOnce, 60_000);
    for _ in 0..DISK_MEGABYTES * 18 {
        pause(millis(3));
        assert_eq!(publisher.publish(&unit), None);
    }
    pause(millis(3_000));
    let mut other = away(&region, AtLeastOnce);
    other.connect(region.mqtt);
    other.publish("faults/other", "passes", AtLeastOnce);
    assert_eq!(other.next().text(), "passes");
    let held = || [&region, &unit].map(|node| node.metric("verge_work_queue_waiting_messages", ""));
    until("both hold a part", || {
        !held().contains(&0) && held().iter().sum::<u64>() == publisher.taken.len() as u64
    });
}

#[test]
fn the_count_of_lost_messages_follows_a_session() {
    let site = Site::new();
    let region = site.default_mesh_node("region", "regional", &[]).started();
    let unit =
        site.default_mesh_node("unit", "rsu", &[&region]).with(["queue.messages_max=3"]).started();
    linked(&[&region, &unit]);
    let mut car = away(&unit, AtLeastOnce);
    Publisher::new(&unit, AtLeastOnce, 1).publish_all(&unit, 10);
    car.connect(region.mqtt);
    assert_eq!(told_losses(&car), 7);
}
