//! `GET /openapi.json`: the API's description, generated from its handlers.

use serde_json::{Value, json};
use utoipa::PartialSchema as _;
use verge_service::admin::page::ErrorAnswer;

/// The description.
#[must_use]
pub(crate) fn document() -> Value {
    // A parameter that may contain slashes is `{*name}` for the router, and `{name}` here.
    let text = super::api().into_openapi().to_json().unwrap_or_default();
    let mut document: Value = serde_json::from_str(&text.replace("/{*", "/{")).unwrap_or_default();
    let error = json!({"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}});
    let paths = document["paths"].as_object_mut().into_iter().flat_map(|paths| paths.values_mut());
    for operation in paths.filter_map(Value::as_object_mut).flat_map(|path| path.values_mut()) {
        let tag = operation["tags"][0].as_str().unwrap_or_default();
        operation["operationId"] =
            format!("{tag}_{}", operation["operationId"].as_str().unwrap_or_default()).into();
        if let Some(parameters) = operation.get_mut("parameters").and_then(Value::as_array_mut) {
            parameters.retain(|it| !it["name"].as_str().is_some_and(|name| name.starts_with('*')));
        }
        operation["responses"]["4XX"] =
            json!({"description": "The request is refused", "content": error});
        operation["responses"]["5XX"] =
            json!({"description": "The node, or one that it asked, failed", "content": error});
    }
    document["info"] = json!({"title": "Verge admin API", "version": env!("CARGO_PKG_VERSION")});
    document["components"]["schemas"]["Error"] = json!(ErrorAnswer::schema());
    document["components"]["securitySchemes"] = json!({
        "apiKey": {"type": "http", "scheme": "bearer"},
        "operator": {"type": "http", "scheme": "basic"},
    });
    document["security"] = json!([{}, {"apiKey": []}, {"operator": []}]);
    document
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_operation_has_its_own_id_a_summary_and_resolvable_schemas() {
        let (document, mut ids) = (document(), BTreeSet::new());
        for (path, operations) in document["paths"].as_object().unwrap() {
            for operation in operations.as_object().unwrap().values() {
                assert!(ids.insert(operation["operationId"].to_string()), "{path}");
                assert!(operation["summary"].is_string(), "{path}");
            }
        }
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"#").skip(1) {
            let pointer = reference.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
