//! Raises the events `sys/alarm_activated` and `sys/alarm_deactivated` for SQL rules.

use std::collections::BTreeMap;

use verge_broker_core::mail::Mail;
use verge_model::UnixMillis;
use verge_rules::{Event, Map, Value};

use crate::admin::Admin;
use crate::admin::alarms::{Episode, Raised};

/// Those of the alarms that only rules see that are active, each with the time at which it began.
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
            let (began, ended) = match self.0.get(name).copied() {
                None if is_active => (*self.0.entry(name).or_insert(now), None),
                Some(since) if !is_active => (self.0.remove(name).unwrap_or(since), Some(now)),
                Some(_) | None => continue,
            };
            let alarm = Raised {
                node: admin.node.node_id.clone(),
                kind: name.into(),
                message: message.into(),
            };
            events.push(Episode { alarm, began, ended });
        }
        events.extend(admin.alarm_log().follow(admin.raised_alarms(), now));
        events.into_iter().map(event).collect()
    }
}

fn event(Episode { alarm, began, ended }: Episode) -> Mail {
    let texts = [("name", alarm.kind), ("message", alarm.message), ("node_id", alarm.node)];
    let texts = texts.into_iter().map(|(name, text)| (name, Value::from(text.as_str())));
    // EMQX gives these times in microseconds.
    let times = [("deactivated_at", ended), ("activated_at", Some(began))];
    let times = times.into_iter().filter_map(|(name, at)| Some((name, Value::from(at?.0 * 1_000))));
    let fields: Map = texts.chain(times).map(|(name, value)| (name.into(), value)).collect();
    Mail::Event(
        if ended.is_some() { Event::AlarmDeactivated } else { Event::AlarmActivated },
        fields,
    )
}
