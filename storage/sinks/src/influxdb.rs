//! InfluxDB's line protocol. A row always has the same time, so a repeated point counts once.

use async_trait::async_trait;
use verge_config::dataflow::SinkSection;
use verge_rules::{Value, codec};

use super::http::Http;
use crate::sink::{Columns, Failure, Progress, Row, Sink, cell, each};

struct Influxdb {
    http: Http,
    measurement: String,
    tags: Vec<String>,
    columns: Columns,
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, secret: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let measurement = name(section.table.as_deref().unwrap_or_default(), &[',', ' ']);
    let http = Http::new(section, secret)?;
    if http
        .url
        .query_pairs()
        .any(|(name, unit)| name == "precision" && !unit.starts_with('n') && unit != "auto")
    {
        return Err("url: precision: times are written in nanoseconds".to_owned());
    }
    Ok(Box::new(Influxdb {
        http,
        measurement: measurement.map_err(|cause| format!("table: {cause}"))?,
        tags: section.tags.clone(),
        columns: Columns::of(section)?,
    }))
}

impl Influxdb {
    fn line(&self, row: &Row) -> Result<String, Failure> {
        let escaped = |text: &str| name(text, &[',', '=', ' ']);
        let (mut series, mut fields) = (self.measurement.clone(), Vec::new());
        for (column, value) in self.columns.values(row)? {
            let Some(text) = cell(&value) else { continue };
            let is_tag = self.tags.contains(&column);
            // InfluxDB drops a field of that name without an error.
            let column = if column == "time" { "time_".to_owned() } else { column };
            let text = codec::printable(&text);
            if is_tag {
                if !text.is_empty() {
                    series += &format!(",{}={}", escaped(&column)?, escaped(&text)?);
                }
            } else if matches!(value, Value::Int(_) | Value::Float(_) | Value::Bool(_)) {
                // Every number is a float, so that 12 and 12.5 fit one field.
                fields.push(format!("{}={text}", escaped(&column)?));
            } else {
                let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
                fields.push(format!("{}=\"{quoted}\"", escaped(&column)?));
            }
        }
        if fields.is_empty() {
            return Err(Failure::Rejected("a point needs a field".to_owned()));
        }
        Ok(format!("{series} {} {}\n", fields.join(","), row.nanos))
    }
}

#[async_trait]
impl Sink for Influxdb {
    async fn check(&mut self) -> Result<(), Failure> {
        // Versions 2 and 3 answer an empty write with 400, after they have found the token and the bucket.
        match self
            .http
            .post(self.http.url.clone(), Vec::new(), |status, text| {
                status == 400 && (text.contains("points") || text.contains("was empty"))
            })
            .await
        {
            Err(Failure::Rejected(_)) => Ok(()),
            other => other,
        }
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.write(rows, &[]).await
    }

    async fn write(&mut self, rows: &[Row], _: &[Progress]) -> Result<(), Failure> {
        let body = each(rows, |row| self.line(row))?.concat();
        let is_rejected = |status, text: &str| {
            matches!(status, 413 | 422) || status == 400 && !text.contains("is required")
        };
        if rows.is_empty() {
            Ok(())
        } else {
            self.http.post(self.http.url.clone(), body.into(), is_rejected).await
        }
    }
}

/// Escapes a name or a tag's value. The protocol has no escape for a line break or a backslash.
fn name(text: &str, special: &[char]) -> Result<String, Failure> {
    if text.contains(['\n', '\r', '\\']) {
        return Err(Failure::Rejected("a name or tag has a line break or a backslash".to_owned()));
    }
    Ok(special.iter().fold(text.to_owned(), |text, ch| text.replace(*ch, &format!("\\{ch}"))))
}
