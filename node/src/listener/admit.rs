//! Authenticates a connection whose CONNECT has arrived, and selects its shard.

use std::net::SocketAddr;

use verge_broker_core::shard::api::{Admission, ConnectionInfo, ShardIndex};
use verge_config::sections::Anonymous;
use verge_model::ClientKey;
use verge_mqtt_proto::{Packet, ProtocolVersion, decode};

use super::{Doorman, Listener};
use crate::access::{Attempt, PeerCertificate};

/// What the transport has established about a client.
pub(super) struct Origin {
    pub(super) peer: SocketAddr,
    /// Whether the address says who the client is. It does not if it is a proxy's, or if a web
    /// page from another host uses a local browser.
    pub(super) is_own: bool,
    pub(super) certificate: Option<PeerCertificate>,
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
    let Origin { peer, is_own, certificate } = origin;
    let mut info =
        listener.info(peer, certificate.as_ref().and_then(|it| it.common_name()).cloned());
    info.allow_anonymous &= is_own || listener.terms.load().anonymous != Anonymous::Loopback;
    let allow_anonymous = info.allow_anonymous;
    let attempt =
        Attempt { behind_proxy: !is_own, allow_anonymous, certificate, ..listener.attempt(peer) };
    let connect = match decode(bytes, ProtocolVersion::V5, &doorman.limits) {
        Ok(Some((Packet::Connect(connect), _))) => Some(connect),
        Ok(_) | Err(_) => None,
    };
    let admission = doorman.access.admit(attempt, connect.as_ref()).await;
    let principal = admission.as_ref().and_then(|admission| admission.principal.clone()?.ok());
    let client_id = connect.map(|connect| connect.client_id).filter(|id| !id.is_empty());
    let shard = principal.zip(client_id).map_or(shard, |(principal, client_id)| {
        let count = u16::try_from(doorman.shards.len()).expect("shards are counted in 16 bits");
        ShardIndex::of(&ClientKey { principal, client_id: client_id.into() }, count)
    });
    Admitted { shard, info, admission }
}
