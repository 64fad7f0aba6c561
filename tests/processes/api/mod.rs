//! The HTTP API that back ends and the dashboard use.

mod contract;
mod mesh_wide;
mod messages;
mod traces;

use serde_json::Value;

use crate::node::{Node, agent};

/// The status and JSON body of a request. `body` is left out if it is null.
fn call(node: &Node, method: &str, path: &str, body: &Value) -> (u16, Value) {
    call_with(node, (method, path), &[], body)
}

fn call_with(
    node: &Node,
    (method, path): (&str, &str),
    headers: &[(&str, &str)],
    body: &Value,
) -> (u16, Value) {
    let request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://{}/api/v1/{path}", node.admin));
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let answer = match body.is_null() {
        true => agent().run(request.body(()).unwrap()),
        false => agent().run(
            request.header("content-type", "application/json").body(body.to_string()).unwrap(),
        ),
    };
    let mut answer = answer.unwrap();
    (answer.status().as_u16(), answer.body_mut().read_json().unwrap())
}

/// One field of each item of a list.
fn column(list: &Value, field: &str) -> Value {
    list["items"].as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}
