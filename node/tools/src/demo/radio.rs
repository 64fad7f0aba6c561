//! Vehicles without an MQTT client. Each follows a vehicle of the trace, and an imitated radio sends
//! its CAMs to the nearest roadside unit in UDP datagrams.

use std::fmt;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;
use tokio::time::sleep_until;

use super::cluster::Reach;
use super::detector::{ROOT, encode_cam};
use super::report::number;
use super::world::{Phase, World, count};

const VEHICLES_MAX: usize = 5;

/// Above the station ids of the trace's vehicles.
const FIRST_STATION: u32 = 4_000_000_000;

/// What the radios have sent, and what the units' applications have got of it.
#[derive(Debug, Default)]
pub(super) struct Tally {
    sent: AtomicU64,
    received: AtomicU64,
}

/// The radios' part of the report.
#[derive(Debug, Serialize)]
pub(super) struct Radios {
    vehicles: usize,
    /// To units that were running.
    cams_sent: u64,
    cams_received: u64,
}

/// The topics of what radios hear.
pub(super) fn filter() -> String {
    format!("{ROOT}/radio/#")
}

/// The value of `radios` for a unit. Its UDP port has the number of its plain listener's.
pub(super) fn setting(unit: &Reach) -> String {
    let (port, topic) = (unit.tcp.port, format!("{ROOT}/radio/${{type}}/${{station}}"));
    format!("[{{name='mast', listen='127.0.0.1:{port}', from=['127.0.0.1'], topic='{topic}'}}]")
}

pub(super) fn vehicles(world: &World) -> usize {
    if verge_v2x::READS_UPER { world.vehicles().min(VEHICLES_MAX) } else { 0 }
}

/// Drives the vehicle that follows a track.
pub(super) async fn drive(world: Arc<World>, track: usize) {
    let mut phase = world.phase();
    let began = phase.wait_for(|it| *it != Phase::Greeting).await.map(|it| *it);
    let (Ok(Phase::Running(start)), Ok(socket)) =
        (began, UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)))
    else {
        return;
    };
    let scenario = &world.scenario;
    for (place, row) in scenario.trace.tracks[track].rows.iter().enumerate() {
        sleep_until(start + scenario.wall(row.at_ms)).await;
        let site = scenario.attachments.at(track, place);
        let Some(cam) = encode_cam(FIRST_STATION + track as u32, row) else { continue };
        let to = (Ipv4Addr::LOCALHOST, world.sites[site].tcp.port);
        if world.is_up(site) && socket.send_to(&cam, to).is_ok() {
            count(&world.radios.sent);
        }
    }
}

impl Tally {
    /// An application has got a message. Returns whether that is a radio's.
    pub(super) fn note(&self, topic: &str) -> bool {
        let is_heard = topic.strip_prefix(ROOT).is_some_and(|it| it.starts_with("/radio/cam/"));
        self.received.fetch_add(is_heard.into(), Ordering::Relaxed);
        is_heard
    }
}

impl Radios {
    pub(super) fn of(world: &World) -> Self {
        let [cams_sent, cams_received] =
            [&world.radios.sent, &world.radios.received].map(|it| it.load(Ordering::Relaxed));
        Self { vehicles: vehicles(world), cams_sent, cams_received }
    }

    /// A unit that is killed or stalled loses datagrams, but most must arrive.
    pub(super) fn complaint(&self) -> Option<String> {
        (self.cams_received < self.cams_sent / 2).then(|| format!("too few arrived: {self}"))
    }
}

impl fmt::Display for Radios {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sent, received) = (number(self.cams_sent), number(self.cams_received));
        let vehicles = self.vehicles;
        write!(
            f,
            "radio: {vehicles} vehicles heard only over UDP, {sent} CAMs sent, {received} received"
        )
    }
}
