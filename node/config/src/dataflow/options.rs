//! Checks the order, upserts and schemas of sinks, the fallbacks of bridges, and the tables of the lake.

use serde::{Deserialize, Serialize};
use verge_client::Address;
use verge_mesh_proto::uplink::is_stream_name;

use super::{BridgeSection, SinkKind, SinkSection};
use crate::ConfigError;
use crate::check::wrong;
use crate::keys::section;
use crate::sections::LakeSection;
use crate::text::{SpanOrNever, Text, never};

/// The tables that every lake can have.
const OWN_TABLES: [&str; 3] = ["messages", "dead_letters", "dead_letters_settled"];

/// Most entries of `bridges.fallback_urls`, `sinks.upsert` and `sinks.message_indexes`.
const LIST_MAX: usize = 16;

/// Most entries of `[[lake.tables]]`.
const TABLES_MAX: usize = 256;

/// `sinks.record_time`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordTime {
    /// When the rule made the row, if the topic takes that.
    Rule,
    /// When the record is sent.
    Sending,
}

section! {
    /// `[[lake.tables]]`
    TableSection {
        /// name of the table
        name: String => required,
        /// age after which its rows are deleted, or never
        retention: Text<SpanOrNever> = never() => required,
        /// no sink of this process writes it, and its name is no mistake
        without_sink: bool,
    }
}

/// What is wrong with a key of an entry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Fault {
    #[error("{0}: at most {LIST_MAX} entries")]
    TooMany(&'static str),
    #[error("upsert: needs table and order_field; with sql, compare the order in the statement")]
    UpsertAlone,
    #[error("upsert: columns lacks {0:?}")]
    LacksColumn(String),
    #[error("message_indexes: needs schema_id")]
    IndexesAlone,
    #[error("schema_id: at most {}", i32::MAX)]
    SchemaId,
    #[error("fallback_urls: {0:?}: expected an address with the scheme of url")]
    Fallback(String),
    #[error("name: expected a table's name, which no other entry has")]
    TableName,
    #[error("name: no sink of this file writes {0:?}; correct it, or set without_sink = true")]
    UnknownTable(String),
    #[error("retention: \"0s\" would delete every row: set an age, or never")]
    NoRetention,
}

impl SinkSection {
    fn check_options(&self) -> Result<(), Fault> {
        let mut needed = self.upsert.iter().chain(&self.order_field);
        let is_mapped = !self.upsert.is_empty() && !self.columns.is_empty();
        let missing = needed.find(|it| is_mapped && !self.columns.contains_key(*it));
        if self.upsert.len() > LIST_MAX {
            Err(Fault::TooMany("upsert"))
        } else if self.message_indexes.len() > LIST_MAX {
            Err(Fault::TooMany("message_indexes"))
        } else if !self.upsert.is_empty() && (self.sql.is_some() || self.order_field.is_none()) {
            Err(Fault::UpsertAlone)
        } else if self.schema_id.is_none() && !self.message_indexes.is_empty() {
            Err(Fault::IndexesAlone)
        } else if self.schema_id.is_some_and(|id| i32::try_from(id).is_err()) {
            Err(Fault::SchemaId)
        } else {
            missing.map_or(Ok(()), |column| Err(Fault::LacksColumn(column.clone())))
        }
    }
}

impl BridgeSection {
    fn check_fallbacks(&self) -> Result<(), Fault> {
        let scheme = |url: &str| url.parse::<Address>().ok().map(|it| it.scheme);
        match self.fallback_urls.iter().find(|it| scheme(it) != scheme(&self.url)) {
            Some(url) => Err(Fault::Fallback(crate::secrets::shown_url(url))),
            None if self.fallback_urls.len() > LIST_MAX => Err(Fault::TooMany("fallback_urls")),
            None => Ok(()),
        }
    }
}

impl LakeSection {
    fn check_table(&self, table: &TableSection, sinks: &[SinkSection]) -> Result<(), Fault> {
        let namesakes = self.tables.iter().filter(|it| it.name == table.name).count();
        if !is_stream_name(&table.name) || namesakes > 1 {
            return Err(Fault::TableName);
        }
        // With a slip in the name, the general retention would delete what was to be kept.
        let writes =
            |it: &SinkSection| it.kind == SinkKind::Delta && it.table.as_ref() == Some(&table.name);
        if !(table.without_sink || OWN_TABLES.contains(&&*table.name) || sinks.iter().any(writes)) {
            return Err(Fault::UnknownTable(table.name.clone()));
        }
        let is_zero = table.retention.0.0.is_some_and(|age| age.is_zero());
        if is_zero { Err(Fault::NoRetention) } else { Ok(()) }
    }
}

pub(crate) fn check(config: &crate::Config) -> Result<(), ConfigError> {
    let tables = &config.lake.tables;
    if tables.len() > TABLES_MAX {
        return wrong(format!("lake.tables: at most {TABLES_MAX} entries"));
    }
    each("sinks", config.sinks.iter().map(SinkSection::check_options))?;
    each("bridges", config.bridges.iter().map(BridgeSection::check_fallbacks))?;
    each("lake.tables", tables.iter().map(|table| config.lake.check_table(table, &config.sinks)))
}

fn each(list: &str, outcomes: impl Iterator<Item = Result<(), Fault>>) -> Result<(), ConfigError> {
    let first = outcomes.enumerate().find_map(|(index, it)| Some((index, it.err()?)));
    first.map_or(Ok(()), |(index, fault)| wrong(format!("{list}[{index}].{fault}")))
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use crate::Loader;

    #[test]
    fn a_key_that_would_have_no_effect_is_refused() {
        let postgres = "name = 'a', type = 'postgres', url = 'postgres://h/d', table = 't'";
        let kafka = "name = 'a', type = 'kafka', brokers = ['h:1'], topic = 't'";
        for (setting, said) in [
            (format!("sinks=[{{ {postgres}, upsert = ['car'], order_field = 'o' }}]"), ""),
            (format!("sinks=[{{ {postgres}, upsert = ['car'] }}]"), "sinks[0].upsert: needs"),
            (
                format!(
                    "sinks=[{{ {postgres}, upsert = ['car'], order_field = 'o', columns = {{ car = 'x' }} }}]"
                ),
                "columns lacks \"o\"",
            ),
            (format!("sinks=[{{ {postgres}, schema_id = 1 }}]"), "schema_id: does not apply"),
            (format!("sinks=[{{ {kafka}, schema_id = 1, message_indexes = [0] }}]"), ""),
            (format!("sinks=[{{ {kafka}, message_indexes = [0] }}]"), "needs schema_id"),
            (
                "bridges=[{ name = 'b', url = 'tcp://a:1', fallback_urls = ['tcp://b:1'] }]".into(),
                "",
            ),
            (
                "bridges=[{ name = 'b', url = 'tls://a:1', fallback_urls = ['tcp://b:1'] }]".into(),
                "scheme",
            ),
            ("lake.tables=[{ name = 'messages', retention = 'never' }]".into(), ""),
            ("lake.tables=[{ name = 'messages', retention = '0s' }]".into(), "every row"),
            ("lake.tables=[{ name = 'Messages', retention = '1d' }]".into(), "tables[0].name"),
            ("lake.tables=[{ name = 'message', retention = '1d' }]".into(), "without_sink"),
            ("lake.tables=[{ name = 'old', retention = '1d', without_sink = true }]".into(), ""),
        ] {
            let mut loader = Loader::new();
            loader.set(&setting).unwrap();
            let loaded = loader.resolve(Role::Cloud).and_then(|it| it.checked());
            let error = loaded.err().map(|it| it.to_string()).unwrap_or_default();
            assert!(
                error.contains(said) && error.is_empty() == said.is_empty(),
                "{setting}: {error}"
            );
        }
    }
}
