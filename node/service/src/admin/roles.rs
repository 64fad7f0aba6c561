//! Which role may make which request of the admin API, and which fields a viewer does not get.

use axum::http::Method;
use serde_json::Value;
use verge_config::security::AdminRole;

use super::guard::SERVERS_PATH;

/// The logs of functions, which may quote payloads.
pub(super) const FUNCTION_LOGS: &str = "/api/v1/function-logs";

/// SQL on the lake.
pub(super) const QUERY_PATH: &str = "/api/v1/query";

/// The paths under which an operator may change things. Other changes need an administrator.
const OPERATOR_PATHS: [&str; 8] = [
    "/api/v1/retained",
    "/api/v1/sessions",
    "/api/v1/subscriptions",
    "/api/v1/bans",
    "/api/v1/clients",
    "/api/v1/drain",
    "/api/v1/topic-metrics",
    "/api/v1/warnings",
];

/// The paths that send or show payloads. They need an operator, with any method.
const MESSAGE_PATHS: [&str; 9] = [
    "/things",
    "/api/v1/logs",
    FUNCTION_LOGS,
    QUERY_PATH,
    "/api/v1/dead-letters",
    "/api/v1/publish",
    "/api/v1/request",
    "/api/v1/subscribe",
    "/api/v1/traces",
];

/// Routes that only an administrator may read.
const ADMINISTRATOR_PATHS: [&str; 3] = ["/api/v1/audit", "/api/v1/config", "/api/v1/join-tokens"];

/// The fields of lists that need an operator: what a thing has reported, a server's words about a row, and a
/// function's configuration.
const OPERATOR_FIELDS: [(&str, &str); 4] = [
    ("/api/v1/jobs", "details"),
    ("/api/v1/things", "details"),
    ("/api/v1/sinks", "error"),
    ("/api/v1/functions", "config"),
];

/// What a viewer reads in place of such a text.
const CONCEALED: &str = "(needs the role operator)";

/// The least role that may make a request.
pub(super) fn role_for(method: &Method, path: &str) -> AdminRole {
    if is_under(path, &ADMINISTRATOR_PATHS) {
        AdminRole::Administrator
    } else if is_under(path, &MESSAGE_PATHS) || is_job_document(path) {
        AdminRole::Operator
    } else if matches!(*method, Method::GET | Method::HEAD)
        || matches!(path, "/api/v1/rule-test" | SERVERS_PATH)
    {
        AdminRole::Viewer
    } else if is_under(path, &OPERATOR_PATHS) {
        AdminRole::Operator
    } else {
        AdminRole::Administrator
    }
}

/// Whether a request that needs more than a viewer is recorded when it is allowed. Publishing is
/// traffic, and reading a trace follows its recorded start.
pub(super) fn is_audited(method: &Method, path: &str) -> bool {
    let reads_trace = method == Method::GET
        && (is_under(path, &["/api/v1/traces", "/api/v1/logs", FUNCTION_LOGS, "/things"])
            || is_job_document(path)
            || is_under(path, &ADMINISTRATOR_PATHS));
    !reads_trace && !is_under(path, &["/api/v1/publish", "/api/v1/request"])
}

/// The field of a path's answer that a viewer does not get.
pub(super) fn operator_field(path: &str) -> Option<&'static str> {
    OPERATOR_FIELDS.into_iter().find(|(root, _)| is_under(path, &[root])).map(|(_, field)| field)
}

/// Takes the content of a field out of an answer, at any depth.
pub(super) fn conceal(answer: &mut Value, field: &str) {
    match answer {
        Value::Array(items) => items.iter_mut().for_each(|item| conceal(item, field)),
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::String(text) if name == field => *text = CONCEALED.to_owned(),
                    Value::Object(entries) if name == field => entries.clear(),
                    Value::Array(_) if name == field => *value = Value::Null,
                    Value::Array(_) | Value::Object(_) => conceal(value, field),
                    Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

pub(super) fn is_job_document(path: &str) -> bool {
    path.strip_prefix("/api/v1/jobs/").is_some_and(|rest| rest.ends_with("/document"))
}

fn is_under(path: &str, roots: &[&str]) -> bool {
    let mut rests = roots.iter().filter_map(|root| path.strip_prefix(root));
    rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn security_a_viewer_gets_no_payload() {
        assert_eq!(role_for(&Method::POST, QUERY_PATH), AdminRole::Operator);
        let mut answer = json!({"items": [{"status": "FAILED", "details": {"pin": "4711"}}]});
        conceal(&mut answer, operator_field("/api/v1/jobs/j/executions").unwrap());
        assert_eq!(answer, json!({"items": [{"status": "FAILED", "details": {}}]}));
    }
}
