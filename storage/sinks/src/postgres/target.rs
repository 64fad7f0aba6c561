//! Adds rows to an open transaction: by COPY, by INSERT, or by the operator's statement.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use tokio_postgres::Client;
use tokio_postgres::types::Type;
use verge_connect::postgres::{marker, parameter};
use verge_rules::Value;
use verge_rules::delivery::Faults;

use super::text::{copy_data, mistyped, text_for};
use super::unavailable;
use crate::sink::{Columns, Failure, Row, Statement, Upsert, each, quoted};
use crate::table::{Table, are_alike};

/// Statements that are sent before the first is answered.
const PIPELINED_MAX: usize = 1_024;

/// Most values of one INSERT.
const INSERT_CELLS_MAX: usize = 8_192;

pub(super) enum Target {
    /// Rows are added to it, or replace older ones.
    Table(String, Columns, Option<Upsert>),
    /// It runs for each row.
    Sql(Statement),
}

/// The last COPY of a transaction.
pub(super) struct PreparedCopy {
    names: String,
    pub(super) types: Vec<Type>,
    /// `None` under row-level security, which allows only INSERT.
    pub(super) statement: Option<tokio_postgres::Statement>,
}

impl Target {
    pub(super) async fn add(
        &self,
        client: &Client,
        last: &mut Option<PreparedCopy>,
        rows: &[Row],
    ) -> Result<(), Failure> {
        match self {
            _ if rows.is_empty() => Ok(()),
            Self::Table(table, columns, None) => {
                copy(client, last, table, &columns.table(rows)?).await
            }
            Self::Table(table, columns, Some(how)) => {
                upsert(client, table, how, &columns.table(rows)?).await
            }
            Self::Sql(statement) => execute(client, statement, rows).await,
        }
    }
}

async fn execute(client: &Client, statement: &Statement, rows: &[Row]) -> Result<(), Failure> {
    let prepared = client.prepare(&statement.text).await.map_err(unavailable)?;
    let runs = each(rows, |row| {
        let typed = statement.values(row)?.into_iter().zip(prepared.params());
        let values: Vec<_> = typed.map(|(value, of)| parameter(text_for(&value, of))).collect();
        Ok::<_, Failure>(client.execute_raw(&prepared, values))
    })?;
    pipeline(runs, 0).await
}

/// Runs the statements of the rows from the place `first` on.
async fn pipeline(
    runs: Vec<impl Future<Output = Result<u64, tokio_postgres::Error>>>,
    first: usize,
) -> Result<(), Failure> {
    // In order, because every statement behind a failed one fails too.
    let mut results = futures::stream::iter(runs).buffered(PIPELINED_MAX).enumerate();
    while let Some((row, result)) = results.next().await {
        result.map_err(|error| at(Some(first + row), error))?;
    }
    Ok(())
}

/// One statement for each row, because one statement cannot change a row twice.
async fn upsert(client: &Client, table: &str, how: &Upsert, values: &Table) -> Result<(), Failure> {
    how.check(values)?;
    let (mut statements, mut first) = (BTreeMap::new(), 0);
    for alike in Vec::from_iter(values.rows()).chunk_by(|a, b| are_alike(a, b)) {
        let prepared = match statements.entry(values.names_of(alike[0])) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let prepared =
                    client.prepare(&upsert_statement(table, how, new.key(), marker)).await;
                new.insert(prepared.map_err(|error| at(Some(first), error))?)
            }
        };
        let run = |row: &&[Value]| {
            let typed = row.iter().filter(|it| **it != Value::Undefined).zip(prepared.params());
            let values = Vec::from_iter(typed.map(|(value, of)| parameter(text_for(value, of))));
            client.execute_raw(&*prepared, values)
        };
        pipeline(alike.iter().map(run).collect(), first).await?;
        first += alike.len();
    }
    Ok(())
}

/// `value` writes the value of a column, by its number from 1.
pub(super) fn upsert_statement(
    table: &str,
    how: &Upsert,
    names: &[&str],
    value: fn(usize) -> String,
) -> String {
    let name = |name: &str| quoted(name, '"');
    let columns = Vec::from_iter(names.iter().map(|it| name(it))).join(", ");
    let values = Vec::from_iter((1..=names.len()).map(value)).join(", ");
    let key = Vec::from_iter(how.key.iter().map(|it| name(it))).join(", ");
    let changes =
        Vec::from_iter(how.replaced(names).map(|it| format!("{0} = excluded.{0}", name(it))));
    format!(
        "INSERT INTO {table} AS stored ({columns}) VALUES ({values}) ON CONFLICT ({key}) DO UPDATE SET {} \
         WHERE stored.{1} IS NULL OR stored.{1} <= excluded.{1}",
        changes.join(", "),
        name(&how.order)
    )
}

impl PreparedCopy {
    /// Takes `last` if that has the same columns.
    pub(super) async fn of(
        client: &Client,
        last: Option<Self>,
        table: &str,
        values: &Table,
    ) -> Result<Self, Failure> {
        let names = Vec::from_iter(values.names.iter().map(|name| quoted(name, '"'))).join(", ");
        if let Some(same) = last.filter(|it| it.names == names) {
            return Ok(same);
        }
        let described = client.prepare(&format!("SELECT {names} FROM {table} LIMIT 0")).await?;
        let secured =
            client.query_typed("SELECT row_security_active($1)", &[(&table, Type::TEXT)]).await?;
        let statement = match secured.first().and_then(|it| it.try_get(0).ok()) {
            Some(true) => None,
            Some(false) | None => {
                Some(client.prepare(&format!("COPY {table} ({names}) FROM STDIN")).await?)
            }
        };
        let types = described.columns().iter().map(|it| it.type_().clone()).collect();
        Ok(Self { names, types, statement })
    }
}

/// Whether some row leaves a column to its default, which COPY cannot.
pub(super) fn needs_defaults(values: &Table) -> bool {
    values.rows().flatten().any(|it| matches!(it, Value::Undefined))
}

pub(super) async fn send_copy(
    client: &Client,
    statement: &tokio_postgres::Statement,
    data: Bytes,
) -> Result<(), tokio_postgres::Error> {
    let mut sink = pin!(client.copy_in(statement).await?);
    sink.send(data).await?;
    sink.finish().await.map(drop)
}

async fn copy(
    client: &Client,
    last: &mut Option<PreparedCopy>,
    table: &str,
    values: &Table,
) -> Result<(), Failure> {
    let prepared = PreparedCopy::of(client, last.take(), table, values).await?;
    let PreparedCopy { names, types, statement } = last.insert(prepared);
    let faults = mistyped(values, types);
    if !faults.is_empty() {
        return Err(Failure::At(Faults::all(faults)));
    }
    let Some(statement) = statement.as_ref().filter(|_| !needs_defaults(values)) else {
        return insert(client, &format!("{table} ({names})"), values, types).await;
    };
    let sent = send_copy(client, statement, copy_data(values, types).into()).await;
    sent.map_err(|error| at(error.as_db_error().and_then(|it| copied_row(it.where_()?)), error))
}

/// Where COPY does not work. Before PostgreSQL 16, it cannot ask for a default.
async fn insert(
    client: &Client,
    into: &str,
    values: &Table,
    types: &[Type],
) -> Result<(), Failure> {
    for rows in Vec::from_iter(values.rows()).chunks(INSERT_CELLS_MAX.div_ceil(types.len())) {
        let (mut tuples, mut parameters) = (Vec::new(), Vec::new());
        for row in rows {
            let cells = row.iter().zip(types).map(|(value, of)| {
                if *value == Value::Undefined {
                    return "DEFAULT".to_owned();
                }
                parameters.push(parameter(text_for(value, of)));
                marker(parameters.len())
            });
            tuples.push(format!("({})", Vec::from_iter(cells).join(", ")));
        }
        // COPY takes the values of identity columns too.
        let sql =
            format!("INSERT INTO {into} OVERRIDING SYSTEM VALUE VALUES {}", tuples.join(", "));
        client.execute_raw(&sql, parameters).await?;
    }
    Ok(())
}

/// The place of the row that an error's context names. A context of several lines may quote a client's text.
pub(super) fn copied_row(context: &str) -> Option<usize> {
    let mut lines = context.lines().filter(|line| line.starts_with("COPY "));
    let (_, rest) = lines.next().filter(|_| lines.next().is_none())?.split_once(", line ")?;
    rest.split([',', ':']).next()?.parse::<usize>().ok()?.checked_sub(1)
}

/// The failure for an error at a row, if that is known.
fn at(row: Option<usize>, error: tokio_postgres::Error) -> Failure {
    match (row, error.into()) {
        (Some(row), Failure::Rejected(cause)) => Failure::At(Faults::first((row, cause), true)),
        (Some(row), Failure::Refused(cause)) => Failure::At(Faults::first((row, cause), false)),
        (_, failure) => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_of_an_error_names_its_row() {
        for (context, row) in [
            (r#"COPY t, line 3, column n: "x, line 9""#, Some(2)),
            ("PL/pgSQL function f() line 7 at RAISE\nCOPY t, line 1: \"5\"", Some(0)),
            ("COPY t, line 3, column n: \"x\nCOPY t, line 1\"", None),
            ("COPY t, Zeile 3", None),
        ] {
            assert_eq!(copied_row(context), row, "{context}");
        }
    }
}
