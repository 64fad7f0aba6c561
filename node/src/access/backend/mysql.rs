//! MySQL and MariaDB.

use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use serde_json::Value;
use verge_access::data::RULES_MAX;
use verge_config::security::BackendSection;
use verge_connect::mysql::{Connector, marker};

use super::sql::{Statement, is_plain_number, name_column};
use super::{Driver, Failure, Fields, Purpose, Reply, Values, is_tls_fault, verified_name};

/// The server has too many connections, is shutting down, or has ended this connection.
const UNAVAILABLE: [u16; 4] = [1040, 1053, 1927, 4031];

pub(super) struct Mysql {
    connector: Connector,
    statement: Statement,
    purpose: Purpose,
    exact: Option<Exact>,
}

/// Compares a client's name byte for byte. The usual collations ignore case, accents and trailing spaces.
struct Exact {
    placeholder: &'static str,
    /// A login needs no such comparison if its result has this column.
    name_column: String,
    text: String,
}

/// A connection, and whether it uses [`Mysql::exact`].
pub(super) struct Connection(Conn, bool);

impl Mysql {
    pub(super) fn new(
        section: &BackendSection,
        password: Option<&str>,
        purpose: Purpose,
    ) -> Result<Self, String> {
        let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
        let statement = Statement::of(section, purpose, marker)?;
        let name = verified_name(&statement.parameters);
        let marked = Statement::of(section, purpose, |_| "\0".to_owned())?.text;
        let exact = name.map(|name| {
            let marker = |it: &String| if it == name { "CAST(? AS BINARY)" } else { "?" };
            let markers = statement.parameters.iter().map(marker).chain([""]);
            let text = marked.split('\0').zip(markers).flat_map(<[&str; 2]>::from).collect();
            Exact { placeholder: name, name_column: name_column(section), text }
        });
        Ok(Self { connector, statement, purpose, exact })
    }

    async fn rows(
        &self,
        conn: &mut Conn,
        text: &str,
        value: impl Fn(&str) -> String,
    ) -> Result<Vec<Fields>, Failure> {
        let parameters: Vec<_> = self.statement.parameters.iter().map(|it| value(it)).collect();
        let (mut result, mut rows) =
            (conn.exec_iter(text, parameters).await.map_err(failed)?, Vec::new());
        while let Some(row) = result.next().await.map_err(failed)? {
            if rows.len() == RULES_MAX {
                return Err(Failure::Fault(format!("more than {RULES_MAX} rows")));
            }
            rows.push(fields(&row, self.exact.as_ref().map(|it| it.name_column.as_str())));
        }
        Ok(rows)
    }
}

impl Driver for Mysql {
    type Connection = Connection;

    fn placeholders(&self) -> Vec<String> {
        self.statement.parameters.clone()
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let mut conn = self.connector.connect().await.map_err(failed)?;
        let Some(Exact { name_column: column, .. }) = &self.exact else {
            return Ok(Connection(conn, false));
        };
        let prepared = conn.prep(self.statement.text.as_str()).await.map_err(failed)?;
        let has_name =
            prepared.columns().iter().any(|it| it.name_str().eq_ignore_ascii_case(column));
        Ok(Connection(conn, !has_name || self.purpose == Purpose::Authorisation))
    }

    async fn fetch(
        &self,
        Connection(conn, is_exact): &mut Connection,
        values: &Values,
    ) -> Result<Reply, Failure> {
        let value = |name: &str| values.get(name).to_owned();
        let Some(exact) = self.exact.as_ref().filter(|_| *is_exact) else {
            return self.rows(conn, &self.statement.text, value).await.map(Reply::Rows);
        };
        let mut rows = self.rows(conn, &exact.text, value).await?;
        if self.purpose == Purpose::Authorisation {
            // A denial holds under every spelling, and a permission under its own.
            let denies = |row: &Fields| {
                row.get("permission")
                    .and_then(Value::as_str)
                    .is_some_and(|it| it.eq_ignore_ascii_case("deny"))
            };
            let mut all = self.rows(conn, &self.statement.text, value).await?;
            if all.len() != rows.len() {
                all.retain(|row| denies(row) || rows.contains(row));
            }
            return Ok(Reply::Rows(all));
        }
        // Beside a numeric column, MySQL reads `17abc` as 17 and `admin` as 0, and so ignores this suffix.
        let longer =
            |name: &str| value(name) + if name == exact.placeholder { "\u{1}" } else { "" };
        if !rows.is_empty()
            && !is_plain_number(values.get(exact.placeholder))
            && self.rows(conn, &exact.text, longer).await? == rows
        {
            rows.clear();
        }
        Ok(Reply::Rows(rows))
    }
}

fn failed(error: mysql_async::Error) -> Failure {
    use mysql_async::{DriverError, Error};
    match &error {
        // The message for a bad value repeats it, and it may be a password.
        Error::Server(server) if server.state.starts_with("22") => {
            Failure::Fault(format!("error {}", server.code))
        }
        Error::Server(server) => Failure::of(UNAVAILABLE.contains(&server.code), error.to_string()),
        Error::Io(_) | Error::Driver(DriverError::ConnectionClosed) => {
            Failure::of(!is_tls_fault(&error), error.to_string())
        }
        Error::Driver(_) | Error::Other(_) | Error::Url(_) => Failure::Fault(error.to_string()),
    }
}

fn fields(row: &Row, name_column: Option<&str>) -> Fields {
    use mysql_async::Value::{Bytes, Int, UInt};
    let cell = |at: usize| match row.as_ref(at) {
        Some(Bytes(bytes)) if row.columns_ref()[at].column_type() == ColumnType::MYSQL_TYPE_BIT => {
            bytes.iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte)).into()
        }
        Some(Bytes(bytes)) => String::from_utf8_lossy(bytes).into(),
        Some(Int(number)) => Value::from(*number),
        Some(UInt(number)) => Value::from(*number),
        Some(_) | None => Value::Null,
    };
    let columns = row.columns_ref().iter().enumerate();
    let key = |name: &str| match name_column.filter(|it| it.eq_ignore_ascii_case(name)) {
        Some(configured) => configured.to_owned(),
        None => name.to_lowercase(),
    };
    columns.map(|(at, column)| (key(&column.name_str()), cell(at))).collect()
}
