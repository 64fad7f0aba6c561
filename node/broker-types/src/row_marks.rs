//! What orders the rows of a client that moves (`docs/adr/0038-order-of-rows.md`).
//!
//! The marks follow the [`RowSource`](crate::rules::RowSource) in a row's `client_id`, behind a tab:
//! `ORDER[,AUTHOR[,NODE,SEQ]]`. `ORDER` is relative to the row's time, so most rows need no marks.

use std::sync::Arc;

use verge_model::internal::hash::{avalanche, fnv1a};
use verge_model::{NodeKey, UnixMillis};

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowMarks {
    /// Microseconds since 1970, greater than those of the client's earlier messages.
    pub order: u64,
    /// Only for webhooks, and in barriers.
    pub author: Option<Author>,
    /// Makes the row a *barrier*: it has no fields, and the client's later rows follow that one.
    pub after: Option<Position>,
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
            return Self { order: micros(made_at), author: None, after: None };
        };
        let mut fields = marks.split(',');
        let lead = fields.next().and_then(|it| it.parse().ok()).unwrap_or(0);
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let author = number().map(|it| Author(it as u32));
        let after = number().zip(number()).map(|(node, seq)| Position { node: NodeKey(node), seq });
        Self { order: micros(made_at).saturating_add_signed(lead), author, after }
    }

    /// The `client_id` of a row with this source.
    #[must_use]
    pub fn behind(self, source: Arc<str>, made_at: UnixMillis) -> Arc<str> {
        let lead = self.order.wrapping_sub(micros(made_at)).cast_signed();
        match (self.author, self.after) {
            (None, _) if lead == 0 => return source,
            (None, _) => format!("{source}{SEPARATOR}{lead}"),
            (Some(Author(author)), None) => format!("{source}{SEPARATOR}{lead},{author:x}"),
            (Some(Author(author)), Some(Position { node: NodeKey(node), seq })) => {
                format!("{source}{SEPARATOR}{lead},{author:x},{node:x},{seq:x}")
            }
        }
        .into()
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
            let marks = RowMarks { order, author, after };
            let text = marks.behind(source.into(), at);
            assert_eq!(RowMarks::parse(&text, at), marks);
            assert_eq!(RowSource::parse(&text), RowSource::parse(source));
            assert_eq!(*text == *source, order == 5_000 && author.is_none());
        }
    }
}
