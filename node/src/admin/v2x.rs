//! The nearest nodes in the shape of ETSI GS MEC 030, and the metrics of V2X messages.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_client::Address;
use verge_model::LatLon;
use verge_service::admin::metrics::family;
use verge_service::admin::page::ApiError;
use verge_warnings::v2x::Counted;

use super::{Admin, Body, Shared, nearest};

/// MEC 030's numbers for MQTT 3.1, 3.1.1 and 5.0.
const MQTT: [u8; 3] = [0, 1, 2];
const SCHEMES: [&str; 5] = ["tcp", "tls", "ws", "wss", "quic"];

/// Most entries of a request, and most nodes for each.
const ENTRIES_MAX: usize = 16;
const NODES_MAX: usize = 3;

/// The request and the response.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct V2xMsgDistributionServerInfo {
    /// In a request, the protocols that the client speaks. In a response, nodes, the nearest first.
    v2x_msg_distribution_server: Vec<V2xMsgDistributionServer>,
    /// The first entry with a `geoArea` is the client's position.
    location_info: Vec<LocationInfo>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct V2xMsgDistributionServer {
    info_protocol: InfoProtocol,
    info_connection: Option<InfoConnection>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct InfoProtocol {
    /// 0 is MQTT 3.1, 1 is 3.1.1, and 2 is 5.0.
    msg_protocol: Vec<u8>,
    /// `tcp`, `tls`, `ws`, `wss` or `quic`. Any other text accepts all of them.
    #[serde(default)]
    prot_implementation: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct InfoConnection {
    /// An IP address or a host name.
    #[serde(rename = "ipAddress")]
    ip_address: String,
    port_number: u16,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LocationInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    geo_area: Option<GeoArea>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
struct GeoArea {
    latitude: f64,
    longitude: f64,
}

/// The nearest nodes, as ETSI GS MEC 030 asks for them
#[utoipa::path(post, path = "/vis/v2/provide_v2x_msg_distribution_server_info", tag = "mesh",
    request_body = V2xMsgDistributionServerInfo,
    responses((status = OK, body = V2xMsgDistributionServerInfo)))]
pub(super) async fn servers(
    State(admin): Shared,
    peer: nearest::Peer,
    Body(mut info): Body<V2xMsgDistributionServerInfo>,
) -> Result<Json<V2xMsgDistributionServerInfo>, ApiError> {
    let area = info.location_info.iter().find_map(|location| location.geo_area);
    let area = area.ok_or_else(|| ApiError::invalid("locationInfo: no entry has a geoArea"))?;
    let from = LatLon::new(area.latitude, area.longitude).map_err(ApiError::invalid)?;
    let asked = std::mem::take(&mut info.v2x_msg_distribution_server);
    if asked.len() > ENTRIES_MAX {
        return Err(ApiError::invalid(format!(
            "v2xMsgDistributionServer: at most {ENTRIES_MAX} entries"
        )));
    }
    let nodes = nearest::nodes_around(&admin, from, peer, None).await;
    for V2xMsgDistributionServer { info_protocol, .. } in &asked {
        let found = nodes
            .iter()
            .filter_map(|node| node.listeners.iter().find_map(|url| server(url, info_protocol)));
        info.v2x_msg_distribution_server.extend(found.take(NODES_MAX));
    }
    if info.v2x_msg_distribution_server.is_empty() {
        return Err(ApiError::new(
            StatusCode::NOT_FOUND,
            "no node with a position offers these protocols",
        ));
    }
    Ok(Json(info))
}

/// A listener, if it speaks what is asked for.
fn server(url: &str, asked: &InfoProtocol) -> Option<V2xMsgDistributionServer> {
    let (scheme, _) = url.split_once("://")?;
    let wanted = SCHEMES.into_iter().find(|it| it.eq_ignore_ascii_case(&asked.prot_implementation));
    let msg_protocol: Vec<u8> =
        MQTT.into_iter().filter(|it| asked.msg_protocol.contains(it)).collect();
    let fits = wanted.is_none_or(|wanted| wanted == scheme) && !msg_protocol.is_empty();
    let Address { host, port, .. } = url.parse().ok().filter(|_| fits)?;
    Some(V2xMsgDistributionServer {
        info_protocol: InfoProtocol { msg_protocol, prot_implementation: scheme.to_owned() },
        info_connection: Some(InfoConnection { ip_address: host, port_number: port }),
    })
}

pub(super) fn metrics(admin: &Admin) -> String {
    let v2x = &admin.shared.extensions.v2x;
    let by = |label| move |(name, count)| (vec![(label, name)], count);
    let messages = [("decoded", Counted::Decoded), ("undecodable", Counted::Undecodable)];
    let messages = messages.map(|(name, counted)| (name, v2x.count(counted)));
    family("v2x_messages_total", "Messages to v2x.topics, by result", messages.map(by("result")))
        + &family("v2x_warnings_total", "DENMs, by result", v2x.warnings.counts().map(by("result")))
        + &family(
            "v2x_stored",
            "What counts against warnings.stored_max",
            [(Vec::new(), v2x.warnings.units() as u64)],
        )
        + &family(
            "v2x_signatures_total",
            "Verified messages, by verdict",
            v2x.signed.counts().map(by("verdict")),
        )
        + &crate::radio::Counts::metrics(admin.listeners.radios(), &admin.shared)
}
