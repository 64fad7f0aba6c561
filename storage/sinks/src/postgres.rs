//! PostgreSQL and TimescaleDB, exactly once: rows and progress are one transaction.

use std::error::Error;
use std::pin::pin;

use async_trait::async_trait;
use bytes::Bytes;
use futures::SinkExt as _;
use futures::future::try_join_all;
use tokio_postgres::{Client, Transaction};
use verge_config::dataflow::SinkSection;
use verge_connect::postgres::{Connection, Connector, marker, parameter, text_of};
use verge_rules::Value;

use crate::sink::{
    Columns, Failure, PROGRESS, Progress, Row, Sink, Statement, cell, quoted, quoted_table,
};

struct Postgres {
    connector: Connector,
    target: Target,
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
    Ok(Box::new(Postgres { connector, target, connection: None }))
}

impl Postgres {
    async fn connected(&mut self) -> Result<(&mut Client, &Target), Failure> {
        let connection = match self.connection.take().filter(|it| !it.client.is_closed()) {
            Some(connection) => connection,
            None => self.connector.connect().await?,
        };
        Ok((&mut self.connection.insert(connection).client, &self.target))
    }
}

#[async_trait]
impl Sink for Postgres {
    async fn check(&mut self) -> Result<(), Failure> {
        let (client, target) = self.connected().await?;
        let sql = match target {
            Target::Table(table, _) => &format!("SELECT * FROM {table} LIMIT 0"),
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
        let (client, target) = self.connected().await?;
        let transaction = client.transaction().await?;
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
                let values =
                    |row| statement.values(row).iter().map(cell).map(parameter).collect::<Vec<_>>();
                try_join_all(
                    rows.iter().map(|row| transaction.execute_raw(&prepared, values(row))),
                )
                .await?;
            }
        }
        Ok(transaction.commit().await?)
    }

    fn disconnect(&mut self) {
        self.connection = None;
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
            match cell(value) {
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
        // Data exceptions, violated constraints, and limits such as that of an index entry.
        let class = error.code().and_then(|state| state.code().get(..2));
        let cause = error.source().map_or(error.to_string(), ToString::to_string);
        Self::of(matches!(class, Some("22" | "23" | "54")), cause)
    }
}
