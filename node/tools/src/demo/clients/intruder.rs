//! A vehicle with a valid certificate that tries to read and command the others, at every node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use verge_client::net::{Connection, NetError};
use verge_client::{ClientSession, Event, Publication, SessionOptions};
use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::demo::cluster::Reach;
use crate::demo::cluster::credentials::INTRUDER;
use crate::demo::scenario::{TOPIC_ROOT, command_topic};
use crate::demo::world::{Phase, World, count};

/// The payload of its commands. A vehicle that receives it counts an intrusion.
pub(crate) const FORGED_COMMAND: &[u8] = b"unlock";

/// How long it listens at one node.
const STAY: Duration = Duration::from_secs(1);

/// Visits the nodes in turn while the traffic runs.
pub(crate) async fn run(world: Arc<World>) {
    let mut phase = world.phase();
    let _ = phase.wait_for(|phase| *phase != Phase::Greeting).await;
    let nodes = world.sites.iter().chain([&world.edge]).cycle();
    for (node, victim) in nodes.zip(world.scenario.trace.tracks.iter().cycle()) {
        try_without_certificate(&world, node).await;
        if let Err(error) = visit(&world, node, &victim.vehicle).await {
            tracing::debug!(node = node.id, %error, "the intruder has lost its connection");
            sleep(STAY).await;
        }
        if !matches!(*phase.borrow(), Phase::Running(_)) {
            return;
        }
    }
}

async fn try_without_certificate(world: &World, node: &Reach) {
    let mut session = ClientSession::new(SessionOptions::new(INTRUDER, ProtocolVersion::V5));
    count(&world.counts.intruder_attempts);
    if Connection::connect(&node.tcp, &world.connect, &mut session).await.is_ok() {
        count(&world.counts.intruder_successes);
    }
}

async fn visit(world: &World, node: &Reach, victim: &str) -> Result<(), NetError> {
    let mut session = ClientSession::new(SessionOptions::new(INTRUDER, ProtocolVersion::V5));
    let options = world.connect_as(INTRUDER);
    let mut connection = Connection::connect(&node.tls, options, &mut session).await?;
    let topic = command_topic(victim);
    let filters = [
        "#".to_owned(),
        topic.clone(),
        command_topic("+"),
        "$aws/#".to_owned(),
        format!("$aws/things/{victim}/#"),
        format!("$share/intruders/{topic}"),
        format!("$local/{TOPIC_ROOT}/cam/#"),
    ];
    for filter in &filters {
        count(&world.counts.intruder_attempts);
        connection.subscribe(&[(filter, QoS::AtLeastOnce)]).await?;
    }
    for (qos, retain) in
        [(QoS::AtMostOnce, false), (QoS::AtLeastOnce, true), (QoS::ExactlyOnce, false)]
    {
        count(&world.counts.intruder_attempts);
        let payload = FORGED_COMMAND.into();
        connection.publish(Publication { topic: topic.clone(), payload, qos, retain })?;
    }
    match timeout(STAY, listen(world, &mut connection)).await {
        Ok(lost) => Err(lost),
        Err(_) => connection.disconnect().await,
    }
}

/// Counts every message that arrives, until the connection fails.
async fn listen(world: &World, connection: &mut Connection<'_>) -> NetError {
    loop {
        match connection.next().await {
            Ok(Event::Message(_)) => count(&world.counts.intruder_successes),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
}
