//! `verge demo --watch`: vehicles drive their routes again and again, for the dashboard to show.
//!
//! The detector, the windowed rule and a Delta sink run. Nothing is killed, cut or checked.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use verge_client::net::{ConnectOptions, Connection, NetError};
use verge_client::{Address, ClientSession, Publication};
use verge_mqtt_proto::{ProtocolVersion, QoS};
use verge_runtime::command::print_ignoring_closed_pipe;

use super::clients::courier;
use super::clients::message::{self, Cam};
use super::cluster::{Cluster, Reach, http};
use super::detector;
use super::dice::Dice;
use super::scenario::{Scenario, TOPIC_ROOT, cam_topic, command_topic};
use super::trace::Row;

/// The pause after a failed connection, and between two looks at the nodes.
const PAUSE: Duration = Duration::from_secs(1);

/// Shorter than in a checked run, so that a breakdown of 90 s is on the map for half of its time.
const STANDS_SECS: f64 = 45.0;

const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// Runs until a node ends, or until it is dropped.
pub(super) async fn run(
    scenario: Scenario,
    cluster: &mut Cluster,
    has_detector: bool,
) -> Result<bool, String> {
    cluster.start().await?;
    if has_detector {
        detector::deploy(cluster.edge.admin, cluster.sites.len() + 1, STANDS_SECS).await?;
    }
    add_examples(&scenario, &cluster.edge).await?;
    let (_, mut credentials) = super::issue_credentials(cluster, &scenario)?;
    let (scenario, sites) = (Arc::new(scenario), Arc::<[Reach]>::from(cluster.sites.clone()));
    let (mut clients, start) = (JoinSet::new(), Instant::now());
    for (track, route) in scenario.trace.tracks.iter().enumerate() {
        let Some(options) = credentials.remove(&route.vehicle) else { continue };
        let offset = Dice::new(scenario.seed, "watch", track as u64).up_to(scenario.span(1.0));
        let (scenario, sites) = (Arc::clone(&scenario), Arc::clone(&sites));
        clients.spawn(
            Vehicle {
                scenario,
                sites,
                options,
                track,
                lap_start: start + offset,
                row: 0,
                sent: 0,
                has_detector,
            }
            .drive(),
        );
    }
    for site in sites.iter() {
        let name = super::cluster::credentials::application(&site.id);
        if let Some(options) = credentials.remove(&name) {
            clients.spawn(listen(name, site.tls.clone(), options));
        }
    }
    print_ignoring_closed_pipe(&format!("dashboard: http://{}/\n", cluster.edge.admin));
    loop {
        sleep(PAUSE).await;
        if let Some(casualty) = cluster.casualty() {
            return Err(casualty);
        }
    }
}

/// Gives an entry to each page of the dashboard that traffic leaves empty.
async fn add_examples(scenario: &Scenario, regional: &Reach) -> Result<(), String> {
    let denms = format!("{}/denm", detector::ROOT);
    let roadworks = scenario.trace.tracks.first().and_then(|it| it.rows.first()).map(|Row { position, .. }| {
        let topic = format!("{denms}/operator");
        json!({"topic": topic, "lat": position.lat, "lon": position.lon, "cause": 3, "radius_m": 200, "validity_secs": 86_400})
    });
    let shadow =
        json!({"state": {"desired": {"heating": 21}, "reported": {"heating": 18}}}).to_string();
    let examples = [
        ("publish", json!({"topic": "$aws/things/parked-car/shadow/update", "payload": shadow})),
        (
            "jobs",
            json!({"id": "calibrate", "things": ["parked-car"], "document": {"sensor": "radar"}}),
        ),
        ("publish", json!({"topic": "demo/speed-limit", "payload": "50", "retain": true})),
        ("users/traffic-centre", json!({"roles": ["observer"]})),
        (
            "acl/roles/observer",
            json!([{"permission": "allow", "action": "subscribe", "topic": format!("{denms}/#")}]),
        ),
        ("bans", json!({"as": "clientid", "who": "stolen-vehicle", "reason": "an example"})),
        ("join-tokens", json!({"node_id": "spare", "count": 10, "approval": true})),
        ("config", json!({"set": {"fleet.restarts_max": "2"}})),
        ("files?name=speed-limits.json", json!({"town": 50, "roadworks": 30})),
        ("queues", json!({"name": "claims", "topic_filter": "claims/#"})),
        ("publish", json!({"topic": "claims/parked-car", "payload": "mirror", "qos": 1})),
    ];
    for (path, body) in examples.into_iter().chain(roadworks.map(|it| ("warnings", it))) {
        http::send(regional.admin, &format!("/api/v1/{path}"), body, ANSWER_WITHIN).await?;
    }
    Ok(())
}

struct Vehicle {
    scenario: Arc<Scenario>,
    sites: Arc<[Reach]>,
    options: ConnectOptions,
    track: usize,
    lap_start: Instant,
    /// The next row of the trace.
    row: usize,
    sent: u64,
    has_detector: bool,
}

impl Vehicle {
    async fn drive(mut self) {
        let mut session = courier::persistent(
            &self.scenario.trace.tracks[self.track].vehicle,
            ProtocolVersion::V5,
        );
        loop {
            if let Err(error) = self.leg(&mut session).await {
                tracing::debug!(vehicle = self.track, %error, "connection lost");
                sleep(PAUSE).await;
            }
        }
    }

    /// The CAM for the detector. Its time runs on from lap to lap.
    fn cam(&self, row: Row) -> Option<Publication> {
        let (trace, route) = (&self.scenario.trace, &self.scenario.trace.tracks[self.track]);
        let laps = (self.sent / route.rows.len() as u64) as u32;
        let at_ms = row.at_ms.wrapping_add(laps.wrapping_mul(trace.end_ms().saturating_add(1_000)));
        self.has_detector
            .then(|| detector::cam(self.track, &route.vehicle, &Row { at_ms, ..row }))?
    }

    /// One connection, until the route leads to another roadside unit.
    async fn leg(&mut self, session: &mut ClientSession) -> Result<(), NetError> {
        let scenario = Arc::clone(&self.scenario);
        let (route, site) =
            (&scenario.trace.tracks[self.track], scenario.attachments.at(self.track, self.row));
        let mut connection =
            Connection::connect(&self.sites[site].tls, &self.options, session).await?;
        if !connection.session_present() {
            let commands = command_topic(&route.vehicle);
            connection
                .subscribe(&[&commands, detector::WARNINGS].map(|it| (it, QoS::AtLeastOnce)))
                .await?;
        }
        while scenario.attachments.at(self.track, self.row) == site {
            let row = route.rows[self.row];
            tokio::select! {
                event = connection.next() => event.map(drop)?,
                () = sleep_until(self.lap_start + scenario.wall(row.at_ms)) => {
                    let sent_us = verge_runtime::clock::wall().0 * 1_000;
                    let payload = message::encode(&Cam::new(self.track, &route.vehicle, self.sent, sent_us, &row));
                    let topic = cam_topic(&route.vehicle, row.position);
                    connection.report_position(row.position);
                    connection.publish(Publication { topic, payload, qos: QoS::AtLeastOnce, retain: false })?;
                    if let Some(cam) = self.cam(row) {
                        connection.publish(cam)?;
                    }
                    (self.row, self.sent) = ((self.row + 1) % route.rows.len(), self.sent + 1);
                    if self.row == 0 {
                        self.lap_start += scenario.length() + scenario.span(1.0);
                    }
                }
            }
        }
        connection.disconnect().await
    }
}

/// A roadside application, which receives the positions that its unit accepts.
async fn listen(name: String, address: Address, options: ConnectOptions) {
    let (mut session, filter) =
        (courier::persistent(&name, ProtocolVersion::V5), format!("$local/{TOPIC_ROOT}/cam/#"));
    loop {
        if let Ok(mut connection) = Connection::connect(&address, &options, &mut session).await
            && connection.subscribe(&[(&filter, QoS::AtLeastOnce)]).await.is_ok()
        {
            while connection.next().await.is_ok() {}
        }
        sleep(PAUSE).await;
    }
}
