//! MySQL and MariaDB.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts, OptsBuilder, Row, SslOpts};
use serde_json::Value;
use verge_access::data::RULES_MAX;
use verge_config::security::BackendSection;

use super::sql::Statement;
use super::{Driver, Fields, Purpose, Reply, Values, ca_certificates};

pub(super) struct Mysql {
    options: Opts,
    statement: Statement,
}

impl Mysql {
    pub(super) fn new(
        section: &BackendSection,
        password: Option<&str>,
        purpose: Purpose,
    ) -> Result<Self, String> {
        let url = section.url.as_deref().unwrap_or_default();
        let options = Opts::from_url(url).map_err(|error| format!("url: {error}"))?;
        let mut options = OptsBuilder::from_opts(options).pass(password).prefer_socket(false);
        if section.ca_file.is_some() {
            let roots = ca_certificates(section)?.into_iter().map(|der| der.to_vec().into());
            let tls = SslOpts::default().with_root_certs(roots.collect());
            options = options.ssl_opts(tls.with_disable_built_in_roots(true));
        }
        let statement = Statement::of(section, purpose, |_| "?".to_owned())?;
        Ok(Self { options: options.into(), statement })
    }
}

impl Driver for Mysql {
    type Connection = Conn;

    fn placeholders(&self) -> Vec<String> {
        self.statement.parameters.clone()
    }

    async fn connect(&self) -> Result<Conn, String> {
        Conn::new(self.options.clone()).await.map_err(|error| error.to_string())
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
