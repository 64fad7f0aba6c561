//! Payload validations, and the origin of the rows that rules write.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use verge_mqtt_proto::TopicFilter;
use verge_rules::schema::MessageType;

use crate::spans::TraceParent;

/// Requires a type of the payloads of some topics.
#[derive(Debug)]
pub struct Validation {
    /// Its name in metrics and events.
    pub name: String,
    pub filter: TopicFilter,
    pub message_type: MessageType,
    /// Messages that it refused.
    pub refused: AtomicU64,
}

/// The rule that made an outbox row, and the trace of its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowSource<'a> {
    /// The rule's id.
    pub rule: &'a str,
    /// The `traceparent`.
    pub trace: Option<TraceParent>,
}

impl<'a> RowSource<'a> {
    /// Reads the `client_id` of a row's record: `RULE`, or `RULE TRACEPARENT`.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let text = crate::row_marks::RowMarks::strip(text);
        let (rule, trace) = text.split_once(' ').unwrap_or((text, ""));
        Self { rule, trace: TraceParent::parse(trace) }
    }

    pub fn text(self) -> Arc<str> {
        self.trace.map_or_else(|| self.rule.into(), |trace| format!("{} {trace}", self.rule).into())
    }
}
