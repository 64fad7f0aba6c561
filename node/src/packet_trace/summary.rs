//! One line for a traced packet.

use verge_access::redact::without_token;
use verge_model::wire::TOKEN;
use verge_mqtt_proto::{Packet, ReasonCode};

use crate::payload::Encoding;

/// Most bytes that are shown of a payload or a name.
const FIELD_BYTES_MAX: usize = 256;

/// Most filters or reason codes that are shown of one packet.
const ITEMS_MAX: usize = 8;

pub(crate) fn of(packet: &Packet<'_>) -> String {
    match packet {
        Packet::Connect(it) => format!(
            "version={} clean_start={} keep_alive={} username={} will={}{}",
            it.version.level(),
            it.clean_start,
            it.keep_alive_secs,
            short(without_token(it.username.unwrap_or("-"))),
            short(it.will.as_ref().map_or("-", |will| will.topic)),
            it.properties.user_properties.get(TOKEN).map_or("", |_| " roaming_token"),
        ),
        Packet::Connack(it) => {
            format!("{} session_present={}", it.reason.name(), it.session_present)
        }
        Packet::Publish(it) => {
            let id = it.packet_id.map(|id| format!(" id={}", id.get())).unwrap_or_default();
            let flags = [(it.retain, " retain"), (it.dup, " dup")]
                .map(|(is, name)| if is { name } else { "" });
            let (payload, encoding) = Encoding::show(it.payload, FIELD_BYTES_MAX);
            let form = if encoding == Encoding::Base64 { "base64" } else { "payload" };
            let (topic, qos, bytes) = (short(it.topic), it.qos.bits(), it.payload.len());
            format!("{topic} qos={qos}{id}{} bytes={bytes} {form}={payload}", flags.concat())
        }
        Packet::Ack(it) => format!("id={} {}", it.packet_id.get(), it.reason.name()),
        Packet::Subscribe(it) => list(
            it.filters
                .iter()
                .map(|it| format!("{} qos={}", short(it.filter), it.options.qos.bits())),
        ),
        Packet::Unsubscribe(it) => list(it.filters.iter().map(|filter| short(filter).to_owned())),
        Packet::Suback(it) => reasons(it.reasons.iter()),
        Packet::Unsuback(it) => reasons(it.reasons.iter()),
        Packet::Disconnect(it) => it.reason.name().to_owned(),
        Packet::Auth(it) => it.reason.name().to_owned(),
        Packet::Pingreq | Packet::Pingresp => String::new(),
    }
}

fn short(text: &str) -> &str {
    &text[..text.floor_char_boundary(FIELD_BYTES_MAX)]
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.take(ITEMS_MAX).collect::<Vec<_>>().join(", ")
}

fn reasons(codes: impl Iterator<Item = ReasonCode>) -> String {
    list(codes.map(|code| code.name().to_owned()))
}
