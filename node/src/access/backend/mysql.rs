//! MySQL and MariaDB.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use serde_json::Value;
use verge_access::data::RULES_MAX;
use verge_config::security::BackendSection;
use verge_connect::mysql::{Connector, marker};

use super::sql::Statement;
use super::{Driver, Fields, Purpose, Reply, Values};

pub(super) struct Mysql {
    connector: Connector,
    statement: Statement,
}

impl Mysql {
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

impl Driver for Mysql {
    type Connection = Conn;

    fn placeholders(&self) -> Vec<String> {
        self.statement.parameters.clone()
    }

    async fn connect(&self) -> Result<Conn, String> {
        self.connector.connect().await.map_err(|error| error.to_string())
    }

    async fn fetch(&self, connection: &mut Conn, values: &Values) -> Result<Reply, String> {
        let names = self.statement.parameters.iter();
        let parameters: Vec<mysql_async::Value> =
            names.map(|name| values.get(name).into()).collect();
        let result = connection.exec_iter(self.statement.text.as_str(), parameters).await;
        let (mut result, mut rows) = (result.map_err(|error| error.to_string())?, Vec::new());
        while let Some(row) = result.next().await.map_err(|error| error.to_string())? {
            if rows.len() == RULES_MAX {
                return Err(format!("more than {RULES_MAX} rows"));
            }
            rows.push(fields(&row));
        }
        Ok(Reply::Rows(rows))
    }
}

fn fields(row: &Row) -> Fields {
    use mysql_async::Value::{Bytes, Int, UInt};
    let cell = |at: usize| match row.as_ref(at) {
        Some(Bytes(bytes)) => String::from_utf8_lossy(bytes).into(),
        Some(Int(number)) => Value::from(*number),
        Some(UInt(number)) => Value::from(*number),
        Some(_) | None => Value::Null,
    };
    let columns = row.columns_ref().iter().enumerate();
    columns.map(|(at, column)| (column.name_str().to_lowercase(), cell(at))).collect()
}
