//! What orders the rows of a client that moves (`docs/adr/0038-order-of-rows.md`).
//!
//! The marks follow the [`RowSource`](crate::rules::RowSource) in a row's `client_id`, behind a tab:
//! `ORDER[,AUTHOR[,NODE,SEQ[,REACH]]][;UNDEFINED]`, where a field before the last may be empty.
//! `ORDER` is relative to the row's time, so most rows need no marks.

use std::sync::Arc;

use verge_model::hash::{avalanche, fnv1a};
use verge_model::{Incarnation, NodeKey, UnixMillis};
use verge_storage::record::OutboxRecord;

const SEPARATOR: char = '\t';

/// A hash of a client's [author](verge_model::ClientKey::author), which is the same at all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Author(pub u32);

/// A row of the same stream at another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub node: NodeKey,
    pub seq: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowMarks {
    /// Microseconds since 1970, greater than those of the client's earlier messages.
    pub order: u64,
    /// Only for webhooks, and in barriers.
    pub author: Option<Author>,
    /// Makes the row a *barrier*: it has no fields, and the client's later rows follow that one.
    pub after: Option<Position>,
    /// The fields that were undefined before they were stored as null, a bit for each.
    pub undefined: u64,
    /// For a window, by how many milliseconds its inputs can precede the row. An erasure since then keeps the row out.
    pub reach_ms: u64,
}

/// Corrects the order of the rows that a node has made before it knew the clock of any other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Corrections {
    pub incarnation: Incarnation,
    /// In the order of their ends.
    pub spans: Vec<Correction>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Correction {
    /// The first message number that it is not for.
    pub end: u64,
    pub micros: i64,
}

impl Position {
    /// Whatever a node had that did not answer a move. A later barrier of the client may say what that was.
    #[must_use]
    pub fn open(node: NodeKey) -> Self {
        Self { node, seq: u64::MAX }
    }

    #[must_use]
    pub fn is_open(self) -> bool {
        self.seq == u64::MAX
    }
}

impl Corrections {
    /// The `client_id` that a row is to be sent with.
    #[must_use]
    pub fn apply(&self, row: &OutboxRecord) -> Arc<str> {
        let span = self.spans.iter().find(|it| row.id.seq < it.end);
        let Some(span) = span.filter(|_| row.id.incarnation == self.incarnation) else {
            return Arc::clone(&row.client_id);
        };
        let marks = RowMarks::parse(&row.client_id, row.published_at);
        RowMarks { order: marks.order.saturating_add_signed(span.micros), ..marks }
            .behind(RowMarks::strip(&row.client_id).into(), row.published_at)
    }
}

impl Author {
    #[must_use]
    pub fn of(author: &str) -> Self {
        Self(avalanche(fnv1a(author.bytes())) as u32)
    }
}

impl RowMarks {
    /// Reads a row's `client_id`.
    #[must_use]
    pub fn parse(text: &str, made_at: UnixMillis) -> Self {
        let Some((_, marks)) = text.split_once(SEPARATOR) else {
            return Self { order: micros(made_at), ..Self::default() };
        };
        let (marks, undefined) = marks.split_once(';').unwrap_or((marks, ""));
        let undefined = u64::from_str_radix(undefined, 16).unwrap_or(0);
        let mut fields = marks.split(',');
        let lead = fields.next().and_then(|it| it.parse().ok()).unwrap_or(0);
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let author = number().map(|it| Author(it as u32));
        let after = number().zip(number()).map(|(node, seq)| Position { node: NodeKey(node), seq });
        let (order, reach_ms) =
            (micros(made_at).saturating_add_signed(lead), number().unwrap_or(0));
        Self { order, author, after, undefined, reach_ms }
    }

    /// The `client_id` of a row with this source.
    #[must_use]
    pub fn behind(self, source: Arc<str>, made_at: UnixMillis) -> Arc<str> {
        let lead = self.order.wrapping_sub(micros(made_at)).cast_signed();
        let text = match (self.author, self.after) {
            (None, _) if lead == 0 && self.undefined == 0 && self.reach_ms == 0 => return source,
            (None, _) => format!("{source}{SEPARATOR}{lead}"),
            (Some(Author(author)), None) => format!("{source}{SEPARATOR}{lead},{author:x}"),
            (Some(Author(author)), Some(Position { node: NodeKey(node), seq })) => {
                format!("{source}{SEPARATOR}{lead},{author:x},{node:x},{seq:x}")
            }
        };
        let text = match self.reach_ms {
            0 => text,
            reach => format!(
                "{text}{}{reach:x}",
                ",".repeat(4 - text[source.len()..].matches(',').count())
            ),
        };
        if self.undefined == 0 { text } else { format!("{text};{:x}", self.undefined) }.into()
    }

    /// A row's `client_id` without its marks.
    #[must_use]
    pub fn strip(text: &str) -> &str {
        text.split_once(SEPARATOR).map_or(text, |(source, _)| source)
    }
}

/// A time in the unit of [`RowMarks::order`].
#[must_use]
pub fn micros(time: UnixMillis) -> u64 {
    time.0.saturating_mul(1_000).min(i64::MAX.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::RowSource;

    #[test]
    fn marks_come_back_and_leave_the_source_as_it_is() {
        let (at, author) = (UnixMillis(5), Some(Author::of("car")));
        let after = Some(Position { node: NodeKey(u64::MAX), seq: 9 });
        let source = "r 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        for (order, author, after) in
            [(5_000, None, None), (7, None, None), (5_001, author, None), (5_000, author, after)]
        {
            let marks = RowMarks { order, author, after, ..RowMarks::default() };
            let lacking = RowMarks { undefined: 0x12, reach_ms: 20_000, ..marks };
            assert_eq!(RowMarks::parse(&lacking.behind(source.into(), at), at), lacking);
            let text = marks.behind(source.into(), at);
            assert_eq!(RowMarks::parse(&text, at), marks);
            assert_eq!(RowSource::parse(&text), RowSource::parse(source));
            assert_eq!(*text == *source, order == 5_000 && author.is_none());
        }
    }
}
