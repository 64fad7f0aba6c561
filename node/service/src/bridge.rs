//! Exchanges messages with another broker, at QoS 1 and at least once in each direction.
//!
//! Each direction has a connection of its own. `verge-cloud` publishes Kafka records through the
//! outgoing one.

use std::time::Duration;

use tokio::time::timeout;
use verge_client::net::{ConnectOptions, Connection};
use verge_client::tls::TlsOptions;
use verge_client::{Address, ClientSession, Incoming, Publication, Scheme, SessionOptions};
use verge_config::dataflow::BridgeSection;
use verge_mqtt_proto::{ProtocolVersion, ReasonCode};
use verge_rules::action::Publisher;
use verge_rules::{Destination, Value};
use verge_runtime::files::Secret;

/// Time for connecting, and for each acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Reasons that refuse one message. After any other, it is sent again.
const REJECTIONS: [ReasonCode; 3] =
    [ReasonCode::NotAuthorized, ReasonCode::TopicNameInvalid, ReasonCode::PayloadFormatInvalid];

/// One entry of `[[bridges]]`.
pub struct Bridge {
    destination: Destination,
    address: Address,
    connect: ConnectOptions,
    session: SessionOptions,
    outgoing: Publisher,
    incoming: Publisher,
    filters: Vec<String>,
    remote_prefix: String,
}

impl Bridge {
    /// Reads the secret and the certificates of the entry `key`, at the node with this name.
    ///
    /// # Errors
    /// One line that names the key and the cause.
    pub fn new(key: &str, section: &BridgeSection, node: &str) -> Result<Self, String> {
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let address: Address =
            section.url.parse().map_err(|cause| format!("{key}.url: {cause}"))?;
        let identity = section.cert.clone().zip(section.key.clone());
        let tls = TlsOptions { ca: section.ca_file.clone(), identity, insecure: false };
        let tls = (!matches!(address.scheme, Scheme::Tcp | Scheme::Ws))
            .then(|| tls.client_config())
            .transpose();
        let version = if section.mqtt5 { ProtocolVersion::V5 } else { ProtocolVersion::V4 };
        Ok(Self {
            destination: Destination::new(Destination::BRIDGE, &section.name)?,
            address,
            connect: ConnectOptions {
                timeout: TIMEOUT,
                tls: tls.map_err(|it| format!("{key}: {it}"))?,
            },
            session: SessionOptions {
                username: section.username.clone(),
                password: secret.map(|secret| secret.expose().into()),
                ..SessionOptions::new(&format!("{node}-{}", section.name), version)
            },
            outgoing: Publisher::compile(&section.outgoing())?,
            incoming: Publisher::compile(&section.incoming())?,
            filters: section.subscribe.clone(),
            remote_prefix: section.remote_prefix.clone(),
        })
    }

    /// A new session for one connection. `role` makes its ClientId unique.
    #[must_use]
    pub fn session(&self, role: &str) -> ClientSession {
        ClientSession::new(self.options(role))
    }

    /// Connects to the other broker.
    ///
    /// # Errors
    /// It does not answer, or refuses.
    pub async fn connect<'s>(
        &self,
        session: &'s mut ClientSession,
    ) -> Result<Connection<'s>, String> {
        Connection::connect(&self.address, &self.connect, session)
            .await
            .map_err(|it| it.to_string())
    }

    /// Publishes rows, and waits until the other broker has acknowledged them. Returns the causes
    /// of those that it refuses for good.
    ///
    /// # Errors
    /// The rows must be sent again.
    pub async fn publish(
        &self,
        connection: &mut Connection<'_>,
        rows: &[Value],
    ) -> Result<Vec<String>, String> {
        let (mut tickets, mut rejections) = (Vec::new(), Vec::new());
        for row in rows {
            let ticket = self.outgoing.publication(row).and_then(|it| {
                let (topic, payload) = (it.topic.as_str().to_owned(), it.payload);
                let message = Publication { topic, payload, qos: it.qos, retain: it.retain };
                connection.publish(message).map_err(|error| error.to_string())
            });
            ticket.map_or_else(|cause| rejections.push(cause), |ticket| tickets.push(ticket));
        }
        for ticket in tickets {
            let reasons = timeout(TIMEOUT, connection.wait(ticket))
                .await
                .map_err(|_| "no acknowledgement in time")?;
            match reasons.map_err(|error| error.to_string())?.into_iter().find(|it| it.is_error()) {
                Some(reason)
                    if REJECTIONS.contains(&reason) || reason == ReasonCode::PacketTooLarge =>
                {
                    rejections.push(reason.name().to_owned());
                }
                Some(reason) => return Err(reason.name().to_owned()),
                None => {}
            }
        }
        Ok(rejections)
    }

    /// The options of one connection. `role` makes its ClientId unique.
    #[must_use]
    pub fn options(&self, role: &str) -> SessionOptions {
        SessionOptions {
            client_id: format!("{}-{role}", self.session.client_id),
            ..self.session.clone()
        }
    }

    /// The outbox stream of outgoing messages.
    #[must_use]
    pub fn destination(&self) -> &Destination {
        &self.destination
    }

    /// The filters to subscribe to at the other broker.
    #[must_use]
    pub fn filters(&self) -> &[String] {
        &self.filters
    }

    /// What a message from the other broker is published as.
    ///
    /// # Errors
    /// The templates give no valid message.
    pub fn localise(&self, message: Incoming) -> Result<verge_rules::action::Publication, String> {
        let row = Value::object([
            (
                "topic",
                message.topic.strip_prefix(&self.remote_prefix).unwrap_or(&message.topic).into(),
            ),
            ("payload", message.payload.into()),
            ("qos", message.qos.bits().into()),
            ("retain", message.retain.into()),
        ]);
        self.incoming.publication(&row)
    }
}
