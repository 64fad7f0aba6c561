//! Rows for a cloud tier that a unit reaches only through its regional node.

use std::net::Ipv4Addr;

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::relay::{Relay, Way};
use crate::node::Node;
use crate::noise::noise;
use crate::programs::run;
use crate::rules::{configured, connected, rule};
use crate::site::Site;
use crate::time::{millis, pause, until};

const UNIT: usize = 1;
const CLOUD: usize = 2;

#[test]
fn a_leaf_sends_each_row_once_whichever_way_it_reaches_the_cloud_tier() {
    rows_cross_once("leaves");
}

#[test]
fn a_full_member_sends_each_row_once_whichever_way_it_reaches_the_cloud_tier() {
    rows_cross_once("full");
}

fn rows_cross_once(topology: &str) {
    const BYTES: usize = 1_000;
    let site = Site::new();
    let topology = format!("mesh.topology={topology}");
    let node = |name, role| site.default_mesh_node(name, role, &[]).with([&topology]);
    let to_sink = rule("a", "SELECT payload FROM 'up'", "{ type = 'sink', name = 'a' }")
        + "[[topics]]\nfilter = 'up'\nscope = 'node'";
    let sink = "[[sinks]]\nname = 'a'\ntype = 'delta'\ntable = 'a'";
    let mut nodes = [
        node("desk", "regional"),
        configured(&site, node("unit", "rsu"), &to_sink).with(["uplink.select=up"]),
        configured(&site, site.cloud("cloud", &[]), sink).with(["lake.commit_interval=200ms"]),
    ];
    let addresses = nodes.iter().map(Node::mesh_addr).collect();
    let relay = Relay::new(addresses, &[Ipv4Addr::LOCALHOST.into(); 3], 1);
    relay.between(UNIT, CLOUD, Way::CUT);
    for (index, node) in nodes.iter_mut().enumerate() {
        node.args(["--set", &format!("mesh.advertise={}", relay.front(index))]);
        node.args(["--join", &relay.front(0).to_string()]);
        node.start();
    }
    let [desk, unit, cloud] = &mut nodes;
    let (mut car, mut sent) = (connected(unit, "car"), 0);
    let mut publish = |count| {
        for number in sent..sent + count {
            car.publish("up", &noise(number, BYTES), QoS::AtLeastOnce);
            if number % 50 == 49 {
                car.settle();
            }
        }
        sent += count;
        sent
    };
    let arrive = |count| {
        for table in ["messages", "a"] {
            let sql = format!("SELECT count(*) AS n, count(DISTINCT payload) AS d FROM {table}");
            until(table, || {
                let query = ["query", &sql, "--lake", "lake", "--format", "json"];
                let rows =
                    serde_json::from_slice::<Value>(&run(&mut site.verge_cloud(query)).stdout);
                rows.is_ok_and(|rows| rows == json!([{"n": count, "d": count}]))
            });
        }
    };

    arrive(publish(2_000));
    let each = relay.carried(UNIT, 0).bytes as usize / 2_000;
    assert!((BYTES * 3 / 4..BYTES * 3 / 2).contains(&each), "{each} bytes");

    // The regional node is killed with rows in its queue, and holds no more of them than the unit's credit.
    relay.one_way(0, CLOUD, Way { bits_per_second: 200_000, ..Way::CLEAR });
    let carried = |from, to| relay.carried(from, to).bytes;
    let (given, passed) = (carried(UNIT, 0), carried(0, CLOUD));
    let count = publish(1_500);
    until("rows pass", || carried(0, CLOUD) > passed + 50_000);
    let held = (carried(UNIT, 0) - given).saturating_sub(carried(0, CLOUD) - passed);
    assert!(held < 400_000, "{held} bytes");
    desk.kill();
    relay.one_way(0, CLOUD, Way::CLEAR);
    desk.start();
    arrive(count);

    // The unit runs out of credit, and the cloud tier returns without its link.
    cloud.signal("STOP");
    let (given, count) = (carried(UNIT, 0), publish(1_000));
    until("the credit is used", || carried(UNIT, 0) > given + 100_000);
    pause(millis(500));
    cloud.kill();
    cloud.start();
    arrive(count);

    relay.between(UNIT, CLOUD, Way::CLEAR);
    desk.kill();
    arrive(publish(200));
}
