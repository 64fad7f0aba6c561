//! Fields of the message, as functions.

use super::collections::{below, dotted};
use super::{Call, Function, function as f};
use crate::value::Value;

pub(super) const TABLE: &[Function] = &[
    f("clientid", 0..=0, |a| Ok(field(a, "clientid"))),
    f("username", 0..=0, |a| Ok(field(a, "username"))),
    f("qos", 0..=0, |a| Ok(field(a, "qos"))),
    f("msgid", 0..=0, |a| Ok(field(a, "id"))),
    f("peerhost", 0..=0, |a| Ok(field(a, "peerhost"))),
    f("clientip", 0..=0, |a| Ok(field(a, "peerhost"))),
    f("flags", 0..=0, |a| Ok(field(a, "flags"))),
    f("flag", 1..=1, |a| Ok(field(a, "flags").field(a[0].bytes()?))),
    f("topic", 0..=1, |a| match (field(a, "topic"), a.get(0)) {
        (Value::Str(topic), Some(level)) => {
            let level = topic.split(|byte| *byte == b'/').nth(level.count()?.wrapping_sub(1));
            Ok(level.ok_or("the topic has no such level")?.into())
        }
        (topic, _) => Ok(topic),
    }),
    f("payload", 0..=1, |a| {
        let payload = field(a, "payload");
        a.spend(payload.bytes().map_or(0, |it| it.len()))?;
        Ok(below(&payload, &a.get(0).map_or(Ok(Vec::new()), dotted)?))
    }),
];

fn field(call: &Call<'_>, name: &str) -> Value {
    call.message.map(|message| message.get(name.as_bytes())).unwrap_or_default()
}
