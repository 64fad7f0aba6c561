//! Tells a client, the log and rules why a message was not [admitted](crate::admission).

use bytes::Bytes;
use verge_access::Action;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::report::logged;
use verge_model::Now;
use verge_mqtt_proto::{InboundPublish, QoS, ReasonCode, TopicName};
use verge_v2x::Unverified;
use verge_warnings::accept::Refusal as WarningRefusal;

use crate::admission::Refusal;
use crate::shard::Shard;
use crate::shard::connection::streams::api::Via;

enum Response {
    /// MQTT 3.1.1 has no reason codes, and gets a normal acknowledgement.
    Code(ReasonCode),
    /// 0x97. An MQTT 3.1.1 connection is closed, so that its client sends the message again.
    TryLater,
    Disconnect(ReasonCode, Refusal),
}

/// Answers a PUBLISH whose resolved topic is `topic`.
#[cold]
pub(super) fn answer(
    shard: &mut Shard,
    via: Via,
    publish: &InboundPublish<'_>,
    topic: &str,
    refusal: Refusal,
    now: Now,
) {
    let Some(no) = shard.session_of(via.conn) else { return };
    let client_id = shard.sessions.get(&no).map(|session| logged(&session.client.client_id));
    let response = match refusal {
        Refusal::TooLarge => Response::Disconnect(ReasonCode::PacketTooLarge, refusal),
        Refusal::Quota | Refusal::Rate => Response::TryLater,
        Refusal::Unmountable => Response::Code(ReasonCode::TopicNameInvalid),
        Refusal::Banned
        | Refusal::Reserved
        | Refusal::ThingTopic
        | Refusal::NotGranted
        | Refusal::Unsigned(None) => Response::Code(ReasonCode::NotAuthorized),
        Refusal::Denied | Refusal::Undecided | Refusal::Unavailable => {
            denied(shard, via, publish, &refusal)
        }
        Refusal::Unsigned(Some(cause)) => {
            let verdict = cause.name();
            tracing::warn!(
                client_id,
                topic = logged(topic),
                verdict,
                "a message was refused for its signature"
            );
            unsigned(shard, via, topic, publish.payload, cause)
        }
        Refusal::Invalid { validation } => {
            let topic = TopicName::parse(topic).ok();
            if let Some(draft) = topic.and_then(|topic| shard.draft_of(no, publish, topic)) {
                shard.raise_invalid(draft, &validation, Some((via.conn, publish.dup)), now);
            }
            Response::Code(ReasonCode::PayloadFormatInvalid)
        }
        Refusal::Warning(cause) => {
            tracing::warn!(client_id, topic = logged(topic), %cause, "a V2X message was refused");
            match cause {
                WarningRefusal::Quota => Response::TryLater,
                WarningRefusal::LongTopic => Response::Code(ReasonCode::TopicNameInvalid),
                WarningRefusal::NotOwner | WarningRefusal::OutsideArea => {
                    Response::Code(ReasonCode::NotAuthorized)
                }
            }
        }
    };
    match (response, publish.packet_id) {
        (Response::Code(reason), _) => shard.refuse_publish(via, no, publish, reason, now),
        (Response::TryLater, Some(id)) => shard.refuse_in_order(via, publish.qos, id, now),
        (Response::TryLater, None) => {}
        (Response::Disconnect(reason, cause), id) => {
            if let Some(id) = id.filter(|_| publish.qos == QoS::ExactlyOnce) {
                shard.forget_received(via, id);
            }
            shard.disconnect_saying(via.conn, reason, &cause.to_string(), now);
        }
    }
}

/// Logs a refused Will or delayed message: as a warning, unless a metric counts it.
pub(super) fn log_dropped(topic: &str, cause: &Refusal) {
    if matches!(cause, Refusal::Banned | Refusal::Reserved | Refusal::Invalid { .. }) {
        tracing::debug!(topic = logged(topic), %cause, "a Will or delayed message was dropped");
    } else {
        tracing::warn!(topic = logged(topic), %cause, "a Will or delayed message was dropped");
    }
}

/// After a back end's failure the message is to come again: an MQTT 3.1.1 connection is closed, and a terminal waits.
fn denied(
    shard: &mut Shard,
    via: Via,
    publish: &InboundPublish<'_>,
    refusal: &Refusal,
) -> Response {
    shard.authz.count_denial(Action::Publish);
    shard.raise_authorised(via.conn, Action::Publish, publish.topic.as_str(), false);
    let conn = shard.conns.get(&via.conn);
    if *refusal != Refusal::Denied && conn.is_some_and(|conn| conn.is_terminal()) {
        return Response::TryLater;
    }
    let is_v3 = conn.is_some_and(|conn| !conn.version().is_v5());
    let closes = match *refusal == Refusal::Denied {
        true => shard.authz.policy().disconnects && conn.is_none_or(|it| !it.is_radio()),
        false => is_v3 && publish.qos != QoS::AtMostOnce,
    };
    match closes {
        true => Response::Disconnect(ReasonCode::NotAuthorized, Refusal::Denied),
        false => Response::Code(ReasonCode::NotAuthorized),
    }
}

fn unsigned(
    shard: &mut Shard,
    via: Via,
    topic: &str,
    payload: &[u8],
    cause: Unverified,
) -> Response {
    shard.raise(verge_rules::Event::ValidationFailed, via.conn, || {
        [
            ("validation", "signature".into()),
            ("topic", topic.into()),
            ("payload", Bytes::copy_from_slice(payload).into()),
            ("signature", crate::rules::input::signature(Err(cause))),
        ]
    });
    match cause == Unverified::Overloaded {
        true => Response::TryLater,
        false => Response::Code(ReasonCode::NotAuthorized),
    }
}

/// Refuses a message for which there will be room later. A 3.1.1 client is disconnected without an
/// acknowledgement, and so sends it again.
pub(super) fn for_now(
    shard: &mut Shard,
    via: Via,
    no: SessionNo,
    publish: &InboundPublish<'_>,
    now: Now,
) {
    let can_be_told = shard.conns.get(&via.conn).is_some_and(|conn| conn.version().is_v5());
    match publish.packet_id.filter(|_| !can_be_told) {
        Some(packet_id) => shard.refuse_in_order(via, publish.qos, packet_id, now),
        None => shard.refuse_publish(via, no, publish, ReasonCode::QuotaExceeded, now),
    }
}
