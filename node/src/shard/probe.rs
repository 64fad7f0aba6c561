//! Finds out whether a client's TCP connection is half-open. QUIC has its own idle timeout.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::listener::transport::Transport;

/// The time between probes, and so the least that a client has to answer one.
const INTERVAL: Duration = Duration::from_secs(4);

/// How long a client may have acknowledged nothing.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// Starts or stops the probes. The kernel ends a connection that does not answer them.
pub(super) fn set(transport: &mut Transport, is_on: bool) -> io::Result<()> {
    let Some(stream) = transport.socket().and_then(|it| it.of_shard()) else { return Ok(()) };
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(is_on.then_some(SILENCE_MAX))?;
    socket.set_keepalive(is_on)?;
    match is_on {
        // On a socket that has keepalive on, this counts the silence so far.
        true => socket
            .set_tcp_keepalive(&TcpKeepalive::new().with_time(INTERVAL).with_interval(INTERVAL)),
        false => Ok(()),
    }
}
