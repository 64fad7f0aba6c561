//! MySQL and MariaDB, exactly once with InnoDB: rows and progress are one transaction.

use std::collections::BTreeSet;

use async_trait::async_trait;
use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use verge_config::dataflow::SinkSection;
use verge_connect::mysql::{Connector, marker};
use verge_rules::Value;

use crate::sink::{
    Columns, Failure, PROGRESS, Progress, Row, Savepoints, Sink, Statement, Upsert, cell, quoted,
    quoted_table,
};
use crate::table::{Table, are_alike};

/// Most rows and bytes of one INSERT.
const INSERT_MAX: (usize, usize) = (256, 1 << 20);

/// Most parameters of a statement.
const PARAMETERS_MAX: usize = 65_535;

/// `ER_NO_SUCH_TABLE`
const NO_SUCH_TABLE: u16 = 1146;

/// Errors of a value whose SQLSTATE does not say so: truncation, a wrong value, a CHECK constraint.
const VALUE_ERRORS: [u16; 3] = [1265, 1366, 3819];

/// The locks of a process that is frozen or gone would block its standby for eight hours.
const LIMIT_IDLING: &str = "SET SESSION wait_timeout = 10";
const ALLOW_IDLING: &str = "SET SESSION wait_timeout = DEFAULT";

/// The engine of a table, named with or without its database, if that has no transactions.
const UNFIT_ENGINE: &str =
    "SELECT engine FROM information_schema.tables JOIN information_schema.engines USING (engine)
    WHERE transactions = 'NO' AND table_schema = COALESCE(?, DATABASE()) AND table_name = ?";

/// The columns of each unique index of a table.
const UNIQUE_INDEXES: &str = "SELECT GROUP_CONCAT(column_name), MIN(extra LIKE '%auto_increment%')
    FROM information_schema.statistics JOIN information_schema.columns USING (table_schema, table_name, column_name)
    WHERE non_unique = 0 AND table_schema = COALESCE(?, DATABASE()) AND table_name = ? GROUP BY index_name";

struct Mysql {
    /// The table that rows go to, without quotes, as far as it is known.
    target: String,
    connector: Connector,
    table: String,
    columns: Columns,
    upsert: Option<Upsert>,
    statement: Option<Statement>,
    connection: Option<Conn>,
    in_transaction: bool,
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
    Ok(Box::new(Mysql {
        target: section.sql.as_deref().map(target_of).or(section.table.clone()).unwrap_or_default(),
        connector,
        table: quoted_table(section, '`'),
        columns: Columns::of(section)?,
        upsert: Upsert::of(section),
        statement: section.sql.as_deref().map(|sql| Statement::of(sql, marker)).transpose()?,
        connection: None,
        in_transaction: false,
    }))
}

/// The table of an INSERT, REPLACE or UPDATE.
fn target_of(sql: &str) -> String {
    let words = sql.split(|ch: char| ch.is_whitespace() || ch == '(').filter(|it| !it.is_empty());
    let mut rest =
        words.skip_while(|word| !["into", "update"].contains(&&*word.to_ascii_lowercase()));
    rest.nth(1).unwrap_or_default().replace('`', "")
}

async fn connected<'a>(
    connection: &'a mut Option<Conn>,
    (connector, target): (&Connector, &str),
) -> Result<&'a mut Conn, Failure> {
    let open = match connection.take() {
        Some(open) => open,
        None => {
            let failed = |error: mysql_async::Error| Failure::Unavailable(error.to_string());
            let mut open = connector.connect().await.map_err(failed)?;
            let names =
                target.split_once('.').map_or((None, target), |(db, table)| (Some(db), table));
            if let Some(engine) =
                open.exec_first::<String, _, _>(UNFIT_ENGINE, names).await.map_err(failed)?
            {
                let cause = format!(
                    "{target} uses {engine}, which has no transactions, so rows would repeat"
                );
                return Err(Failure::Unavailable(cause));
            }
            open
        }
    };
    Ok(connection.insert(open))
}

#[async_trait]
impl Sink for Mysql {
    async fn check(&mut self) -> Result<(), Failure> {
        // Preparing an INSERT checks its columns and the permission.
        let names: Vec<_> = self.columns.names().map(|name| quoted(name, '`')).collect();
        let markers = vec!["?"; names.len()].join(", ");
        let probe = format!("INSERT INTO {} ({}) VALUES ({markers})", self.table, names.join(", "));
        let sql = self.statement.as_ref().map_or(probe, |statement| statement.text.clone());
        let connection = connected(&mut self.connection, (&self.connector, &self.target)).await?;
        connection.prep(sql).await?;
        match &self.upsert {
            Some(upsert) => require_key(connection, &self.target, upsert).await,
            None => Ok(()),
        }
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let connection = connected(&mut self.connection, (&self.connector, &self.target)).await?;
        let insert = format!("INSERT IGNORE INTO {PROGRESS} VALUES (?, 0)");
        match connection.exec_drop(&insert, (log,)).await {
            Err(mysql_async::Error::Server(error)) if error.code == NO_SUCH_TABLE => {
                let columns = "log varbinary(255) PRIMARY KEY, seq bigint unsigned NOT NULL";
                connection
                    .query_drop(format!(
                        "CREATE TABLE IF NOT EXISTS {PROGRESS} ({columns}) ENGINE = InnoDB"
                    ))
                    .await?;
                connection.exec_drop(&insert, (log,)).await?;
            }
            inserted => inserted?,
        }
        let select = format!("SELECT seq FROM {PROGRESS} WHERE log = ?");
        Ok(Some(connection.exec_first(select, (log,)).await?.unwrap_or(0)))
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        let stored = self.store(rows, progress).await;
        let ended = self.end(if stored.is_ok() { "COMMIT" } else { "ROLLBACK" }).await;
        stored.and(ended)
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.store(rows, &[]).await.and(self.roll_back().await)
    }

    fn savepoints(&mut self) -> Option<&mut dyn Savepoints> {
        Some(self)
    }

    fn disconnect(&mut self) {
        (self.connection, self.in_transaction) = (None, false);
    }
}

#[async_trait]
impl Savepoints for Mysql {
    async fn add(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.run("SAVEPOINT step").await?;
        let stored = self.store(rows, &[]).await;
        if stored.is_err() {
            self.run("ROLLBACK TO step").await?;
        }
        stored
    }

    async fn roll_back(&mut self) -> Result<(), Failure> {
        self.end("ROLLBACK").await
    }
}

impl Mysql {
    /// Runs a statement that no row can make fail, in the transaction.
    async fn run(&mut self, sql: &str) -> Result<(), Failure> {
        self.begin().await?;
        let connection = connected(&mut self.connection, (&self.connector, &self.target)).await?;
        connection.query_drop(sql).await.map_err(|it| Failure::Broken(it.to_string()))
    }

    async fn begin(&mut self) -> Result<(), Failure> {
        let connection = connected(&mut self.connection, (&self.connector, &self.target)).await?;
        if !self.in_transaction {
            connection.query_drop(LIMIT_IDLING).await?;
            connection.query_drop("START TRANSACTION").await?;
            self.in_transaction = true;
        }
        Ok(())
    }

    async fn end(&mut self, how: &str) -> Result<(), Failure> {
        let was_open = std::mem::take(&mut self.in_transaction);
        if let Some(mut connection) = self.connection.take_if(|_| was_open) {
            connection.query_drop(how).await?;
            self.connection = connection.query_drop(ALLOW_IDLING).await.ok().map(|()| connection);
        }
        Ok(())
    }

    /// Adds the rows and their progress to the transaction.
    async fn store(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        self.begin().await?;
        let transaction = connected(&mut self.connection, (&self.connector, &self.target)).await?;
        let advance = format!("UPDATE {PROGRESS} SET seq = ? WHERE log = ? AND seq = ?");
        for Progress { log, after, last } in progress {
            transaction.exec_drop(&advance, (last, log, after)).await?;
            if transaction.affected_rows() != 1 {
                return Err(Failure::overtaken());
            }
        }
        match &self.statement {
            Some(statement) => {
                for row in rows {
                    let parameters: Vec<_> = statement.values(row)?.iter().map(parameter).collect();
                    transaction.exec_drop(&statement.text, parameters).await?;
                }
            }
            None if rows.is_empty() => {}
            None => {
                let values = self.columns.table(rows)?;
                if let Some(upsert) = &self.upsert {
                    upsert.check(&values)?;
                    require_key(transaction, &self.target, upsert).await?;
                }
                insert(transaction, &self.table, &values, self.upsert.as_ref()).await?;
            }
        }
        Ok(())
    }
}

/// Without that index, rows would be added where they should replace others.
async fn require_key(connection: &mut Conn, target: &str, upsert: &Upsert) -> Result<(), Failure> {
    let names = target.split_once('.').map_or((None, target), |(db, table)| (Some(db), table));
    let sorted = |names: Vec<&str>| BTreeSet::from_iter(names.into_iter().map(str::to_lowercase));
    let wanted = sorted(upsert.key.iter().map(String::as_str).collect());
    let indexes: Vec<(String, bool)> = connection.exec(UNIQUE_INDEXES, names).await?;
    let columns = |index: &str| sorted(index.split(',').collect());
    let can_collide = |(index, is_generated): &&(String, bool)| {
        !is_generated && !columns(index).is_superset(&wanted)
    };
    let cause = match indexes.iter().find(can_collide) {
        _ if !indexes.iter().any(|(index, _)| columns(index) == wanted) => {
            "has no unique index on the columns of upsert".to_owned()
        }
        Some((other, _)) => format!(
            "has another unique index, on {other}, by which MySQL would replace a row with another key"
        ),
        None => return Ok(()),
    };
    Err(Failure::Unavailable(format!("{target} {cause}")))
}

/// Assignments see those before them, so the order is the last.
fn on_duplicate(upsert: &Upsert, names: &[&str]) -> String {
    let order = quoted(&upsert.order, '`');
    let changes = upsert.replaced(names).map(|name| {
        format!("{0} = IF({order} > VALUES({order}), {0}, VALUES({0}))", quoted(name, '`'))
    });
    format!(" ON DUPLICATE KEY UPDATE {}", Vec::from_iter(changes).join(", "))
}

async fn insert(
    transaction: &mut Conn,
    table: &str,
    values: &Table,
    upsert: Option<&Upsert>,
) -> Result<(), Failure> {
    let (names, rows) = (&values.names, Vec::from_iter(values.rows()));
    let rows_max = INSERT_MAX.0.min(PARAMETERS_MAX / names.len().max(1));
    let names = names.iter().map(|name| quoted(name, '`')).collect::<Vec<_>>().join(", ");
    let (mut parameters, mut tuples, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (index, row) in rows.iter().enumerate() {
        for value in row.iter().filter(|it| **it != Value::Undefined) {
            let value = parameter(value);
            bytes += value.bin_len() as usize;
            parameters.push(value);
        }
        let markers = row.iter().map(|it| if *it == Value::Undefined { "DEFAULT" } else { "?" });
        tuples.push(format!("({})", Vec::from_iter(markers).join(", ")));
        let goes_on =
            rows.get(index + 1).is_some_and(|next| upsert.is_none() || are_alike(row, next));
        if tuples.len() >= rows_max || bytes >= INSERT_MAX.1 || !goes_on {
            let change =
                upsert.map(|it| on_duplicate(it, &values.names_of(row))).unwrap_or_default();
            let sql = format!("INSERT INTO {table} ({names}) VALUES {}{change}", tuples.join(", "));
            transaction.exec_drop(sql, std::mem::take(&mut parameters)).await?;
            (tuples, bytes) = (Vec::new(), 0);
        }
    }
    Ok(())
}

fn parameter(value: &Value) -> mysql_async::Value {
    if let Value::Bool(flag) = value { (*flag).into() } else { cell(value).map(Vec::from).into() }
}

impl From<mysql_async::Error> for Failure {
    fn from(error: mysql_async::Error) -> Self {
        // Class 08 is about the connection, and 70 about an interruption.
        if let mysql_async::Error::Server(it) = &error
            && let Some(class) = it.state.get(..2).filter(|class| !["08", "70"].contains(class))
        {
            let is_rejected = ["22", "23"].contains(&class) || VALUE_ERRORS.contains(&it.code);
            return Self::of_answer(is_rejected, error.to_string());
        }
        Self::Broken(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_a_statement_is_found() {
        let all = ["insert ignore\n into `a`.`t`(n) VALUES (1)", "UPDATE t SET n = 1", "CALL p(1)"];
        assert_eq!(all.map(target_of), ["a.t", "t", ""]);
    }
}
