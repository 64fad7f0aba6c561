//! Gives the rows of one input their [marks](RowMarks).

use std::sync::Arc;

use verge_broker_types::row_marks::{Author, RowMarks};
use verge_broker_types::rules::RowSource;
use verge_model::{ClientId, Now, UnixMillis};
use verge_rules::{Destination, Map, Value};

use crate::shared::NodeShared;

#[derive(Default)]
pub(super) struct Marking {
    author: Option<ClientId>,
    /// The input is the takeover of a connection that began then, with a clean start.
    replaced_since: Option<UnixMillis>,
    /// From its first row on.
    marks: Option<RowMarks>,
    /// The rows of a `FOREACH` share their `client_id`.
    last: Option<Last>,
    /// Of the windows that are being closed.
    pub(super) reach_ms: u64,
}

struct Last {
    stream: u16,
    undefined: u64,
    client_id: Arc<str>,
}

impl Marking {
    pub(super) fn of(author: Option<ClientId>) -> Self {
        Self { author, ..Self::default() }
    }

    pub(super) fn of_event(author: Option<ClientId>, fields: &Map) -> Self {
        let field = |name: &str| fields.get(name.as_bytes());
        let is_replaced = matches!(field("reason"), Some(Value::Str(it)) if it == "takenover")
            && field("clean_start") == Some(&Value::Bool(true));
        let replaced_since = match field("connected_at") {
            Some(Value::Int(at)) if is_replaced => u64::try_from(*at).ok().map(UnixMillis),
            Some(_) | None => None,
        };
        Self { replaced_since, ..Self::of(author) }
    }

    pub(super) fn client_id(
        &mut self,
        source: RowSource<'_>,
        (to, undefined): (&Destination, u64),
        (shared, now): (&NodeShared, Now),
    ) -> Arc<str> {
        let is_same = |it: &&Last| {
            (it.stream, it.undefined) == (to.stream(), undefined)
                && source.trace.is_none()
                && RowMarks::strip(&it.client_id) == source.rule
        };
        if let Some(last) = self.last.as_ref().filter(is_same) {
            return Arc::clone(&last.client_id);
        }
        let mut marks = *self.marks.get_or_insert_with(|| {
            let author = self.author.as_deref().map(Author::of).unwrap_or_default();
            let order = match self.replaced_since {
                Some(since) => shared.sql.clock.before_successor(author, since, now),
                None => shared.sql.clock.next(author, now),
            };
            RowMarks { order, author: Some(author), ..RowMarks::default() }
        });
        marks.author.take_if(|_| !to.text().starts_with(Destination::WEBHOOK));
        if to.is_sink() {
            (marks.undefined, marks.reach_ms) = (undefined, self.reach_ms);
        }
        let client_id = marks.behind(source.text(), now.wall);
        self.last =
            Some(Last { stream: to.stream(), undefined, client_id: Arc::clone(&client_id) });
        client_id
    }
}
