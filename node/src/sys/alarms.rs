//! Raises the events `sys/alarm_activated` and `sys/alarm_deactivated` for SQL rules.

use std::collections::BTreeMap;

use verge_broker_core::shard::api::Mail;
use verge_model::UnixMillis;
use verge_rules::{Event, Map, Value};

use crate::admin::Admin;

/// The active alarms by name, each with the time at which it began.
#[derive(Default)]
pub(super) struct Alarms(BTreeMap<&'static str, UnixMillis>);

impl Alarms {
    /// The events of the alarms that have begun or ended since the last call.
    pub(super) fn changes(&mut self, admin: &Admin, now: UnixMillis) -> Vec<Mail> {
        let shared = &admin.shared;
        let is_member_down = admin.mesh.load().members.iter().any(|member| member.state == "down");
        let alarms = [
            ("high_process_memory_usage", "memory is full", shared.memory.is_full()),
            ("storage_failure", "the disk is full or fails", shared.storage.trouble().is_some()),
            ("ledger_imbalance", "the ledger does not balance", admin.off_by() != 0),
            ("member_down", "a node of the mesh is down", is_member_down),
        ];
        let mut events = Vec::new();
        for (name, message, is_active) in alarms {
            let mut fields: Vec<(&str, Value)> =
                vec![("name", name.into()), ("message", message.into())];
            let (event, since) = match self.0.get(name).copied() {
                None if is_active => (Event::AlarmActivated, *self.0.entry(name).or_insert(now)),
                Some(since) if !is_active => {
                    self.0.remove(name);
                    fields.push(("deactivated_at", (now.0 * 1_000).into()));
                    (Event::AlarmDeactivated, since)
                }
                Some(_) | None => continue,
            };
            // EMQX gives these times in microseconds.
            fields.push(("activated_at", (since.0 * 1_000).into()));
            let fields: Map =
                fields.into_iter().map(|(name, value)| (name.into(), value)).collect();
            events.push(Mail::Event(event, fields));
        }
        events
    }
}
