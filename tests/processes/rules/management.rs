//! Where rules come from: the command line, the configuration, and replicated settings.

use serde_json::{Value, json};

use super::{configured, next_row, republish, rule, send, subscriber};
use crate::node::{Node, linked};
use crate::programs::{output_of, refusal_of};
use crate::site::Site;
use crate::time::until;

#[test]
fn a_statement_is_tried_without_a_node() {
    let site = Site::new();
    let context = r#"{"topic": "car/7", "clientid": "car-7", "payload": "{\"speed\": 40}"}"#;
    let test = |sql: &str| site.verge(["rules", "test", "--sql", sql, "--context", context]);
    let said = output_of(&mut test(
        "SELECT clientid, payload.speed AS speed FROM 'car/+' WHERE speed > 36",
    ));
    assert_eq!(said, "[{\"clientid\":\"car-7\",\"speed\":40}]\n");
    assert_eq!(output_of(&mut test("SELECT * FROM 'van/+'")), "[]\n");
    assert!(
        refusal_of(&mut test("SELECT a FROM"), 2)
            .contains("line 1, column 14: expected a topic filter")
    );
    assert!(
        refusal_of(&mut test("SELECT upper(payload.speed) FROM '#'"), 2)
            .contains("upper: expected a string")
    );
}

#[test]
fn a_bad_rule_refuses_the_start_or_the_reload() {
    let site = Site::new();
    let good = rule("a", "SELECT 1 AS n FROM 't'", &republish("out"));
    let mut node = configured(&site, site.node("bad"), &good);
    let bad = [
        (
            rule("a", "SELECT\n1 + FROM 't'", ""),
            "rules[0] (a): sql: line 2, column 5: expected an expression",
        ),
        (good.repeat(2), "rules[1] (a): id: another rule has it"),
        (
            rule("a", "SELECT 1 FROM 't'", "{ type = 'webhook', name = 'w' }"),
            "webhook:w is not configured",
        ),
        (rule("a", "SELECT 1 FROM 't'", "{ type = 'republish', topic = '#' }"), "actions[0].topic"),
        (rule("a", "SELECT 1 FROM 't'", "{ type = 'sink' }"), "missing field `name`"),
    ];
    for (toml, wanted) in &bad {
        site.configure("bad", toml);
        let said = node.refuses_to_start();
        assert!(said.contains(wanted), "{said}");
    }
    site.configure("bad", &good);
    node.start();
    let mut client = subscriber(&node, "client", "out");
    for (toml, number) in [(bad[0].0.clone(), 1), (good.replace("SELECT 1", "SELECT 2"), 2)] {
        site.configure("bad", &toml);
        assert_eq!(node.send("POST", "/api/v1/reload", &Value::Null) == 200, number == 2);
        send(&mut client, "t", &json!(0));
        assert_eq!(next_row(&mut client), json!({ "n": number }));
    }
}

#[test]
fn a_replicated_rule_runs_at_the_nodes_of_its_role() {
    let site = Site::new();
    let member = |name, role, join: &[&Node]| {
        site.mesh_node(name, role, join).with(["settings.issuers=head"]).started()
    };
    let head = member("head", "regional", &[]);
    let mut unit = member("unit", "rsu", &[&head]);
    linked(&[&head, &unit]);
    let action = r#"{"type": "republish", "topic": "out", "payload": "${.}"}"#;
    head.ctl([
        "rules",
        "set",
        "where",
        "--sql",
        "SELECT node FROM 't'",
        "--action",
        action,
        "--role",
        "rsu",
    ]);
    assert!(head.ctl_refuses(["rules", "set", "bad", "--sql", "SELECT"]).contains("column 7"));
    until("the rule has arrived", || unit.ctl(["rules"]).contains("running"));
    assert_eq!(head.get("/api/v1/rules/where")["state"], "off");

    unit.kill();
    unit.start();
    let mut client = subscriber(&unit, "client", "out");
    send(&mut client, "t", &json!(0));
    assert_eq!(next_row(&mut client), json!({"node": "unit"}));
    head.ctl(["rules", "delete", "where"]);
    until("the rule is gone", || unit.list("rules").is_empty());
}

#[test]
fn the_examples_are_valid() {
    let site = Site::new();
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../edge-configs/rules");
    for file in ["node.toml", "cloud.toml"] {
        let printed = output_of(&mut site.verge(["check", &format!("{examples}/{file}")]));
        assert!(printed.parse::<toml::Table>().is_ok(), "{printed}");
    }
}
