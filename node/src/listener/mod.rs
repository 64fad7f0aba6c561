//! Client listeners, which take a connection from accept to the shard that serves its client.
//!
//! ```text
//! listener ─accept─▶ PROXY ─▶ TLS, QUIC ─▶ WebSocket, terminal ─▶ CONNECT ─▶ chain ─▶ hash(client) ─▶ shard's arrivals
//! ```
//!
//! The listener inspects the first packet to run the authentication chain and select the shard. The shard receives all bytes
//! and replies, even to a malformed packet. Clients that do not send CONNECT in time, or that
//! exceed `connecting_max` or `connections_max`, are refused and counted.
//!
//! A transport over TCP has no read buffer, task or runtime registration of its own: the shard
//! polls it when its epoll reports the socket ready, and reads into its scratch buffer.

mod accept;
mod admit;
pub(crate) mod advertise;
mod first_packet;
mod gate;
pub(crate) mod guest;
mod incoming;
pub(crate) mod inner;
mod proxy;
pub(crate) mod quic;
pub(crate) mod room;
pub(crate) mod steps;
pub(crate) mod terminal;
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod ws;

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use arc_swap::{ArcSwap, ArcSwapOption};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::watch;
use verge_access::context::{Context, NameSource};
use verge_broker_core::shard::api::{Admission, ConnectionInfo};
use verge_config::Config;
use verge_config::memory::Shares;
use verge_config::sections::{Anonymous, ClientCertificate, ListenerSection, NodeSection};
use verge_config::text::{ListenerUrl, Network, Text};
use verge_model::wire::Scheme;
use verge_mqtt_proto::ReasonCode;
use verge_storage::Promise;

pub(crate) use self::accept::{Doorman, serve, violation};
pub(crate) use self::first_packet::client_id;
pub(crate) use self::gate::Bench;
use self::gate::{Gate, GateTerms, NoBench};
use self::quic::keys::QuicKeys;
use self::room::{Full, Seats};
pub(crate) use self::room::{Place, Room};
use self::terminal::Terminals;
use self::transport::Transport;
use crate::access::{Attempt, ListenerAccess};
use crate::tls::live::{Live, Material};

/// Connections the system completes before they are accepted.
const BACKLOG: i32 = 1_024;

/// Bytes that the kernel takes for a client beyond those that are on their way. Without a bound it takes megabytes
/// for each that does not read, which no figure of the process shows. A shard lifts it for some (`shard/output_budget.rs`).
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// A listener that has its port, and what its connections are told.
pub(crate) struct Listener {
    door: Door,
    /// As configured, with the port it really has.
    url: Arc<str>,
    /// As configured.
    asked: ListenerUrl,
    tls: Option<Arc<rustls::ServerConfig>>,
    /// The certificates and authorities, if it has TLS or QUIC.
    live: Option<Arc<Live>>,
    packet_bytes_max: std::sync::atomic::AtomicUsize,
    terms: Arc<ArcSwap<Terms>>,
    /// Set if its next clients are terminals.
    terminals: ArcSwapOption<Terminals>,
    seats: Seats,
    /// For connections that have not said CONNECT.
    gate: Gate,
    /// Whether it was told that there are no more seats.
    full: AtomicBool,
}

/// What a listener's next connection is told, and held to.
#[derive(Debug, Clone, PartialEq)]
struct Terms {
    promise: Promise,
    anonymous: Anonymous,
    connections_max: usize,
    gate: GateTerms,
    /// The proxies that are believed, if clients are behind proxies.
    proxies: Option<Box<[Text<Network>]>>,
    /// The proxies whose `X-Forwarded-For` is believed.
    forwarders: Box<[Text<Network>]>,
    /// The web pages that may connect; any if `None`.
    origins: Option<Vec<String>>,
    access: ListenerAccess,
    /// What it attaches to the logins of its clients.
    context: Context,
    client_certificate: ClientCertificate,
    takes_certificates: bool,
}

impl Terms {
    fn of(section: &ListenerSection, config: &Config) -> Self {
        let mut context = Context::default();
        (context.client_id, context.payload_bytes_max) =
            (section.client_id, section.payload_bytes_max);
        if section.trust_username {
            context.name = NameSource::Claimed;
        }
        Self {
            promise: section.promise.unwrap_or(config.storage.promise).0,
            anonymous: section.allow_anonymous.unwrap_or(config.auth.allow_anonymous),
            connections_max: section.connections_max,
            gate: GateTerms {
                connecting_max: section.connecting_max,
                per_address_max: section.connecting_per_address_max,
                rate_max: section.connect_rate_max,
            },
            proxies: section.proxy_protocol.then(|| section.proxy_trusted.clone().into()),
            forwarders: section
                .proxy_trusted
                .iter()
                .copied()
                .filter(|_| section.forwarded_for)
                .collect(),
            origins: section.origins.clone(),
            access: ListenerAccess::of(section),
            context,
            takes_certificates: section.proxy_protocol
                || section.asks_for_certificates(&config.tls),
            client_certificate: section.client_certificate.unwrap_or(config.tls.client_certificate),
        }
    }
}

/// What a listener's clients come to.
enum Door {
    /// TCP, with or without TLS.
    Tcp(std::net::TcpListener),
    Quic(Box<quic::endpoint::Door>),
}

/// Why a listener cannot be opened: one line for the operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    /// Another program has the port.
    #[error("port in use: {url}: stop the program that has it, or choose another with --listen")]
    InUse {
        /// The listener.
        url: String,
    },
    /// The address cannot be listened on.
    #[error("listener {url}: {source}: check its host and port")]
    Address {
        /// The listener.
        url: String,
        /// What the system said.
        source: io::Error,
    },
    /// Its certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    /// The node's QUIC secrets cannot.
    #[error(transparent)]
    QuicKeys(#[from] quic::keys::KeyError),
}

impl Listener {
    /// Opens every listener of a configuration, and reads their certificates.
    ///
    /// # Errors
    /// The first that cannot be opened.
    pub(crate) fn bind_all(config: &Config) -> Result<(Vec<Self>, Option<Arc<Live>>), ListenError> {
        let has_tls = config.uses_tls();
        let live = if has_tls { Some(Live::new(Material::load(&config.tls)?)) } else { None };
        let sections = config.listeners.iter();
        let opened = sections.map(|section| Self::open(section, config, live.as_ref(), None));
        Ok((opened.collect::<Result<_, _>>()?, live))
    }

    /// Opens one listener, with the socket of `old` if that is given and can be had.
    ///
    /// # Errors
    /// Its port or certificate cannot be used.
    pub(crate) fn open(
        section: &ListenerSection,
        config: &Config,
        live: Option<&Arc<Live>>,
        old: Option<&Self>,
    ) -> Result<Self, ListenError> {
        let asked = &section.url.0;
        let certificates = || live.ok_or(tls::TlsError::NotSet { key: "tls.cert" });
        let terms = Arc::new(ArcSwap::from_pointee(Terms::of(section, config)));
        let current = Arc::clone(&terms);
        let asks = Box::new(move || current.load().client_certificate);
        let tls = match asked.scheme {
            Scheme::Tcp | Scheme::Ws | Scheme::Quic => None,
            Scheme::Tls | Scheme::Wss => Some(Arc::new(certificates()?.tcp_config_asking(asks)?)),
        };
        let (door, addr) = match asked.scheme {
            Scheme::Tcp | Scheme::Tls | Scheme::Ws | Scheme::Wss => {
                let (socket, addr) = match old.map(|old| &old.door) {
                    Some(Door::Tcp(socket)) => again(asked, socket)?,
                    Some(Door::Quic(_)) | None => {
                        bind(asked, listen, std::net::TcpListener::local_addr)?
                    }
                };
                (Door::Tcp(socket), addr)
            }
            Scheme::Quic => {
                let (socket, addr) = bind(asked, quic::endpoint::bind, UdpSocket::local_addr)?;
                let shares = Shares::of(config.node.memory_bytes_max);
                let door = quic::endpoint::Door::new(socket, certificates()?, shares)?;
                (Door::Quic(Box::new(door)), addr)
            }
        };
        Ok(Self {
            door,
            url: bound_url(asked, addr).to_string().into(),
            asked: asked.clone(),
            tls,
            live: live.filter(|_| asked.scheme.has_tls()).cloned(),
            packet_bytes_max: config.session.packet_bytes_max.into(),
            terms,
            terminals: ArcSwapOption::empty(),
            seats: Seats::default(),
            gate: Gate::default(),
            full: AtomicBool::new(false),
        })
    }

    /// What was configured.
    #[must_use]
    pub(crate) fn asked(&self) -> &ListenerUrl {
        &self.asked
    }

    /// Other terms for connections to come. Whether they are others.
    pub(crate) fn set_terms(&self, section: &ListenerSection, config: &Config) -> bool {
        let terms = Terms::of(section, config);
        self.packet_bytes_max
            .store(config.session.packet_bytes_max, std::sync::atomic::Ordering::Relaxed);
        let is_new = terms != **self.terms.load();
        self.terms.store(Arc::new(terms));
        is_new
    }

    /// Sets what connections to come speak. Whether its keys are others.
    pub(crate) fn set_terminals(&self, section: &ListenerSection, config: &Config) -> bool {
        let (keys, before) = (&section.terminals, self.terminals());
        self.terminals.store(Terminals::of(section, keys, config, before.as_deref()).map(Arc::new));
        before.map_or(keys.is_on(), |before| before.keys != *keys)
    }

    pub(crate) fn terminals(&self) -> Option<Arc<Terminals>> {
        self.terminals.load_full()
    }

    /// Its URL, with its terminals' protocol in the scheme.
    pub(crate) fn shown_url(&self) -> String {
        self.terminals().map(|it| it.keys.protocol).unwrap_or_default().in_url(&self.url)
    }

    /// The path of WebSocket clients.
    fn ws_path(&self) -> Option<&str> {
        self.asked.scheme.has_path().then_some(&*self.asked.path)
    }

    /// Whether the first that is said is a CONNECT, and no rate is kept of them.
    fn is_plain(&self) -> bool {
        let terms = self.terms.load();
        let has_rate = terms.gate.rate_max > 0;
        self.tls.is_none()
            && self.ws_path().is_none()
            && self.terminals.load().is_none()
            && terms.proxies.is_none()
            && !has_rate
            && terms.access.mountpoint.is_none()
            && terms.context == Context::default()
    }

    /// Which ClientIds its clients may use.
    pub(crate) fn client_ids(&self) -> verge_access::context::ClientIdBinding {
        self.terms.load().context.client_id
    }

    /// Whether its clients can present a certificate, here or to a proxy.
    pub(crate) fn takes_certificates(&self) -> bool {
        self.terms.load().takes_certificates
    }

    /// Whether it checks no credentials.
    pub(crate) fn trusts_username(&self) -> bool {
        self.terms.load().context.name == NameSource::Claimed
    }

    /// Where clients reach it: `tcp://127.0.0.1:1883`.
    #[must_use]
    pub(crate) fn url(&self) -> &Arc<str> {
        &self.url
    }

    /// Gives a `quic://` listener the secrets in the node's data directory; of no effect on others.
    ///
    /// # Errors
    /// The secrets cannot be read or made.
    pub(crate) fn open_keys(&mut self, node: &NodeSection) -> Result<(), quic::keys::KeyError> {
        if let Door::Quic(door) = &mut self.door {
            let keys = QuicKeys::open(&node.data_dir, node.id.as_str())?;
            door.set_keys(keys, node.id.key().0);
        }
        Ok(())
    }

    /// How many connections it has, and may have.
    #[must_use]
    pub(crate) fn seats(&self) -> (usize, usize) {
        (self.seats.taken(), self.terms.load().connections_max)
    }

    /// An attempt from `peer` to connect here, without names or credentials.
    #[must_use]
    pub(crate) fn attempt(&self, peer: SocketAddr) -> Attempt {
        let terms = self.terms.load();
        Attempt {
            client_id: String::new(),
            username: None,
            password: None,
            peer,
            behind_proxy: false,
            listener: Arc::clone(&self.url),
            access: terms.access.clone(),
            allow_anonymous: terms.anonymous.allows(peer),
            certificate: None,
        }
    }

    /// A place for one more connection; if there is none, that is told and counted.
    fn take_place(&self, doorman: &Doorman) -> Option<Place> {
        let seat = self.seats.take(self.terms.load().connections_max).ok_or(Full::Listener);
        let has_socket = matches!(self.door, Door::Tcp(_));
        let place = seat.and_then(|seat| doorman.room.place(seat, has_socket));
        let was_full = self.full.swap(place.is_err(), Ordering::Relaxed);
        if let Err(why) = &place {
            if !was_full {
                let connections = self.seats.taken();
                tracing::warn!(listener = %self.url, connections, %why, "connections are refused");
            }
            doorman.shared.counters.connection_closed(why.label());
        }
        place.ok()
    }

    /// A place for a connection until its CONNECT is read.
    fn take_bench(&self) -> Result<Bench, NoBench> {
        self.gate.take_bench(&self.terms.load().gate)
    }

    /// Counts it among those of its address, which is proven.
    fn count_address(&self, bench: &mut Bench, peer: SocketAddr) -> Result<(), NoBench> {
        let terms = self.terms.load();
        match &terms.proxies {
            None => self.gate.count_address(bench, peer.ip(), &terms.gate),
            // A proxy's address is not its clients'.
            Some(_) => Ok(()),
        }
    }

    /// Whether a CONNECT that was read is within the listener's rate; if not, that is counted.
    fn admits(&self, doorman: &Doorman) -> bool {
        let admits = self.gate.admits(&self.terms.load().gate, doorman.clock.now().mono);
        if !admits {
            doorman.shared.counters.connect_refused(ReasonCode::ConnectionRateExceeded.name());
        }
        admits
    }

    fn info(&self, peer: SocketAddr, certificate_subject: Option<Arc<str>>) -> ConnectionInfo {
        let terms = self.terms.load();
        ConnectionInfo {
            peer,
            listener: Arc::clone(&self.url),
            certificate_subject,
            promise: terms.promise,
            allow_anonymous: terms.anonymous.allows(peer),
            keep_alive_secs_max: match self.door {
                Door::Tcp(_) => 0,
                Door::Quic(_) => quic::endpoint::KEEP_ALIVE_SECS_MAX,
            },
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("url", &self.url).finish_non_exhaustive()
    }
}

/// Opens the first address of the host that can be listened on.
fn bind<S>(
    url: &ListenerUrl,
    open: fn(SocketAddr) -> io::Result<S>,
    addr_of: fn(&S) -> io::Result<SocketAddr>,
) -> Result<(S, SocketAddr), ListenError> {
    let failed = |source: io::Error| {
        let url = url.to_string();
        if source.kind() == io::ErrorKind::AddrInUse {
            ListenError::InUse { url }
        } else {
            ListenError::Address { url, source }
        }
    };
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for addr in url.authority.to_socket_addrs().map_err(failed)? {
        match open(addr) {
            Ok(socket) => {
                let addr = addr_of(&socket).map_err(failed)?;
                return Ok((socket, addr));
            }
            Err(error) => last = error,
        }
    }
    Err(failed(last))
}

fn listen(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // A restart must not wait for connections of the process before it; on Linux this does not let
    // two programs share a port that is listened on.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    // Accepted sockets have it from here. Small packets must not wait for an acknowledgement of the
    // one before.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    if addr.is_ipv6() {
        // `[::]` takes IPv4 clients, too, whatever the machine's default is.
        socket.set_only_v6(false)?;
    }
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// The listener's address as peers may use it: port 0 became a real one.
fn bound_url(url: &ListenerUrl, addr: SocketAddr) -> ListenerUrl {
    let host = url.authority.rsplit_once(':').map_or(url.authority.as_str(), |(host, _)| host);
    ListenerUrl { authority: format!("{host}:{}", addr.port()), ..url.clone() }
}

/// The other end of a socket that is listened on already.
fn again(
    url: &ListenerUrl,
    socket: &std::net::TcpListener,
) -> Result<(std::net::TcpListener, SocketAddr), ListenError> {
    let both = socket.try_clone().and_then(|socket| socket.local_addr().map(|addr| (socket, addr)));
    both.map_err(|source| ListenError::Address { url: url.to_string(), source })
}

/// A connection on its way to its shard.
pub(crate) struct Arrival {
    /// Its parked transport.
    pub transport: Transport,
    /// What is known of it.
    pub info: ConnectionInfo,
    /// What was read: the CONNECT, unless that is not what the client sent.
    pub bytes: Vec<u8>,
    pub place: Place,
    /// Its place among those who have not said who they are, if it has not: until it has.
    pub bench: Option<Box<Bench>>,
    /// Its login, if the listener has established any.
    pub admission: Option<Box<Admission>>,
}

/// A listener to be served by a shard's thread.
pub(crate) struct Opening {
    pub listener: Arc<Listener>,
    pub doorman: Doorman,
    /// Set when it is to stop.
    pub stop: watch::Receiver<Option<Stop>>,
}

/// Why a listener stops accepting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// A reload has removed it. Another listener may have its socket.
    Removed,
    /// The node stops.
    Shutdown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let open = |url: &ListenerUrl| bind(url, listen, std::net::TcpListener::local_addr);
        let (_held, addr) = open(&"tcp://127.0.0.1:0".parse().unwrap()).unwrap();
        let url: ListenerUrl = format!("tcp://{addr}").parse().unwrap();
        let said = open(&url).unwrap_err().to_string();
        assert!(
            said.starts_with(&format!("port in use: {url}: ")) && !said.contains('\n'),
            "{said}"
        );
    }

    #[test]
    fn an_address_of_another_machine_is_named() {
        let url = "tcp://192.0.2.1:1883".parse().unwrap();
        let said = bind(&url, listen, std::net::TcpListener::local_addr).unwrap_err().to_string();
        assert!(said.starts_with("listener tcp://192.0.2.1:1883: "), "{said}");
    }
}
