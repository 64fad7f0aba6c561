//! Exchanges messages with another broker, at QoS 1 and at least once in each direction.
//!
//! Each direction has a connection of its own. `verge-cloud` publishes Kafka records through the
//! outgoing one.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use verge_broker_core::rules::{Custody, Ingress};
use verge_broker_core::shard::api::Mail;
use verge_mqtt_proto::{ProtocolVersion, QoS, ReasonCode};
use verge_rules::action::Publisher;
use verge_rules::{Destination, Value};

use super::backlog::Reader;
use crate::access::files::Secret;
use crate::config::dataflow::BridgeSection;
use crate::shard::{ShardMail, ShardMailbox};
use crate::tools::client::net::{ConnectOptions, Connection, NetError};
use crate::tools::client::tls::TlsOptions;
use crate::tools::client::{
    Address, ClientSession, Event, Incoming, Publication, Scheme, SessionOptions,
};

/// Time for connecting, and for each acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The pause before the incoming connection is made again.
const RECONNECT_AFTER: Duration = Duration::from_secs(2);

/// How long the other broker keeps messages for the incoming connection.
const SESSION_EXPIRY_SECS: u32 = 7 * 86_400;

/// Reasons that refuse one message. After any other, it is sent again.
const REJECTIONS: [ReasonCode; 3] =
    [ReasonCode::NotAuthorized, ReasonCode::TopicNameInvalid, ReasonCode::PayloadFormatInvalid];

/// One entry of `[[bridges]]`.
pub struct Bridge {
    pub(super) destination: Destination,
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

    /// Sends the rows of the bridge's stream. It connects when there are any.
    pub(super) async fn send(self: Arc<Self>, mut stream: Reader) {
        loop {
            match self.send_over_one_connection(&mut stream).await {
                Ok(()) => Reader::rest().await,
                Err(cause) => stream.back_off(cause).await,
            }
        }
    }

    /// Publishes the other broker's messages at this node.
    pub(super) async fn receive(self: Arc<Self>, shard: ShardMailbox) {
        while !self.filters.is_empty() {
            let Err(cause) = self.receive_over_one_connection(&shard).await;
            tracing::warn!(from = %self.destination, cause, "no messages are received; connecting again");
            sleep(RECONNECT_AFTER).await;
        }
    }

    fn options(&self, role: &str) -> SessionOptions {
        SessionOptions {
            client_id: format!("{}-{role}", self.session.client_id),
            ..self.session.clone()
        }
    }

    async fn send_over_one_connection(&self, stream: &mut Reader) -> Result<(), String> {
        let mut page = stream.page().await?;
        if page.is_empty() {
            return Ok(());
        }
        let mut session = self.session("out");
        let mut connection = self.connect(&mut session).await?;
        loop {
            let (seqs, rows): (Vec<u64>, Vec<Value>) =
                page.into_iter().map(|row| (row.seq, row.value)).unzip();
            if let Some(last) = seqs.last() {
                self.publish(&mut connection, &rows).await?.iter().for_each(|it| stream.reject(it));
                stream.done(*last).await;
            } else {
                tokio::select! {
                    // It serves the keep alive meanwhile, and reports only the connection's end.
                    _ = connection.next() => return Ok(()),
                    () = Reader::rest() => {}
                }
            }
            page = stream.page().await?;
        }
    }

    async fn receive_over_one_connection(
        &self,
        shard: &ShardMailbox,
    ) -> Result<std::convert::Infallible, String> {
        let mut session = ClientSession::new(SessionOptions {
            clean_start: false,
            session_expiry_secs: SESSION_EXPIRY_SECS,
            ..self.options("in")
        });
        let mut connection = self.connect(&mut session).await?;
        let filters: Vec<(&str, QoS)> =
            self.filters.iter().map(|it| (it.as_str(), QoS::AtLeastOnce)).collect();
        // Waiting for the SUBACK would acknowledge queued messages before they are stored here.
        connection.begin_subscribe(&filters).map_err(|error| error.to_string())?;
        loop {
            // The connection writes acknowledgements only once all its messages have been taken.
            match connection.next().await.map_err(|error| error.to_string())? {
                Event::Message(message) => self.take(message, shard).await?,
                Event::Subscribed(_, reasons) => {
                    if let Some(reason) = reasons.into_iter().find(|reason| reason.is_error()) {
                        return Err(NetError::Refused(reason).to_string());
                    }
                }
                Event::Disconnected { reason, .. } => return Err(reason.name().to_owned()),
                Event::Connected { .. }
                | Event::Refused { .. }
                | Event::Published(..)
                | Event::Unsubscribed(..) => {}
            }
        }
    }

    /// Returns when this node has custody of a message.
    async fn take(&self, message: Incoming, shard: &ShardMailbox) -> Result<(), String> {
        let row = Value::object([
            (
                "topic",
                message.topic.strip_prefix(&self.remote_prefix).unwrap_or(&message.topic).into(),
            ),
            ("payload", message.payload.into()),
            ("qos", message.qos.bits().into()),
            ("retain", message.retain.into()),
        ]);
        let publication = match self.incoming.publication(&row) {
            Ok(publication) => publication,
            Err(cause) => {
                tracing::warn!(from = %self.destination, cause, "a message is dropped");
                return Ok(());
            }
        };
        let (answer, is_stored) = oneshot::channel();
        let custody =
            Custody(Box::new(move |is_stored| answer.send(is_stored).unwrap_or_default()));
        let ingress = Ingress { source: self.destination.clone(), publication, custody };
        shard.put(ShardMail(Mail::Ingress(Box::new(ingress))));
        (is_stored.await == Ok(true))
            .then_some(())
            .ok_or("this node cannot store the message".into())
    }
}
