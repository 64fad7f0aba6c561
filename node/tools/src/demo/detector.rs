//! The demo's V2X traffic: vehicles send CAMs in UPER, and a function warns of those that stop.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use verge_client::Publication;
use verge_mqtt_proto::QoS;
use verge_v2x::{Kind, Summary};

use super::cluster::http;
use super::trace::Row;

/// The first level of the topics of CAMs and DENMs.
pub(super) const ROOT: &str = "etsi";

/// What vehicles subscribe to: the warnings whose area they are in.
pub(super) const WARNINGS: &str = "$near/0/etsi/denm/#";

/// How long a vehicle stands before the detector warns, in seconds.
pub(super) const STANDS_SECS: f64 = 70.0;

/// `functions/guest/c/stopped_vehicle.c`. It is empty if the build had no clang.
const MODULE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/stopped_vehicle.wasm"));

const DEPLOYED_WITHIN: Duration = Duration::from_secs(60);
const PASSENGER_CAR: u8 = 5;

/// Whether this build can send CAMs and has the detector.
pub(super) const IS_BUILT: bool = verge_v2x::READS_UPER && !MODULE.is_empty();

/// Deploys the detector at one node, and waits until `nodes` have it in force.
pub(super) async fn deploy(
    admin: SocketAddr,
    nodes: usize,
    stands_secs: f64,
) -> Result<(), String> {
    let body = json!({
        "module": BASE64.encode(MODULE), "config": stands_secs.to_string(),
        "on": [format!("{ROOT}/cam/#")], "publish": [format!("{ROOT}/denm/#")],
    });
    http::send(admin, "/api/v1/functions/stopped-vehicle", body, DEPLOYED_WITHIN).await?;
    let deadline = Instant::now() + DEPLOYED_WITHIN;
    while Instant::now() < deadline {
        let list: Value =
            http::get_json(admin, "/api/v1/functions?scope=mesh&limit=1000", DEPLOYED_WITHIN)
                .await?;
        let entries = list["items"].as_array().into_iter().flatten();
        if entries.filter(|entry| entry["state"] == "idle").count() == nodes {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("the detector has not reached every node within {DEPLOYED_WITHIN:?}"))
}

/// The station id of a track.
pub(super) fn station(track: usize) -> u32 {
    track as u32 + 1
}

/// The CAM of a row. It carries the trace's time, so the detector works at any speed of replay.
pub(super) fn encode_cam(station: u32, row: &Row) -> Option<Vec<u8>> {
    let summary = Summary {
        station_type: Some(PASSENGER_CAR),
        time: Some(row.at_ms.into()),
        position: Some(row.position),
        speed: Some(row.speed.into()),
        heading: Some(row.heading.into()),
        ..Summary::new(Kind::Cam, Some(station))
    };
    verge_v2x::encode_cam(&summary).ok()
}

/// That CAM as a vehicle publishes it.
pub(super) fn cam(track: usize, vehicle: &str, row: &Row) -> Option<Publication> {
    let payload = encode_cam(station(track), row)?.into();
    Some(Publication {
        topic: format!("{ROOT}/cam/{vehicle}"),
        payload,
        qos: QoS::AtMostOnce,
        retain: false,
    })
}
