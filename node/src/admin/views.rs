//! The API's response types.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::shard::api::{ClientView, SessionView, SubscriptionView};
use verge_model::LatLon;
use verge_runtime::clock::rfc3339;

use crate::mesh::view::{MeshView, Position};

/// For sorting. As text, `…:20.9Z` would follow `…:20.95Z`.
pub(crate) fn time_of(rfc3339: &str) -> Option<std::time::SystemTime> {
    humantime::parse_rfc3339(rfc3339).ok()
}

/// `GET /api/v1/node`
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct NodeAnswer {
    /// Its name.
    pub node_id: String,
    /// `rsu` or `regional`.
    pub role: &'static str,
    /// Its region.
    pub region: String,
    /// Where it stands.
    #[schema(value_type = Option<Position>)]
    pub position: Option<LatLon>,
    /// Where clients connect.
    pub listeners: Vec<String>,
    /// Where other nodes link, if it is in a mesh.
    pub mesh_addr: Option<String>,
    /// Its boot counter.
    pub incarnation: u32,
    /// Its version.
    pub version: &'static str,
    /// Shard threads.
    pub shards: usize,
    /// Whether it serves.
    pub ready: bool,
    /// What is wrong although it serves, one line each.
    pub warnings: Vec<String>,
    /// When it started.
    pub started_at: String,
    /// Its process.
    pub process_id: u32,
}

/// An entry of `GET /api/v1/nearest`
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub(crate) struct NearestAnswer {
    /// The node.
    pub node_id: String,
    /// Its role.
    pub role: String,
    /// Its region.
    pub region: String,
    /// Where it stands.
    #[schema(value_type = Position)]
    pub position: LatLon,
    /// How far that is.
    pub distance_m: f64,
    /// Where clients connect.
    pub listeners: Vec<String>,
    /// Clients connected to it, about; `null`: it did not say.
    pub clients: Option<u32>,
}

/// An entry of `GET /api/v1/clients`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct ClientAnswer {
    client: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    realm: Option<String>,
    peer: String,
    listener: String,
    protocol_version: u8,
    keep_alive_secs: u16,
    clean_start: bool,
    connected_at: String,
}

impl From<ClientView> for ClientAnswer {
    fn from(view: ClientView) -> Self {
        Self {
            client: view.client.to_string(),
            realm: view.client.realm().map(str::to_owned),
            peer: view.peer.to_string(),
            listener: view.listener.to_string(),
            protocol_version: view.protocol_version,
            keep_alive_secs: view.keep_alive_secs,
            clean_start: view.clean_start,
            connected_at: rfc3339(view.connected_at),
        }
    }
}

/// An entry of `GET /api/v1/sessions`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct SessionAnswer {
    client: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    realm: Option<String>,
    state: String,
    epoch: u64,
    owner: String,
    session_expiry_secs: Option<u32>,
    subscriptions: u64,
    queued: u64,
    inflight: u64,
    open_fragments: u64,
}

impl SessionAnswer {
    /// A session of this node, whose owner has a name in the mesh.
    pub(super) fn of(view: SessionView, mesh: &MeshView) -> Self {
        let state = match (view.sealed, view.connected) {
            (true, _) => "sealed",
            (false, true) => "connected",
            (false, false) => "parked",
        };
        Self {
            client: view.client.to_string(),
            realm: view.client.realm().map(str::to_owned),
            state: state.to_owned(),
            epoch: view.claim.epoch,
            owner: mesh.name_of(view.claim.node),
            session_expiry_secs: view.session_expiry_secs,
            subscriptions: view.subscriptions,
            queued: view.queued,
            inflight: view.inflight,
            open_fragments: view.open_fragments,
        }
    }
}

/// An entry of `GET /api/v1/subscriptions`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct SubscriptionAnswer {
    client: String,
    filter: String,
    qos: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    realm: Option<String>,
}

impl From<SubscriptionView> for SubscriptionAnswer {
    fn from(view: SubscriptionView) -> Self {
        Self {
            client: view.client.to_string(),
            filter: view.filter.as_str().to_owned(),
            qos: view.qos,
            realm: view.client.realm().map(str::to_owned),
        }
    }
}

/// An entry of `GET /api/v1/routes`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub(crate) struct RouteAnswer {
    /// The filter.
    pub filter: String,
    /// The node that wants it.
    pub node: String,
}

/// An entry of `GET /api/v1/retained`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub(crate) struct RetainedAnswer {
    /// Its topic.
    pub topic: String,
    /// QoS of its publication.
    pub qos: u8,
    /// Length of its payload.
    pub payload_bytes: usize,
    /// When it was published.
    pub published_at: String,
    /// The node that accepted it.
    pub node: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_sort_whatever_their_number_of_digits() {
        let texts = [0, 900, 950, 955].map(|millis| rfc3339(verge_model::UnixMillis(millis)));
        assert!(texts.map(|text| time_of(&text).unwrap()).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn stamps_are_rfc_3339() {
        assert_eq!(rfc3339(verge_model::UnixMillis(1_700_000_000_123)), "2023-11-14T22:13:20.123Z");
    }
}
