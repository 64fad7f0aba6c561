//! The events that a rule can select with a topic below `$events/`.

use verge_mqtt_proto::topic::matching::matches;

const PREFIX: &str = "$events/";

macro_rules! events {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $topics:expr;)*) => {
        /// An event.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Event {
            $($(#[$doc])* $variant,)*
        }

        impl Event {
            /// All events.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The value of the field `event`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Its older and its newer topic, without the prefix.
            const fn topics(self) -> [&'static str; 2] {
                match self {
                    $(Self::$variant => $topics,)*
                }
            }
        }
    };
}

events! {
    /// A client was accepted.
    Connected = "client.connected", ["client_connected", "client/connected"];
    /// An accepted client's connection ended.
    Disconnected = "client.disconnected", ["client_disconnected", "client/disconnected"];
    /// A CONNECT was answered.
    Connack = "client.connack", ["client_connack", "client/connack"];
    /// A client sent PINGREQ.
    Ping = "client.ping", ["client/ping", "client/ping"];
    /// A client was authenticated or refused.
    Authenticated = "client.check_authn_complete", ["client_check_authn_complete", "auth/check_authn_complete"];
    /// A request was authorised or denied.
    Authorised = "client.check_authz_complete", ["client_check_authz_complete", "auth/check_authz_complete"];
    /// A subscription was made.
    Subscribed = "session.subscribed", ["session_subscribed", "session/subscribed"];
    /// A subscription was removed.
    Unsubscribed = "session.unsubscribed", ["session_unsubscribed", "session/unsubscribed"];
    /// A message was sent to a client.
    Delivered = "message.delivered", ["message_delivered", "message/delivered"];
    /// A client acknowledged a message.
    Acked = "message.acked", ["message_acked", "message/acked"];
    /// A message had no subscriber.
    Dropped = "message.dropped", ["message_dropped", "message/dropped"];
    /// A message was dropped on its way to one client.
    DeliveryDropped = "delivery.dropped", ["delivery_dropped", "message/delivery_dropped"];
    /// A payload did not fit its topic's schema.
    ValidationFailed = "schema.validation_failed", ["schema_validation_failed", "schema_validation/failed"];
    /// A message could not be transformed.
    TransformationFailed = "message.transformation_failed", ["message_transformation_failed", "message_transformation/failed"];
    /// An alarm began.
    AlarmActivated = "alarm.activated", ["sys/alarm_activated", "sys/alarm_activated"];
    /// An alarm ended.
    AlarmDeactivated = "alarm.deactivated", ["sys/alarm_deactivated", "sys/alarm_deactivated"];
    /// What a realm has used in an interval.
    Usage = "realm.usage", ["usage", "usage"];
}

impl Event {
    /// The `event` of a message.
    pub const PUBLISH: &str = "message.publish";

    /// The event's bit in a set of events.
    #[must_use]
    pub const fn bit(self) -> u32 {
        1 << self as u32
    }

    /// Whether a filter is about events.
    #[must_use]
    pub fn is_topic(filter: &str) -> bool {
        filter.starts_with(PREFIX)
    }

    /// The events that a filter selects. No wildcard selects usage, because that starts the counting.
    pub fn matching(filter: &str) -> impl Iterator<Item = Self> {
        let is_selected = |event: &Self| {
            let rest = filter.strip_prefix(PREFIX);
            rest.is_some_and(|rest| {
                (*event != Self::Usage || rest == "usage")
                    && event.topics().iter().any(|topic| matches(rest, topic))
            })
        };
        Self::ALL.iter().copied().filter(is_selected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_topic_selects_usage() {
        assert_eq!(Vec::from_iter(Event::matching("$events/usage")), [Event::Usage]);
        assert!(Event::matching("$events/#").all(|event| event != Event::Usage));
    }
}
