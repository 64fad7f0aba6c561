//! PostgreSQL and TimescaleDB, exactly once: rows and progress are one transaction.

mod text;

use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{SinkExt as _, StreamExt as _};
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Transaction};
use verge_config::dataflow::SinkSection;
use verge_connect::postgres::{Connection, Connector, marker, parameter};
use verge_rules::delivery::Faults;

use self::text::{copy_data, mistyped, text_for};
use crate::sink::{
    Columns, Failure, PROGRESS, Progress, Row, Sink, Statement, each, quoted, quoted_table,
};
use crate::table::Table;

/// Statements that are sent before the first is answered.
const PIPELINED_MAX: usize = 1_024;

/// Why the account cannot write to the table `$1` with its progress in `$2`, or NULL.
const OBSTACLE: &str = "SELECT CASE
    WHEN current_setting('transaction_read_only') = 'on' THEN 'the server is read-only'
    WHEN NOT has_any_column_privilege($1::text, 'INSERT') THEN 'the account lacks INSERT on ' || $1
    WHEN to_regclass($2::text) IS NULL AND has_schema_privilege(current_schema(), 'CREATE') IS NOT TRUE
        THEN 'the account may not create the table ' || $2
    ELSE (SELECT 'the account lacks ' || min(it) || ' on ' || $2 FROM unnest('{SELECT,INSERT,UPDATE}'::text[]) it
        WHERE NOT has_table_privilege(to_regclass($2), it))
END";

/// Ends the transaction named `$1` of a process that is frozen or gone. It holds locks that a standby needs,
/// and no timeout of the server interrupts a COPY that waits for data.
const END_ABANDONED: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = left($1, 63) AND usename = session_user AND datname = current_database()
    AND wait_event_type = 'Client' AND xact_start < now() - interval '3 seconds'";

struct Postgres {
    /// The `application_name` of its transactions.
    name: String,
    connector: Connector,
    target: Target,
    timeout: Duration,
    connection: Option<Connection>,
}

enum Target {
    /// Rows are copied into it.
    Table(String, Columns),
    /// It runs for each row.
    Sql(Statement),
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
    let target = match &section.sql {
        Some(sql) => Target::Sql(Statement::of(sql, marker)?),
        None => Target::Table(quoted_table(section, '"'), Columns::of(section)?),
    };
    Ok(Box::new(Postgres {
        name: format!("verge sink {}", section.name),
        connector,
        target,
        timeout: section.timeout.0.0,
        connection: None,
    }))
}

impl Postgres {
    async fn connected(&mut self) -> Result<(&mut Client, &Target), Failure> {
        let connection = match self.connection.take().filter(|it| !it.client.is_closed()) {
            Some(connection) => connection,
            None => self.connector.connect().await.map_err(unavailable)?,
        };
        Ok((&mut self.connection.insert(connection).client, &self.target))
    }
}

#[async_trait]
impl Sink for Postgres {
    async fn check(&mut self) -> Result<(), Failure> {
        let (client, target) = self.connected().await?;
        let sql = match target {
            Target::Table(table, columns) => {
                let names: Vec<_> = columns.names().map(|name| quoted(name, '"')).collect();
                &format!("SELECT {} FROM {table} LIMIT 0", names.join(", "))
            }
            Target::Sql(statement) => &statement.text,
        };
        // Behind a pooler, a prepared statement exists only within one transaction.
        let client = client.transaction().await?;
        client.prepare(sql).await?;
        let table = if let Target::Table(table, _) = target { Some(table) } else { None };
        let obstacle: Option<String> =
            client.query_one(OBSTACLE, &[&table, &PROGRESS]).await?.try_get(0)?;
        obstacle.map_or(Ok(()), |cause| Err(Failure::Unavailable(cause)))
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let name = self.name.clone();
        let (client, _) = self.connected().await?;
        // An account that may not do that has to wait for the timeout of idle transactions.
        let _ = client.query_typed(END_ABANDONED, &[(&name, Type::TEXT)]).await;
        let client = client.transaction().await?;
        // An account that may not create tables can use one that exists.
        if !client
            .query_one("SELECT to_regclass($1) IS NOT NULL", &[&PROGRESS])
            .await?
            .try_get::<_, bool>(0)?
        {
            let create =
                format!("CREATE TABLE {PROGRESS} (log text PRIMARY KEY, seq bigint NOT NULL)");
            client.batch_execute(&create).await.map_err(unavailable)?;
        }
        let select = format!("SELECT seq FROM {PROGRESS} WHERE log = $1");
        let row = client.query_opt(&select, &[&log]).await?;
        let last = row.map_or(Ok(0), |row| row.try_get::<_, i64>(0))?;
        client.commit().await?;
        Ok(Some(last.unsigned_abs()))
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        Ok(self.store(rows, progress).await?.commit().await?)
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        let transaction = self.store(rows, &[]).await?;
        transaction.batch_execute("SET CONSTRAINTS ALL IMMEDIATE").await?;
        Ok(transaction.rollback().await?)
    }

    fn disconnect(&mut self) {
        self.connection = None;
    }
}

impl Postgres {
    /// The open transaction with the rows and their progress.
    async fn store(
        &mut self,
        rows: &[Row],
        progress: &[Progress],
    ) -> Result<Transaction<'_>, Failure> {
        // The server does not notice that a client has left while it waits for a lock.
        let limit = format!(
            "SET LOCAL statement_timeout = {0}; SET LOCAL idle_in_transaction_session_timeout = {0}; \
             SET LOCAL application_name = {1}",
            self.timeout.as_millis().clamp(1, 1 << 30),
            quoted(&self.name, '\'')
        );
        let (client, target) = self.connected().await?;
        let transaction = client.transaction().await?;
        transaction.batch_execute(&limit).await?;
        let advance = format!(
            "INSERT INTO {PROGRESS} AS p VALUES ($1, $2) ON CONFLICT (log) DO UPDATE SET seq = $2 WHERE p.seq = $3"
        );
        if !progress.is_empty() {
            let advance = transaction.prepare(&advance).await.map_err(unavailable)?;
            let (transaction, advance) = (&transaction, &advance);
            let steps = progress.iter().map(|Progress { log, after, last }| async move {
                transaction
                    .execute(advance, &[log, &last.cast_signed(), &after.cast_signed()])
                    .await
            });
            if try_join_all(steps).await.map_err(unavailable)?.contains(&0) {
                return Err(Failure::overtaken());
            }
        }
        match target {
            _ if rows.is_empty() => {}
            Target::Table(table, columns) => {
                copy(&transaction, table, columns.table(rows)?).await?
            }
            Target::Sql(statement) => {
                let prepared = transaction.prepare(&statement.text).await.map_err(unavailable)?;
                let runs = each(rows, |row| {
                    let typed = statement.values(row)?.into_iter().zip(prepared.params());
                    let values: Vec<_> =
                        typed.map(|(value, of)| parameter(text_for(&value, of))).collect();
                    Ok::<_, Failure>(transaction.execute_raw(&prepared, values))
                })?;
                // In order, because every statement behind a failed one fails too.
                let mut results = futures::stream::iter(runs).buffered(PIPELINED_MAX).enumerate();
                while let Some((row, result)) = results.next().await {
                    result.map_err(|error| at(Some(row), error))?;
                }
            }
        }
        Ok(transaction)
    }
}

async fn copy(transaction: &Transaction<'_>, table: &str, values: Table) -> Result<(), Failure> {
    let names = values.names.iter().map(|name| quoted(name, '"')).collect::<Vec<_>>().join(", ");
    let described = transaction.prepare(&format!("SELECT {names} FROM {table} LIMIT 0")).await?;
    let types: Vec<_> = described.columns().iter().map(|it| it.type_().clone()).collect();
    let faults = mistyped(&values, &types);
    if !faults.is_empty() {
        return Err(Failure::At(Faults::all(faults)));
    }
    let data = copy_data(&values, &types);
    let mut sink = pin!(transaction.copy_in(&format!("COPY {table} ({names}) FROM STDIN")).await?);
    sink.send(Bytes::from(data)).await?;
    sink.finish()
        .await
        .map(drop)
        .map_err(|error| at(error.as_db_error().and_then(|it| copied_row(it.where_()?)), error))
}

/// The place of the row that an error's context names. A context of several lines may quote a client's text.
fn copied_row(context: &str) -> Option<usize> {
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

/// An error that no row has caused.
fn unavailable(error: tokio_postgres::Error) -> Failure {
    Failure::Unavailable(Failure::from(error).to_string())
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let cause = error.source().map_or(error.to_string(), ToString::to_string);
        let Some(answer) = error.as_db_error() else { return Self::Broken(cause) };
        // A missing partition has the code of a violated CHECK, but no constraint.
        let lacks_partition =
            *answer.code() == SqlState::CHECK_VIOLATION && answer.constraint().is_none();
        match answer.code().code().get(..2) {
            // Data exceptions, violated constraints, and limits such as that of an index entry.
            Some("22" | "23" | "54") if !lacks_partition => Self::Rejected(cause),
            _ if answer.parsed_severity().is_some_and(|it| it != Severity::Error) => {
                Self::Broken(cause)
            }
            // Small writes still succeed on a full disk, and would be evidence against other rows.
            _ if *answer.code() == SqlState::DISK_FULL => Self::Unavailable(cause),
            _ => Self::Refused(cause),
        }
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
