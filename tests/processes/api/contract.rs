//! The API does what its OpenAPI description says.

use serde_json::{Value, json};

use super::call;
use crate::node::agent;
use crate::python::python_with;
use crate::rules::subscriber;
use crate::site::Site;

/// Operations that end the node, write where the test's data says, or wait for a message.
const LEFT_OUT: &str = "^/api/v1/(drain|backup|subscribe|request)$";

#[test]
fn schemathesis_finds_no_fault() {
    let site = Site::new();
    let node = site.node("alone").started();
    let _client = subscriber(&node, "car", "cmd/car");
    let examples = std::env::var("VERGE_API_EXAMPLES").unwrap_or("3".to_owned());
    let mut command = std::process::Command::new(
        python_with("schemathesis==4.32.5").with_file_name("schemathesis"),
    );
    command.current_dir(site.home()).args(["run", &format!("http://{}/openapi.json", node.admin)]);
    command.args([
        "--exclude-path-regex",
        LEFT_OUT,
        "--max-examples",
        &examples,
        "--seed",
        "50",
        "--no-color",
    ]);
    // A schema cannot say which strings are topic filters, SQL statements or known names.
    command.args(["--exclude-checks", "positive_data_acceptance"]);
    let run = command.output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
}

#[test]
fn a_statement_is_tried_on_one_message() {
    let site = Site::new();
    let node = site.node("alone").started();
    let test = json!({"sql": "SELECT payload.v AS v FROM 't'", "context": {"topic": "t", "payload": "{\"v\": 4}"}});
    assert_eq!(call(&node, "POST", "rule-test", &test), (200, json!({"rows": [{"v": 4}]})));
}

#[test]
fn every_error_is_json() {
    let site = Site::new();
    let node = site.node("alone").started();
    for (method, path, body, status) in [
        ("GET", "clients?limit=many", Value::Null, 400),
        ("GET", "nearest", Value::Null, 400),
        ("GET", "sessions/%ff", Value::Null, 400),
        ("DELETE", "clients", Value::Null, 405),
        ("POST", "backup", json!({"directory": 1}), 422),
        ("POST", "rule-test", json!({"sql": "SELECT FROM"}), 400),
        ("GET", "nothing", Value::Null, 404),
    ] {
        let (found, answer) = call(&node, method, path, &body);
        assert!(found == status && answer["error"].is_string(), "{path}: {found} {answer}");
    }
    let page = agent().get(format!("http://{}/", node.admin)).call().unwrap();
    assert!(
        page.headers()["content-security-policy"]
            .to_str()
            .unwrap()
            .starts_with("default-src 'self'")
    );
}
