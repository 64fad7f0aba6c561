//! Connections from within the process, through which the admin API and radios publish and subscribe.
//!
//! A shard serves one end of a socket pair like any client's socket, so permissions, limits, rules
//! and acknowledgements apply unchanged.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use tokio::net::UnixStream;
use verge_access::Login;
use verge_broker_core::shard::api::{Admission, ConnectionInfo};
use verge_broker_types::ids::ShardIndex;
use verge_model::ClientKey;
use verge_model::wire::{API_LISTENER, RADIO_LISTENER};
use verge_storage::Promise;

use super::room::Seats;
use super::transport::Transport;
use super::{Arrival, Doorman};

/// Most of these connections at once.
const CONNECTIONS_MAX: usize = 256;

/// Opens such connections.
#[derive(Debug)]
pub(crate) struct InnerListener {
    doorman: Doorman,
    promise: Promise,
    seats: Seats,
}

impl InnerListener {
    /// The node's clocks.
    pub(crate) fn now(&self) -> verge_model::Now {
        self.doorman.clock.now()
    }

    /// `promise` is the durability level of what is published.
    #[must_use]
    pub(crate) fn new(doorman: Doorman, promise: Promise) -> Self {
        Self { doorman, promise, seats: Seats::default() }
    }

    /// Connects a client that the caller has authenticated. `connect` is its CONNECT.
    ///
    /// # Errors
    /// There are too many connections, or the system gives no socket.
    pub(crate) async fn open(
        &self,
        client: &ClientKey,
        (peer, login): (SocketAddr, Login),
        connect: Vec<u8>,
    ) -> io::Result<UnixStream> {
        self.open_through(API_LISTENER, client, (peer, login), connect).await
    }

    /// Connects one of `[[radios]]`.
    pub(crate) async fn open_radio(
        &self,
        client: &ClientKey,
        peer: SocketAddr,
        connect: Vec<u8>,
    ) -> io::Result<UnixStream> {
        let login = Login { behind_proxy: true, ..Login::default() };
        self.open_through(RADIO_LISTENER, client, (peer, login), connect).await
    }

    async fn open_through(
        &self,
        listener: &str,
        client: &ClientKey,
        (peer, login): (SocketAddr, Login),
        connect: Vec<u8>,
    ) -> io::Result<UnixStream> {
        let full = || io::Error::other(format!("{CONNECTIONS_MAX} calls are running"));
        let seat = self.seats.take(CONNECTIONS_MAX).ok_or_else(full)?;
        let place = self.doorman.room.place(seat, true).map_err(io::Error::other)?;
        let (ours, theirs) = UnixStream::pair()?;
        // A shard only reads, writes and polls its sockets, which works for either family.
        let transport = Transport::bare(OwnedFd::from(theirs.into_std()?).into());
        let info = ConnectionInfo {
            peer,
            listener: listener.into(),
            certificate_subject: None,
            promise: self.promise,
            allow_anonymous: true,
            keep_alive_secs_max: 0,
        };
        let admission =
            Admission { principal: Some(Ok(client.principal.clone())), login, mountpoint: None };
        let admission = Some(Box::new(admission));
        let shards = u16::try_from(self.doorman.shards.len()).map_err(io::Error::other)?;
        let arrival = Arrival { transport, info, bytes: connect, place, bench: None, admission };
        self.doorman.send(ShardIndex::of(client, shards), arrival).await;
        Ok(ours)
    }
}
