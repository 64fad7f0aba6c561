//! A listening socket. Accepted sockets are not registered with any runtime, so a shard can take
//! them directly.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::{io, iter};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::transport::canonical;

/// Most connections that a closing listener still takes.
const WAITING_MAX: usize = 4_096;

/// A new connection.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) peer: SocketAddr,
}

/// A listening socket that the present runtime watches.
pub(super) struct Incoming(AsyncFd<TcpListener>);

impl Incoming {
    pub(super) fn new(socket: TcpListener) -> io::Result<Self> {
        #[expect(
            deprecated,
            reason = "its successor is unsafe, since a source might close its \
                                       descriptor; a listener that nobody else has does not"
        )]
        let socket = AsyncFd::with_interest(socket, Interest::READABLE)?;
        Ok(Self(socket))
    }

    /// The next connection; it does not block.
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        self.0.async_io(Interest::READABLE, accept).await
    }

    /// Stops listening. Returns the connections that the kernel has completed, which it would reset.
    pub(super) fn close(self) -> Vec<Accepted> {
        let socket = self.0.into_inner();
        let waiting = iter::from_fn(|| accept(&socket).ok()).take(WAITING_MAX).collect();
        if let Err(error) = rustix::net::shutdown(&socket, rustix::net::Shutdown::Read) {
            tracing::debug!(%error, "a listener cannot be shut down");
        }
        waiting
    }
}

fn accept(socket: &TcpListener) -> io::Result<Accepted> {
    let (stream, peer) = socket.accept()?;
    stream.set_nonblocking(true)?;
    Ok(Accepted { stream, peer: canonical(peer) })
}
