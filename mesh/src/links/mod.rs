//! A node's links: its commands, its events and the link table.

mod events;
mod greeting;
mod hello;
mod keep_alive;
mod lane_reader;
mod lane_writer;
mod link;
mod renew;
mod table;
mod turns;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn_proto::{EndpointConfig, SendDatagramError};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use verge_mesh_proto::{Lane, LinkKind};
use verge_model::{NodeId, NodeKey};

use self::events::Signal;
pub use self::events::{LinkEvents, LinkLoop, Wanted};
use self::link::Link;
use self::renew::Current;
pub use self::renew::IdentitySource;
use self::table::Table;
use self::turns::{Pace, Turns};
use crate::close::CloseCode;
use crate::config::{DIALS_MAX, FRAME_BYTES_MAX, LinksConfig};
use crate::event::{BindError, DatagramError, LinkEvent, SendError};
use crate::identity::MeshIdentity;
use crate::lanes::place_of;
use crate::quic::{Driver, Endpoint, ShortIds, Traffic};
use crate::stats::{Counters, LaneCount, LinkStats};
use crate::{socket, tls};

/// How long closing may take after everything was flushed.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// How often a peer is told that its connection is unknown here. After a cut hundreds have such a one.
const RESET_INTERVAL: Duration = Duration::from_millis(1);

/// Datagrams that wait for the node; more are dropped. Some for each member of a large region.
const DATAGRAMS_MAX: usize = 1_024;

/// The links of a node. Clones are handles to the same links; commands never wait, except
/// [`shutdown`](Self::shutdown).
#[derive(Clone)]
pub struct Links {
    shared: Arc<Shared>,
}

/// A link, for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkInfo {
    /// The node at the other end.
    pub peer: NodeId,
    /// Which of the two links.
    pub kind: LinkKind,
    /// The peer's address now.
    pub addr: SocketAddr,
    /// Whether this side dialled.
    pub dialled: bool,
    /// The round trip as estimated now.
    pub rtt: Duration,
    /// For how long it has been up.
    pub age: Duration,
    /// Bytes queued on both lanes.
    pub queued_bytes: usize,
    /// Packets sent since the link came up.
    pub sent_packets: u64,
    /// Their bytes, with those of UDP and IP: what a backhaul is paid for.
    pub sent_bytes: u64,
    /// Of those packets, those that were lost.
    pub lost_packets: u64,
    /// Bytes that may be in flight now, as congestion control sees it.
    pub congestion_window: u64,
    /// Its lanes, the more urgent one first.
    pub lanes: [LaneInfo; 2],
    /// End of the peer's certificate, seconds since 1970.
    pub certificate_not_after: i64,
}

/// A lane of a link, for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneInfo {
    /// Which lane.
    pub lane: Lane,
    /// Bytes queued, with a small cost per frame.
    pub queued_bytes: usize,
    /// What was handed to QUIC.
    pub sent: LaneCount,
    /// What came from the peer.
    pub received: LaneCount,
}

/// What all tasks of the link layer share.
struct Shared {
    config: LinksConfig,
    endpoint: Endpoint,
    /// The identity that new connections are made with.
    current: RwLock<Arc<Current>>,
    /// Tells this process from others of the same node id.
    instance: u64,
    events: mpsc::Sender<Signal>,
    datagrams: mpsc::Sender<LinkEvent>,
    counters: Arc<Counters>,
    runtime: Handle,
    /// True from the start of the shutdown.
    stop: watch::Sender<bool>,
    /// Changes with every link that is admitted.
    admissions: watch::Sender<()>,
    /// Links whose task runs.
    running: watch::Sender<usize>,
    dials: Turns,
    /// Set at an issuer that enrols nodes.
    enrolment: std::sync::OnceLock<Arc<crate::enrol::server::Server>>,
    // Held for look-ups and insertions, never across an await.
    table: Mutex<Table>,
}

impl Links {
    /// Listens, and accepts links from now on. The socket is closed by [`shutdown`](Self::shutdown)
    /// or with the runtime.
    ///
    /// # Errors
    /// There is no tokio runtime, the address cannot be listened on, or it is not loopback in
    /// development.
    pub fn bind(config: LinksConfig) -> Result<(Self, LinkEvents), BindError> {
        let (links, events, mut driver) = Self::listen(config)?;
        links.shared.runtime.spawn(async move { driver.run().await });
        Ok((links, events))
    }

    /// As [`bind`](Self::bind), for a loop that does the links' I/O itself, also during the shutdown.
    ///
    /// # Errors
    /// As `bind`.
    pub fn bind_for_loop(config: LinksConfig) -> Result<(Self, LinkLoop), BindError> {
        let (links, events, driver) = Self::listen(config)?;
        Ok((links, LinkLoop::new(events, driver)))
    }

    fn listen(config: LinksConfig) -> Result<(Self, LinkEvents, Driver), BindError> {
        let runtime = Handle::try_current().map_err(|_| BindError::NoRuntime)?;
        let addr = config.listen;
        if config.dev && !addr.ip().is_loopback() {
            return Err(BindError::NotLoopback { addr });
        }
        let listen = |source| BindError::Listen { addr, source };
        let mut endpoint = EndpointConfig::default();
        endpoint.min_reset_interval(RESET_INTERVAL).cid_generator(|| Box::<ShortIds>::default());
        let socket = socket::bind(addr).map_err(listen)?;
        let server = server_config(&config, &config.identity, false)?;
        let (endpoint, driver) = Endpoint::new(socket, endpoint, Some(server)).map_err(listen)?;
        let (events, receiver) = mpsc::channel(config.queues.events.max(1));
        let (datagrams, passing) = mpsc::channel(DATAGRAMS_MAX);
        let shared = Arc::new(Shared {
            current: RwLock::new(Arc::new(Current::new(&config, config.identity.clone())?)),
            dials: Turns::new(config.dials_at_once),
            config,
            endpoint,
            instance: rand::random(),
            events,
            datagrams,
            counters: Arc::default(),
            runtime,
            stop: watch::Sender::new(false),
            admissions: watch::Sender::new(()),
            running: watch::Sender::new(0),
            table: Mutex::default(),
            enrolment: <_>::default(),
        });
        shared.runtime.spawn(greeting::accept_all(Arc::clone(&shared)));
        shared.runtime.spawn(keep_alive::watch(Arc::downgrade(&shared), shared.config.timing));
        let events = LinkEvents::new(receiver, passing, Arc::clone(&shared.counters));
        Ok((Self { shared }, events, driver))
    }

    /// Dials a fast link, and its bulk link once it is up; a lost bulk link is dialled again for as
    /// long as the fast one stands. `expect` names the node that must answer.
    ///
    /// True if a dial began; its outcome is [`LinkEvent::Up`], [`LinkEvent::DialAnswered`] or
    /// [`LinkEvent::DialFailed`]. False if that address is being dialled or linked, or
    /// [`DIALS_MAX`] dials are under way.
    pub fn dial(&self, addr: SocketAddr, expect: Option<NodeId>) -> bool {
        self.begin_dial(addr, expect, Pace::AtOnce)
    }

    /// As [`dial`](Self::dial), for one of many: it waits while
    /// [`dials_at_once`](LinksConfig::dials_at_once) such are under way, and leaves half of all dials
    /// to those that do not.
    pub fn dial_in_turn(&self, addr: SocketAddr, expect: Option<NodeId>) -> bool {
        self.begin_dial(addr, expect, Pace::InTurn)
    }

    fn begin_dial(&self, addr: SocketAddr, expect: Option<NodeId>, pace: Pace) -> bool {
        let addr = socket::canonical(addr);
        let dials_max = match pace {
            Pace::AtOnce => DIALS_MAX,
            Pace::InTurn => DIALS_MAX / 2,
        };
        if *self.shared.stop.borrow() || !self.shared.table.lock().begin_dial(addr, dials_max) {
            return false;
        }
        let shared = Arc::clone(&self.shared);
        self.shared.runtime.spawn(greeting::dial(shared, addr, expect, pace));
        true
    }

    /// Says hello on a link that came up: one frame that the peer reads before any lane. Until then
    /// the peer reads nothing of this link.
    ///
    /// # Errors
    /// See [`SendError`]; a second hello is [`SendError::Full`].
    pub fn hello(&self, peer: NodeKey, kind: LinkKind, bytes: Bytes) -> Result<(), SendError> {
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLarge(bytes.len()));
        }
        self.shared.open_link(peer, kind).ok_or(SendError::NoLink)?.hello(bytes)
    }

    /// Queues a frame on a lane.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn send(&self, peer: NodeKey, lane: Lane, bytes: Bytes) -> Result<(), SendError> {
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLarge(bytes.len()));
        }
        let (kind, place) = place_of(lane);
        let link = self.shared.open_link(peer, kind).ok_or(SendError::NoLink)?;
        let sent = link.queue(place).push(bytes).inspect(|()| link.conn().schedule());
        if sent == Err(SendError::Full) {
            self.shared.counters.frames_full.add(1);
        }
        sent
    }

    /// Queues a frame that need not arrive. It is left out if it has waited for two seconds
    /// ([`Links::take_perished`]), and refused when the lane is half full.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn send_perishable(
        &self,
        peer: NodeKey,
        lane: Lane,
        bytes: Bytes,
    ) -> Result<(), SendError> {
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLarge(bytes.len()));
        }
        let (kind, place) = place_of(lane);
        let link = self.shared.open_link(peer, kind).ok_or(SendError::NoLink)?;
        link.queue(place).push_perishable(bytes).inspect(|()| link.conn().schedule())
    }

    /// How many frames perished on a lane to a peer since this was last asked.
    #[must_use]
    pub fn take_perished(&self, peer: NodeKey, lane: Lane) -> u64 {
        let (kind, place) = place_of(lane);
        self.shared.open_link(peer, kind).map_or(0, |link| link.queue(place).take_perished())
    }

    /// Bytes queued on a lane and not yet handed to QUIC, with a small cost per frame; 0 without a
    /// link.
    #[must_use]
    pub fn queued_bytes(&self, peer: NodeKey, lane: Lane) -> usize {
        let (kind, place) = place_of(lane);
        self.shared.open_link(peer, kind).map_or(0, |link| link.queue(place).bytes())
    }

    /// Where those bytes lie in all that was queued on this link's lane.
    #[must_use]
    pub fn queued_span(&self, peer: NodeKey, lane: Lane) -> std::ops::Range<u64> {
        let (kind, place) = place_of(lane);
        self.shared.open_link(peer, kind).map_or(0..0, |link| link.queue(place).span())
    }

    /// Sends a datagram on the fast link. It may be lost, and the oldest waiting one is dropped when
    /// too many wait.
    ///
    /// # Errors
    /// See [`DatagramError`].
    pub fn datagram(&self, peer: NodeKey, bytes: Bytes) -> Result<(), DatagramError> {
        let sent = self.try_datagram(peer, bytes);
        let counters = &self.shared.counters;
        let counter =
            if sent.is_ok() { &counters.datagrams_sent } else { &counters.datagrams_unsent };
        counter.add(1);
        sent
    }

    fn try_datagram(&self, peer: NodeKey, bytes: Bytes) -> Result<(), DatagramError> {
        let link = self.shared.open_link(peer, LinkKind::Fast).ok_or(DatagramError::NoLink)?;
        match link.conn().send_datagram(bytes) {
            Ok(()) => Ok(()),
            Err(SendDatagramError::TooLarge) => {
                Err(DatagramError::TooLarge(link.conn().max_datagram_size().unwrap_or(0)))
            }
            Err(SendDatagramError::UnsupportedByPeer | SendDatagramError::Disabled) => {
                Err(DatagramError::TooLarge(0))
            }
            // The oldest gives way instead.
            Err(SendDatagramError::Blocked(_)) => Ok(()),
        }
    }

    /// Closes both links of a peer at once; what is queued is lost. The reason is told to the peer.
    pub fn close(&self, peer: NodeKey, reason: &str) {
        let links = self.shared.table.lock().links_of(peer);
        for link in links {
            link.close(CloseCode::Asked, reason);
        }
    }

    /// Closes one link of a peer at once; what is queued is lost. The reason is told to the peer.
    pub fn close_link(&self, peer: NodeKey, kind: LinkKind, reason: &str) {
        let link = self.shared.table.lock().get(peer, kind);
        if let Some(link) = link {
            link.close(CloseCode::Asked, reason);
        }
    }

    /// The address that is listened on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.endpoint.socket().local_addr()
    }

    /// The round trip to a peer as estimated now, over its fast link.
    #[must_use]
    pub fn rtt(&self, peer: NodeKey) -> Option<Duration> {
        Some(self.shared.open_link(peer, LinkKind::Fast)?.conn().rtt())
    }

    /// How many frames a peer's fast link has received, acknowledgements included, and its round trip.
    #[must_use]
    pub fn received(&self, peer: NodeKey) -> Option<(u64, Duration)> {
        let link = self.shared.open_link(peer, LinkKind::Fast)?;
        Some((link.frames().heard, link.conn().rtt()))
    }

    /// Counts since the start.
    #[must_use]
    pub fn stats(&self) -> LinkStats {
        self.shared.counters.snapshot()
    }

    /// What the socket has sent and received.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.shared.endpoint.socket().traffic()
    }

    /// Probes a link only when it has been silent for `period`, or when data is unanswered.
    pub fn keep_quiet(&self, peer: NodeKey, kind: LinkKind, period: Duration) {
        self.shared.open_link(peer, kind).inspect(|link| link.keep_quiet(period));
    }

    /// All links that are up, ordered by peer.
    #[must_use]
    pub fn links(&self) -> Vec<LinkInfo> {
        let links = self.shared.table.lock().live();
        links.iter().map(|link| link.info()).collect()
    }

    /// Each peer with a fast link, and for how long at least it has not acknowledged data there.
    #[must_use]
    pub fn unanswered(&self) -> Vec<(NodeKey, Option<std::time::Duration>)> {
        let links = self.shared.table.lock().live();
        let fast = links.iter().filter(|link| link.kind == LinkKind::Fast);
        fast.map(|link| (link.key, link.unanswered(self.shared.config.timing))).collect()
    }

    /// Takes no more frames, hands over what is queued within
    /// [`Timing::shutdown`](crate::Timing::shutdown), then closes all connections and the socket.
    pub async fn shutdown(&self) {
        let shared = &self.shared;
        shared.stop.send_replace(true);
        let mut running = shared.running.subscribe();
        let limit = shared.config.timing.shutdown + CLOSE_WAIT;
        let _ = tokio::time::timeout(limit, running.wait_for(|links| *links == 0)).await;
        shared.endpoint.close(CloseCode::Shutdown.varint(), b"the node shuts down");
        let _ = tokio::time::timeout(CLOSE_WAIT, shared.endpoint.wait_idle()).await;
    }
}

impl Shared {
    /// The link to send on: one whose `Up` was taken and that was not replaced or lost since.
    fn open_link(&self, peer: NodeKey, kind: LinkKind) -> Option<Arc<Link>> {
        self.table.lock().get(peer, kind).filter(|link| link.is_open())
    }

    fn current(&self) -> Arc<Current> {
        Arc::clone(&self.current.read())
    }

    fn client_config(&self, kind: LinkKind) -> quinn::ClientConfig {
        let current = self.current();
        match kind {
            LinkKind::Fast => current.fast.clone(),
            LinkKind::Bulk => current.bulk.clone(),
        }
    }

    fn own_id(&self) -> &NodeId {
        &self.config.identity.node_id
    }

    /// Tells the node, waiting while its channel is full.
    async fn tell(&self, event: LinkEvent) {
        // The receiver is gone only when the node is.
        let _ = self.events.send(Signal::Event(event)).await;
    }
}

fn server_config(
    config: &LinksConfig,
    identity: &MeshIdentity,
    enrols: bool,
) -> Result<quinn::ServerConfig, rustls::Error> {
    let tls = tls::server_config(identity, enrols)?;
    let crypto = QuicServerConfig::try_from(tls).map_err(|_| no_initial_suite())?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    server
        .transport_config(Arc::new(config.accept_transport()))
        .max_incoming(crate::config::HANDSHAKES_MAX)
        .incoming_buffer_size(64 << 10)
        .incoming_buffer_size_total(16 << 20)
        .migration(true);
    Ok(server)
}

fn client_config(
    config: &LinksConfig,
    identity: &MeshIdentity,
    kind: LinkKind,
) -> Result<quinn::ClientConfig, rustls::Error> {
    let tls = tls::client_config(identity, kind)?;
    let crypto = QuicClientConfig::try_from(tls).map_err(|_| no_initial_suite())?;
    let mut client = quinn::ClientConfig::new(Arc::new(crypto));
    client.transport_config(Arc::new(config.dial_transport(kind)));
    Ok(client)
}

fn no_initial_suite() -> rustls::Error {
    rustls::Error::General("the cryptography has no suite for QUIC's first packets".to_owned())
}

#[cfg(test)]
mod tests;
