//! PostgreSQL and TimescaleDB, exactly once: rows and progress are one transaction.
//!
//! For the sake of poolers, statements are prepared and closed within a transaction, and the end of each
//! transaction is awaited.

mod scan;
mod target;
mod text;

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::try_join_all;
use tokio_postgres::Client;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::Type;
use verge_config::dataflow::SinkSection;
use verge_connect::postgres::{Connection, Connector, marker};
use verge_rules::delivery::Faults;
use verge_runtime::clock::instant;

use self::target::{PreparedCopy, Target, upsert_statement};
use crate::sink::{
    Columns, Failure, PROGRESS, Progress, Row, Savepoints, Sink, Statement, Upsert, quoted,
    quoted_table,
};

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

/// Under `off`, a crash of the server takes rows that it has confirmed. Any other value is at least as safe as `local`.
const COMMIT_SYNCHRONOUSLY: &str = "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

struct Postgres {
    /// The `application_name` of its transactions.
    name: String,
    connector: Connector,
    target: Target,
    timeout: Duration,
    /// One of these at most is set.
    idle: Option<Connection>,
    transaction: Option<Transaction>,
}

struct Transaction {
    connection: Connection,
    copy: Option<PreparedCopy>,
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
    let target = match &section.sql {
        Some(sql) => Target::Sql(Statement::of(sql, marker)?),
        None => {
            Target::Table(quoted_table(section, '"'), Columns::of(section)?, Upsert::of(section))
        }
    };
    Ok(Box::new(Postgres {
        name: format!("verge sink {}", section.name),
        connector,
        target,
        timeout: section.timeout.0.0,
        idle: None,
        transaction: None,
    }))
}

#[async_trait]
impl Sink for Postgres {
    async fn check(&mut self) -> Result<(), Failure> {
        let (open, target) = self.begin("").await?;
        check(&open.connection.client, target).await.and(self.roll_back().await)
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let connection = self.connect().await?;
        // An account that may not do that has to wait for the timeout of idle transactions.
        let _ = connection.client.query_typed(END_ABANDONED, &[(&self.name, Type::TEXT)]).await;
        self.idle = Some(connection);
        let last = last_row(&self.begin("").await?.0.connection.client, log).await;
        self.commit_if(last).await.map(Some)
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        let (Transaction { connection, copy }, target) = self.begin("").await?;
        let store = async {
            advance(&connection.client, progress).await?;
            target.add(&connection.client, copy, rows).await
        };
        let stored = store.await;
        match self.commit_if(stored).await {
            Err(Failure::At(first)) if first.are_rejected && first.examined < rows.len() => {
                Err(Failure::At(self.find_more(rows, first).await?))
            }
            outcome => outcome,
        }
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.add(rows).await.and(self.roll_back().await)
    }

    fn savepoints(&mut self) -> Option<&mut dyn Savepoints> {
        Some(self)
    }

    fn disconnect(&mut self) {
        (self.idle, self.transaction) = (None, None);
    }
}

#[async_trait]
impl Savepoints for Postgres {
    async fn add(&mut self, rows: &[Row]) -> Result<(), Failure> {
        let (open, target) = self.begin("SET CONSTRAINTS ALL IMMEDIATE; SAVEPOINT step").await?;
        let added = target.add(&open.connection.client, &mut open.copy, rows).await;
        let next = if added.is_ok() { "RELEASE step; SAVEPOINT step" } else { "ROLLBACK TO step" };
        let stepped = open.connection.client.batch_execute(next).await;
        match added {
            Err(Failure::Broken(_) | Failure::Unavailable(_)) => added,
            Ok(()) | Err(_) => stepped.map_err(unavailable).and(added),
        }
    }

    async fn roll_back(&mut self) -> Result<(), Failure> {
        self.end("ROLLBACK").await
    }
}

impl Postgres {
    async fn connect(&mut self) -> Result<Connection, Failure> {
        match self.idle.take().filter(|it| !it.client.is_closed()) {
            Some(connection) => Ok(connection),
            None => self.connector.connect().await.map_err(unavailable),
        }
    }

    /// The open transaction, or a new one that begins with the statements of `first`.
    async fn begin(&mut self, first: &str) -> Result<(&mut Transaction, &Target), Failure> {
        let open = match self.transaction.take() {
            Some(open) => open,
            None => {
                // The server does not notice that a client has left while it waits for a lock.
                let begin = format!(
                    "BEGIN; SET LOCAL statement_timeout = {0}; SET LOCAL idle_in_transaction_session_timeout = {0}; \
                     SET LOCAL application_name = {1}; {COMMIT_SYNCHRONOUSLY}; {first}",
                    self.timeout.as_millis().clamp(1, 1 << 30),
                    quoted(&self.name, '\'')
                );
                let connection = self.connect().await?;
                connection.client.batch_execute(&begin).await.map_err(unavailable)?;
                Transaction { connection, copy: None }
            }
        };
        Ok((self.transaction.insert(open), &self.target))
    }

    /// All rows that a table rejects for their own content, if `first` is one; otherwise only that.
    async fn find_more(&mut self, rows: &[Row], first: Faults) -> Result<Faults, Failure> {
        let Target::Table(table, columns, None) = &self.target else { return Ok(first) };
        let (table, values) = (table.clone(), columns.table(rows)?);
        let until = instant() + self.timeout / 4;
        let (open, _) = self.begin("SAVEPOINT step").await?;
        let found = scan::scan(&open.connection.client, (&table, &values), until).await;
        self.end("ROLLBACK").await?;
        Ok(found.ok().filter(|it| !it.is_empty()).map_or(first, Faults::all))
    }

    async fn commit_if<T>(&mut self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        let ended = self.end(if outcome.is_ok() { "COMMIT" } else { "ROLLBACK" }).await;
        outcome.and_then(|it| ended.map(|()| it))
    }

    async fn end(&mut self, how: &str) -> Result<(), Failure> {
        if let Some(Transaction { connection, copy }) = self.transaction.take() {
            drop(copy);
            connection.client.batch_execute(how).await?;
            self.idle = Some(connection);
        }
        Ok(())
    }
}

async fn check(client: &Client, target: &Target) -> Result<(), Failure> {
    let (sql, table) = match target {
        Target::Table(table, columns, upsert) => {
            if let Some(upsert) = upsert {
                // Only a plan needs the unique index.
                let names =
                    Vec::from_iter(upsert.key.iter().chain([&upsert.order]).map(String::as_str));
                let statement = upsert_statement(table, upsert, &names, |_| "DEFAULT".to_owned());
                client.batch_execute(&format!("EXPLAIN {statement}")).await?;
            }
            let names: Vec<_> = columns.names().map(|name| quoted(name, '"')).collect();
            (&format!("SELECT {} FROM {table} LIMIT 0", names.join(", ")), Some(table))
        }
        Target::Sql(statement) => (&statement.text, None),
    };
    client.prepare(sql).await?;
    let obstacle: Option<String> =
        client.query_one(OBSTACLE, &[&table, &PROGRESS]).await?.try_get(0)?;
    obstacle.map_or(Ok(()), |cause| Err(Failure::Unavailable(cause)))
}

async fn last_row(client: &Client, log: &str) -> Result<u64, Failure> {
    // An account that may not create tables can use one that exists.
    if client.query_one("SELECT to_regclass($1) IS NULL", &[&PROGRESS]).await?.try_get(0)? {
        // Without the lock, one of two sinks that do so at once fails.
        let create = format!(
            "SELECT pg_advisory_xact_lock(hashtext('{PROGRESS}')); \
             CREATE TABLE IF NOT EXISTS {PROGRESS} (log text PRIMARY KEY, seq bigint NOT NULL)"
        );
        client.batch_execute(&create).await.map_err(unavailable)?;
    }
    let row =
        client.query_opt(&format!("SELECT seq FROM {PROGRESS} WHERE log = $1"), &[&log]).await?;
    Ok(row.map_or(Ok(0), |row| row.try_get::<_, i64>(0))?.unsigned_abs())
}

async fn advance(client: &Client, progress: &[Progress]) -> Result<(), Failure> {
    let sql = format!(
        "INSERT INTO {PROGRESS} AS p SELECT $1::text, $2::bigint \
         WHERE $3::bigint = 0 OR EXISTS (SELECT FROM {PROGRESS} WHERE log = $1) \
         ON CONFLICT (log) DO UPDATE SET seq = $2 WHERE p.seq = $3"
    );
    let prepared = &client.prepare(&sql).await.map_err(unavailable)?;
    let steps = progress.iter().map(|Progress { log, after, last }| async move {
        client.execute(prepared, &[log, &last.cast_signed(), &after.cast_signed()]).await
    });
    let counts = try_join_all(steps).await.map_err(unavailable)?;
    if counts.contains(&0) { Err(Failure::overtaken()) } else { Ok(()) }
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
