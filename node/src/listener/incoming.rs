//! A listening socket. Accepted sockets are not registered with any runtime, so a shard can take
//! them directly.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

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
    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, peer) = self.0.async_io(Interest::READABLE, TcpListener::accept).await?;
        stream.set_nonblocking(true)?;
        Ok((stream, peer))
    }
}
