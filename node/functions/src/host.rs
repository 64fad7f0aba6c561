//! Version 1 of the guest interface.
//!
//! `docs/develop/functions.md` describes it for authors. A released import never changes, but
//! others can be added.

use std::sync::Arc;

use bytes::Bytes;
use verge_mqtt_proto::{QoS, TopicName};
use verge_rules::action::Publication;
use verge_rules::{Destination, Effect, Value, codec};
use wasmi::{Error, Extern, Linker, Memory, StoreLimits, TrapCode};

use crate::function::{Call, Function};
use crate::runner::Report;
use crate::sender::Sender;
use crate::state::{KEY_BYTES_MAX, State, VALUE_BYTES_MAX};

/// The name of the module of all imports.
pub(crate) const MODULE: &str = "verge_v1";

/// Most outputs of one call, and most bytes of them. More end the call.
const OUTPUTS_MAX: usize = 64;
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// Most log lines of one call, and most bytes of a line. The rest is left out.
const LINES_MAX: usize = 16;
pub(crate) const LINE_BYTES_MAX: usize = 1 << 10;

/// The fuel of an import, besides one unit for each byte that it copies.
const IMPORT_FUEL: usize = 100;

/// The fuel for decoding one byte of a V2X message.
const DECODE_FUEL: usize = 100;

const OK: i32 = 0;
const ABSENT: i32 = -1;
const DENIED: i32 = -2;
const INVALID: i32 = -3;
const FULL: i32 = -4;

/// A part of the guest's memory: its address and length.
type Span = (u32, u32);
pub(crate) type Caller<'a> = wasmi::Caller<'a, Host>;

/// What one call can read and change.
pub(crate) struct Host {
    pub(crate) function: Arc<Function>,
    pub(crate) node: Arc<str>,
    pub(crate) limits: StoreLimits,
    pub(crate) state: State,
    pub(crate) call: Call,
    pub(crate) sender: Sender,
    pub(crate) now: u64,
    pub(crate) report: Report,
    pub(crate) output_bytes: usize,
    /// Standard output since its last line break.
    pub(crate) line: Vec<u8>,
    pub(crate) is_initializing: bool,
}

impl Host {
    pub(crate) fn log(&mut self, line: &[u8]) {
        if self.report.logs.len() < LINES_MAX {
            self.report.logs.push(one_line(line));
        }
    }

    /// Logs each line that `text` completes, unless it is empty.
    pub(crate) fn print(&mut self, text: &[u8]) {
        for (at, part) in text.split(|byte| *byte == b'\n').enumerate() {
            if self.report.logs.len() == LINES_MAX {
                return self.line.clear();
            } else if at > 0 && !self.line.is_empty() {
                let line = std::mem::take(&mut self.line);
                self.log(&line);
            }
            self.line.extend(part.iter().take(LINE_BYTES_MAX - self.line.len()));
        }
    }

    /// An initialiser runs for every new instance, and must not reset what calls have stored.
    fn may_change(&self, key: &[u8]) -> bool {
        !(self.is_initializing && self.state.had(key))
    }

    /// Records an output, or why it is denied. Both count against the limits of the call.
    fn output(&mut self, effect: Result<Effect, String>, bytes: usize) -> Result<i32, Error> {
        self.output_bytes += bytes;
        let report = &mut self.report;
        if report.effects.len() + report.denials.len() >= OUTPUTS_MAX
            || self.output_bytes > OUTPUT_BYTES_MAX
        {
            let limit =
                format!("more than {OUTPUTS_MAX} outputs or {OUTPUT_BYTES_MAX} bytes of them");
            return Err(Error::new(limit));
        }
        let code = if effect.is_ok() { OK } else { DENIED };
        match effect {
            Ok(effect) => report.effects.push(effect),
            Err(cause) => report.denials.push(one_line(cause.as_bytes())),
        }
        Ok(code)
    }
}

/// Defines all imports.
pub(crate) fn link(linker: &mut Linker<Host>) -> Result<(), Error> {
    linker
        .func_wrap(MODULE, "get", |caller: Caller<'_>, field: u32, to: u32, room: u32| {
            get(caller, field, (to, room))
        })?
        .func_wrap(MODULE, "now", |mut caller: Caller<'_>| {
            charge(&mut caller, 0).map(|()| caller.data().now)
        })?
        .func_wrap(MODULE, "v2x", |caller: Caller<'_>, to: u32| {
            v2x_fields(caller, to, 8 * 8).map(|length| length.min(OK))
        })?
        .func_wrap(MODULE, "v2x_fields", v2x_fields)?
        .func_wrap(
            MODULE,
            "publish",
            |caller: Caller<'_>, a: u32, b: u32, c: u32, d: u32, flags: u32| {
                publish(caller, (a, b), (c, d), flags)
            },
        )?
        .func_wrap(MODULE, "sink", |caller: Caller<'_>, a: u32, b: u32, c: u32, d: u32| {
            sink(caller, (a, b), (c, d))
        })?
        .func_wrap(MODULE, "log", |caller: Caller<'_>, a: u32, b: u32| log(caller, (a, b)))?
        .func_wrap(MODULE, "kv_get", |caller: Caller<'_>, a: u32, b: u32, c: u32, d: u32| {
            kv_get(caller, (a, b), (c, d))
        })?
        .func_wrap(MODULE, "kv_delete", |caller: Caller<'_>, a: u32, b: u32| {
            kv_delete(caller, (a, b))
        })?;
    for (name, is_durable) in [("kv_set", false), ("kv_set_durable", true)] {
        let set = move |caller: Caller<'_>, a: u32, b: u32, c: u32, d: u32, ttl: u32| {
            kv_set(caller, (a, b), (c, d), (ttl, is_durable))
        };
        linker.func_wrap(MODULE, name, set)?;
    }
    Ok(())
}

fn get(mut caller: Caller<'_>, field: u32, to: Span) -> Result<i32, Error> {
    let Host { call, sender, node, function, .. } = caller.data();
    let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let value = match field {
        0 => call.trigger.name().into(),
        1 => text(&call.topic),
        2 => call.payload.clone(),
        3 => text(&call.client_id),
        4 => text(node),
        5 => text(&function.spec().config),
        6 => text(sender.principal().unwrap_or_default()),
        7 => text(sender.realm().unwrap_or_default()),
        _ => return charge(&mut caller, 0).map(|()| INVALID),
    };
    // The fields are copied here however little room the guest has.
    charge(&mut caller, if field == 2 { 0 } else { value.len() })?;
    write(&mut caller, to, &value)
}

fn v2x_fields(mut caller: Caller<'_>, to: u32, room: u32) -> Result<i32, Error> {
    let (payload, now) = (caller.data().call.payload.clone(), caller.data().now);
    charge(&mut caller, payload.len().min(verge_v2x::PAYLOAD_BYTES_MAX) * DECODE_FUEL)?;
    let Ok(message) = verge_v2x::decode(&payload, now) else { return Ok(ABSENT) };
    let (summary, warning) = (message.summary, message.summary.warning);
    let fields = [
        Some(f64::from(message.message_id())),
        summary.station_id.map(f64::from),
        summary.time.map(|it| it as f64),
        summary.position.map(|it| it.lat),
        summary.position.map(|it| it.lon),
        summary.speed,
        summary.heading,
        warning.and_then(|it| it.cause).map(f64::from),
        summary.station_type.map(f64::from),
        warning.map(|it| it.originating_station_id.into()),
        warning.map(|it| it.sequence_number.into()),
        warning.and_then(|it| it.termination).map(|it| (it as u8).into()),
        warning.and_then(|it| it.sub_cause).map(f64::from),
    ];
    let bytes = fields.map(|field| field.unwrap_or(f64::NAN).to_le_bytes());
    write(&mut caller, (to, room), bytes.as_flattened())
}

fn publish(mut caller: Caller<'_>, topic: Span, payload: Span, flags: u32) -> Result<i32, Error> {
    let (topic, payload) = (read(&mut caller, topic)?, read(&mut caller, payload)?);
    let text = str::from_utf8(&topic).ok().filter(|it| !it.starts_with('$'));
    let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce].get((flags & !4) as usize);
    let (Some(topic), Some(&qos)) = (text.and_then(|it| TopicName::parse(it).ok()), qos) else {
        let denials = &mut caller.data_mut().report.denials;
        if denials.is_empty() {
            denials.push(format!("the topic {:?} or the flags are invalid", one_line(&topic)));
        }
        return Ok(INVALID);
    };
    let (host, bytes) = (caller.data_mut(), topic.as_str().len() + payload.len());
    if !host.function.may_publish(topic.as_str()) {
        let cause = format!("may not publish to {:?}: deploy it with --publish", topic.as_str());
        return host.output(Err(cause), bytes);
    }
    let publication = Publication {
        topic,
        payload,
        qos,
        retain: flags & 4 != 0,
        expiry_secs: None,
        user_properties: Vec::new(),
        skips_rules: false,
    };
    host.output(Ok(Effect::Publish(publication)), bytes)
}

fn sink(mut caller: Caller<'_>, name: Span, json: Span) -> Result<i32, Error> {
    let (name, json) = (read(&mut caller, name)?, read(&mut caller, json)?);
    let host = caller.data_mut();
    if json.len() > OUTPUT_BYTES_MAX {
        return host.output(Err(String::new()), json.len());
    }
    let name = String::from_utf8_lossy(&name);
    let to = Destination::new(Destination::SINK, &name);
    let (Ok(to), Ok(row @ Value::Map(_))) = (to, codec::from_json(&json)) else {
        return Ok(INVALID);
    };
    let effect = match host.function.sinks().contains(&to) {
        true => Ok(Effect::Append(to, codec::to_msgpack(&row).into())),
        false => Err(format!("may not write to the sink {name:?}: deploy it with --sink")),
    };
    host.output(effect, json.len())
}

fn log(mut caller: Caller<'_>, text: Span) -> Result<(), Error> {
    let text = read(&mut caller, text)?;
    caller.data_mut().log(&text);
    Ok(())
}

fn kv_get(mut caller: Caller<'_>, key: Span, to: Span) -> Result<i32, Error> {
    let key = read(&mut caller, key)?;
    caller.data().state.get(&key).map_or(Ok(ABSENT), |value| write(&mut caller, to, &value))
}

fn kv_set(
    mut caller: Caller<'_>,
    key: Span,
    value: Span,
    (ttl_secs, is_durable): (u32, bool),
) -> Result<i32, Error> {
    let (key, value) = (read(&mut caller, key)?, read(&mut caller, value)?);
    if key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
        return Ok(INVALID);
    }
    let host = caller.data_mut();
    let expires_at = (ttl_secs > 0).then(|| host.now + u64::from(ttl_secs) * 1_000);
    let by = host.sender.levels();
    let fits = !host.may_change(&key) || host.state.set(by, key, value, expires_at, is_durable);
    if !fits && host.report.denials.is_empty() {
        let who = one_line(host.sender.principal().unwrap_or(&host.call.client_id).as_bytes());
        host.report.denials.push(format!("the state is full for {who:?}"));
    }
    Ok(if fits { OK } else { FULL })
}

fn kv_delete(mut caller: Caller<'_>, key: Span) -> Result<(), Error> {
    let key = read(&mut caller, key)?;
    let host = caller.data_mut();
    if host.state.get(&key).is_some() && host.may_change(&key) {
        host.state.delete(key);
    }
    Ok(())
}

/// Text of a guest as one bounded line that is safe for a terminal.
pub(crate) fn one_line(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(&text[..text.len().min(LINE_BYTES_MAX)]);
    text.trim_end().replace(char::is_control, " ")
}

pub(crate) fn charge(caller: &mut Caller<'_>, fuel: usize) -> Result<(), Error> {
    let left = caller.get_fuel()?.checked_sub((IMPORT_FUEL + fuel) as u64);
    caller.set_fuel(left.unwrap_or(0))?;
    left.map(drop).ok_or_else(|| TrapCode::OutOfFuel.into())
}

fn memory(caller: &Caller<'_>) -> Result<Memory, Error> {
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    memory.ok_or_else(|| Error::new("the module exports no memory"))
}

pub(crate) fn read(caller: &mut Caller<'_>, (at, length): Span) -> Result<Bytes, Error> {
    charge(caller, length as usize)?;
    let all = memory(caller)?.data(&*caller);
    let part = all.get(at as usize..).and_then(|rest| rest.get(..length as usize));
    part.map(Bytes::copy_from_slice).ok_or_else(|| TrapCode::MemoryOutOfBounds.into())
}

/// Copies as much as fits, and returns the full length.
pub(crate) fn write(caller: &mut Caller<'_>, (at, room): Span, value: &[u8]) -> Result<i32, Error> {
    let part = &value[..value.len().min(room as usize)];
    charge(caller, part.len())?;
    let written = memory(caller)?.write(&mut *caller, at as usize, part);
    written.map_err(|_| TrapCode::MemoryOutOfBounds)?;
    Ok(i32::try_from(value.len()).unwrap_or(i32::MAX))
}
