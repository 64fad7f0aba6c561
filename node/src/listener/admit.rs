//! Authenticates a connection whose CONNECT has arrived, and selects its shard.

use std::net::SocketAddr;
use std::sync::Arc;

use verge_access::context::ClientIdBinding;
use verge_access::password::{claimed_principal, credentials};
use verge_broker_core::shard::api::{Admission, ConnectionInfo};
use verge_broker_types::ids::ShardIndex;
use verge_config::sections::Anonymous;
use verge_model::ClientKey;
use verge_mqtt_proto::{Packet, ProtocolVersion, ReasonCode, decode};

use super::terminal::Terminals;
use super::{Doorman, Listener};
use crate::access::{Attempt, PeerCertificate};

/// What the transport has established about a client.
pub(super) struct Origin {
    pub(super) peer: SocketAddr,
    /// Whether the address says who the client is. It does not if it is a proxy's, or if a web
    /// page from another host uses a local browser.
    pub(super) is_own: bool,
    pub(super) certificate: Option<PeerCertificate>,
    /// Set if the client is a terminal.
    pub(super) terminals: Option<Arc<Terminals>>,
}

/// A connection that is ready for its shard, which also answers a client that was refused.
pub(super) struct Admitted {
    pub(super) shard: ShardIndex,
    pub(super) info: ConnectionInfo,
    pub(super) admission: Option<Box<Admission>>,
}

/// `shard` is that of the principal that `bytes` claim; the chain may establish another.
pub(super) async fn admit(
    listener: &Listener,
    doorman: &Doorman,
    origin: Origin,
    (shard, bytes): (ShardIndex, &[u8]),
) -> Admitted {
    let Origin { peer, is_own, certificate, terminals } = origin;
    let mut info =
        listener.info(peer, certificate.as_ref().and_then(|it| it.common_name()).cloned());
    info.allow_anonymous &= is_own || listener.terms.load().anonymous != Anonymous::Loopback;
    let allow_anonymous = info.allow_anonymous;
    let attempt =
        Attempt { behind_proxy: !is_own, allow_anonymous, certificate, ..listener.attempt(peer) };
    let connect = match decode(bytes, ProtocolVersion::V5, &doorman.limits) {
        Ok(Some((Packet::Connect(it), _))) if doorman.shared.things.is_on() => {
            Some(verge_broker_core::things::without_sdk_metrics(&it))
        }
        Ok(Some((Packet::Connect(connect), _))) => Some(connect),
        Ok(_) | Err(_) => None,
    };
    let (terms, subject) = (listener.terms.load_full(), info.certificate_subject.clone());
    let Some(connect) = connect else {
        return Admitted {
            shard,
            info,
            admission: doorman.access.admit(&terms.context, attempt, None).await,
        };
    };
    let claimed = claimed_principal(&connect, subject.as_ref(), doorman.has_users);
    let (username, password) = credentials(&connect);
    let is_scram = connect.properties.authentication_method.is_some();
    let (failures, name) =
        (&doorman.shared.failed_logins, username.filter(|_| !is_scram).unwrap_or(&claimed));
    if username.is_some() || password.is_some() || is_scram {
        // Half of the time to connect is left for the check.
        let delay = failures.delay(peer.ip(), name, doorman.clock.now().mono);
        if !delay.is_zero() {
            tokio::time::sleep(delay.min(doorman.connect_timeout / 2)).await;
        }
    }
    let mut admission = match terminals {
        Some(terminals) => Some(terminals.admit(&terms.context, attempt, &connect, doorman).await),
        None => doorman.access.admit(&terms.context, attempt, Some(&connect)).await,
    };
    let decided = admission.as_ref().and_then(|admission| admission.principal.clone());
    if decided == Some(Err(ReasonCode::BadUserNameOrPassword)) {
        failures.note(peer.ip(), name, doorman.clock.now().mono);
    }
    let principal = decided.and_then(Result::ok).unwrap_or(claimed);
    // The shard refuses a ClientId that the listener does not allow.
    let client_id = match terms.context.client_id == ClientIdBinding::Any {
        true => connect.client_id,
        false => Some(&*principal).filter(|name| !name.is_empty()).or(username).unwrap_or_default(),
    };
    if doorman.access.directory().holds_only_copies() {
        let name = Some(&*principal).filter(|name| !name.is_empty()).or(username);
        doorman.access.complete(admission.get_or_insert_default(), name, client_id).await;
    }
    let count = u16::try_from(doorman.shards.len()).expect("shards are counted in 16 bits");
    let key = ClientKey { client_id: client_id.into(), principal };
    let shard = if key.client_id.is_empty() { shard } else { ShardIndex::of(&key, count) };
    Admitted { shard, info, admission }
}
