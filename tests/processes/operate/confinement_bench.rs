//! What leases add to a handover: two meshes that differ only in that one has grants and enforces leases.

use std::time::Duration;

use verge_mqtt_proto::QoS::AtLeastOnce;

use super::desk::applied;
use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::{now, until};

const ROUNDS: usize = 9;
const VEHICLES: usize = 500;

/// Nobody logs in, since a password or TLS would hide the difference.
const ACL: &str = r#"rules = [
    { permission = "allow", action = "publish", topic = "car/#" },
    { permission = "allow", action = "subscribe", topic = "car/${clientid}/#" },
]"#;

struct Mesh {
    desk: Node,
    units: [Node; 2],
    cars: Vec<Client>,
    /// Of each round.
    ticks: Vec<f64>,
    waits: Vec<f64>,
    _site: Site,
}

impl Mesh {
    fn new(is_confined: bool) -> Self {
        let site = Site::new();
        let acl = format!("authz.acl_file={}", site.configure("acl", ACL));
        let settings = ["settings.issuers=desk", &acl, r#"auth.chain=[{ type = "builtin" }]"#];
        let node = |name, role, join: &[&Node]| {
            site.default_mesh_node(name, role, join).with(settings).started()
        };
        let desk = node("desk", "regional", &[]);
        let units = ["one", "two"].map(|name| node(name, "rsu", &[&desk]));
        linked(&[&desk, &units[0], &units[1]]);
        if is_confined {
            for (name, area) in [("one", "48.14,11.57,500"), ("two", "48.15,11.55,500")] {
                desk.ctl(["grants", "set", name, "--area", area, "--drop-backlog"]);
            }
            desk.ctl(["config", "set", "fleet.grants=enforce"]);
            desk.ctl(["confinement", "set", "--mode", "enforce"]);
            applied(&desk, &[&desk, &units[0], &units[1]]);
            until("both are confined", || {
                desk.get("/api/v1/confinement")["gaps"] == serde_json::json!([])
            });
        }
        let subscribed = |no| {
            let mut car = Client::v5(&format!("car{no}"));
            car.connect(units[0].mqtt);
            car.subscribe(&format!("car/car{no}/cmd"), AtLeastOnce);
            car.disconnect();
            car
        };
        let cars = (0..VEHICLES).map(subscribed).collect();
        Self { desk, units, cars, ticks: Vec::new(), waits: Vec::new(), _site: site }
    }

    fn all_ticks(&self) -> u64 {
        self.units.iter().chain([&self.desk]).map(Node::ticks).sum()
    }

    /// Each vehicle moves to the other unit, and gets a message that has waited for it.
    fn run_round(&mut self, round: usize) {
        let (before, mut waited) = (self.all_ticks(), Duration::ZERO);
        let mut app = Client::v5("app");
        app.connect(self.desk.mqtt);
        for cars in self.cars.chunks(20) {
            for car in cars {
                app.publish(&format!("car/{}/cmd", car.id()), &round.to_string(), AtLeastOnce);
            }
            app.settle();
        }
        app.disconnect();
        for car in &mut self.cars {
            let began = now();
            assert!(car.connect(self.units[(round + 1) % 2].mqtt));
            assert_eq!(car.next().text(), round.to_string());
            waited += now() - began;
            car.disconnect();
        }
        self.ticks.push((self.all_ticks() - before) as f64);
        self.waits.push(waited.as_secs_f64());
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[test]
#[ignore = "a benchmark: make bench-leases"]
fn bench_a_handover_with_and_without_leases() {
    let [mut plain, mut confined] = [false, true].map(Mesh::new);
    for round in 0..ROUNDS {
        plain.run_round(round);
        confined.run_round(round);
    }
    // A tick is 10 ms.
    for (what, without, with, millis) in [
        ("CPU of three nodes", &plain.ticks, &confined.ticks, 10.0),
        ("time until the queue has arrived", &plain.waits, &confined.waits, 1_000.0),
    ] {
        let each = |rounds: &[f64]| median(rounds.to_vec()) * millis / VEHICLES as f64;
        let ratio = median(with.iter().zip(without).map(|(a, b)| a / b).collect());
        println!(
            "{what}: {:.2} ms without, {:.2} ms with, {ratio:.2} times",
            each(without),
            each(with)
        );
    }
    for kind in ["read", "claim"] {
        assert_eq!(confined.desk.metric("verge_mesh_grant_violations_total", kind), 0);
    }
}
