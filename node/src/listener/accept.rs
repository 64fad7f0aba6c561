//! Accepts connections: one task per listener, and one short-lived task per connection until its
//! shard is known. A connection needs no task if its shard is known without reading from it.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use verge_broker_core::shared::NodeShared;
use verge_broker_types::ids::ShardIndex;
use verge_config::sections::ClientCertificate;
use verge_mqtt_proto::DecodeLimits;
use verge_runtime::clock::Clock;

use super::admit::{Admitted, Origin, admit};
use super::first_packet::{Verdict, judge};
use super::gate::{self, Bench, NoBench, Refusal};
use super::incoming::{Accepted, Incoming};
use super::proxy::{self, ProxyError, Source};
use super::terminal::{Terminals, Translator, Wire};
use super::transport::{self, Socket, Transport};
use super::ws::head::Page;
use super::ws::{self, Violation, Ws};
use super::{Arrival, Door, Listener, Place, Room, Stop, quic, steps};
use crate::access::{Access, PeerCertificate};

/// How long a listener rests when the system gives no more sockets.
const REST: Duration = Duration::from_millis(100);

/// What is read at once before a shard is known; most CONNECTs are smaller.
const FIRST_READ_BYTES: usize = 1_024;

/// What is read of a refused client before it is left.
const FAREWELL_BYTES_MAX: u64 = 64 * 1024;

/// How long a refused client may take to read why and to end its side: a round trip of any network
/// that vehicles use, and short beside the time to connect.
const FAREWELL: Duration = Duration::from_millis(500);

/// How long a client may take to send CONNECT if there is no place for it, or the listener closes.
const STANDING: Duration = Duration::from_secs(2);

/// Shows arrivals to their shard.
#[derive(Debug, Clone)]
pub(crate) struct Doorman {
    /// By shard.
    pub shards: Arc<[mpsc::Sender<Arrival>]>,
    /// The shard of who has no claim to another: the one the listener's task runs on.
    pub here: ShardIndex,
    /// How long a connection may take for PROXY, TLS, WebSocket and CONNECT together.
    pub connect_timeout: Duration,
    /// What is accepted of a CONNECT.
    pub limits: DecodeLimits,
    /// Whether a User Name says who a client is.
    pub has_users: bool,
    /// What the listeners' rates go by.
    pub clock: Clock,
    /// The sockets that clients may have.
    pub room: Room,
    /// Where connections that come to nothing are counted.
    pub shared: Arc<NodeShared>,
    /// Checks certificates and runs the authentication chain.
    pub access: Arc<Access>,
}

impl Doorman {
    /// The shard of every client, if there is one only: then nobody need know who a client is before
    /// its shard does.
    fn only_shard(&self) -> Option<ShardIndex> {
        let delays = || self.has_users && self.shared.failed_logins.is_any(self.clock.now().mono);
        let waits =
            || self.access.state().has_chain() || self.access.directory().holds_only_copies();
        (self.shards.len() == 1 && !waits() && !delays()).then_some(ShardIndex(0))
    }

    /// Lets a client go on introducing itself. While memory is full every CONNECT is refused, and only a few may get
    /// that far: each may bring a hundred kilobytes.
    pub(super) async fn within_memory<T, E: From<NoBench>>(
        &self,
        mut coming: Pin<&mut impl Future<Output = Result<T, E>>>,
    ) -> Result<T, E> {
        let mut standing = None;
        std::future::poll_fn(|cx| {
            if standing.is_none() && self.shared.memory.is_full() {
                standing = Some(self.room.stand().ok_or(NoBench::Memory)?);
            }
            coming.as_mut().poll(cx)
        })
        .await
    }

    /// Shows an arrival to its shard.
    pub(super) async fn send(&self, shard: ShardIndex, arrival: Arrival) {
        if let Err(SendError(mut late)) = self.shards[usize::from(shard.0)].send(arrival).await
            && late.transport.closes_in_band()
        {
            // The node is stopping. One attempt is enough, since the socket's buffer is empty.
            let _ = late.transport.poll_shutdown(&mut Context::from_waker(Waker::noop()));
            // Closing with unread bytes resets the connection, which would take those words back.
            sleep(FAREWELL).await;
        }
    }
}

/// Accepts until `stop` gives a cause. Runs on a [`LocalSet`](tokio::task::LocalSet).
pub(crate) async fn serve(
    listener: Arc<Listener>,
    doorman: Doorman,
    mut stop: watch::Receiver<Option<Stop>>,
) {
    let socket = match &listener.door {
        Door::Tcp(socket) => socket,
        Door::Quic(door) => {
            return quic::accept::serve(Arc::clone(&listener), door, doorman, stop).await;
        }
    };
    let socket = match socket.try_clone().and_then(Incoming::new) {
        Ok(socket) => socket,
        Err(error) => {
            tracing::error!(listener = %listener.url, %error, "listener cannot be served");
            return;
        }
    };
    let handshakes = watch::Sender::new(());
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            _ = stop.wait_for(Option::is_some) => break,
        };
        match accepted {
            Ok(accepted) => take(&listener, &doorman, accepted, handshakes.subscribe()).await,
            Err(error) if rests(&error) => {
                tracing::warn!(listener = %listener.url, %error, "accepting is paused");
                sleep(REST).await;
            }
            Err(_) => {}
        }
    }
    if *stop.borrow() != Some(Stop::Shutdown) {
        return;
    }
    // libmosquitto gives up for good if TLS ends without close_notify, so handshakes may finish.
    for accepted in socket.close() {
        take(&listener, &doorman, accepted, handshakes.subscribe()).await;
    }
    let _ = timeout(STANDING, handshakes.closed()).await;
}

/// Starts a connection on its way to its shard. `handshake` is dropped once it is there.
async fn take(
    listener: &Arc<Listener>,
    doorman: &Doorman,
    Accepted { stream, peer }: Accepted,
    handshake: watch::Receiver<()>,
) {
    verge_runtime::idle::note_input();
    steps::small_step().await;
    let Some(place) = listener.take_place(doorman) else {
        return turn_away(listener, doorman, stream, peer);
    };
    let bench = listener
        .take_bench()
        .and_then(|mut bench| listener.count_address(&mut bench, peer).map(|()| bench));
    let bench = match bench {
        Ok(bench) => bench,
        Err(error) => return doorman.shared.counters.connection_closed(error.label()),
    };
    if let Some(shard) = doorman.only_shard().filter(|_| listener.is_plain()) {
        let (transport, info) = (Transport::bare(stream), listener.info(peer, None));
        let (bytes, bench) = (Vec::new(), Some(Box::new(bench)));
        let arrival = Arrival { transport, info, bytes, place, bench, admission: None };
        return doorman.send(shard, arrival).await;
    }
    let (listener, doorman) = (Arc::clone(listener), doorman.clone());
    tokio::task::spawn_local(async move {
        if let Err(error) = welcome(&listener, &doorman, stream, peer, (place, bench)).await {
            doorman.shared.counters.connection_closed(error.label());
            if error.is_refused_handshake() {
                tracing::info!(listener = %listener.url, %peer, %error, "handshake failed");
            } else {
                tracing::debug!(listener = %listener.url, %peer, %error, "no connection");
            }
        }
        drop(handshake);
    });
}

/// Answers the CONNECT of a client for which there is no place, unless too many wait for that.
fn turn_away(listener: &Arc<Listener>, doorman: &Doorman, stream: TcpStream, peer: SocketAddr) {
    let Some(standing) = doorman.room.stand() else { return };
    let (listener, doorman) = (Arc::clone(listener), doorman.clone());
    tokio::task::spawn_local(async move {
        let told = spoken(&listener, &doorman, stream, peer, Some(Refusal::Full));
        // It was counted, however this ends.
        let _ = timeout(STANDING, told).await;
        drop(standing);
    });
}

/// Whether the error concerns this machine, not the one connection.
fn rests(error: &io::Error) -> bool {
    !matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}

/// Why an accepted socket came to nothing.
#[derive(Debug, thiserror::Error)]
enum NoConnection {
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error(transparent)]
    NoBench(#[from] NoBench),
    #[error("no CONNECT in time")]
    ConnectTimeout,
    #[error("TLS: {0}")]
    Tls(io::Error),
    #[error("TLS: {0}")]
    Certificate(String),
    #[error("WebSocket: {0}")]
    Request(io::Error),
    #[error("more CONNECTs than the listener takes in a second")]
    Rate,
    #[error("it ended before its CONNECT: {0}")]
    Ended(#[from] io::Error),
}

impl NoConnection {
    /// Whether one side refused the other, which a probe that only closes its socket does not.
    fn is_refused_handshake(&self) -> bool {
        matches!(self, Self::Certificate(_))
            || matches!(self, Self::Tls(error) if error.kind() == io::ErrorKind::InvalidData)
            || matches!(self, Self::Request(error) if error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Its name in metrics.
    fn label(&self) -> &'static str {
        match self {
            Self::Proxy(error) => error.label(),
            Self::NoBench(error) => error.label(),
            Self::ConnectTimeout => "connect_timeout",
            Self::Tls(_) | Self::Certificate(_) => "tls_handshake",
            Self::Request(_) => "websocket_handshake",
            Self::Rate => "connection_rate",
            Self::Ended(error) => violation(error)
                .map(Violation::label)
                .or(Translator::label_of(error))
                .unwrap_or("connect_ended"),
        }
    }
}

/// What a WebSocket client did that none may do.
pub(crate) fn violation(error: &io::Error) -> Option<Violation> {
    error.get_ref()?.downcast_ref().copied()
}

/// From an accepted socket to its shard.
async fn welcome(
    listener: &Listener,
    doorman: &Doorman,
    stream: TcpStream,
    peer: SocketAddr,
    places: (Place, Bench),
) -> Result<(), NoConnection> {
    let (place, bench) = places;
    let mut coming = pin!(spoken(listener, doorman, stream, peer, None));
    let Ok(came) = timeout(doorman.connect_timeout, doorman.within_memory(coming.as_mut())).await
    else {
        // The time of a crowd ends at once, and it takes a while to close a socket.
        steps::small_step().await;
        return Err(NoConnection::ConnectTimeout);
    };
    let (mut source, mut shown) = came?;
    if let Some(server_name) = &source.server_name {
        tracing::debug!(listener = %listener.url, peer = %source.peer, %server_name, "by proxy");
    }
    if let Some(forwarded) = shown.page.forwarded {
        source.forward(forwarded, &listener.terms.load().forwarders);
    }
    // A page of another machine can use a browser on this one.
    let is_borrowed = shown.page.is_foreign && source.peer.ip().is_loopback();
    let is_own = source.is_known && !is_borrowed;
    let (certificate, terminals) = (shown.certificate, shown.terminals);
    let origin = Origin { peer: source.peer, is_own, certificate, terminals };
    let admitting = Box::pin(admit(listener, doorman, origin, (shown.shard, &shown.bytes)));
    let admitted = timeout(doorman.connect_timeout, admitting).await;
    let Admitted { shard, info, admission } = admitted.map_err(|_| NoConnection::ConnectTimeout)?;
    drop(bench);
    shown.transport.park()?;
    let (transport, bytes) = (shown.transport, shown.bytes);
    let arrival = Arrival { transport, info, bytes, place, bench: None, admission };
    doorman.send(shard, arrival).await;
    Ok(())
}

/// Waits for a client's first byte. Only then it is given the kilobytes that an introduction takes.
async fn spoken(
    listener: &Listener,
    doorman: &Doorman,
    stream: TcpStream,
    peer: SocketAddr,
    refusal: Option<Refusal>,
) -> Result<(Source, Shown), NoConnection> {
    let socket = transport::accepted(stream)?;
    // A proxy has less time for its header, and a stranger in its place none.
    if listener.terms.load().proxies.is_none() {
        std::future::poll_fn(|cx| socket.poll_readable(cx)).await?;
    }
    // A handshake has steps of its own.
    if listener.tls.is_none() {
        steps::small_step().await;
    }
    Box::pin(introduced(listener, doorman, socket, peer, refusal)).await
}

/// All that comes before the client's session is known.
async fn introduced(
    listener: &Listener,
    doorman: &Doorman,
    mut socket: Socket,
    peer: SocketAddr,
    refusal: Option<Refusal>,
) -> Result<(Source, Shown), NoConnection> {
    let terms = listener.terms.load_full();
    let mut source = match &terms.proxies {
        None => Source::direct(peer),
        Some(trusted) => proxy::accept(&mut socket, peer, trusted).await?,
    };
    let shown = match &listener.tls {
        None => {
            let certificate = source.subject.take().map(PeerCertificate::named);
            match (listener.ws_path(), listener.terminals()) {
                (None, Some(terminals)) => {
                    let guest = terminal_guest(doorman, terminals, socket, certificate).await?;
                    guest.shown(listener, doorman, refusal).await
                }
                (None, None) => {
                    Guest::of(socket, Transport::Tcp, certificate)
                        .shown(listener, doorman, refusal)
                        .await
                }
                (Some(path), _) => {
                    let guest =
                        web_guest(listener, path, socket, Transport::Ws, certificate).await?;
                    guest.shown(listener, doorman, refusal).await
                }
            }
        }
        Some(config) => {
            let stream =
                super::tls::stream::accept(config, socket).await.map_err(NoConnection::Tls)?;
            // What was proven here counts before what a proxy says.
            let chain = stream.session().peer_certificates().unwrap_or_default();
            // A session from another listener may have been resumed.
            let chain = match terms.client_certificate {
                ClientCertificate::Required if chain.is_empty() => {
                    return Err(NoConnection::Certificate(
                        "the client has no certificate".to_owned(),
                    ));
                }
                ClientCertificate::Required | ClientCertificate::Optional => chain,
                ClientCertificate::None => &[],
            };
            let verified = match &listener.live {
                Some(live) => doorman.access.check_certificate(live, chain).await,
                None => Ok(None),
            };
            let by_proxy = source.subject.take().map(PeerCertificate::named);
            let certificate = verified.map_err(NoConnection::Certificate)?.or(by_proxy);
            match (listener.ws_path(), listener.terminals()) {
                (None, Some(terminals)) => {
                    let guest = terminal_guest(doorman, terminals, stream, certificate).await?;
                    guest.shown(listener, doorman, refusal).await
                }
                (None, None) => {
                    Guest::of(Box::new(stream), Transport::Tls, certificate)
                        .shown(listener, doorman, refusal)
                        .await
                }
                (Some(path), _) => {
                    let guest =
                        web_guest(listener, path, stream, Transport::Wss, certificate).await?;
                    guest.shown(listener, doorman, refusal).await
                }
            }
        }
    };
    Ok((source, shown?))
}

/// A connection that has not said who it is.
struct Guest<S> {
    stream: S,
    into_transport: fn(S) -> Transport,
    /// Its verified certificate.
    certificate: Option<PeerCertificate>,
    /// What was read already.
    bytes: BytesMut,
    /// What its WebSocket request said.
    page: Page,
    /// Set if it is a terminal.
    terminals: Option<Arc<Terminals>>,
}

/// A connection whose shard is known.
struct Shown {
    transport: Transport,
    certificate: Option<PeerCertificate>,
    shard: ShardIndex,
    bytes: Vec<u8>,
    page: Page,
    /// Set if it is a terminal.
    terminals: Option<Arc<Terminals>>,
}

/// The HTTP exchange of a WebSocket client.
async fn web_guest<S: AsyncRead + AsyncWrite + Unpin>(
    listener: &Listener,
    path: &str,
    mut stream: S,
    into_transport: fn(Box<Ws<S>>) -> Transport,
    certificate: Option<PeerCertificate>,
) -> Result<Guest<Box<Ws<S>>>, NoConnection> {
    let terms = listener.terms.load_full();
    let granted = ws::head::accept(&mut stream, path, terms.origins.as_deref()).await;
    let granted = granted.map_err(NoConnection::Request)?;
    let mut ws = Box::new(Ws::new(
        stream,
        listener.packet_bytes_max.load(std::sync::atomic::Ordering::Relaxed),
    ));
    let mut bytes = granted.rest;
    let payload = match ws.handle_bytes(&mut bytes) {
        Ok(payload) => payload,
        Err(error) => return Err(told(&mut ws, error).await.into()),
    };
    bytes.truncate(payload);
    let bytes = BytesMut::from(&bytes[..]);
    Ok(Guest {
        stream: ws,
        into_transport,
        certificate,
        bytes,
        page: granted.page,
        terminals: None,
    })
}

/// What a terminal says before its login.
async fn terminal_guest(
    doorman: &Doorman,
    terminals: Arc<Terminals>,
    wire: impl Wire + 'static,
    certificate: Option<PeerCertificate>,
) -> Result<Guest<Socket>, NoConnection> {
    let greeting = terminals.greet(Box::new(wire), certificate.as_ref(), doorman);
    let socket = Box::pin(greeting).await?;
    Ok(Guest { terminals: Some(terminals), ..Guest::of(socket, Transport::Tcp, certificate) })
}

/// Gives a WebSocket client the time to read why it is refused.
async fn told(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), error: io::Error) -> io::Error {
    if violation(&error).is_some() {
        farewell(stream).await;
    }
    error
}

/// Ends this side, and reads what the peer still says for a moment: a socket closed with unread
/// bytes would take the last words back.
pub(super) async fn farewell(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let ending = async {
        stream.shutdown().await?;
        let mut rest = stream.take(FAREWELL_BYTES_MAX);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    // However it ends, the connection is over.
    let _ = timeout(FAREWELL, ending).await;
}

impl<S: AsyncRead + AsyncWrite + Unpin> Guest<S> {
    fn of(
        stream: S,
        into_transport: fn(S) -> Transport,
        certificate: Option<PeerCertificate>,
    ) -> Self {
        Self {
            stream,
            into_transport,
            certificate,
            bytes: BytesMut::new(),
            page: Page::default(),
            terminals: None,
        }
    }

    /// Reads until the shard is known.
    async fn shown(
        mut self,
        listener: &Listener,
        doorman: &Doorman,
        refusal: Option<Refusal>,
    ) -> Result<Shown, NoConnection> {
        let name = self.certificate.as_ref().and_then(PeerCertificate::common_name);
        let read = first_packet(doorman, &mut self.stream, name, self.bytes);
        let (shard, bytes) = match read.await {
            Ok(read) => read,
            Err(error) => return Err(told(&mut self.stream, error).await.into()),
        };
        if let Some(why) = refusal.or_else(|| (!listener.admits(doorman)).then_some(Refusal::Rate))
        {
            let answer = gate::turned_away(&bytes, &doorman.limits, why);
            self.stream.write_all(&answer).await?;
            farewell(&mut self.stream).await;
            return Err(NoConnection::Rate);
        }
        let Self { stream, into_transport, certificate, page, terminals, .. } = self;
        Ok(Shown { transport: into_transport(stream), certificate, shard, bytes, page, terminals })
    }
}

/// Reads on from `bytes` until the shard is known.
pub(super) async fn first_packet(
    doorman: &Doorman,
    stream: &mut (impl AsyncRead + Unpin),
    principal: Option<&Arc<str>>,
    mut bytes: BytesMut,
) -> io::Result<(ShardIndex, Vec<u8>)> {
    let shards = u16::try_from(doorman.shards.len()).expect("shards are counted in 16 bits");
    loop {
        let shard = match judge(&bytes, principal, doorman.has_users, &doorman.limits, shards) {
            Verdict::Shard(shard) => shard,
            Verdict::Anyone => doorman.here,
            // Within the limits: what is larger is for anyone as soon as its length is read.
            Verdict::Incomplete => {
                bytes.reserve(FIRST_READ_BYTES);
                if stream.read_buf(&mut bytes).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                continue;
            }
        };
        return Ok((shard, bytes.to_vec()));
    }
}
