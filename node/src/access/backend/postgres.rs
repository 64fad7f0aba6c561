//! PostgreSQL.

use std::error::Error;
use std::pin::pin;

use futures_util::TryStreamExt;
use serde_json::Value;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Kind, Type};
use verge_access::data::RULES_MAX;
use verge_config::security::BackendSection;
use verge_connect::postgres::{Connector, marker, parameter};

use super::sql::{Statement, is_plain_number, name_column};
use super::{Driver, Failure, Fields, Purpose, Reply, Values, is_tls_fault, verified_name};

type BoxError = Box<dyn Error + Sync + Send>;

/// The columns that are read, beside the name. A query may select others, of any type.
const COLUMNS: [&str; 11] = [
    "password_hash",
    "password",
    "salt",
    "is_superuser",
    "roles",
    "client_attrs",
    "permission",
    "action",
    "topic",
    "qos",
    "retain",
];

pub(super) struct Postgres {
    connector: Connector,
    statement: Statement,
    name_column: String,
    purpose: Purpose,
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
        Ok(Self { connector, statement, name_column: name_column(section), purpose })
    }
}

impl Driver for Postgres {
    type Connection = Connection;

    fn placeholders(&self) -> Vec<String> {
        self.statement.parameters.clone()
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let open = self.connector.connect().await.map_err(|it| cause(&it))?;
        let prepared = open.client.prepare(&self.statement.text).await.map_err(|it| cause(&it))?;
        Ok(Connection { open, prepared })
    }

    async fn fetch(&self, connection: &mut Connection, values: &Values) -> Result<Reply, Failure> {
        let (names, prepared) = (self.statement.parameters.iter(), &connection.prepared);
        let verified = verified_name(&self.statement.parameters);
        let is_respelt = |(name, kind): (&String, &Type)| {
            Some(name.as_str()) == verified && !is_usual_spelling(values.get(name), kind)
        };
        // Without the stored name, each spelling of a key would be another principal.
        if prepared.columns().iter().all(|it| it.name() != self.name_column)
            && self.purpose == Purpose::Authentication
            && names.clone().zip(prepared.params()).any(is_respelt)
        {
            return Ok(Reply::Rows(Vec::new()));
        }
        let parameters: Vec<_> =
            names.map(|name| parameter(Some(values.get(name).to_owned().into()))).collect();
        let stream = connection.open.client.query_raw(&connection.prepared, parameters).await;
        let (mut stream, mut rows) = (pin!(stream.map_err(|it| cause(&it))?), Vec::new());
        while let Some(row) = stream.try_next().await.map_err(|it| cause(&it))? {
            if rows.len() == RULES_MAX {
                return Err(Failure::Fault(format!("more than {RULES_MAX} rows")));
            }
            rows.push(fields(&row, &self.name_column)?);
        }
        Ok(Reply::Rows(rows))
    }
}

fn is_usual_spelling(text: &str, kind: &Type) -> bool {
    match *kind {
        Type::INT2 | Type::INT4 | Type::INT8 | Type::NUMERIC => is_plain_number(text),
        Type::UUID => text.split('-').map(str::len).eq([8, 4, 4, 4, 12]),
        _ => true,
    }
}

fn fields(row: &Row, name_column: &str) -> Result<Fields, Failure> {
    let field = |(at, column): (usize, &tokio_postgres::Column)| {
        let (name, kind) = (column.name(), column.type_());
        let unread = |_| {
            Failure::Fault(format!("the column {name} has the type {kind}: select {name}::text"))
        };
        let cell: Option<Cell> = row.try_get(at).map_err(unread)?;
        Ok((name.to_owned(), cell.map_or(Value::Null, |cell| cell.0)))
    };
    let columns = row.columns().iter().enumerate();
    columns
        .filter(|(_, it)| it.name() == name_column || COLUMNS.contains(&it.name()))
        .map(field)
        .collect()
}

/// A server's message can repeat a parameter, which may be a password. Only its code is kept then.
fn cause(error: &tokio_postgres::Error) -> Failure {
    let Some(db) = error.as_db_error() else {
        let source = error.source().map(|source| format!(": {source}")).unwrap_or_default();
        let is_lost =
            error.is_closed() || error.source().is_some_and(|it| it.is::<std::io::Error>());
        return Failure::of(is_lost && !is_tls_fault(error), format!("{error}{source}"));
    };
    let code = db.code().code();
    // Connection exceptions, too many connections, and a server that starts or stops.
    let is_outage = ["08", "53300", "57P"].iter().any(|start| code.starts_with(start));
    Failure::of(
        is_outage,
        if code.starts_with("22") { format!("SQLSTATE {code}") } else { db.message().to_owned() },
    )
}

/// A value, from its binary form.
#[derive(Debug)]
struct Cell(Value);

impl FromSql<'_> for Cell {
    fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, BoxError> {
        let text = || str::from_utf8(raw);
        Ok(Self(match (kind, kind.kind()) {
            (&Type::BOOL, _) => bool::from_sql(kind, raw)?.into(),
            (&Type::INT2, _) => i16::from_sql(kind, raw)?.into(),
            (&Type::INT4, _) => i32::from_sql(kind, raw)?.into(),
            (&Type::INT8, _) => i64::from_sql(kind, raw)?.into(),
            (&Type::NUMERIC, _) => whole_number(raw).ok_or("not a whole number")?.into(),
            // `char(n)` is padded with spaces.
            (&Type::BPCHAR, _) => text()?.trim_end_matches(' ').into(),
            (&Type::BYTEA, _) => text().map_or_else(|_| hex::encode(raw), str::to_owned).into(),
            (&Type::UUID, _) if raw.len() == 16 => [0..4, 4..6, 6..8, 8..10, 10..16]
                .map(|part| hex::encode(&raw[part]))
                .join("-")
                .into(),
            (&Type::JSON, _) => serde_json::from_slice(raw)?,
            (&Type::JSONB, _) => {
                serde_json::from_slice(raw.strip_prefix(&[1]).ok_or("another version")?)?
            }
            (_, Kind::Array(_)) => {
                let items = Vec::<Option<Self>>::from_sql(kind, raw)?;
                items.into_iter().flatten().map(|item| item.0).collect()
            }
            (_, Kind::Domain(base)) => return Self::from_sql(base, raw),
            (&Type::CHAR, _) | (_, Kind::Enum(_)) => text()?.into(),
            _ if <&str>::accepts(kind) => <&str>::from_sql(kind, raw)?.into(),
            _ => return Err("an unsupported type".into()),
        }))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// A `numeric` without sign or fraction: the count of its digits, the weight of the first, the sign,
/// the scale, and the digits in base 10,000.
fn whole_number(raw: &[u8]) -> Option<u64> {
    let words: Vec<u16> = raw.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
    let [_, weight @ ..5, 0, _, digits @ ..] = &words[..] else { return None };
    let places = usize::from(*weight) + 1;
    let all = digits.iter().copied().chain(std::iter::repeat(0)).take(places);
    let number =
        all.map(u64::from).try_fold(0, |sum: u64, it| sum.checked_mul(10_000)?.checked_add(it));
    number.filter(|_| digits.len() <= places)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_column_is_decoded_or_refused() {
        let cell = |kind: Type, raw: &str| {
            Cell::from_sql(&kind, &hex::decode(raw).unwrap()).ok().map(|it| it.0)
        };
        let uuid = cell(Type::UUID, "0a1b2c3d000040008000000000000001");
        assert_eq!(uuid, Some(json!("0a1b2c3d-0000-4000-8000-000000000001")));
        assert_eq!(cell(Type::JSONB, "015b2261225d"), Some(json!(["a"])));
        assert_eq!(cell(Type::NUMERIC, "00010001000000000007"), Some(json!(70_000)));
        assert_eq!(cell(Type::NUMERIC, "000200000000000100011388"), None);
        assert_eq!(cell(Type::FLOAT8, "3ff0000000000000"), None);
    }
}
