//! A client's part as a V2X station. The oracle knows nothing of these messages.

use std::collections::BTreeMap;

use bytes::BytesMut;
use serde_json::json;
use verge_model::LatLon;
use verge_mqtt_proto::{Packet, Publish, QoS};

use super::{Client, id_of};
use crate::components::warnings::{DENMS, Denm, Road};
use crate::world::node::position;

/// The packet ids of DENMs begin above those of other messages.
const FIRST_ID: u16 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Station {
    /// Its distance north of its node.
    pub(crate) metres: i32,
    /// The latest version that it has received of each warning.
    pub(crate) heard: Road,
    /// It sends these again at each node until one acknowledges them.
    pub(super) unacknowledged: BTreeMap<u16, Denm>,
    /// With the node that has acknowledged each.
    pub(crate) acknowledged: Vec<(Denm, usize)>,
    made: u16,
    /// How many of them the present connection has carried.
    pub(super) sent: u16,
}

impl Client {
    pub(crate) fn place(&self) -> LatLon {
        let node: LatLon = position(self.node).parse().expect("nodes have positions");
        LatLon {
            lat: node.lat + f64::from(self.station.as_ref().map_or(0, |it| it.metres)) / 111_195.0,
            ..node
        }
    }

    pub(crate) fn warn(&mut self, denm: Denm) {
        let station = self.station.as_mut().expect("only stations warn");
        station.unacknowledged.insert(FIRST_ID + station.made, denm);
        station.made += 1;
    }

    /// A CAM, and the DENMs that are not acknowledged.
    pub(crate) fn broadcast(&mut self) -> BytesMut {
        let Some(station) = self.station.as_ref().filter(|_| self.up) else {
            return BytesMut::new();
        };
        let publish = |topic: &str, id: Option<u16>, payload: &[u8]| {
            let (qos, packet_id) =
                (id.map_or(QoS::AtMostOnce, |_| QoS::AtLeastOnce), id.map(id_of));
            self.encode(&Packet::Publish(Publish {
                dup: false,
                qos,
                retain: false,
                topic,
                packet_id,
                properties: <_>::default(),
                payload,
            }))
        };
        let place =
            json!({"latitude": self.place().lat * 1e7, "longitude": self.place().lon * 1e7});
        let cam =
            json!({"type": "cam", "message": {"basic_container": {"reference_position": place}}});
        let mut out = publish("v2x/cam", None, cam.to_string().as_bytes());
        for (id, denm) in station.unacknowledged.range(FIRST_ID + station.sent..) {
            out.extend(publish(&format!("{DENMS}{}", self.name), Some(*id), &denm.payload()));
        }
        self.station.iter_mut().for_each(|it| it.sent = it.made);
        out
    }
}
