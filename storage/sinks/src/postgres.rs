//! PostgreSQL and TimescaleDB, exactly once: rows and progress are one transaction.

use std::error::Error;
use std::pin::pin;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::SinkExt as _;
use futures::future::try_join_all;
use tokio::task::JoinSet;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config, Transaction};
use tokio_postgres_rustls::MakeRustlsConnect;
use verge_config::dataflow::SinkSection;
use verge_connect::web;
use verge_rules::Value;

use crate::sink::{
    Columns, Failure, PROGRESS, Progress, Row, Sink, Statement, cell, quoted, quoted_table,
};

struct Postgres {
    config: Config,
    tls: MakeRustlsConnect,
    target: Target,
    /// Dropping the set ends the connection's task.
    connection: Option<(Client, JoinSet<()>)>,
}

enum Target {
    /// Rows are copied into it.
    Table(String, Columns),
    /// It runs for each row.
    Sql(Statement),
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let config = section.url.as_deref().unwrap_or_default().parse();
    let mut config: Config = config.map_err(|error| format!("url: {}", Failure::from(error)))?;
    if let Some(password) = password {
        config.password(password);
    }
    // `prefer` would fail on the self-signed certificate that distributions install.
    let uses_tls = section.ca_file.is_some() || config.get_ssl_mode() == SslMode::Require;
    config.ssl_mode(if uses_tls { SslMode::Require } else { SslMode::Disable });
    let target = match &section.sql {
        Some(sql) => Target::Sql(Statement::of(sql, |number| format!("${number}"))?),
        None => Target::Table(quoted_table(section, '"'), Columns::of(section)?),
    };
    let tls = MakeRustlsConnect::new(web::client_config(section.ca_file.as_deref())?);
    Ok(Box::new(Postgres { config, tls, target, connection: None }))
}

impl Postgres {
    async fn connected(&mut self) -> Result<(&mut Client, &Target), Failure> {
        let connection = match self.connection.take().filter(|(client, _)| !client.is_closed()) {
            Some(connection) => connection,
            None => {
                let (client, driving) = self.config.connect(self.tls.clone()).await?;
                let mut task = JoinSet::new();
                // Its error reaches the client's next request.
                task.spawn(async { drop(driving.await) });
                (client, task)
            }
        };
        Ok((&mut self.connection.insert(connection).0, &self.target))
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
                    |row| statement.values(row).into_iter().map(AsText).collect::<Vec<_>>();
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
            match text_of(value, column.type_()) {
                Some(text) => escape(&text, &mut data),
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

/// The text that the server converts to a value of this type.
fn text_of(value: &Value, of: &Type) -> Option<Bytes> {
    let text = cell(value)?;
    Some(if *of == Type::BYTEA { format!("\\x{}", hex::encode(text)).into() } else { text })
}

/// A parameter of any type, in text format.
#[derive(Debug)]
struct AsText(Value);

impl ToSql for AsText {
    fn to_sql(
        &self,
        of: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let text = text_of(&self.0, of).inspect(|text| out.extend_from_slice(text));
        Ok(if text.is_some() { IsNull::No } else { IsNull::Yes })
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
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
