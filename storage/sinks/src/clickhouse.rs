//! ClickHouse over HTTP, at least once.

use std::collections::BTreeMap;

use async_trait::async_trait;
use url::Url;
use verge_config::dataflow::SinkSection;
use verge_rules::Value;

use super::http::Http;
use crate::sink::{Columns, Failure, Progress, Row, Sink, quoted, quoted_table};

/// ClickHouse's codes for a value that it cannot parse or convert, or that violates a constraint.
const VALUE_ERRORS: [u32; 18] =
    [6, 25, 26, 27, 38, 41, 53, 69, 70, 72, 130, 131, 376, 467, 469, 675, 676, 691];

/// With this setting, which is on by default, a field without a column is dropped without an error.
const SKIPS_UNKNOWN: &str = "input_format_skip_unknown_fields";

struct Clickhouse {
    http: Http,
    table: String,
    columns: Columns,
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let (http, columns) = (Http::new(section, password)?, Columns::of(section)?);
    Ok(Box::new(Clickhouse { http, table: quoted_table(section, '`'), columns }))
}

impl Clickhouse {
    fn url_of(&self, query: &str) -> Url {
        let mut url = self.http.url.clone();
        if url.query_pairs().all(|(name, _)| name != SKIPS_UNKNOWN) {
            url.query_pairs_mut().append_pair(SKIPS_UNKNOWN, "0");
        }
        url.query_pairs_mut().append_pair("query", query);
        url
    }
}

#[async_trait]
impl Sink for Clickhouse {
    async fn check(&mut self) -> Result<(), Failure> {
        // The server resolves the columns and the permission before it finds that there are no rows.
        let names: Vec<_> = self.columns.names().map(|name| quoted(name, '`')).collect();
        let names =
            if names.is_empty() { String::new() } else { format!("({})", names.join(", ")) };
        let url = self.url_of(&format!("INSERT INTO {} {names} FORMAT JSONEachRow", self.table));
        self.http.post(url, Vec::new(), |_, _| false).await
    }

    fn can_rehearse(&self) -> bool {
        false
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.write(rows, &[]).await
    }

    async fn write(&mut self, rows: &[Row], _: &[Progress]) -> Result<(), Failure> {
        let mut body = Vec::new();
        for row in rows {
            // A column that is left out gets its default. A boolean suits any integer column.
            let mut values: BTreeMap<String, Value> = self.columns.values(row)?;
            values.retain(|_, value| !matches!(value, Value::Undefined | Value::Null));
            for value in values.values_mut() {
                if let Value::Bool(flag) = value {
                    *value = u8::from(*flag).into();
                }
            }
            serde_json::to_writer(&mut body, &values)
                .map_err(|it| Failure::Rejected(it.to_string()))?;
            body.push(b'\n');
        }
        let url = self.url_of(&format!("INSERT INTO {} FORMAT JSONEachRow", self.table));
        if rows.is_empty() { Ok(()) } else { self.http.post(url, body, is_rejected).await }
    }
}

fn is_rejected(_: u16, text: &str) -> bool {
    let code =
        text.strip_prefix("Code: ").and_then(|rest| rest.split([',', '.']).next()?.parse().ok());
    // The table has the rows before a view fails, so retries would repeat them without end.
    text.contains("while pushing to view") || code.is_some_and(|code| VALUE_ERRORS.contains(&code))
}
