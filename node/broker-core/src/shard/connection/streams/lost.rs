//! Handles a stream that fails while its connection stays up: the node reset it, or the client did
//! with an error.
//!
//! The client has not declined the stream's messages, and their publishers have been acknowledged.
//! A persistent session therefore survives a lost stream as it does a lost connection: the shard
//! detaches the stream's subscriptions and resends its in-flight messages on the control stream,
//! with the same packet identifiers [MQTT-4.4.0-1].

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::StreamTag;

use super::LOST_STREAMS_MAX;
use super::api::Via;
use crate::shard::Shard;
use crate::shard::session::Session;
use crate::shard::turn::Effect;

impl Shard {
    /// Forgets a stream that has failed.
    pub(super) fn lose_stream(&mut self, via: Via, now: Now) {
        let session = self.session_of(via.conn).and_then(|no| self.sessions.get(&no));
        if !session.is_some_and(Session::is_durable) {
            self.end_stream_state(via, now);
        } else if let Some((no, tag)) = self.untag_stream(via)
            && self.detach_stream(no, tag, now) >= LOST_STREAMS_MAX
        {
            let words = "too many streams of this connection were lost";
            self.disconnect_saying(via.conn, ReasonCode::QuotaExceeded, words, now);
        }
        self.forget_stream(via);
    }

    /// Gives the control stream what was a stream's; how many the connection has lost.
    fn detach_stream(&mut self, no: SessionNo, tag: StreamTag, now: Now) -> usize {
        let Some(session) = self.sessions.get_mut(&no) else { return 0 };
        let Some(streams) = &mut session.streams else { return 0 };
        let lost = streams.lose(tag);
        let subscriptions = streams.live.remove(&tag).unwrap_or_default();
        // A stream that has the filter too takes it over: the client may have subscribed anew before it let go.
        let (taken_over, detached): (Vec<_>, Vec<_>) =
            subscriptions.into_iter().partition(|(filter, _)| session.is_live(filter));
        session.outbound.stream_lost(tag);
        if self.turn.is_waiting() {
            // A packet id or a PUBREC may not be stored yet, and the client must not hear of it before.
            session.moving.begin_storing();
            self.turn.when_durable(Effect::Resend(no));
        }
        for (filter, subscription) in detached {
            self.detach_subscription(no, tag, filter, subscription);
        }
        self.end_subscriptions(no, tag, taken_over.into_iter().map(|(filter, _)| filter), now);
        self.pump(no, now);
        lost
    }
}
