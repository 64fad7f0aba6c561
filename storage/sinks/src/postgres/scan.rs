//! Finds the rows of a write that a table rejects whatever else it holds, with one COPY for each.
//!
//! Such a row needs no earlier one to be judged, so those are not added again after a failure.

use std::time::Instant;

use bytes::Bytes;
use futures::future::join;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use verge_rules::delivery::DeadLetter;
use verge_runtime::clock::instant;

use super::target::{PreparedCopy, copied_row, needs_defaults, send_copy};
use super::text::copy_data;
use crate::sink::Failure;
use crate::table::Table;

/// The rows of the COPY after a fault. The number doubles with each success.
const SPAN_AFTER_FAULT: usize = 256;

/// A trigger can make a row's outcome depend on other rows. Foreign keys are triggers too.
const HAS_TRIGGERS: &str =
    "SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = $1::text::regclass
    OR tgrelid IN (SELECT inhrelid FROM pg_inherits))";

/// Needs a transaction with the savepoint `step`, which is then to be rolled back. It ends at the
/// first other failure, or at `until`, so there may be more such rows.
pub(super) async fn scan(
    client: &Client,
    (table, values): (&str, &Table),
    until: Instant,
) -> Result<Vec<DeadLetter<usize>>, Failure> {
    let prepared = PreparedCopy::of(client, None, table, values).await?;
    let Some(statement) = prepared.statement.as_ref().filter(|_| !needs_defaults(values)) else {
        return Ok(Vec::new());
    };
    let triggers = client.query_typed(HAS_TRIGGERS, &[(&table, Type::TEXT)]).await?;
    let has_triggers = triggers.first().and_then(|it| it.try_get(0).ok()).unwrap_or(true);
    let data = Bytes::from(copy_data(values, &prepared.types));
    let line_ends = data.iter().zip(1..).filter(|(byte, _)| **byte == b'\n').map(|(_, end)| end);
    let starts = Vec::from_iter(std::iter::once(0).chain(line_ends));
    let (mut faults, mut next, mut span) = (Vec::new(), 0, SPAN_AFTER_FAULT);
    let mut has_failed = false;
    while next + 1 < starts.len() && instant() < until {
        let end = (next + span).min(starts.len() - 1);
        let undo = async {
            if has_failed { client.batch_execute("ROLLBACK TO step").await } else { Ok(()) }
        };
        // Both are sent at once, in this order.
        let (undone, copied) =
            join(undo, send_copy(client, statement, data.slice(starts[next]..starts[end]))).await;
        undone?;
        has_failed = copied.is_err();
        let Err(error) = copied else {
            (next, span) = (end, 2 * span);
            continue;
        };
        let row = own_fault(&error, has_triggers).map(|it| next + it).filter(|it| *it < end);
        let (Some(row), Failure::Rejected(cause)) = (row, error.into()) else { break };
        faults.push((row, cause));
        (next, span) = (row + 1, SPAN_AFTER_FAULT);
    }
    Ok(faults)
}

/// The row of a COPY that has a value of the wrong type, or violates a constraint of a single row.
fn own_fault(error: &tokio_postgres::Error, has_triggers: bool) -> Option<usize> {
    let answer = error.as_db_error()?;
    let (context, code) = (answer.where_()?, answer.code());
    let after_line = context.strip_prefix("COPY ")?.split_once(", line ")?.1;
    let is_of_type =
        after_line.trim_start_matches(|it: char| it.is_ascii_digit()).starts_with(", column ");
    let is_of_row = [SqlState::CHECK_VIOLATION, SqlState::NOT_NULL_VIOLATION].contains(code);
    copied_row(context).filter(|_| is_of_type || is_of_row && !has_triggers)
}
