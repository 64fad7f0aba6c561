//! `verge demo --watch`: vehicles drive their routes again and again, for the dashboard to show.
//!
//! Nothing is killed, cut or checked.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use verge_client::net::{ConnectOptions, Connection, NetError};
use verge_client::{Address, ClientSession, Publication};
use verge_mqtt_proto::{ProtocolVersion, QoS};
use verge_runtime::command::print_ignoring_closed_pipe;

use super::clients::courier;
use super::clients::message::{self, Cam};
use super::cluster::{Cluster, Reach};
use super::dice::Dice;
use super::scenario::{Scenario, TOPIC_ROOT, cam_topic, command_topic};

/// The pause after a failed connection, and between two looks at the nodes.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs until a node ends, or until it is dropped.
pub(super) async fn run(scenario: Scenario, cluster: &mut Cluster) -> Result<bool, String> {
    cluster.start().await?;
    let (_, mut credentials) = super::issue_credentials(cluster, &scenario)?;
    let (scenario, sites) = (Arc::new(scenario), Arc::<[Reach]>::from(cluster.sites.clone()));
    let (mut clients, start) = (JoinSet::new(), Instant::now());
    for (track, route) in scenario.trace.tracks.iter().enumerate() {
        let Some(options) = credentials.remove(&route.vehicle) else { continue };
        let offset = Dice::new(scenario.seed, "watch", track as u64).up_to(scenario.span(1.0));
        let (scenario, sites) = (Arc::clone(&scenario), Arc::clone(&sites));
        clients.spawn(
            Vehicle { scenario, sites, options, track, lap_start: start + offset, row: 0, sent: 0 }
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

struct Vehicle {
    scenario: Arc<Scenario>,
    sites: Arc<[Reach]>,
    options: ConnectOptions,
    track: usize,
    lap_start: Instant,
    /// The next row of the trace.
    row: usize,
    sent: u64,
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

    /// One connection, until the route leads to another roadside unit.
    async fn leg(&mut self, session: &mut ClientSession) -> Result<(), NetError> {
        let scenario = Arc::clone(&self.scenario);
        let (route, site) =
            (&scenario.trace.tracks[self.track], scenario.attachments.at(self.track, self.row));
        let mut connection =
            Connection::connect(&self.sites[site].tls, &self.options, session).await?;
        if !connection.session_present() {
            connection.subscribe(&[(&command_topic(&route.vehicle), QoS::AtLeastOnce)]).await?;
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
