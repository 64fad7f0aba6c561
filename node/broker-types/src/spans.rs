//! Spans of the messages that carry a W3C `traceparent`, until an exporter takes them.
//!
//! The property itself is never changed [MQTT-3.3.2-17]. The span of the accepting node has an id
//! that other nodes compute from the message's, so theirs can name it as their parent.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use verge_model::{NodeKey, UnixMillis};
use verge_mqtt_proto::message::Message;

/// The user property and the header.
pub const TRACEPARENT: &str = "traceparent";

/// Spans that wait for the exporter. Further ones are dropped and counted.
const SPANS_MAX: usize = 4_096;

/// Most bytes of a span's destination.
const DESTINATION_BYTES_MAX: usize = 256;

/// A valid `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    pub trace_id: u128,
    /// The span that sent the message.
    pub span_id: u64,
    /// Whether the sender records the trace.
    pub is_sampled: bool,
}

/// What happened to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// This node accepted it from its publisher.
    Publish,
    /// It arrived from another node.
    Forward,
    /// A sink stored a row of it.
    Sink,
}

/// One step of one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The trace, and the span before this one.
    pub parent: TraceParent,
    /// Its own id.
    pub id: u64,
    /// What happened.
    pub step: Step,
    /// The topic or the sink.
    pub destination: String,
    /// When the message was accepted.
    pub start: UnixMillis,
    /// When the step was done.
    pub end: UnixMillis,
}

/// The spans of one process. It records none until it is enabled.
#[derive(Debug, Default)]
pub struct Spans {
    is_on: AtomicBool,
    waiting: Mutex<Vec<Span>>,
    /// Spans that found no room, or that the collector did not take.
    pub dropped: AtomicU64,
}

impl TraceParent {
    /// Reads `00-TRACE-SPAN-FLAGS`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_hex =
            |part: &str, len| part.len() == len && part.bytes().all(|it| it.is_ascii_hexdigit());
        let mut parts = text.strip_prefix("00-")?.splitn(3, '-');
        let mut next =
            |len| u128::from_str_radix(parts.next().filter(|it| is_hex(it, len))?, 16).ok();
        let (trace_id, span_id, flags) = (next(32)?, next(16)? as u64, next(2)?);
        (trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id,
            is_sampled: flags & 1 == 1,
        })
    }

    /// That of a message.
    #[must_use]
    pub fn of(message: &Message) -> Option<Self> {
        let mut properties = message.properties.user_properties.iter();
        Self::parse(&properties.find(|(name, _)| **name == *TRACEPARENT)?.1)
    }
}

impl std::fmt::Display for TraceParent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "00-{:032x}-{:016x}-{:02x}",
            self.trace_id,
            self.span_id,
            u8::from(self.is_sampled)
        )
    }
}

impl Spans {
    /// Starts recording. At a node, call it before the rules are put in force.
    pub fn enable(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Whether spans are recorded.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Records a span of a sampled trace.
    pub fn record(&self, mut span: Span) {
        if !self.is_on() || !span.parent.is_sampled {
            return;
        }
        span.destination.truncate(span.destination.floor_char_boundary(DESTINATION_BYTES_MAX));
        let mut waiting = self.waiting.lock();
        if waiting.len() < SPANS_MAX {
            waiting.push(span);
        } else {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The spans that wait.
    pub fn take(&self) -> Vec<Span> {
        std::mem::take(&mut self.waiting.lock())
    }

    /// Records that `node` has planned a message.
    #[cold]
    pub fn planned(&self, message: &Message, node: NodeKey, end: UnixMillis) {
        let Some(mut parent) = TraceParent::of(message) else { return };
        let id_at = |node: NodeKey| {
            let place = u64::from(message.id.incarnation) << 40 ^ message.id.seq;
            (place.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ message.id.node.0.rotate_left(32) ^ node.0)
                .max(1)
        };
        let step = if message.id.node == node { Step::Publish } else { Step::Forward };
        if step == Step::Forward {
            parent.span_id = id_at(message.id.node);
        }
        // The accepting node's clock may be ahead of this one's.
        let (destination, start) =
            (message.topic.as_str().to_owned(), message.stamp.wall().min(end));
        self.record(Span { parent, id: id_at(node), step, destination, start, end });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_read() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(TraceParent::parse(text).unwrap().to_string(), text);
        for broken in [&text[1..], &text.replace("-00f", "-+0f"), &format!("{text}\r\nx: y")] {
            assert_eq!(TraceParent::parse(broken), None, "{broken}");
        }
        assert_eq!(TraceParent::parse(&format!("00-{:032}-{:016}-01", 0, 1)), None);
    }
}
