//! Exchanges messages with another broker, at QoS 1 and at least once in each direction.
//!
//! One connection carries both directions. `verge-cloud` publishes Kafka records in the same way.
//!
//! | file | responsibility |
//! |---|---|
//! | `mapping` | rows to messages, and remote topics to local ones |
//! | `protocol` | the MQTT of one connection, without I/O |
//! | `link` | its transport |
//! | `exchange` | connects, and sends rows again or gives them up |
//! | `sharing`, `lock` | one session at the other broker for all nodes of a mesh |
//! | `repeats` | a source's last commands, for its next node |

mod exchange;
mod fence;
mod link;
mod lock;
mod mapping;
mod protocol;
mod repeats;
mod sharing;

use std::time::Duration;

use tokio::time::timeout;
use verge_client::net::{ConnectOptions, Connection, NetError, Transport, open};
use verge_client::tls::TlsOptions;
use verge_client::{Address, ClientSession, Publication, Scheme, SessionOptions};
use verge_config::dataflow::BridgeSection;
use verge_model::hash::fnv1a;
use verge_mqtt_proto::{ProtocolVersion, ReasonCode, TopicName};
use verge_rules::{Destination, Value};
use verge_runtime::files::Secret;

pub use self::exchange::{Exchange, Incoming, Receipt, Report};
pub use self::lock::Fitness;
use self::mapping::Mapping;
pub use self::mapping::MappingError;
use self::protocol::Message;
pub use self::sharing::{Sharing, StoredSession};

/// The other broker is asked to keep the messages for a bridge that subscribes without limit.
const SESSION_EXPIRY_SECS: u32 = u32::MAX;

/// Time for connecting, and for each acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The longest pause between attempts to connect.
const RECONNECT_MAX: Duration = Duration::from_secs(4);

/// The User Property that names the shared session to which a message must not return.
const SENT_BY: &str = "verge-bridge";

/// Reasons that refuse one message. After any other, it is sent again.
const REJECTIONS: [ReasonCode; 4] = [
    ReasonCode::NotAuthorized,
    ReasonCode::TopicNameInvalid,
    ReasonCode::PayloadFormatInvalid,
    ReasonCode::PacketTooLarge,
];

/// The address of a bridge that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("{0}")]
    Url(NetError),
    #[error("fallback_urls[{index}]: {cause}")]
    Fallback { index: usize, cause: NetError },
}

/// One entry of `[[bridges]]`.
pub struct Bridge {
    destination: Destination,
    address: Address,
    fallbacks: Vec<Address>,
    connect: ConnectOptions,
    session: SessionOptions,
    /// Whether the ClientId is configured.
    is_named: bool,
    /// The ClientId of the session that the nodes of a mesh share.
    shared_id: Option<String>,
    mapping: Mapping,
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
        let client_id = section.client_id.as_ref().map(|it| it.replace("${node}", node));
        let client_id = client_id.unwrap_or_else(|| format!("{node}-{}", section.name));
        Ok(Self {
            destination: Destination::new(Destination::BRIDGE, &section.name)?,
            address,
            fallbacks: section.fallback_urls.iter().filter_map(|url| url.parse().ok()).collect(),
            connect: ConnectOptions {
                timeout: TIMEOUT,
                tls: tls.map_err(|it| format!("{key}: {it}"))?,
            },
            session: SessionOptions {
                username: section.username.clone(),
                password: secret.map(|secret| secret.expose().into()),
                ..SessionOptions::new(&client_id, version)
            },
            is_named: section.client_id.is_some(),
            shared_id: None,
            mapping: Mapping::new(section)?,
        })
    }

    /// The same, at a node of the mesh with this fingerprint. Nodes share a session if they have the
    /// same login, and would publish the same messages.
    #[must_use]
    pub fn in_mesh(self, section: &BridgeSection, mesh: u64) -> Self {
        let BridgeSection { name, username, local_topic, remote_prefix, remap, .. } = section;
        let filters = std::collections::BTreeSet::from_iter(&section.subscribe);
        let terms = serde_json::json!([mesh, username, filters, local_topic, remote_prefix, remap]);
        let id = format!("{name}-{:016x}", fnv1a(terms.to_string().into_bytes()));
        Self { shared_id: (!self.is_named && !filters.is_empty()).then_some(id), ..self }
    }

    fn is_shared(&self) -> bool {
        self.shared_id.is_some()
    }

    /// Marks a message that the shared session would receive: No Local holds only within one session.
    fn mark_as_own(&self, message: &mut Message) {
        if let Some(id) = self.shared_id.as_deref().filter(|_| self.mapping.selects(&message.topic))
        {
            message.properties.user_properties.push((SENT_BY.into(), id.into()));
        }
    }

    fn is_own(&self, message: &Message) -> bool {
        let mut pairs = message.properties.user_properties.iter();
        pairs.any(|(name, id)| **name == *SENT_BY && Some(&**id) == self.shared_id.as_deref())
    }

    /// For each filter, a topic that its messages could get here.
    #[must_use]
    pub fn local_topics(&self) -> Vec<TopicName> {
        self.mapping.examples()
    }

    async fn open(&self, closed: usize) -> Result<Box<dyn Transport>, String> {
        let opened = timeout(TIMEOUT, open(self.address_after(closed), &self.connect)).await;
        let opened = opened.map_err(|_| "no connection in time")?;
        opened.map(|(transport, _)| transport).map_err(|error| error.to_string())
    }

    /// The address for an exchange that has given up so many connections.
    fn address_after(&self, closed: usize) -> &Address {
        let fallback = (closed % (1 + self.fallbacks.len())).checked_sub(1);
        fallback.map_or(&self.address, |at| &self.fallbacks[at])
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

    /// Connects to each address.
    pub async fn check(&self, role: &str) -> Result<(), CheckError> {
        let reach = async |address| {
            Connection::connect(address, &self.connect, &mut self.session(role)).await.map(drop)
        };
        reach(&self.address).await.map_err(CheckError::Url)?;
        for (index, address) in self.fallbacks.iter().enumerate() {
            reach(address).await.map_err(|cause| CheckError::Fallback { index, cause })?;
        }
        Ok(())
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
            let ticket = self.mapping.outgoing.publication(row).and_then(|it| {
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
                Some(reason) if REJECTIONS.contains(&reason) => {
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
        &self.mapping.filters
    }

    /// The ClientId of the session that a node has to itself when it subscribes.
    #[must_use]
    pub fn own_client_id(&self) -> String {
        if self.is_named { self.session.client_id.clone() } else { self.options("in").client_id }
    }

    /// The ClientId of the session that the nodes of a mesh share, if they do.
    #[must_use]
    pub fn shared_client_id(&self) -> Option<&str> {
        self.shared_id.as_deref()
    }

    /// The options of a node's connection.
    fn node_options(&self) -> SessionOptions {
        if !self.filters().is_empty() {
            self.persistent(self.shared_id.clone().unwrap_or_else(|| self.own_client_id()))
        } else if self.is_named {
            self.session.clone()
        } else {
            self.options("out")
        }
    }

    /// The options for a session that the other broker keeps.
    fn persistent(&self, client_id: String) -> SessionOptions {
        let session_expiry_secs = SESSION_EXPIRY_SECS;
        SessionOptions {
            client_id,
            clean_start: false,
            session_expiry_secs,
            ..self.session.clone()
        }
    }
}
