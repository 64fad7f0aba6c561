//! The tasks of a bridge at a node: one sends its outbox stream, and one receives.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;
use verge_broker_core::rules::{Custody, Ingress};
use verge_broker_core::shard::api::Mail;
use verge_client::net::NetError;
use verge_client::{ClientSession, Event, Incoming, SessionOptions};
use verge_mqtt_proto::QoS;
use verge_rules::Value;
use verge_service::bridge::Bridge;

use super::backlog::Reader;
use crate::mailbox::shard::{ShardMail, ShardMailbox};

/// The pause before the incoming connection is made again.
const RECONNECT_AFTER: Duration = Duration::from_secs(2);

/// How long the other broker keeps messages for the incoming connection.
const SESSION_EXPIRY_SECS: u32 = 7 * 86_400;

/// Sends the rows of the bridge's stream. It connects when there are any.
pub(super) async fn send(bridge: Arc<Bridge>, mut stream: Reader) {
    loop {
        match send_over_one_connection(&bridge, &mut stream).await {
            Ok(()) => Reader::rest().await,
            Err(cause) => stream.back_off(cause).await,
        }
    }
}

/// Publishes the other broker's messages at this node.
pub(super) async fn receive(bridge: Arc<Bridge>, shard: ShardMailbox) {
    while !bridge.filters().is_empty() {
        let Err(cause) = receive_over_one_connection(&bridge, &shard).await;
        tracing::warn!(from = %bridge.destination(), cause, "no messages are received; connecting again");
        sleep(RECONNECT_AFTER).await;
    }
}

async fn send_over_one_connection(bridge: &Bridge, stream: &mut Reader) -> Result<(), String> {
    let mut page = stream.page().await?;
    if page.is_empty() {
        return Ok(());
    }
    let mut session = bridge.session("out");
    let mut connection = bridge.connect(&mut session).await?;
    loop {
        let (seqs, rows): (Vec<u64>, Vec<Value>) =
            page.into_iter().map(|row| (row.seq, row.value)).unzip();
        if let Some(last) = seqs.last() {
            bridge.publish(&mut connection, &rows).await?.iter().for_each(|it| stream.reject(it));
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
    bridge: &Bridge,
    shard: &ShardMailbox,
) -> Result<std::convert::Infallible, String> {
    let mut session = ClientSession::new(SessionOptions {
        clean_start: false,
        session_expiry_secs: SESSION_EXPIRY_SECS,
        ..bridge.options("in")
    });
    let mut connection = bridge.connect(&mut session).await?;
    let filters: Vec<(&str, QoS)> =
        bridge.filters().iter().map(|it| (it.as_str(), QoS::AtLeastOnce)).collect();
    // Waiting for the SUBACK would acknowledge queued messages before they are stored here.
    connection.begin_subscribe(&filters).map_err(|error| error.to_string())?;
    loop {
        // The connection writes acknowledgements only once all its messages have been taken.
        match connection.next().await.map_err(|error| error.to_string())? {
            Event::Message(message) => take(bridge, message, shard).await?,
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
async fn take(bridge: &Bridge, message: Incoming, shard: &ShardMailbox) -> Result<(), String> {
    let publication = match bridge.localise(message) {
        Ok(publication) => publication,
        Err(cause) => {
            tracing::warn!(from = %bridge.destination(), cause, "a message is dropped");
            return Ok(());
        }
    };
    let (answer, is_stored) = oneshot::channel();
    let custody = Custody(Box::new(move |is_stored| answer.send(is_stored).unwrap_or_default()));
    let ingress = Ingress { source: bridge.destination().clone(), publication, custody };
    shard.put(ShardMail(Mail::Ingress(Box::new(ingress))));
    (is_stored.await == Ok(true)).then_some(()).ok_or("this node cannot store the message".into())
}
