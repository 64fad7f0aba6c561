//! With default settings, nobody gets in or reads along in the mesh of `verge init`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::json;
use verge_mqtt_proto::QoS::AtLeastOnce;

use super::confinement::{MUNICH, secured_desk, started, unit_at, user};
use super::desk::{applied, desk, unit};
use crate::client::NoConnection;
use crate::node::Node;
use crate::programs::{installed, output_of, run};
use crate::site::Site;
use crate::time::until;

/// The status that a program without the key gets.
fn strangers_status(node: &Node, path: &str) -> u16 {
    let agent = ureq::Agent::from(
        ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build(),
    );
    agent.get(format!("http://{}{path}", node.admin)).call().unwrap().status().as_u16()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn security_an_enrolled_unit_asks_for_the_key_in_its_data_directory() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let mut unit = unit(&site, &desk, "unit");
    for (path, status) in [
        ("/api/v1/retained", 401),
        ("/healthz", 200),
        ("/readyz", 200),
        ("/metrics", 200),
        ("/metrics?node=desk", 401),
    ] {
        assert_eq!(strangers_status(&unit, path), status, "{path}");
    }
    let ctl = |dir| {
        output_of(
            site.verge(["ctl", &format!("--admin={}", unit.admin), "nodes"])
                .args(["--data-dir", dir]),
        )
    };
    assert!(ctl("unit.data").contains("desk"));
    assert!(
        !run(&mut site.verge(["ctl", &format!("--admin={}", unit.admin), "nodes"]))
            .status
            .success()
    );
    assert_eq!(
        [mode(&unit.data_dir()), mode(&unit.data_dir().join("admin.secret"))],
        [0o700, 0o600]
    );
    unit.ctl(["backup", &site.path("backup").display().to_string()]);
    assert_eq!(mode(&site.path("backup")), 0o700);

    unit.terminate();
    let unit = unit.with(["admin.trust_loopback=true"]).started();
    assert_eq!(strangers_status(&unit, "/api/v1/retained"), 200);
    assert_eq!(strangers_status(&site.node("bare").started(), "/api/v1/retained"), 200);
    let mut open = site.node("open");
    open.replace_option("--admin", "0.0.0.0:0");
    assert!(open.refuses_to_start().contains("admin.api_keys"));
}

#[test]
fn security_a_secret_does_not_go_through_the_mesh_unasked_and_is_never_shown() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let hook = "webhooks=[{ name = 'w', url = 'http://127.0.0.1:9/', headers = { x-api-key = 'hunter2' } }]";
    for said in [
        desk.ctl_refuses(["config", "set", "--node", "desk", "--force", hook]),
        desk.ctl_refuses(["config", "set", hook]),
    ] {
        assert!(said.contains("secret_file") && !said.contains("hunter2"), "{said}");
    }
    assert!(
        !run(installed("grep").args(["-rqa", "hunter2"]).arg(desk.data_dir())).status.success()
    );
    desk.ctl(["config", "set", "--force", hook]);
    for path in ["config", "config/history", "audit"] {
        assert!(!desk.get(&format!("/api/v1/{path}")).to_string().contains("hunter2"), "{path}");
    }
    assert!(!desk.log().contains("hunter2"));
}

#[test]
fn security_a_unit_forgets_a_password_whose_successor_it_may_not_have() {
    let site = Site::new();
    let desk = secured_desk(&site);
    let unit = started(&desk, unit_at(&site, &desk, "unit", MUNICH));
    applied(&desk, &[&unit]);
    let mut crew = user("9");
    crew.connect(unit.mqtt);
    desk.ctl(["confinement", "set", "--back-office", "9"]);
    assert_eq!(desk.send("PUT", "/api/v1/users/9", &json!({"password": "fresh"})), 200);
    crew.work_until("its connection ends", |crew| !crew.is_connected());
    assert!(matches!(user("9").try_connect(unit.mqtt), Err(NoConnection::Refused(_))));
}

#[test]
fn security_a_unit_that_was_off_publishes_no_delayed_message_of_a_deleted_user() {
    let site = Site::new();
    let desk = secured_desk(&site);
    let mut unit = started(&desk, unit_at(&site, &desk, "unit", MUNICH));
    let mut office = user("office");
    office.connect(desk.mqtt);
    office.subscribe("car/#", AtLeastOnce);
    let mut cars = ["8", "9"].map(user);
    cars.iter_mut().for_each(|car| _ = car.connect(unit.mqtt));
    for car in &mut cars {
        car.publish(&format!("$delayed/3/car/{}/state", car.id()), "", AtLeastOnce);
        car.settle();
    }
    unit.kill();
    desk.ctl(["users", "delete", "8"]);
    crate::time::pause(crate::time::millis(3_000));
    unit.start();
    assert_eq!(office.next().topic, "car/9/state");
}

#[test]
fn security_vehicles_can_tell_the_listener_of_a_revoked_unit() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let unit = unit(&site, &desk, "unit");
    let holds = || {
        let list = output_of(
            installed("openssl")
                .args(["crl", "-noout", "-text", "-in"])
                .arg(site.path("first/ca/crl.pem")),
        );
        list.matches("Certificate Hold").count()
    };
    desk.ctl(["revoke-node", "unit"]);
    until("its listener certificate is on hold", || holds() == 1);
    let serial = fs::read_to_string(site.path("first/ca/held.txt")).unwrap();
    let last = fs::read_to_string(site.path("first/ca/index.tsv")).unwrap();
    assert!(last.lines().last().unwrap().starts_with(serial.trim()));
    desk.ctl(["revoke-node", "unit", "--undo"]);
    until("the hold ends", || holds() == 0);
    crate::node::linked(&[&desk, &unit]);
}
