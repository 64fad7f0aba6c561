//! The sections of rules, schemas, and the systems that rows go to and come from.

mod check;
mod keys;
mod options;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_connect::Server;
use verge_rules::action::PublishSpec;

pub(crate) use self::check::check;
pub(crate) use self::keys::{KEYS, applies};
pub(crate) use self::options::check as check_options;
pub use self::options::{RecordTime, TableSection};
use super::text::{Span, Text};

/// `[[schemas]]`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaSection {
    /// Its name in rules and validations.
    pub name: String,
    /// A Protobuf descriptor set.
    pub descriptor_file: Option<PathBuf>,
    /// A JSON Schema instead.
    pub json_file: Option<PathBuf>,
    /// An Avro schema instead.
    pub avro_file: Option<PathBuf>,
}

/// `[[validations]]`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ValidationSection {
    /// Its name in metrics and events.
    pub name: String,
    /// The topics.
    pub filter: String,
    /// The name of a schema.
    pub schema: String,
    /// A message type of that schema, if it is Protobuf's.
    #[serde(default)]
    pub message_type: String,
}

/// `[[webhooks]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebhookSection {
    /// Its name in actions.
    pub name: String,
    /// The template of the URL.
    pub url: String,
    /// The request method.
    pub method: WebhookMethod,
    /// Templates of headers.
    pub headers: BTreeMap<String, String>,
    /// The template of the body.
    pub body: String,
    /// The file that holds `${secret}`.
    pub secret_file: Option<PathBuf>,
    /// The environment variable that holds it instead.
    pub secret_env: Option<String>,
    /// The authorities of the server.
    pub ca_file: Option<PathBuf>,
    /// Time for one request.
    pub timeout: Text<Span>,
    /// The template of the key whose rows keep their order.
    pub order_key: String,
    /// Most requests at once.
    pub parallel: usize,
    /// See [`SinkSection::order_field`].
    pub order_field: Option<String>,
}

/// The method of a webhook's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WebhookMethod {
    /// `POST`
    Post,
    /// `PUT`
    Put,
}

/// `[[bridges]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BridgeSection {
    /// Its name in actions.
    pub name: String,
    /// The other broker.
    pub url: String,
    /// Whether to speak MQTT 5.0, or else 3.1.1.
    pub mqtt5: bool,
    /// The User Name.
    pub username: Option<String>,
    /// The file that holds the Password.
    pub secret_file: Option<PathBuf>,
    /// The environment variable that holds it instead.
    pub secret_env: Option<String>,
    /// The authorities of the other broker.
    pub ca_file: Option<PathBuf>,
    /// This node's client certificate.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// The template of outgoing topics.
    pub topic: String,
    /// The template of outgoing payloads.
    pub payload: String,
    /// The template of the outgoing RETAIN flag.
    pub retain: String,
    /// Filters to subscribe to at the other broker.
    pub subscribe: Vec<String>,
    /// The template of the topics that incoming messages get here.
    pub local_topic: String,
    /// What is removed from the start of an incoming topic, before that template reads it.
    pub remote_prefix: String,
    /// Other prefixes for some incoming topics. The first match applies.
    pub remap: Vec<Remap>,
    /// The ClientId, in which `${node}` is this node's name.
    pub client_id: Option<String>,
    /// The template of the outgoing Message Expiry Interval, in place of the row's own.
    pub expiry: Option<String>,
    /// Tried in turn when a connection fails.
    pub fallback_urls: Vec<String>,
}

/// An entry of `bridges.remap`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remap {
    /// The topics of the other broker that it applies to.
    pub filter: String,
    /// What is removed from their start.
    #[serde(default)]
    pub remote: String,
    /// What is put there.
    #[serde(default)]
    pub local: String,
}

/// `[[sinks]]`, which `verge-cloud` reads.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SinkSection {
    /// Its name in actions.
    pub name: String,
    /// What it writes to.
    #[serde(rename = "type")]
    pub kind: SinkKind,
    /// Kafka's bootstrap servers.
    pub brokers: Vec<String>,
    /// The address of any other server.
    pub url: Option<String>,
    /// The account, where the URL does not name it.
    pub username: Option<String>,
    /// The file that holds the password or token.
    pub secret_file: Option<PathBuf>,
    /// The environment variable that holds it instead.
    pub secret_env: Option<String>,
    /// The authorities of the server.
    pub ca_file: Option<PathBuf>,
    /// The template of Kafka's topic, or of the key of a Redis stream.
    pub topic: Option<String>,
    /// The template of Kafka's key.
    pub key: Option<String>,
    /// The template of Kafka's value.
    pub value: String,
    /// Templates of Kafka's headers.
    pub headers: BTreeMap<String, String>,
    /// Properties of librdkafka.
    pub options: BTreeMap<String, String>,
    /// The table, collection or measurement.
    pub table: Option<String>,
    /// Templates of columns; the row's fields if empty.
    pub columns: BTreeMap<String, String>,
    /// The types of a Delta table's columns, where their first values should not decide.
    pub types: BTreeMap<String, String>,
    /// A statement to run for each row, in place of `table`.
    pub sql: Option<String>,
    /// The columns that are InfluxDB's tags.
    pub tags: Vec<String>,
    /// A field to add to each row, with its unique id.
    pub id_field: Option<String>,
    /// A field to add to each row whose message has a `traceparent`, with that value.
    pub trace_field: Option<String>,
    /// Most rows of one write.
    pub batch_rows_max: usize,
    /// How long rows wait for a fuller batch.
    pub linger: Text<Span>,
    /// Time for one write.
    pub timeout: Text<Span>,
    /// A field to add to each row, with a number that orders the rows of its client.
    pub order_field: Option<String>,
    /// How long rows wait for those that a client has left at its previous node.
    pub order_wait: Text<Span>,
    /// The columns of a unique key. A row replaces an older one with the same values.
    pub upsert: Vec<String>,
    /// The id with which Schema Registry's framing begins each value.
    pub schema_id: Option<u32>,
    /// The place of a Protobuf message type in that schema.
    pub message_indexes: Vec<u32>,
    /// The time of Kafka's records.
    pub record_time: RecordTime,
}

/// What a sink writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SinkKind {
    /// A Kafka topic.
    Kafka,
    /// A table of PostgreSQL or TimescaleDB.
    Postgres,
    /// A table of MySQL or MariaDB.
    Mysql,
    /// A ClickHouse table.
    Clickhouse,
    /// InfluxDB's line protocol.
    Influxdb,
    /// A Redis stream.
    Redis,
    /// A MongoDB collection.
    Mongodb,
    /// A Delta table of the lake.
    Delta,
}

/// `[[sources]]`, which `verge-cloud` reads: Kafka records that become messages.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SourceSection {
    /// Its name in metrics, and in its consumer group.
    pub name: String,
    /// Kafka's bootstrap servers.
    pub brokers: Vec<String>,
    /// Kafka's topics.
    pub topics: Vec<String>,
    /// The SASL account.
    pub username: Option<String>,
    /// The file that holds its password.
    pub secret_file: Option<PathBuf>,
    /// The environment variable that holds it instead.
    pub secret_env: Option<String>,
    /// The authorities of Kafka's servers.
    pub ca_file: Option<PathBuf>,
    /// Properties of librdkafka.
    pub options: BTreeMap<String, String>,
    /// The name of the entry of `[[bridges]]` that publishes the records.
    pub bridge: String,
}

impl SinkKind {
    /// The value of `type`, and the name of its cargo feature.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Clickhouse => "clickhouse",
            Self::Influxdb => "influxdb",
            Self::Redis => "redis",
            Self::Mongodb => "mongodb",
            Self::Delta => "delta",
        }
    }
}

impl BridgeSection {
    /// How a row becomes a message for the other broker.
    #[must_use]
    pub fn outgoing(&self) -> PublishSpec {
        let (topic, payload) = (self.topic.clone(), Some(self.payload.clone()));
        let (qos, retain) = (Some(1.into()), Some(self.retain.as_str().into()));
        let expiry = self.expiry.as_deref().map(Into::into);
        PublishSpec { topic, payload, qos, retain, expiry, ..PublishSpec::default() }
    }

    /// How a message of the other broker becomes one of this node.
    #[must_use]
    pub fn incoming(&self) -> PublishSpec {
        PublishSpec { topic: self.local_topic.clone(), ..PublishSpec::default() }
    }
}

impl Default for WebhookSection {
    fn default() -> Self {
        Self {
            name: String::new(),
            url: String::new(),
            method: WebhookMethod::Post,
            headers: BTreeMap::new(),
            body: "${.}".to_owned(),
            secret_file: None,
            secret_env: None,
            ca_file: None,
            timeout: Text(Span(Duration::from_secs(10))),
            order_key: "${clientid}".to_owned(),
            parallel: 16,
            order_field: None,
        }
    }
}

impl Default for BridgeSection {
    fn default() -> Self {
        Self {
            name: String::new(),
            url: String::new(),
            mqtt5: true,
            username: None,
            secret_file: None,
            secret_env: None,
            ca_file: None,
            cert: None,
            key: None,
            topic: "${topic}".to_owned(),
            payload: "${payload}".to_owned(),
            retain: "${flags.retain}".to_owned(),
            subscribe: Vec::new(),
            local_topic: "${topic}".to_owned(),
            remote_prefix: String::new(),
            remap: Vec::new(),
            client_id: None,
            expiry: None,
            fallback_urls: Vec::new(),
        }
    }
}

impl SinkSection {
    /// The database server that it names.
    #[must_use]
    pub fn server<'a>(&'a self, password: Option<&'a str>) -> Server<'a> {
        Server::new(self.url.as_deref().unwrap_or_default(), password, self.ca_file.as_deref())
    }
}

impl Default for SinkSection {
    fn default() -> Self {
        Self {
            name: String::new(),
            kind: SinkKind::Kafka,
            brokers: Vec::new(),
            url: None,
            username: None,
            secret_file: None,
            secret_env: None,
            ca_file: None,
            topic: None,
            key: None,
            value: "${.}".to_owned(),
            headers: BTreeMap::new(),
            options: BTreeMap::new(),
            table: None,
            columns: BTreeMap::new(),
            types: BTreeMap::new(),
            sql: None,
            tags: Vec::new(),
            id_field: None,
            trace_field: None,
            batch_rows_max: 16_384,
            linger: Text(Span(Duration::from_millis(100))),
            timeout: Text(Span(Duration::from_secs(30))),
            order_field: None,
            order_wait: Text(Span(Duration::from_secs(10))),
            upsert: Vec::new(),
            schema_id: None,
            message_indexes: Vec::new(),
            record_time: RecordTime::Rule,
        }
    }
}
