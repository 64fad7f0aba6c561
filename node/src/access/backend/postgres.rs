//! PostgreSQL.

use std::error::Error;
use std::pin::pin;

use futures_util::TryStreamExt;
use serde_json::Value;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};
use verge_access::data::RULES_MAX;
use verge_config::security::BackendSection;
use verge_connect::postgres::{Connector, marker, parameter};

use super::sql::Statement;
use super::{Driver, Fields, Purpose, Reply, Values};

type BoxError = Box<dyn Error + Sync + Send>;

pub(super) struct Postgres {
    connector: Connector,
    statement: Statement,
}

/// A connection and its prepared statement.
pub(super) struct Connection {
    open: verge_connect::postgres::Connection,
    prepared: tokio_postgres::Statement,
}

impl Postgres {
    pub(super) fn new(
        section: &BackendSection,
        password: Option<&str>,
        purpose: Purpose,
    ) -> Result<Self, String> {
        let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
        let statement = Statement::of(section, purpose, marker)?;
        Ok(Self { connector, statement })
    }
}

impl Driver for Postgres {
    type Connection = Connection;

    fn placeholders(&self) -> Vec<String> {
        self.statement.parameters.clone()
    }

    async fn connect(&self) -> Result<Connection, String> {
        let open = self.connector.connect().await.map_err(|it| cause(&it))?;
        let prepared = open.client.prepare(&self.statement.text).await.map_err(|it| cause(&it))?;
        Ok(Connection { open, prepared })
    }

    async fn fetch(&self, connection: &mut Connection, values: &Values) -> Result<Reply, String> {
        let names = self.statement.parameters.iter();
        let parameters: Vec<_> =
            names.map(|name| parameter(Some(values.get(name).to_owned().into()))).collect();
        let stream = connection.open.client.query_raw(&connection.prepared, parameters).await;
        let (mut stream, mut rows) = (pin!(stream.map_err(|it| cause(&it))?), Vec::new());
        while let Some(row) = stream.try_next().await.map_err(|it| cause(&it))? {
            if rows.len() == RULES_MAX {
                return Err(format!("more than {RULES_MAX} rows"));
            }
            rows.push(fields(&row)?);
        }
        Ok(Reply::Rows(rows))
    }
}

fn fields(row: &Row) -> Result<Fields, String> {
    let field = |(at, column): (usize, &tokio_postgres::Column)| {
        let cell: Option<Cell> = row.try_get(at).map_err(|it| cause(&it))?;
        Ok((column.name().to_owned(), cell.map_or(Value::Null, |cell| cell.0)))
    };
    row.columns().iter().enumerate().map(field).collect()
}

/// A server's message can repeat a parameter, which may be a password. Only its code is kept then.
fn cause(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(db), _) if db.code().code().starts_with("22") => {
            format!("SQLSTATE {}", db.code().code())
        }
        (Some(db), _) => db.message().to_owned(),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}

/// A column of any type. Text and enum types arrive as their text.
struct Cell(Value);

impl FromSql<'_> for Cell {
    fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, BoxError> {
        Ok(Self(match *kind {
            Type::BOOL => bool::from_sql(kind, raw)?.into(),
            Type::INT2 => i16::from_sql(kind, raw)?.into(),
            Type::INT4 => i32::from_sql(kind, raw)?.into(),
            Type::INT8 => i64::from_sql(kind, raw)?.into(),
            // `char(n)` is padded with spaces.
            Type::BPCHAR => String::from_utf8_lossy(raw).trim_end_matches(' ').into(),
            _ => String::from_utf8_lossy(raw).into(),
        }))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
