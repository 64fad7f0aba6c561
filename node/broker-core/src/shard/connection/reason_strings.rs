//! Reason strings: explanations for the person who reads a client's log.
//!
//! Clients act on reason codes, not on these texts. CONNACK and DISCONNECT always carry one. Other
//! packets do so only if the client requests problem information [MQTT-3.1.2-29]. A string is
//! omitted if it would make the packet larger than the client accepts.

use verge_mqtt_proto::{ReasonCode, TopicFilter};

/// Characters of a client's own text that are quoted back.
const QUOTE_CHARS_MAX: usize = 128;

/// Why the node ends a connection, where no more is known than the reason code.
pub(in crate::shard) fn of_close(reason: ReasonCode) -> Option<&'static str> {
    Some(match reason.byte() {
        0x87 => "there were no credentials, or not the right ones",
        0x88 => "the session could not be stored; try again",
        0x89 => "the node is busy; try again, or another node",
        0x8B => "the node is shutting down",
        0x8E => "another connection uses this ClientId",
        0x97 => "the message could not be stored",
        0x98 => "an operator ended the connection",
        0x9C => "another node serves clients like this one now",
        0x9F => "too many clients come at once; try again",
        _ => return None,
    })
}

/// Why a PUBLISH is refused.
pub(in crate::shard) fn of_publish(reason: ReasonCode) -> Option<&'static str> {
    Some(match reason.byte() {
        0x87 => "this client may not publish to this topic",
        0x90 => "the topic is not $delayed/SECONDS/TOPIC",
        0x97 => "the message could not be stored",
        0x99 => "the payload is not UTF-8, as its format indicator says",
        _ => return None,
    })
}

/// Why a filter of a SUBSCRIBE or UNSUBSCRIBE was refused.
pub(in crate::shard) fn of_filter(filter: &str, code: ReasonCode) -> String {
    let quoted: String = filter.chars().take(QUOTE_CHARS_MAX).collect();
    match TopicFilter::parse(filter) {
        Err(error) => format!("{quoted}: {error}"),
        Ok(_) => format!("{quoted}: {}", code.name()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_filter_is_named_and_no_more_of_it_than_helps() {
        let bad = ReasonCode::TopicFilterInvalid;
        let said = of_filter("b/#/c", bad);
        assert_eq!(said, "b/#/c: # stands alone in the last level [MQTT-4.7.1-1]");
        assert_eq!(of_filter("a", ReasonCode::NotAuthorized), "a: Not authorized");
        assert!(of_filter(&"+a".repeat(40_000), bad).len() < 256);
    }
}
