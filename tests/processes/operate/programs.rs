//! Programs that go through the mesh.

use std::fs;

use serde_json::Value;
use verge_mqtt_proto::QoS;

use super::desk::{applied, desk, shell, status, unit_with};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::programs::{self, output_of};
use crate::site::Site;
use crate::time::{millis, now, pause, until};

/// Sends numbered messages from the desk to a session at each unit.
struct Traffic {
    app: Client,
    cars: Vec<Client>,
    sent: usize,
}

impl Traffic {
    fn new(desk: &Node, units: &[Node]) -> Self {
        let cars = units.iter().map(|unit| {
            let mut car = Client::v5(&format!("car-at-{}", unit.name));
            car.connect_patiently(unit.mqtt);
            car.subscribe("t", QoS::ExactlyOnce);
            car.disconnect();
            routed(desk, "t", unit);
            car
        });
        let (cars, mut app) = (cars.collect(), Client::v5("app"));
        app.connect(desk.mqtt);
        Self { app, cars, sent: 0 }
    }

    fn until(&mut self, what: &str, mut is_so: impl FnMut() -> bool) {
        until(what, || {
            self.app.publish("t", &self.sent.to_string(), QoS::ExactlyOnce);
            self.sent += 1;
            self.app.work(millis(100));
            is_so()
        });
    }

    fn has_arrived(mut self, units: &[Node]) {
        self.app.settle();
        for (car, unit) in self.cars.iter_mut().zip(units) {
            assert!(car.connect_patiently(unit.mqtt));
            (0..self.sent).for_each(|number| assert_eq!(car.next().text(), number.to_string()));
        }
    }
}

/// Returns the public key.
fn release_key(site: &Site, file: &str) -> String {
    output_of(&mut site.verge(["program", "key", file])).trim().to_owned()
}

/// Compiles a program, of which `verge` is the path of the real one, and signs it. Returns the signed file.
fn signed(site: &Site, name: &str, body: &str, options: &[&str]) -> String {
    let verge = programs::verge().display().to_string();
    let source = format!(
        "#include <stdlib.h>\n#include <string.h>\n#include <unistd.h>\n\
         int main(int count, char **args) {{ char *verge = {verge:?}; {body} }}"
    );
    fs::write(site.path(&format!("{name}.c")), source).expect("a file can be written");
    shell(site, &format!("cc -o {name} {name}.c"));
    output_of(site.verge(["program", "sign", name]).args(options));
    site.path(&format!("{name}.signed")).display().to_string()
}

const CURRENT: [&str; 4] = ["--key", "release.key", "--program-version", "99.0.0"];
const GOOD: &str = "return execv(verge, args);";
/// It starts, but cannot reach an IPv4 address.
const ISOLATED: &str = r#"char *all[64] = { 0 }; memcpy(all, args, count * sizeof *args);
    all[count] = "--set=mesh.listen=[::1]:0"; return execv(verge, all);"#;

fn unit(site: &Site, desk: &Node, name: &str, key: &str) -> Node {
    let unit = unit_with(site, desk, name, &desk.ctl(["join-token", name]));
    let unit = unit.with([&format!("fleet.release_keys={key}")]).started();
    linked(&[desk, &unit]);
    unit
}

/// The hash of the program that a unit has from the mesh and has kept.
fn kept(desk: &Node, unit: &Node) -> Option<String> {
    let program = &status(desk, unit)["program"];
    program["sha256"].as_str().filter(|_| program["state"] == "current").map(str::to_owned)
}

#[test]
fn units_behind_nat_keep_a_good_program_and_go_back_from_bad_ones_and_lose_nothing() {
    let site = Site::new();
    let (desk, key) = (desk(&site, &[]), release_key(&site, "release.key"));
    desk.ctl(["config", "set", "fleet.rejoin_timeout=8s"]);
    let mut units = ["rsu-1", "rsu-2"].map(|name| unit(&site, &desk, name, &key));
    let bystander = super::desk::unit(&site, &desk, "rsu-3");
    applied(&desk, &[&units[0], &units[1]]);
    let mut traffic = Traffic::new(&desk, &units);
    let starts = |units: &[Node; 2]| {
        let mut all = units.each_ref().map(|it| it.ready_lines().len());
        all.sort_unstable();
        all
    };

    desk.ctl(["program", "add", &signed(&site, "good", GOOD, &CURRENT)]);
    for unit in &units {
        traffic.until("it has the good program", || kept(&desk, unit).is_some());
    }
    let good = kept(&desk, &units[0]);
    assert_eq!(starts(&units), [2, 2]);

    for (name, body, cause) in
        [("crash", "abort();", "SIGABRT"), ("isolated", ISOLATED, "did not rejoin within 8")]
    {
        let before = units.each_ref().map(|it| it.ready_lines().len());
        desk.ctl(["program", "add", &signed(&site, name, body, &CURRENT)]);
        traffic.until("a unit has gone back", || desk.ctl(["config"]).contains(cause));
        let restarted = units.iter().zip(before).filter(|(it, had)| it.ready_lines().len() > *had);
        assert_eq!(restarted.count(), 1, "only one has tried {name}");
        assert!(desk.ctl(["alarms"]).contains("the rollout has stopped"));
    }

    desk.ctl(["program", "remove"]);
    units[0].kill();
    units[0].start();
    for unit in &units {
        traffic.until("it runs the good program", || kept(&desk, unit) == good);
    }
    traffic.has_arrived(&units);
    assert_eq!(bystander.ready_lines().len(), 1);
    assert!(!site.path("rsu-3.data/fleet/programs").exists());
}

#[test]
fn a_unit_that_loses_power_twice_in_its_trial_goes_back() {
    let site = Site::new();
    let (desk, key) = (desk(&site, &[]), release_key(&site, "release.key"));
    let mut unit = unit(&site, &desk, "rsu-1", &key);
    let body = r#"if (!system("echo >>tried")) sleep(30);"#;
    desk.ctl(["program", "add", &signed(&site, "hangs", body, &CURRENT)]);
    for starts in 1..=2 {
        until("it is on trial", || fs::read(site.path("tried")).is_ok_and(|it| it.len() == starts));
        unit.kill();
        unit.spawn();
    }
    unit.is_ready();
    until("the desk knows", || desk.ctl(["config"]).contains("interrupted 2 times"));
}

#[test]
fn a_unit_gives_up_a_kept_program_that_no_longer_starts() {
    let site = Site::new();
    let (desk, key) = (desk(&site, &[]), release_key(&site, "release.key"));
    desk.ctl(["config", "set", "fleet.rejoin_timeout=8s"]);
    let mut unit = unit(&site, &desk, "rsu-1", &key);
    let body = format!(r#"if (!access("spoilt", F_OK)) abort(); {GOOD}"#);
    desk.ctl(["program", "add", &signed(&site, "fragile", &body, &CURRENT)]);
    until("it is kept", || kept(&desk, &unit).is_some());
    unit.kill();
    shell(&site, "touch spoilt");
    for _ in 0..2 {
        assert!(!unit.run_to_its_end().success());
    }
    unit.start();
    until("the rollout has stopped", || desk.ctl(["config"]).contains("soon after its start"));
    assert!(status(&desk, &unit)["program"]["sha256"].is_null());
}

#[test]
fn security_a_unit_takes_no_program_of_another_key_or_older_without_permission() {
    let site = Site::new();
    let (desk, key) = (desk(&site, &[]), release_key(&site, "release.key"));
    let unit = unit(&site, &desk, "rsu-1", &key);
    release_key(&site, "other.key");
    let older = ["--key", "release.key", "--program-version", "0.0.1"];
    let altered = signed(&site, "altered", GOOD, &CURRENT);
    let mut bytes = fs::read(&altered).unwrap();
    bytes[100] ^= 1;
    fs::write(&altered, bytes).unwrap();
    let admin = desk.admin.to_string();
    let add = |file: &str| site.verge(["ctl", "--admin", &admin, "program", "add", file]);
    let line = programs::refusal_of(&mut add(&altered), 2);
    assert!(line.contains("changed after it was signed"), "{line}");
    for (options, words) in [
        (["--key", "other.key", "--program-version", "99.0.0"], "not in fleet.release_keys"),
        (older, "--allow-downgrade"),
    ] {
        let answer = programs::run(&mut add(&signed(&site, "new", GOOD, &options)));
        let said = String::from_utf8_lossy(&answer.stdout);
        assert!(!answer.status.success() && said.contains(words), "{answer:?}");
        assert!(said.contains("desk: takes no programs"), "{said}");
    }
    let line = desk.ctl_refuses(["config", "set", &format!("fleet.release_keys={key}")]);
    assert!(line.contains("fleet.release_keys"), "{line}");
    assert_eq!(unit.ready_lines().len(), 1);

    let permitted = [&older[..], &["--allow-downgrade"]].concat();
    desk.ctl(["program", "add", &signed(&site, "new", GOOD, &permitted)]);
    until("it restarts with that", || unit.ready_lines().len() == 2);
}

#[test]
#[ignore = "a benchmark: make bench-programs"]
fn bench_a_program_for_a_hundred_units() {
    const UNITS: usize = 100;
    const PADDING_BYTES: usize = 30_000_000;
    let site = Site::new();
    let (desk, key) = (desk(&site, &[]), release_key(&site, "release.key"));
    desk.ctl(["config", "set", "fleet.restarts_max=20", "fleet.rejoin_timeout=40s"]);
    let token = desk.ctl(["join-token", "rsu", "--count", &UNITS.to_string()]);
    let units = Vec::from_iter((0..UNITS).map(|number| {
        let unit = unit_with(&site, &desk, &format!("unit-{number}"), &token);
        unit.with([&format!("fleet.release_keys={key}"), "node.shards=1"]).started()
    }));
    signed(&site, "large", GOOD, &CURRENT);
    shell(&site, &format!("head -c {PADDING_BYTES} /dev/urandom >>large"));
    output_of(site.verge(["program", "sign", "large"]).args(CURRENT));
    let file = site.path("large.signed");

    let backhaul = || desk.metric("verge_mesh_backhaul_bytes_total", "");
    let (before, start) = (backhaul(), now());
    desk.ctl(["program", "add", &file.display().to_string()]);
    let has_it = |it: &&Value| {
        let program = &it["status"]["program"];
        program["sha256"].is_string() && program["state"] == "current"
    };
    while desk.list("fleet").iter().filter(has_it).count() < UNITS {
        assert!(now() < start + millis(900_000), "{}", desk.ctl(["config"]));
        pause(millis(5_000));
    }
    assert!(units.iter().all(|it| it.ready_lines().len() == 2));
    let (each, size) = ((backhaul() - before) / UNITS as u64, file.metadata().unwrap().len());
    println!(
        "{UNITS} units run it after {:.0?}; {each} bytes on each backhaul for {size}: {:.3} times",
        now() - start,
        each as f64 / size as f64
    );
}
