//! `verge demo`, the main job, made short.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::node::agent;
use crate::programs::{Running, output_of};
use crate::site::Site;
use crate::time::until;

/// The demo, in a folder outside the checkout.
fn demo(site: &Site, args: &[&str]) -> Command {
    let mut command = site.verge(["demo"]);
    command.args(args);
    command
}

#[test]
fn a_short_run_keeps_every_promise_though_a_node_is_killed_and_a_link_cut() {
    let site = Site::new();
    let args = ["--vehicles", "60", "--seconds", "100", "--json"];
    // It bounds itself: traffic of 20 s, then --drain.
    let run = demo(&site, &args).output().expect("the demo can be started");
    let report: Value = serde_json::from_slice(&run.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&run.stderr)));
    assert_eq!(report["passed"], true, "{report:#}");
    assert_eq!(report["run"]["vehicles"], 60, "{report:#}");
    let update = &report["update"];
    assert_eq!([&update["vehicles_updated"], &update["hashes_wrong"]], [60, 0], "{update}");
    assert!(update["resumed_elsewhere"].as_u64() > Some(0), "{update}");
    let limit = report["run"]["rsus"].as_u64().map(|it| it * 1_100_000);
    assert!((Some(1_000_000)..limit).contains(&update["backhaul_bytes"].as_u64()), "{update}");
    assert!(report["faults"]["down_secs"].is_number(), "a node was killed: {report:#}");
    assert!(report["faults"]["datagrams_dropped"].as_u64() > Some(0), "{report:#}");
    assert!(report["intruder"]["attempts"].as_u64() > Some(20), "{report:#}");
    assert_eq!(report["intruder"]["got_through"], 0, "{report:#}");
    assert!(report["windows"]["checked"].as_u64() > Some(100), "{report:#}");
    assert_eq!(report["hazards"]["deployed"], true, "{report:#}");
    let flows = report["flows"].as_array().expect("flows are listed");
    assert!(flows.len() > 2 && flows.iter().all(|flow| flow["sent"].as_u64() > Some(0)));
}

#[test]
fn the_detector_warns_the_vehicles_that_reach_a_breakdown() {
    let site = Site::new();
    // One vehicle stands, one enters its area after the warning, and one stays 2 km away.
    let rows = (0..120).map(|t| {
        let nearing = 48.115 - 0.0001 * f64::from(130 - t);
        let far = 11.52 + 0.0001 * f64::from(t);
        format!("{t},broken,48.115,11.52,0,0\n{t},nearing,{nearing},11.52,11,0\n{t},far,48.135,{far},7,90\n")
    });
    let trace: String =
        ["t,vehicle,lat,lon,speed,heading\n".to_owned()].into_iter().chain(rows).collect();
    let incidents = "vehicle,t_stop,t_go,lat,lon\nbroken,0,200,48.115,11.52\n";
    for (name, text) in [("town.csv", &*trace), ("town-incidents.csv", incidents)] {
        std::fs::write(site.path(name), text).expect("a file can be written");
    }
    let args = ["--trace", "town.csv", "--speed", "20", "--calm", "--json"];
    let run = demo(&site, &args).output().expect("the demo can be started");
    let report: Value = serde_json::from_slice(&run.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&run.stderr)));
    let expected = serde_json::json!({
        "deployed": true, "incidents_found": 1, "incidents_missed": 0, "false_alarms": 0,
        "vehicles_warned": 2, "vehicles_missed": 0, "vehicles_warned_needlessly": 0,
    });
    assert_eq!(report["hazards"], expected, "{report:#}");
}

#[test]
fn spreadsheet_exports_are_read_and_a_bad_cell_is_named() {
    let site = Site::new();
    let trace = "\u{feff}T\tVehicle\tLat\tLon\tSpeed\tHeading\r\n0\tv0\t48,1\t11,5\t0\t90\r\n";
    let trace: Vec<u8> = trace.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(site.path("trace.txt"), trace).unwrap();
    let units = b"sep=;\r\nRSU;Lat;Lon;Stra\xdfe\r\na;48,1;11,5\r\nb;48,1\xb0;11,5\r\n";
    std::fs::write(site.path("units.csv"), units).unwrap();
    // The trace is read first.
    let mut demo = site.verge(["demo", "--trace", "trace.txt", "--rsus", "units.csv"]);
    let said = Running::spawn(&mut demo).complaint();
    assert!(said.contains("units.csv: line 4: lat '48,1°' is not a number"), "{said}");
}

#[test]
fn what_a_run_has_started_ends_with_it() {
    let site = Site::new();
    let demo = Running::spawn(&mut demo(&site, &[]));
    let pid = demo.0.id();
    let mut nodes = Vec::new();
    // Four roadside units, a regional node, the cloud tier.
    until("the nodes are started", || {
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        nodes = children.unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        nodes.len() >= 6
    });
    output_of(Command::new("/bin/sh").args(["-c", &format!("kill -TERM {pid}")]));
    let said = demo.complaint();
    assert!(said.ends_with("verge demo: interrupted\n"), "{said}");
    until("its nodes have ended", || {
        nodes.iter().all(|node| !Path::new("/proc").join(node).join("exe").exists())
    });
}

#[test]
fn watched_vehicles_drive_on_and_appear_on_the_map() {
    let site = Site::new();
    let mut command =
        demo(&site, &["--watch", "--vehicles", "150", "--seconds", "60", "--speed", "20"]);
    let mut demo = Running::spawn(&mut command);
    let mut line = String::new();
    BufReader::new(demo.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let url = line.trim().strip_prefix("dashboard: ").expect("the first line is the address");
    until("the trace has been driven twice, with positions and handovers", || {
        let mut answer = agent().get(format!("{url}api/v1/overview?scope=mesh")).call().unwrap();
        let overview: Value = answer.body_mut().read_json().unwrap();
        let statuses = || overview["nodes"].as_array().unwrap().iter().map(|node| &node["status"]);
        statuses().filter_map(|it| it["received"].as_u64()).sum::<u64>() > 4 * 150 * 60
            && statuses().any(|it| it["vehicles"][0]["lat"].is_f64())
            && statuses().any(|it| it["handovers"][0]["from"].is_string())
    });
    let list = |name: &str| {
        let mut answer = agent().get(format!("{url}api/v1/{name}")).call().unwrap();
        answer.body_mut().read_json::<Value>().unwrap()["items"].as_array().unwrap().clone()
    };
    until("the detector warns", || list("warnings").iter().any(|it| it["cause"] == 94));
    let of_clients = ["acl", "bans", "functions", "queues", "retained", "rules", "sinks", "users"];
    for name in of_clients.into_iter().chain(["config/history", "files", "join-tokens", "units"]) {
        until(name, || !list(name).is_empty());
    }
    output_of(Command::new("/bin/sh").args(["-c", &format!("kill -INT {}", demo.0.id())]));
    assert!(demo.0.wait().unwrap().success());
}
