//! Accepts the HTTP and HTTPS connections of `files.listen`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use verge_config::Config;

use super::FileService;
use super::download::Connection;
use super::stall::{self, Stall, Watched};
use crate::access::PeerCertificate;
use crate::listener::guest::Guests;
use crate::tls::live::Live;

/// The time for a handshake or a request's head, which also ends an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that takes no data for this long is gone, even if its place is not needed.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The largest head of a request. It also keeps a connection from buffering a second chunk.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// The pause when the system gives no more sockets.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type Tls = Option<(TlsAcceptor, Arc<Live>)>;

/// The bound socket.
pub(crate) struct FileServer {
    socket: std::net::TcpListener,
    live: Option<Arc<Live>>,
    connections_max: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("files.listen = {0}: {1}")]
pub(crate) struct BindError(SocketAddr, io::Error);

impl FileServer {
    pub(crate) fn bind(
        config: &Config,
        live: Option<&Arc<Live>>,
    ) -> Result<Option<Self>, BindError> {
        let bind = |addr| -> io::Result<Self> {
            let socket = std::net::TcpListener::bind(addr)?;
            socket.set_nonblocking(true)?;
            let live = live.filter(|_| config.files.tls).cloned();
            Ok(Self { socket, live, connections_max: config.files.connections_max })
        };
        config.files.listen.map(|addr| bind(addr).map_err(|it| BindError(addr, it))).transpose()
    }

    pub(crate) fn serve(self, files: &Arc<FileService>, guests: Guests) -> io::Result<()> {
        let guests = Arc::new(guests);
        let secure = |live: &Arc<Live>| -> io::Result<_> {
            let guests = Arc::clone(&guests);
            let mut tls = live
                .tcp_config_asking(Box::new(move || guests.client_certificate()))
                .map_err(io::Error::other)?;
            tls.alpn_protocols = vec![b"http/1.1".to_vec()];
            Ok((Arc::new(tls).into(), Arc::clone(live)))
        };
        let tls = self.live.as_ref().map(secure).transpose()?;
        let (runtime, scheme) = (files.handle()?, if tls.is_some() { "https" } else { "http" });
        let url = format!("{scheme}://{}", self.socket.local_addr()?);
        tracing::info!(url, "serving files");
        files.url.get_or_init(|| url);
        let _entered = runtime.enter();
        let socket = TcpListener::from_std(self.socket.try_clone()?)?;
        runtime.spawn(self.accept(socket, tls, Arc::clone(files), guests));
        Ok(())
    }

    async fn accept(
        self,
        socket: TcpListener,
        tls: Tls,
        files: Arc<FileService>,
        guests: Arc<Guests>,
    ) {
        let max = self.connections_max;
        let (places, mut shares) = (Arc::new(Semaphore::new(max)), Shares::default());
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            let Ok((stream, peer)) = socket.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            let Some(held) = shares.take(peer.ip(), max).zip(guests.take_socket()) else {
                tracing::warn!(%peer, "a download was refused: too many connections, or no memory");
                continue;
            };
            let (connection, tls) = (Connection::new(&files, &guests, peer), tls.clone());
            let places = Arc::clone(&places);
            tokio::spawn(async move {
                let ((share, socket), stall) = (held, Stall::default());
                let is_needed = || places.available_permits() == 0 || is_used_up(&share, max);
                let ended = tokio::select! {
                    ended = run(Watched(stream, stall.clone()), tls, connection) => ended,
                    () = gives_way(&stall, is_needed) => Err(io::ErrorKind::TimedOut.into()),
                };
                if let Err(error) = ended {
                    tracing::debug!(%peer, %error, "a download's connection ended early");
                }
                drop((place, socket));
            });
        }
    }
}

/// Keeps one IPv4 address or IPv6 /64 from taking more than half of the connections.
#[derive(Default)]
struct Shares(BTreeMap<IpAddr, Weak<()>>);

impl Shares {
    fn take(&mut self, ip: IpAddr, all: usize) -> Option<Arc<()>> {
        let network = match ip {
            _ if ip.is_loopback() => return Some(Arc::default()),
            IpAddr::V4(_) => ip,
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        };
        if self.0.len() > 2 * all {
            self.0.retain(|_, it| it.strong_count() > 0);
        }
        let share = self.0.get(&network).and_then(Weak::upgrade).unwrap_or_default();
        self.0.insert(network, Arc::downgrade(&share));
        (Arc::strong_count(&share) <= all.div_ceil(2)).then_some(share)
    }
}

fn is_used_up(share: &Arc<()>, all: usize) -> bool {
    Arc::strong_count(share) >= all.div_ceil(2)
}

/// Ends when a connection has stalled and its place is needed.
async fn gives_way(stall: &Stall, is_needed: impl Fn() -> bool) {
    while !(stall.check() && is_needed()) {
        sleep(stall::CHECK_PERIOD).await;
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

async fn run(stream: Watched, tls: Tls, mut connection: Connection) -> io::Result<()> {
    stream.0.set_nodelay(true)?;
    // The kernel would otherwise buffer megabytes for each slow vehicle.
    socket2::SockRef::from(&stream.0).set_tcp_notsent_lowat(verge_files::CHUNK_BYTES as u32)?;
    socket2::SockRef::from(&stream.0).set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    let (stream, certificate): (Box<dyn Stream>, Option<PeerCertificate>) = match tls {
        None => (Box::new(stream), None),
        Some((acceptor, live)) => {
            let stream = timeout(HEAD_TIMEOUT, acceptor.accept(stream)).await??;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let certificate = connection.guests.access().check_certificate(&live, chain).await;
            (Box::new(stream), certificate.map_err(io::Error::other)?)
        }
    };
    connection.certificate = certificate;
    let connection = &connection;
    let answer = service_fn(|request: hyper::Request<hyper::body::Incoming>| async move {
        io::Result::Ok(connection.answer(request.into_parts().0).await)
    });
    let mut http = http1::Builder::new();
    // SWUpdate looks for header names in this case.
    http.title_case_headers(true).max_buf_size(HEAD_BYTES_MAX).writev(true);
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    http.serve_connection(TokioIo::new(stream), answer).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    #[test]
    fn security_one_network_gets_half_of_the_connections() {
        let mut shares = super::Shares::default();
        let mut take = |ip: &str| shares.take(ip.parse().unwrap(), 4);
        let held = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "192.0.2.1"].map(&mut take);
        assert_eq!(held.map(|it| it.is_some()), [true, true, false, true]);
        assert!(take("2001:db8::3").is_some());
    }
}
