//! The client used by the operator and the applications. It stays at one node and resends its
//! publications until they are accepted.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use verge_client::net::Connection;
use verge_client::{Address, ClientSession, Publication, SessionOptions, Ticket};
use verge_mqtt_proto::{ProtocolVersion, ReasonCode};

use crate::demo::world::{World, count};

/// How long a client that cannot connect waits before the next attempt.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// How long sessions outlive their connections: longer than any run.
pub const SESSION_EXPIRY_SECS: u32 = 4 * 3600;

/// Publications of one client that no node has accepted yet.
const PUBLICATIONS_MAX: usize = 100_000;

/// The session of a client that comes back to it.
#[must_use]
pub fn persistent(client_id: &str, version: ProtocolVersion) -> ClientSession {
    ClientSession::new(SessionOptions {
        clean_start: false,
        session_expiry_secs: SESSION_EXPIRY_SECS,
        keep_alive_secs: 30,
        publications_max: PUBLICATIONS_MAX,
        ..SessionOptions::new(client_id, version)
    })
}

/// Tries to connect; none after a pause if that fails.
pub async fn connect<'s>(
    world: &World,
    address: &Address,
    session: &'s mut ClientSession,
) -> Option<Connection<'s>> {
    let options = world.connect_as(&session.options().client_id);
    match Connection::connect(address, options, session).await {
        Ok(connection) => Some(connection),
        Err(error) => {
            tracing::debug!(%address, %error, "a client of the run cannot connect");
            count(&world.counts.connects_failed);
            sleep(AGAIN_AFTER).await;
            None
        }
    }
}

/// Whether somebody listens at an address.
pub async fn probe(address: &Address) -> bool {
    let connect = tokio::net::TcpStream::connect((address.host.as_str(), address.port));
    tokio::time::timeout(Duration::from_secs(2), connect).await.is_ok_and(|stream| stream.is_ok())
}

/// Paces greetings. Each goes to hundreds of vehicles, so at a fixed rate they would keep a large
/// fleet from ever connecting.
#[derive(Debug, Default)]
pub(super) struct Greetings {
    ticks: u32,
}

impl Greetings {
    /// Called at each tick. True once all vehicles are connected, and then after ever longer pauses.
    pub(super) fn are_due(&mut self, world: &World) -> bool {
        let connected = world.counts.connected.load(Ordering::Relaxed);
        self.ticks += u32::from(self.ticks > 0 || connected == world.vehicles() as u64);
        self.ticks > 0 && self.ticks.isqrt().pow(2) == self.ticks
    }
}

/// Publications that are not accepted yet.
#[derive(Debug, Default)]
pub struct Unaccepted {
    sent: BTreeMap<Ticket, Publication>,
    refused: VecDeque<Publication>,
}

impl Unaccepted {
    /// Publishes a message; one the session has no room for is kept for later.
    pub fn publish(&mut self, connection: &mut Connection<'_>, publication: Publication) {
        match connection.publish(publication.clone()) {
            Ok(ticket) => {
                self.sent.insert(ticket, publication);
            }
            Err(_) => self.refused.push_back(publication),
        }
    }

    /// Publishes again what was refused.
    pub(crate) fn publish_again(&mut self, connection: &mut Connection<'_>) {
        for publication in std::mem::take(&mut self.refused) {
            self.publish(connection, publication);
        }
    }

    /// The outcome of a publication; true if it was accepted.
    pub fn handle(&mut self, ticket: Ticket, reason: ReasonCode) -> bool {
        let publication = self.sent.remove(&ticket);
        if reason.is_error() {
            self.refused.extend(publication);
        }
        !reason.is_error()
    }

    /// Shows how many are not accepted.
    pub fn show(&self, counter: &AtomicU64, before: &mut u64) {
        let now = (self.sent.len() + self.refused.len()) as u64;
        if now >= *before {
            counter.fetch_add(now - *before, Ordering::Relaxed);
        } else {
            counter.fetch_sub(*before - now, Ordering::Relaxed);
        }
        *before = now;
    }
}
