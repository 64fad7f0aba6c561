//! Redis: a hash per user, read with `HMGET` or `HGETALL`.

use std::borrow::Cow;

use redis::aio::MultiplexedConnection;
use serde_json::Value;
use verge_access::Template;
use verge_config::security::BackendSection;
use verge_connect::redis::Connector;

use super::{Driver, Failure, Fields, Purpose, Reply, Values, is_tls_fault};

pub(super) struct Redis {
    connector: Connector,
    purpose: Purpose,
    key: Template,
    /// The fields of `HMGET`; none for `HGETALL`.
    fields: Vec<String>,
}

impl Redis {
    pub(super) fn new(
        section: &BackendSection,
        password: Option<&str>,
        purpose: Purpose,
    ) -> Result<Self, String> {
        let words: Vec<&str> =
            section.query.as_deref().unwrap_or_default().split_whitespace().collect();
        let (key, fields) = match words[..] {
            [command, key] if command.eq_ignore_ascii_case("HGETALL") => (key, &[][..]),
            [command, key, _, ..] if command.eq_ignore_ascii_case("HMGET") => (key, &words[2..]),
            _ => return Err("query: expected HMGET KEY FIELD… or HGETALL KEY".to_owned()),
        };
        let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
        Ok(Self {
            connector,
            purpose,
            key: purpose.template("query", key)?,
            fields: fields.iter().map(|field| (*field).to_owned()).collect(),
        })
    }
}

impl Driver for Redis {
    type Connection = MultiplexedConnection;

    fn placeholders(&self) -> Vec<String> {
        self.key.names().map(str::to_owned).collect()
    }

    async fn connect(&self) -> Result<MultiplexedConnection, Failure> {
        self.connector.connect().await.map_err(failed)
    }

    async fn fetch(
        &self,
        connection: &mut MultiplexedConnection,
        values: &Values,
    ) -> Result<Reply, Failure> {
        let key = values.render(&self.key, Cow::Borrowed);
        let pairs: Vec<(String, String)> = if self.fields.is_empty() {
            redis::cmd("HGETALL").arg(key).query_async(connection).await.map_err(failed)?
        } else {
            let mut command = redis::cmd("HMGET");
            let found: Vec<Option<String>> =
                command.arg(key).arg(&self.fields).query_async(connection).await.map_err(failed)?;
            let pairs = self.fields.iter().cloned().zip(found);
            pairs.filter_map(|(name, value)| Some((name, value?))).collect()
        };
        let pairs = pairs.into_iter();
        Ok(Reply::Rows(match self.purpose {
            Purpose::Authentication if pairs.len() == 0 => Vec::new(),
            Purpose::Authentication => {
                vec![pairs.map(|(name, text)| (name, text.into())).collect()]
            }
            Purpose::Authorisation => {
                // A hash has no order, so denials come first.
                let mut rules: Vec<Fields> = pairs.map(rule).collect();
                rules.sort_by_key(|rule| rule["permission"] == "allow");
                rules
            }
        }))
    }
}

fn failed(error: redis::RedisError) -> Failure {
    let is_unavailable = matches!(error.code(), Some("LOADING" | "MASTERDOWN" | "CLUSTERDOWN"));
    Failure::of(error.is_io_error() && !is_tls_fault(&error) || is_unavailable, error.to_string())
}

/// An allow rule from a filter and its action, which may be JSON, or a number as in EMQX 4.
fn rule((filter, value): (String, String)) -> Fields {
    let old = |action: &str| {
        (filter.replace("%u", "${username}").replace("%c", "${clientid}"), action.into())
    };
    let mut fields: Fields = serde_json::from_str(&value).unwrap_or_default();
    let (topic, action): (String, Value) = match value.as_str() {
        "1" => old("subscribe"),
        "2" => old("publish"),
        "3" => old("all"),
        _ => (filter.clone(), value.into()),
    };
    fields.entry("action").or_insert(action);
    fields.entry("permission").or_insert("allow".into());
    fields.insert("topic".to_owned(), topic.into());
    fields
}
