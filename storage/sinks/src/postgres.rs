//! PostgreSQL and TimescaleDB, exactly once: rows and progress are one transaction.

mod text;

use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::SinkExt as _;
use futures::future::try_join_all;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Transaction};
use verge_config::dataflow::SinkSection;
use verge_connect::postgres::{Connection, Connector, marker, parameter, text_of};
use verge_rules::Value;

use self::text::text_for;
use crate::sink::{
    Columns, Failure, PROGRESS, Progress, Row, Sink, Statement, quoted, quoted_table,
};

struct Postgres {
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
    Ok(Box::new(Postgres { connector, target, timeout: section.timeout.0.0, connection: None }))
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
        Ok(client.prepare(sql).await.map(drop)?)
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let (client, _) = self.connected().await?;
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
        let row = client
            .query_opt(&format!("SELECT seq FROM {PROGRESS} WHERE log = $1"), &[&log])
            .await?;
        Ok(Some(row.map_or(Ok(0), |row| row.try_get::<_, i64>(0))?.unsigned_abs()))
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
        let limit =
            format!("SET LOCAL statement_timeout = {}", self.timeout.as_millis().clamp(1, 1 << 30));
        let (client, target) = self.connected().await?;
        let transaction = client.transaction().await?;
        transaction.batch_execute(&limit).await?;
        let advance = format!(
            "INSERT INTO {PROGRESS} AS p VALUES ($1, $2) ON CONFLICT (log) DO UPDATE SET seq = $2 WHERE p.seq = $3"
        );
        for Progress { log, after, last } in progress {
            let (after, last) = (after.cast_signed(), last.cast_signed());
            if transaction.execute(&advance, &[log, &last, &after]).await.map_err(unavailable)? != 1
            {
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
                let values = |row| {
                    let typed = statement.values(row).into_iter().zip(prepared.params());
                    typed.map(|(value, of)| parameter(text_for(&value, of))).collect::<Vec<_>>()
                };
                try_join_all(
                    rows.iter().map(|row| transaction.execute_raw(&prepared, values(row))),
                )
                .await?;
            }
        }
        Ok(transaction)
    }
}

async fn copy(
    transaction: &Transaction<'_>,
    table: &str,
    (names, rows): (Vec<String>, Vec<Vec<Value>>),
) -> Result<(), Failure> {
    let names = names.iter().map(|name| quoted(name, '"')).collect::<Vec<_>>().join(", ");
    let described = transaction.prepare(&format!("SELECT {names} FROM {table} LIMIT 0")).await?;
    let mut data = Vec::new();
    for row in &rows {
        for (index, (value, column)) in row.iter().zip(described.columns()).enumerate() {
            data.extend((index > 0).then_some(b'\t'));
            match text_for(value, column.type_()) {
                Some(text) => escape(&text_of(text, column.type_()), &mut data),
                None => data.extend(b"\\N"),
            }
        }
        data.push(b'\n');
    }
    let mut sink = pin!(transaction.copy_in(&format!("COPY {table} ({names}) FROM STDIN")).await?);
    sink.send(Bytes::from(data)).await?;
    Ok(sink.finish().await.map(drop)?)
}

/// Appends a value in COPY's text format.
fn escape(text: &[u8], data: &mut Vec<u8>) {
    for byte in text {
        match byte {
            b'\\' => data.extend(b"\\\\"),
            b'\t' => data.extend(b"\\t"),
            b'\n' => data.extend(b"\\n"),
            b'\r' => data.extend(b"\\r"),
            _ => data.push(*byte),
        }
    }
}

/// An error that no row has caused.
fn unavailable(error: tokio_postgres::Error) -> Failure {
    Failure::Unavailable(Failure::from(error).to_string())
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let cause = error.source().map_or(error.to_string(), ToString::to_string);
        let Some(answer) = error.as_db_error() else { return Self::Unavailable(cause) };
        // A missing partition has the code of a violated CHECK, but no constraint.
        let lacks_partition =
            *answer.code() == SqlState::CHECK_VIOLATION && answer.constraint().is_none();
        match answer.code().code().get(..2) {
            // Data exceptions, violated constraints, and limits such as that of an index entry.
            Some("22" | "23" | "54") if !lacks_partition => Self::Rejected(cause),
            // The connection, resources, a shutdown and the system.
            Some("08" | "53" | "57" | "58") if *answer.code() != SqlState::QUERY_CANCELED => {
                Self::Unavailable(cause)
            }
            _ => Self::Refused(cause),
        }
    }
}
