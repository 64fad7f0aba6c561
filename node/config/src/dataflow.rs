//! The sections of rules, schemas, and the systems that rows go to and come from.

mod check;
mod options;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use verge_connect::Server;
use verge_rules::action::PublishSpec;

pub(crate) use self::check::{applies, check};
pub(crate) use self::options::check as check_options;
pub use self::options::{RecordTime, TableSection};
use super::text::{Span, Text};
use crate::keys::section;
use crate::text::{millis, secs};

section! {
    /// `[[schemas]]`
    SchemaSection {
        /// name in rules and validations
        name: String => required,
        /// Protobuf: output of protoc --include_imports --descriptor_set_out
        descriptor_file: Option<PathBuf>,
        /// a JSON Schema instead
        json_file: Option<PathBuf>,
        /// an Avro schema instead
        avro_file: Option<PathBuf>,
    }
}

section! {
    /// `[[validations]]`
    ValidationSection {
        /// name in metrics and events
        name: String => required,
        /// topics that it applies to
        filter: String => required,
        /// name of the schema; other payloads get 0x99
        schema: String => required,
        /// message type of a Protobuf schema
        message_type: String,
    }
}

section! {
    /// `[[webhooks]]`
    WebhookSection {
        /// name in actions
        name: String => required,
        /// URL, with placeholders in its path and query
        url: String => required,
        /// request method
        method: WebhookMethod = WebhookMethod::Post,
        /// request headers, with placeholders
        headers: BTreeMap<String, String>,
        /// request body, with placeholders
        body: String = "${.}".into(),
        /// file whose first line is the value of ${secret} in url, headers and body
        secret_file: Option<PathBuf>,
        /// environment variable that holds it instead
        secret_env: Option<String>,
        /// CA certificates of the server, in place of the system's
        ca_file: Option<PathBuf>,
        /// time for one request
        timeout: Text<Span> = secs(10),
        /// rows with the same value are sent in order, with placeholders
        order_key: String = "${clientid}".into(),
        /// field that is added to each row, with a number that orders the rows of its client
        order_field: Option<String>,
        /// most requests at once, 1 to 64
        parallel: usize = 16,
    }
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

section! {
    /// `[[bridges]]`
    BridgeSection {
        /// name in actions and sources
        name: String => required,
        /// the other broker, as tcp://, tls://, ws://, wss:// or quic://
        url: String => required,
        /// further addresses with the same scheme, tried in turn when a connection fails
        fallback_urls: Vec<String>,
        /// speak MQTT 5.0; otherwise 3.1.1
        mqtt5: bool = true,
        /// User Name
        username: Option<String>,
        /// file whose first line is the Password
        secret_file: Option<PathBuf>,
        /// environment variable that holds it instead
        secret_env: Option<String>,
        /// CA certificates of the other broker, in place of the system's
        ca_file: Option<PathBuf>,
        /// client certificate
        cert: Option<PathBuf>,
        /// private key of the client certificate
        key: Option<PathBuf>,
        /// topic of outgoing messages, with placeholders
        topic: String = "${topic}".into(),
        /// payload of outgoing messages, with placeholders
        payload: String = "${payload}".into(),
        /// RETAIN flag of outgoing messages: "true", "false" or a placeholder
        retain: String = "${flags.retain}".into(),
        /// filters whose messages come from the other broker
        subscribe: Vec<String>,
        /// topic that incoming messages get here, with placeholders
        local_topic: String = "${topic}".into(),
        /// prefix that is removed from incoming topics before local_topic applies
        remote_prefix: String,
        /// other prefixes for some incoming topics, each with filter, remote and local
        remap: Vec<Remap>,
        /// ClientId, in which ${node} is this node's name
        client_id: Option<String>,
        /// Message Expiry Interval of outgoing messages in seconds, with placeholders
        expiry: Option<String>,
    }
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

section! {
    /// `[[sinks]]`, which `verge-cloud` reads.
    SinkSection {
        /// name in actions
        name: String => required,
        /// type of the sink
        #[serde(rename = "type")]
        kind: SinkKind = SinkKind::Kafka => required named("type"),
        /// kafka: bootstrap servers, as HOST:PORT
        brokers: Vec<String>,
        /// all but kafka and delta: address of the server, without a password
        url: Option<String>,
        /// kafka, clickhouse, influxdb: account
        username: Option<String>,
        /// file whose first line is the password or token
        secret_file: Option<PathBuf>,
        /// environment variable that holds it instead
        secret_env: Option<String>,
        /// CA certificates of the server; makes the connection use TLS
        ca_file: Option<PathBuf>,
        /// kafka, redis: topic or stream key, with placeholders
        topic: Option<String>,
        /// kafka: record key, with placeholders
        key: Option<String>,
        /// kafka: record value, with placeholders
        value: String = "${.}".into(),
        /// kafka: record headers, with placeholders
        headers: BTreeMap<String, String>,
        /// kafka: properties of librdkafka, such as compression.type
        options: BTreeMap<String, String>,
        /// all but kafka and redis: table, collection or measurement
        table: Option<String>,
        /// all but kafka: columns, with placeholders; the row's fields if empty
        columns: BTreeMap<String, String>,
        /// delta: types of columns: string, long, double, boolean, timestamp or binary
        types: BTreeMap<String, String>,
        /// postgres, mysql: statement for each row in place of table; placeholders are parameters
        sql: Option<String>,
        /// influxdb: columns that are tags
        tags: Vec<String>,
        /// field that is added to each row, with the row's unique id
        id_field: Option<String>,
        /// field that is added to a row, with the traceparent of its message
        trace_field: Option<String>,
        /// field that is added to each row, with a number that orders the rows of its client
        order_field: Option<String>,
        /// how long rows wait for those that a client has left at its previous node
        order_wait: Text<Span> = secs(10),
        /// postgres, mysql: columns of a unique key; a row replaces one that is older by order_field
        upsert: Vec<String>,
        /// kafka: begins each value with Schema Registry's framing for this schema
        schema_id: Option<u32>,
        /// kafka: place of a Protobuf message type in that schema; [0] is the first
        message_indexes: Vec<u32>,
        /// kafka: time of each record
        record_time: RecordTime = RecordTime::Rule,
        /// rows at which a write starts without waiting
        batch_rows_max: usize = 16_384,
        /// how long rows wait for a batch to fill
        linger: Text<Span> = millis(100),
        /// time for one write
        timeout: Text<Span> = secs(30),
    }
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

section! {
    /// `[[sources]]`, which `verge-cloud` reads: Kafka records that become messages.
    SourceSection {
        /// name in metrics; the consumer group is verge-NAME
        name: String => required,
        /// bootstrap servers, as HOST:PORT
        brokers: Vec<String> => required,
        /// Kafka topics
        topics: Vec<String> => required,
        /// SASL account
        username: Option<String>,
        /// file whose first line is its password
        secret_file: Option<PathBuf>,
        /// environment variable that holds it instead
        secret_env: Option<String>,
        /// CA certificates of the servers; makes the connection use TLS
        ca_file: Option<PathBuf>,
        /// properties of librdkafka, such as group.id
        options: BTreeMap<String, String>,
        /// name of the entry of [[bridges]] that publishes the records
        bridge: String => required,
    }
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

impl SinkSection {
    /// The database server that it names.
    #[must_use]
    pub fn server<'a>(&'a self, password: Option<&'a str>) -> Server<'a> {
        Server::new(self.url.as_deref().unwrap_or_default(), password, self.ca_file.as_deref())
    }
}
