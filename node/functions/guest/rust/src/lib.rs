//! Write a Verge function in Rust: a safe form of the interface `verge_v1`.
//!
//! Name the entry point with [`function!`] in a crate of type `cdylib`, and build it with
//! `cargo build --release --target wasm32-wasip1`. The standard library works, except for
//! files, sockets and threads. `examples/count_messages.rs` is a complete function, and
//! `docs/develop/functions.md` describes triggers, permissions and limits.

use std::fmt;

/// Exports a `fn() -> Result<(), E>`, where `E: Display`, as the module's entry point.
///
/// An error or a panic is logged and fails the call: the node discards its outputs and undoes its
/// changes to [`kv`].
#[macro_export]
macro_rules! function {
    ($call:path) => {
        #[unsafe(no_mangle)]
        extern "C" fn verge_call() -> i32 {
            $crate::run($call)
        }
    };
}

#[doc(hidden)]
pub fn run<E: fmt::Display>(call: fn() -> Result<(), E>) -> i32 {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| std::panic::set_hook(Box::new(|panic| log(&panic.to_string()))));
    let Err(error) = call() else { return 0 };
    log(&error.to_string());
    1
}

/// What caused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// A message that matches `--on`.
    Message,
    /// An event that matches `--on`.
    Event,
    /// The interval of `--every`.
    Timer,
    /// A rule's action.
    Rule,
}

/// What caused this call.
pub fn trigger() -> Trigger {
    match &field(0)[..] {
        b"message" => Trigger::Message,
        b"event" => Trigger::Event,
        b"timer" => Trigger::Timer,
        b"rule" => Trigger::Rule,
        _ => unreachable!("version 1 of the interface has four triggers"),
    }
}

/// The message's topic, the event's name or the rule's id. Empty for a timer.
pub fn topic() -> String {
    text(1)
}

/// The message's payload, or the event or the rule's row as JSON.
pub fn payload() -> Vec<u8> {
    field(2)
}

/// The client that caused this call, if any.
pub fn client_id() -> String {
    text(3)
}

/// The verified name of the sender, which a ClientId is not. Empty for an anonymous one.
pub fn principal() -> String {
    text(6)
}

/// The realm of the sender, or empty.
pub fn realm() -> String {
    text(7)
}

/// The name of the node that runs this call.
pub fn node() -> String {
    text(4)
}

/// The text given with `--config`.
pub fn config() -> String {
    text(5)
}

/// Milliseconds since 1970, constant during a call.
pub fn now_ms() -> i64 {
    host::now()
}

/// The common fields of a V2X message. An unavailable field is `None`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct V2x {
    /// 1 DENM, 2 CAM, 4 SPATEM, 5 MAPEM, 6 IVIM, 14 CPM or 20 BSM.
    pub message_id: u8,
    /// The sender.
    pub station_id: Option<u32>,
    /// Milliseconds since 1970. A UPER CAM only carries them modulo 65,536.
    pub time_ms: Option<i64>,
    /// Degrees north.
    pub lat: Option<f64>,
    /// Degrees east.
    pub lon: Option<f64>,
    /// Metres a second.
    pub speed: Option<f64>,
    /// Degrees clockwise from north.
    pub heading: Option<f64>,
    /// A DENM's cause code.
    pub cause: Option<u8>,
}

/// Decodes the payload, if it is a V2X message.
pub fn v2x() -> Option<V2x> {
    let mut fields = [f64::NAN; 8];
    if host::v2x(&mut fields) != 0 {
        return None;
    }
    let [message_id, station_id, time_ms, lat, lon, speed, heading, cause] =
        fields.map(|field| (!field.is_nan()).then_some(field));
    Some(V2x {
        message_id: message_id? as u8,
        station_id: station_id.map(|id| id as u32),
        time_ms: time_ms.map(|ms| ms as i64),
        lat,
        lon,
        speed,
        heading,
        cause: cause.map(|code| code as u8),
    })
}

/// Further fields of a V2X message. An unavailable field is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct V2xDetails {
    /// Such as 1 for a pedestrian, or 5 for a passenger car.
    pub station_type: Option<u8>,
    /// A DENM's originating station and sequence number.
    pub action_id: Option<(u32, u16)>,
    /// 0 if a DENM is a cancellation, and 1 if it is a negation.
    pub termination: Option<u8>,
    /// A DENM's sub-cause code.
    pub sub_cause: Option<u8>,
}

/// Decodes the fields that [`v2x`] leaves out.
pub fn v2x_details() -> Option<V2xDetails> {
    let mut fields = [f64::NAN; 13];
    // SAFETY: the host writes the array within its size.
    if unsafe { host::v2x_fields(fields.as_mut_ptr(), size_of_val(&fields)) } < 0 {
        return None;
    }
    let [.., station_type, station, sequence, termination, sub_cause] =
        fields.map(|field| (!field.is_nan()).then_some(field));
    Some(V2xDetails {
        station_type: station_type.map(|code| code as u8),
        action_id: station.zip(sequence).map(|(id, number)| (id as u32, number as u16)),
        termination: termination.map(|code| code as u8),
        sub_cause: sub_cause.map(|code| code as u8),
    })
}

/// An MQTT quality of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Qos {
    /// QoS 0.
    AtMostOnce = 0,
    /// QoS 1.
    AtLeastOnce = 1,
    /// QoS 2.
    ExactlyOnce = 2,
}

/// Publishes a message once the call has succeeded.
pub fn publish(topic: &str, payload: &[u8], qos: Qos) -> Result<(), Error> {
    publish_with_flags(topic, payload, qos as u32)
}

/// Publishes a retained message once the call has succeeded.
pub fn publish_retained(topic: &str, payload: &[u8], qos: Qos) -> Result<(), Error> {
    const RETAIN: u32 = 4;
    publish_with_flags(topic, payload, qos as u32 | RETAIN)
}

/// Writes a JSON object to a sink once the call has succeeded.
pub fn sink(name: &str, json: &str) -> Result<(), Error> {
    // SAFETY: the host reads each slice within its length.
    check(unsafe { host::sink(name.as_ptr(), name.len(), json.as_ptr(), json.len()) })
}

/// Adds a line to `verge fn logs`.
pub fn log(line: &str) {
    // SAFETY: the host reads the slice within its length.
    unsafe { host::log(line.as_ptr(), line.len()) }
}

/// The function's state at this node. A restart of the node keeps only its durable entries.
pub mod kv {
    use super::{Error, check, host, read};

    /// The value of a key, unless it is absent or has expired.
    pub fn get(key: &[u8]) -> Option<Vec<u8>> {
        // SAFETY: the host reads `key` and writes `buffer` within their lengths.
        read(|buffer| unsafe {
            host::kv_get(key.as_ptr(), key.len(), buffer.as_mut_ptr(), buffer.len())
        })
    }

    /// Sets a key. With a `ttl_secs` of 0 it does not expire.
    pub fn set(key: &[u8], value: &[u8], ttl_secs: u32) -> Result<(), Error> {
        // SAFETY: the host reads each slice within its length.
        check(unsafe {
            host::kv_set(key.as_ptr(), key.len(), value.as_ptr(), value.len(), ttl_secs)
        })
    }

    /// As [`set`], for an entry that is stored with the call's outputs.
    pub fn set_durable(key: &[u8], value: &[u8], ttl_secs: u32) -> Result<(), Error> {
        // SAFETY: the host reads each slice within its length.
        check(unsafe {
            host::kv_set_durable(key.as_ptr(), key.len(), value.as_ptr(), value.len(), ttl_secs)
        })
    }

    /// Removes a key, if it is present.
    pub fn delete(key: &[u8]) {
        // SAFETY: the host reads the slice within its length.
        unsafe { host::kv_delete(key.as_ptr(), key.len()) }
    }
}

/// The node refused a request. The request had no effect, and the call can go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// `--publish` or `--sink` does not allow the output.
    Denied,
    /// An argument is malformed or too long.
    Invalid,
    /// The key-value state is at its limit.
    Full,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Denied => "not allowed by --publish or --sink",
            Self::Invalid => "an argument is malformed or too long",
            Self::Full => "the key-value state is full",
        })
    }
}

impl std::error::Error for Error {}

fn publish_with_flags(topic: &str, payload: &[u8], flags: u32) -> Result<(), Error> {
    // SAFETY: the host reads each slice within its length.
    check(unsafe {
        host::publish(topic.as_ptr(), topic.len(), payload.as_ptr(), payload.len(), flags)
    })
}

fn check(code: i32) -> Result<(), Error> {
    match code {
        0 => Ok(()),
        -2 => Err(Error::Denied),
        -4 => Err(Error::Full),
        _ => Err(Error::Invalid),
    }
}

fn text(number: u32) -> String {
    String::from_utf8_lossy(&field(number)).into_owned()
}

fn field(number: u32) -> Vec<u8> {
    // SAFETY: the host writes the buffer within its length.
    read(|buffer| unsafe { host::get(number, buffer.as_mut_ptr(), buffer.len()) })
        .unwrap_or_default()
}

/// Calls `copy` once for the length, which is negative if there is no value, and once to copy.
fn read(copy: impl Fn(&mut [u8]) -> i32) -> Option<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(copy(&mut [])).ok()?];
    copy(&mut bytes);
    Some(bytes)
}

mod host {
    #[link(wasm_import_module = "verge_v1")]
    unsafe extern "C" {
        pub fn get(field: u32, buffer: *mut u8, capacity: usize) -> i32;
        pub safe fn now() -> i64;
        pub safe fn v2x(fields: &mut [f64; 8]) -> i32;
        pub fn v2x_fields(fields: *mut f64, capacity: usize) -> i32;
        pub fn publish(
            topic: *const u8,
            topic_len: usize,
            payload: *const u8,
            payload_len: usize,
            flags: u32,
        ) -> i32;
        pub fn sink(name: *const u8, name_len: usize, json: *const u8, json_len: usize) -> i32;
        pub fn log(line: *const u8, len: usize);
        pub fn kv_get(key: *const u8, key_len: usize, buffer: *mut u8, capacity: usize) -> i32;
        pub fn kv_set(
            key: *const u8,
            key_len: usize,
            value: *const u8,
            value_len: usize,
            ttl_secs: u32,
        ) -> i32;
        pub fn kv_set_durable(
            key: *const u8,
            key_len: usize,
            value: *const u8,
            value_len: usize,
            ttl_secs: u32,
        ) -> i32;
        pub fn kv_delete(key: *const u8, key_len: usize);
    }
}
