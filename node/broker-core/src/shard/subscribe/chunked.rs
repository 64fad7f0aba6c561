//! Applies a SUBSCRIBE or UNSUBSCRIBE with many filters in chunks while the node has live traffic.
//!
//! One packet may hold a hundred thousand filters, a tenth of a second's work. The shard does not
//! read from the client until it has answered.
//!
//! Messages for the first filters may arrive before SUBACK, as the standard allows (3.8.4). If the
//! connection ends first, the filters already applied stay, as if SUBACK had been lost, and the
//! rest are discarded.

use std::collections::VecDeque;
use std::time::Duration;

use verge_model::Now;
use verge_mqtt_proto::{ReasonCode, SubscriptionOptions, SubscriptionRequest};

use crate::shard::subscribe::Answer;
use crate::shard::{Shard, Timer};

/// Most filters of a packet that is taken at once: some fifty microseconds.
const AT_ONCE_MAX: usize = 64;

/// While filters of so many bytes wait, further long packets are left unread.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// When such a packet is read again.
const AGAIN: Duration = Duration::from_millis(100);

type Request = (Box<str>, SubscriptionOptions);

/// Packets that are being taken, a piece of each in turn.
#[derive(Debug, Default)]
pub(in crate::shard) struct ManyFilters {
    packets: VecDeque<Packet>,
    bytes: usize,
}

#[derive(Debug)]
struct Packet {
    answer: Answer,
    left: VecDeque<Request>,
    /// What it took of memory at first.
    bytes: usize,
}

impl ManyFilters {
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }
}

impl Shard {
    /// Takes the filters of a packet, at once or in turn. False if it must wait.
    pub(super) fn handle_filters<'a, I: Iterator<Item = SubscriptionRequest<'a>>>(
        &mut self,
        mut answer: Answer,
        requests: impl Fn() -> I,
        now: Now,
    ) -> bool {
        let via = answer.via;
        // MQTT 5.0 refuses such a filter with a reason code. Earlier versions must close the
        // connection, and no filter of the packet takes effect [3.1.1 MQTT-4.8.0-1].
        let is_v3 = self.conns.get(&via.conn).is_some_and(|conn| !conn.version().is_v5());
        if is_v3 && requests().any(|request| self.is_malformed(request.filter, answer.subscribes)) {
            self.disconnect(via.conn, ReasonCode::TopicFilterInvalid, now);
            return true;
        }
        // Another stream may end while its packet waits.
        let may_wait = self.turn.is_live && via.stream.is_control();
        if !may_wait || requests().nth(AT_ONCE_MAX).is_none() {
            self.take_filters(&mut answer, requests(), now);
            self.answer_filters(answer, now);
            return true;
        }
        let Some(conn) = self.conns.get_mut(&via.conn) else { return true };
        conn.replay.paused = true;
        let waiting = &mut self.filters;
        if waiting.bytes >= WAITING_BYTES_MAX {
            self.timers.set(now.mono + AGAIN, Timer::Replay(via.conn));
            return false;
        }
        let left: VecDeque<Request> = requests().map(|it| (it.filter.into(), it.options)).collect();
        let bytes = left.iter().map(|(filter, _)| filter.len() + size_of::<Request>()).sum();
        waiting.bytes += bytes;
        waiting.packets.push_back(Packet { answer, left, bytes });
        true
    }

    /// Takes some filters of the packet that waits longest, once a turn.
    pub(in crate::shard) fn filters_in_turn(&mut self, filters_max: usize, now: Now) {
        let Some(mut packet) = self.filters.packets.pop_front() else { return };
        let (conn, count) = (packet.answer.via.conn, packet.left.len().min(filters_max));
        let piece = packet.left.range(..count);
        let piece =
            piece.map(|(filter, options)| SubscriptionRequest { filter, options: *options });
        self.take_filters(&mut packet.answer, piece, now);
        packet.left.drain(..count);
        if let Some(no) = self.session_of(conn).filter(|_| !packet.left.is_empty()) {
            self.put_subscriptions(no, now);
            return self.filters.packets.push_back(packet);
        }
        self.filters.bytes -= packet.bytes;
        self.replay_timeout(conn);
        self.answer_filters(packet.answer, now);
    }
}
