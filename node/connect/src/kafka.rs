//! What Kafka's sinks and sources share: their settings, and the test of a connection.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{DeliveryResult, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext};

/// Longest wait for a server's first answer.
const REACH_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Keeps the first reason for which a connection failed. librdkafka reports it only here.
#[derive(Default)]
struct Cause(OnceLock<String>);

impl ClientContext for Cause {
    /// The caller reports the cause. A source's settings would also be warned of on each check.
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(Code::AllBrokersDown) {
            self.0.get_or_init(|| reason.to_owned());
        }
    }
}

impl ProducerContext for Cause {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// The settings that sinks and sources share. `options` override them.
pub fn client_config(
    brokers: &[String],
    (username, password): (Option<&str>, Option<&str>),
    ca_file: Option<&Path>,
    options: &BTreeMap<String, String>,
) -> Result<ClientConfig, String> {
    // Otherwise OpenSSL frees its state at exit, while librdkafka's threads still use it.
    openssl_sys::init();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers.join(",")).set("client.id", "verge");
    let protocols = [["plaintext", "ssl"], ["sasl_plaintext", "sasl_ssl"]];
    config.set(
        "security.protocol",
        protocols[usize::from(username.is_some())][usize::from(ca_file.is_some())],
    );
    if let Some(username) = username {
        config.set("sasl.mechanism", "SCRAM-SHA-512").set("sasl.username", username);
        config.set("sasl.password", password.unwrap_or_default());
    }
    if let Some(path) = ca_file {
        config.set("ssl.ca.pem", verge_runtime::files::read("ca_file", path)?);
    }
    config.extend(options.clone());
    match config.create_native_config() {
        Err(KafkaError::ClientConfig(_, cause, key, _)) => Err(format!("options: {key}: {cause}")),
        Ok(_) | Err(_) => Ok(config),
    }
}

/// Connects, and returns the cluster's topics. It blocks for at most half of `timeout`.
pub fn reach(config: &ClientConfig, timeout: Duration) -> Result<Metadata, String> {
    let producer: ThreadedProducer<Cause> =
        config.create_with_context(Cause::default()).map_err(|error| error.to_string())?;
    let metadata = producer.client().fetch_metadata(None, REACH_TIMEOUT_MAX.min(timeout / 2));
    metadata.map_err(|error| producer.context().0.get().cloned().unwrap_or(error.to_string()))
}
