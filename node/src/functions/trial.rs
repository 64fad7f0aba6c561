//! Runs a function without a node: to check a module before its deploy, and to test it.

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;
use verge_functions::{Call, Function, FunctionSpec, Runner, Trigger};
use verge_model::Principal;
use verge_rules::{Effect, codec};
use verge_runtime::clock::wall;

/// An instance whose outputs go nowhere.
pub(crate) struct Trial(Runner);

/// What one call did.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TrialReport {
    /// Each has a `type`: `publish` with `topic`, `payload` (if it is text), `payload_hex`, `qos`
    /// and `retain`; or `sink` with `name` and `row`.
    #[schema(value_type = Vec<Object>)]
    outputs: Vec<Value>,
    /// Its log lines, then the outputs that were denied.
    logs: Vec<String>,
    /// The fuel that it used.
    fuel: u64,
    /// Why it failed.
    pub error: Option<String>,
}

impl Trial {
    /// Checks the settings, and instantiates the module.
    ///
    /// # Errors
    /// The key that is invalid, and why.
    pub(crate) fn new(name: &str, spec: FunctionSpec, module: Bytes) -> Result<Self, String> {
        let function = Arc::new(Function::new(name, spec, Arc::default())?);
        let mut runner = Runner::new(function, module, "test".into(), wall().0);
        runner.instantiate(wall().0).map_err(|cause| format!("module: {cause}"))?;
        Ok(Self(runner))
    }

    /// Runs one call. Later calls see its state.
    pub(crate) fn call(&mut self, name: &str, realm: Option<&str>, call: Call) -> TrialReport {
        let author = match call.trigger == Trigger::Timer {
            true => String::new(),
            false => format!("{}\0{}", call.client_id, Principal::text(name, realm, None)),
        };
        let report = self.0.call_for(&author, call, wall().0);
        TrialReport {
            outputs: report.effects.iter().filter_map(output).collect(),
            logs: [report.logs, report.denials].concat(),
            fuel: report.fuel,
            error: report.error,
        }
    }
}

fn output(effect: &Effect) -> Option<Value> {
    match effect {
        Effect::Publish(it) => {
            let mut output = json!({
                "type": "publish", "topic": it.topic.as_str(), "payload_hex": hex::encode(&it.payload),
                "qos": it.qos.bits(), "retain": it.retain,
            });
            if let Ok(text) = str::from_utf8(&it.payload) {
                output["payload"] = text.into();
            }
            Some(output)
        }
        Effect::Append(to, row) => {
            let row: Value =
                serde_json::from_slice(&codec::to_json(&codec::from_msgpack(row).ok()?)).ok()?;
            Some(json!({"type": "sink", "name": to.text().split_once(':')?.1, "row": row}))
        }
        Effect::Log(_) | Effect::Call(..) => None,
    }
}
