//! The keys that are newer than the released [`Config`], which gains no field.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use verge_model::Role;

use crate::dataflow::added::{
    self as dataflow, AddedBridge, AddedLake, AddedSink, AddedUplink, AddedWebhook,
};
use crate::fleet::AddedFleet;
use crate::radios::{self, AddedTopic, RadioSection};
use crate::subscribers::{self, AddedSessionRule};
use crate::topology::{AddedAuth, AddedMesh, AddedRetained};
use crate::usage::UsageSection;
use crate::vehicles::{
    self, AddedAdmin, AddedListener, AddedSession, AddedShutdown, AddedWarnings,
};
use crate::{Config, ConfigError};

/// One field for each section, with a struct of its added keys. A released section may appear here too.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Added {
    /// One for each of `[[listeners]]`, or none if all have their defaults.
    pub(crate) listeners: Vec<AddedListener>,
    /// The same for `[[topics]]`.
    pub(crate) topics: Vec<AddedTopic>,
    /// The same for `[[sinks]]`.
    pub(crate) sinks: Vec<AddedSink>,
    /// The same for `[[webhooks]]`.
    pub(crate) webhooks: Vec<AddedWebhook>,
    /// The same for `[[bridges]]`.
    pub(crate) bridges: Vec<AddedBridge>,
    /// The same for `[[sessions]]`.
    pub(crate) sessions: Vec<AddedSessionRule>,
    /// `[uplink]`
    pub uplink: AddedUplink,
    /// `[lake]`
    pub lake: AddedLake,
    /// `[[radios]]`
    pub radios: Vec<RadioSection>,
    /// `[session]`
    pub session: AddedSession,
    /// `[admin]`
    pub admin: AddedAdmin,
    /// `[warnings]`
    pub warnings: AddedWarnings,
    /// `[shutdown]`
    pub shutdown: AddedShutdown,
    /// `[auth]`
    pub auth: AddedAuth,
    /// `[retained]`
    pub retained: AddedRetained,
    /// `[fleet]`
    pub fleet: AddedFleet,
    /// `[mesh]`
    pub mesh: AddedMesh,
    /// `[usage]`
    pub usage: UsageSection,
    #[cfg(test)]
    pub(crate) queue: Example,
}

/// The key `queue.example_max`, which only this crate's tests have.
#[cfg(test)]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Example {
    pub(crate) example_max: u32,
}

impl Added {
    pub(crate) fn defaults(_role: Role) -> Self {
        Self {
            listeners: Vec::new(),
            topics: Vec::new(),
            sinks: Vec::new(),
            webhooks: Vec::new(),
            bridges: Vec::new(),
            sessions: Vec::new(),
            uplink: <_>::default(),
            lake: <_>::default(),
            radios: Vec::new(),
            session: <_>::default(),
            admin: <_>::default(),
            warnings: <_>::default(),
            shutdown: <_>::default(),
            auth: <_>::default(),
            retained: <_>::default(),
            fleet: <_>::default(),
            mesh: <_>::default(),
            usage: <_>::default(),
            #[cfg(test)]
            queue: Example { example_max: 3 },
        }
    }

    /// Those of the entry of `[[sinks]]` at this place.
    #[must_use]
    pub fn sink(&self, index: usize) -> AddedSink {
        self.sinks.get(index).cloned().unwrap_or_default()
    }

    /// The same for `[[webhooks]]`.
    #[must_use]
    pub fn webhook(&self, index: usize) -> AddedWebhook {
        self.webhooks.get(index).cloned().unwrap_or_default()
    }

    /// The same for `[[bridges]]`.
    #[must_use]
    pub fn bridge(&self, index: usize) -> AddedBridge {
        self.bridges.get(index).cloned().unwrap_or_default()
    }

    /// Checks ranges, and conflicts with other keys. Every start, reload and `verge check` does that.
    pub(crate) fn check(&self, released: &Config) -> Result<(), ConfigError> {
        #[cfg(test)]
        if self.queue.example_max == 0 {
            return crate::check::wrong("queue.example_max = 0: at least 1".to_owned());
        }
        vehicles::check_listeners(&self.listeners, released)?;
        radios::check(&self.radios, released)?;
        dataflow::check(self, released)?;
        self.session.check()?;
        subscribers::check(&self.sessions, released)?;
        self.admin.check(released)?;
        self.retained.check()?;
        self.fleet.check()?;
        self.usage.check()?;
        self.mesh.check(released)
    }
}

/// The added keys of an entry of a released list, with their defaults filled in. `None` if it has none.
pub(crate) fn of_entry(list: &str, entry: &Value) -> Option<Result<Value, serde_json::Error>> {
    match list {
        "listeners" => Some(AddedListener::deserialize(entry).and_then(serde_json::to_value)),
        "topics" => Some(AddedTopic::deserialize(entry).and_then(serde_json::to_value)),
        "sinks" => Some(AddedSink::deserialize(entry).and_then(serde_json::to_value)),
        "webhooks" => Some(AddedWebhook::deserialize(entry).and_then(serde_json::to_value)),
        "bridges" => Some(AddedBridge::deserialize(entry).and_then(serde_json::to_value)),
        "sessions" => Some(AddedSessionRule::deserialize(entry).and_then(serde_json::to_value)),
        _ => None,
    }
}

/// Removes the added keys from an entry of a list.
pub(crate) fn strip(list: &str, entry: &mut Value) {
    let added = of_entry(list, &json!({})).and_then(Result::ok).unwrap_or_default();
    if let Some((fields, added)) = entry.as_object_mut().zip(added.as_object()) {
        fields.retain(|name, _| !added.contains_key(name));
    }
}

/// Gives an entry these keys too.
pub(crate) fn join(entry: &mut Value, added: Value) {
    if let (Some(fields), Value::Object(added)) = (entry.as_object_mut(), added) {
        fields.extend(added);
    }
}
