//! WebAssembly functions at real nodes, managed with `verge fn`.

mod bench;
mod durable;

use std::process::Command;

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use crate::node::{Node, linked};
use crate::programs::{output_of, run};
use crate::rules::{configured, connected, next_row, rule, send, subscriber};
use crate::site::Site;
use crate::time::until;

/// Publishes the call's payload to `out`.
const ECHO: &str = "(drop (call $publish (i32.const 0) (i32.const 3) (i32.const 1000)
    (call $get (i32.const 2) (i32.const 1000) (i32.const 9000)) (i32.const 1)))";

/// A module with `out` at address 0, and `text` at 100.
fn module(text: &str, body: &str) -> Vec<u8> {
    let source = format!(
        r#"(module
        (import "verge_v1" "get" (func $get (param i32 i32 i32) (result i32)))
        (import "verge_v1" "publish" (func $publish (param i32 i32 i32 i32 i32) (result i32)))
        (import "verge_v1" "sink" (func $sink (param i32 i32 i32 i32) (result i32)))
        (import "verge_v1" "log" (func $log (param i32 i32)))
        (memory (export "memory") 16) (data (i32.const 0) "out") (data (i32.const 100) "{text}")
        (func (export "verge_call") (result i32) {body} (i32.const 0)))"#
    );
    wat::parse_str(source).unwrap()
}

/// Logs `tag` and publishes it to `out`. `padding` makes the module larger.
pub(crate) fn tagging(tag: &str, padding: usize) -> Vec<u8> {
    let text = format!("(i32.const 100) (i32.const {})", tag.len());
    let body = format!(
        "(call $log {text}) (drop (call $publish (i32.const 0) (i32.const 3) {text} (i32.const 1)))"
    );
    module(&(tag.to_owned() + &"x".repeat(padding)), &body)
}

fn command(site: &Site, node: &Node, args: &[&str]) -> Command {
    let mut command = site.verge(["fn", "--admin", &node.admin.to_string()]);
    command.args(args);
    command
}

fn file(site: &Site, name: &str, module: &[u8]) -> String {
    let path = site.path(&format!("{name}.wasm"));
    std::fs::write(&path, module).unwrap();
    path.display().to_string()
}

pub(crate) fn deploy(site: &Site, node: &Node, name: &str, module: &[u8], options: &[&str]) {
    output_of(command(site, node, &["deploy", &file(site, name, module)]).args(options));
}

pub(crate) fn state(node: &Node, name: &str) -> Option<Value> {
    node.list("functions").into_iter().find(|it| it["name"] == name)
}

#[test]
fn a_function_is_deployed_by_role_rolled_back_and_removed() {
    let site = Site::new();
    let head = site.mesh_node("head", "regional", &[]).with(["settings.issuers=head"]).started();
    let rsu = site.mesh_node("rsu", "rsu", &[&head]).with(["settings.issuers=head"]).started();
    linked(&[&head, &rsu]);
    let mut car = subscriber(&rsu, "car", "out");
    let mut expect = |version: u64, tag: &str| {
        until("the version is in force", || {
            state(&rsu, "f").is_some_and(|it| it["version"] == version && it["state"] != "waiting")
        });
        send(&mut car, "in/1", &json!(1));
        assert_eq!(car.next().text(), tag);
    };
    // It also selects its own output, which must not call it.
    let options = ["--on", "#", "--publish", "out", "--role", "rsu"];
    for (version, tag) in [(1, "first"), (2, "second")] {
        deploy(&site, &head, "f", &tagging(tag, 0), &options);
        expect(version, tag);
    }
    output_of(&mut command(&site, &head, &["rollback", "f"]));
    expect(1, "first");
    let logs = output_of(&mut command(&site, &head, &["logs", "f"]));
    let texts: Vec<_> = logs.lines().filter_map(|line| line.rsplit("  ").next()).collect();
    assert_eq!(texts, ["first", "second", "first"]);
    let list = output_of(&mut command(&site, &head, &["list"]));
    assert!(list.contains("off") && list.contains("running"), "{list}");
    assert_eq!(run(&mut command(&site, &head, &["rollback", "f"])).status.code(), Some(1));
    assert_eq!(
        run(&mut command(&site, &rsu, &["remove", "f"])).status.code(),
        Some(1),
        "no issuer"
    );
    output_of(&mut command(&site, &head, &["remove", "f"]));
    until("it is gone", || state(&rsu, "f").is_none());
}

#[test]
fn events_timers_and_rules_call_functions_and_their_rows_reach_a_sink() {
    let site = Site::new();
    let toml =
        rule("r", "SELECT payload.n AS n FROM 'in'", "{ type = 'function', name = 'of_rule' }");
    let node = configured(&site, site.mesh_node("node", "rsu", &[]), &toml)
        .with(["settings.issuers=node", "uplink.linger=20ms"])
        .started();
    let toml = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'";
    let _cloud = configured(&site, site.cloud("cloud", &[&node]), toml).started();
    let mut watcher = subscriber(&node, "watcher", "out");

    let store = "(drop (call $sink (i32.const 0) (i32.const 3) (i32.const 1000) (call $get (i32.const 2) (i32.const 1000) (i32.const 9000))))";
    deploy(
        &site,
        &node,
        "of_rule",
        &module("", &[ECHO, store].concat()),
        &["--publish", "out", "--sink", "out"],
    );
    send(&mut watcher, "in", &json!({"n": 7}));
    assert_eq!(next_row(&mut watcher), json!({"n": 7}));
    until("the row is in the table", || {
        let query = ["query", "SELECT n FROM t", "--lake", "lake", "--format", "json"];
        let rows: Value =
            serde_json::from_slice(&run(&mut site.verge_cloud(query)).stdout).unwrap_or_default();
        rows[0]["n"].as_f64() == Some(7.0)
    });

    deploy(
        &site,
        &node,
        "of_event",
        &module("", ECHO),
        &["--on", "$events/client/connected", "--publish", "out"],
    );
    let _car = connected(&node, "car");
    assert_eq!(next_row(&mut watcher)["clientid"], "car");

    deploy(
        &site,
        &node,
        "of_timer",
        &tagging("tick", 0),
        &["--every", "100ms", "--publish", "out"],
    );
    assert!((0..3).all(|_| watcher.next().text() == "tick"));
}

#[test]
fn security_functions_that_loop_trap_or_flood_are_suspended_and_cost_no_message() {
    let site = Site::new();
    let node = site.node("node").started();
    let faulty = [
        ("loops", "(loop (br 0))".to_owned()),
        ("traps", "unreachable".into()),
        ("floods", format!("(loop {ECHO} (br 0))")),
    ];
    for (name, body) in &faulty {
        deploy(&site, &node, name, &module("", body), &["--on", "in", "--publish", "out"]);
    }
    deploy(&site, &node, "denied", &module("", ECHO), &["--on", "in", "--publish", "elsewhere"]);
    let (mut watcher, mut car) = (subscriber(&node, "watcher", "#"), connected(&node, "car"));
    (0..200).for_each(|n| car.publish("in", &n.to_string(), QoS::AtLeastOnce));
    car.settle();
    (0..200).for_each(|n| assert_eq!(watcher.next().text(), n.to_string()));
    for (name, _) in faulty {
        until("it is suspended", || {
            state(&node, name).is_some_and(|it| it["state"] == "suspended" && it["dropped"] == 190)
        });
        assert_eq!(
            node.metric(
                "verge_function_results_total",
                &format!("function=\"{name}\",result=\"failed\"")
            ),
            10
        );
    }
    until("each output is denied", || state(&node, "denied").unwrap()["denied"] == 200);
    send(&mut car, "end", &json!(1));
    assert_eq!(watcher.next().topic, "end");
}

#[test]
fn a_module_is_tested_without_a_node_and_an_unfit_one_is_refused() {
    let site = Site::new();
    let echo = file(&site, "echo", &module("", ECHO));
    let report: Value =
        serde_json::from_str(&output_of(&mut site.verge(["fn", "test", &echo, "--payload", "hi"])))
            .unwrap();
    assert_eq!((&report["outputs"][0]["payload"], &report["error"]), (&json!("hi"), &Value::Null));

    let node = site.node("node").started();
    let large = module(&"x".repeat(1 << 20), "");
    for (bytes, cause) in [
        (&b"(module)"[..], "not a binary"),
        (b"\0asm\x01\0\0\0", "no memory"),
        (&large, "limit is 1048576"),
    ] {
        let refused = run(&mut command(&site, &node, &["deploy", &file(&site, "bad", bytes)]));
        let line = String::from_utf8_lossy(&refused.stderr);
        assert!(
            refused.status.code() == Some(2) && line.contains("bad.wasm") && line.contains(cause),
            "{line}"
        );
        let body =
            json!({"module": base64::Engine::encode(&base64::prelude::BASE64_STANDARD, bytes)});
        assert_eq!(node.send("PUT", "/api/v1/functions/bad", &body), 400);
    }
    assert!(node.list("functions").is_empty());
}
