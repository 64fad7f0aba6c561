//! `verge bench` as a program; what it measures is in `node/src/tools/bench`.

use std::path::Path;
use std::process::Command;

use crate::programs::{Running, output_of, verge};
use crate::site::Site;
use crate::time::until;

#[test]
fn a_benchmark_that_is_told_to_end_leaves_no_broker_and_no_file() {
    let site = Site::new();
    let folder = site.path("temporary");
    std::fs::create_dir(&folder).expect("a folder of a test can be made");
    let mut command = site.verge(["bench", "--peers", "verge", "--only", "pairs-qos0"]);
    let bench = Running::spawn(command.args(["--seconds", "60"]).env("TMPDIR", &folder));
    let pid = bench.0.id();
    let mut broker = String::new();
    until("a broker is started", || {
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        broker = children.unwrap_or_default().trim().to_owned();
        // Earlier children only describe the machine.
        let words = std::fs::read_to_string(format!("/proc/{broker}/cmdline"));
        !broker.is_empty() && words.is_ok_and(|words| words.contains("\0run\0"))
    });
    output_of(Command::new("/bin/sh").args(["-c", &format!("kill -TERM {pid}")]));
    let said = bench.complaint();
    assert!(said.ends_with("verge bench: interrupted\n"), "{said}");
    assert!(!Path::new("/proc").join(broker).join("exe").exists());
    let left = std::fs::read_dir(&folder).expect("the folder is there").count();
    assert_eq!(left, 0, "files are left");
}

#[test]
fn messages_between_two_nodes_are_measured_beside_those_within_one() {
    let site = Site::new();
    let mut command = site.verge(["bench", "--peers", "verge", "--only", "hop-qos1", "--quick"]);
    let said = output_of(command.args(["--seconds", "0.2"]));
    let row = said.lines().find(|line| line.starts_with("| Verge ")).expect("a table is printed");
    let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
    let [_, cpu, _, _, cpu_at_one, rate, .., faults] = cells[..] else { panic!("{said}") };
    for figure in [cpu, cpu_at_one, rate] {
        assert!(figure.parse::<f64>().is_ok_and(|value| value > 0.0), "{said}");
    }
    assert_eq!(faults, "0", "{said}");
}

#[test]
fn a_backhaul_is_measured_with_its_bytes_in_both_directions() {
    let site = Site::new();
    let mut command = site.verge(["bench", "--peers", "verge", "--only", "backhaul", "--quick"]);
    let said = output_of(command.args(["--rounds", "1", "--seconds", "0.3"]));
    let rows: Vec<_> = said.lines().filter(|line| line.starts_with("| Verge ")).collect();
    assert_eq!(rows.len(), 2, "{said}");
    for row in rows {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [.., bytes, _p50, _p99, faults] = cells[..] else { panic!("{said}") };
        assert!(bytes.parse::<f64>().is_ok_and(|bytes| bytes > 200.0) && faults == "0", "{said}");
    }
}

#[test]
fn messages_are_measured_over_every_transport() {
    let site = Site::new();
    let only = "tls-pairs-qos1-64KB,ws-pairs-qos1-64KB,quic-pairs-qos1-64KB";
    let mut command = site.verge(["bench", "--peers", "verge", "--only", only, "--rounds", "1"]);
    let said = output_of(command.args(["--seconds", "0.2"]));
    let rows: Vec<_> = said.lines().filter(|line| line.starts_with("| Verge ")).collect();
    assert_eq!(rows.len(), 3, "{said}");
    for row in rows {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [_, cpu, .., faults] = cells[..] else { panic!("{said}") };
        assert!(cpu.parse::<f64>().is_ok_and(|value| value > 0.0) && faults == "0", "{said}");
    }
}

#[test]
fn the_fleet_workload_has_an_uplink_and_loses_nothing() {
    let site = Site::new();
    let mut command =
        site.verge(["bench", "--peers", "verge,null,floor", "--only", "fleet-200-buffered"]);
    let said = output_of(command.args(["--rounds", "1", "--seconds", "0.5"]));
    assert!(!said.contains("verge-cloud is not"), "{said}");
    for peer in ["| Verge ", "| null ", "| floor "] {
        let row = said.lines().find(|line| line.starts_with(peer)).expect("a table is printed");
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [_, cpu, _, _, wakeups, .., faults] = cells[..] else { panic!("{said}") };
        let is_positive = |figure: &str| figure.parse::<f64>().is_ok_and(|value| value > 0.0);
        assert!(is_positive(cpu) && is_positive(wakeups) && faults == "0", "{said}");
    }
}

#[test]
fn every_client_of_a_reconnect_storm_gets_its_session() {
    let site = Site::new();
    let said =
        output_of(&mut site.verge(["bench", "--peers", "verge", "--only", "storm", "--quick"]));
    assert!(said.lines().any(|row| row.starts_with("| Verge ") && row.ends_with(" 0 |")), "{said}");
}

#[test]
fn the_second_program_of_the_roadside_build_measures_the_verge_beside_it() {
    let mut command = Command::new(verge().with_file_name("verge-tools"));
    command.args(["bench", "--peers", "verge,null", "--only", "pairs-qos0-64", "--quick"]);
    let said = output_of(command.args(["--rounds", "1", "--seconds", "0.2"]));
    for broker in ["| Verge ", "| null "] {
        let row = said.lines().find(|line| line.starts_with(broker)).expect(&said);
        assert!(row.ends_with(" 0 |"), "{said}");
    }
}
