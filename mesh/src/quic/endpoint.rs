//! Makes and accepts connections.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, SocketAddrV6};
use std::sync::Arc;

use parking_lot::Mutex;
use quinn_proto::{
    ClientConfig, ConnectError, ConnectionError, ConnectionHandle, EndpointConfig, ServerConfig,
    VarInt,
};
use tokio::sync::Notify;

use super::connection::{self, Connection};
use super::driver::Driver;
use super::schedule::Schedule;
use super::socket::Socket;
use crate::clock::instant;

/// Stands for no connection: it only wakes the driver.
const NOBODY: ConnectionHandle = ConnectionHandle(usize::MAX);

/// An endpoint. Its [`Driver`] ends when this is dropped and the last connection has drained.
pub(crate) struct Endpoint(Arc<Shared>);

pub(super) struct Shared {
    pub(super) socket: Socket,
    pub(super) state: Mutex<State>,
    pub(super) schedule: Arc<Schedule<ConnectionHandle>>,
    /// A connection is incoming or has drained, or the endpoint is closed.
    pub(super) changed: Notify,
}

pub(super) struct State {
    pub(super) quic: quinn_proto::Endpoint,
    /// By handle.
    pub(super) connections: Vec<Option<Arc<connection::Shared>>>,
    pub(super) incoming: VecDeque<quinn_proto::Incoming>,
    /// Whether it takes no new connections.
    pub(super) is_closed: bool,
    pub(super) is_dropped: bool,
}

impl State {
    pub(super) fn connection(&self, id: ConnectionHandle) -> Option<Arc<connection::Shared>> {
        self.connections.get(id.0)?.clone()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.connections.iter().all(Option::is_none)
    }

    pub(super) fn refuse(&mut self, incoming: quinn_proto::Incoming, socket: &Socket) {
        let mut packet = Vec::new();
        socket.respond(&self.quic.refuse(incoming, &mut packet), &packet);
    }
}

impl Shared {
    fn insert(
        &self,
        state: &mut State,
        (id, quic): (ConnectionHandle, quinn_proto::Connection),
    ) -> Connection {
        let conn = connection::Shared::new(id, quic, Arc::clone(&self.schedule));
        if state.connections.len() <= id.0 {
            state.connections.resize(id.0 + 1, None);
        }
        state.connections[id.0] = Some(Arc::clone(&conn));
        conn.schedule();
        Connection::new(conn)
    }
}

impl Endpoint {
    /// Call it within a runtime. Nothing is sent or received unless the driver is polled.
    pub(crate) fn new(
        socket: std::net::UdpSocket,
        config: EndpointConfig,
        server: Option<ServerConfig>,
    ) -> io::Result<(Self, Driver)> {
        let socket = Socket::new(socket)?;
        let datagram_bytes_max = config.get_max_udp_payload_size() as usize;
        let (config, server) = (Arc::new(config), server.map(Arc::new));
        let state = State {
            quic: quinn_proto::Endpoint::new(config, server, !socket.may_fragment(), None),
            connections: Vec::new(),
            incoming: VecDeque::new(),
            is_closed: false,
            is_dropped: false,
        };
        let (state, (schedule, changed)) = (Mutex::new(state), Default::default());
        let shared = Arc::new(Shared { socket, state, schedule, changed });
        Ok((Self(Arc::clone(&shared)), Driver::new(shared, datagram_bytes_max)?))
    }

    pub(crate) fn socket(&self) -> &Socket {
        &self.0.socket
    }

    pub(crate) fn set_server_config(&self, config: ServerConfig) {
        self.0.state.lock().quic.set_server_config(Some(Arc::new(config)));
    }

    /// Begins a handshake.
    pub(crate) fn connect(
        &self,
        config: ClientConfig,
        addr: SocketAddr,
        name: &str,
    ) -> Result<Connection, ConnectError> {
        let addr = match (addr, self.socket().local_addr()) {
            (SocketAddr::V6(_), SocketAddr::V4(_)) => {
                return Err(ConnectError::InvalidRemoteAddress(addr));
            }
            (SocketAddr::V4(addr), SocketAddr::V6(_)) => {
                SocketAddrV6::new(addr.ip().to_ipv6_mapped(), addr.port(), 0, 0).into()
            }
            (_, _) => addr,
        };
        let mut state = self.0.state.lock();
        if state.is_closed {
            return Err(ConnectError::EndpointStopping);
        }
        let made = state.quic.connect(instant(), config, addr, name)?;
        Ok(self.0.insert(&mut state, made))
    }

    /// The next attempt to connect; `None` once the endpoint is closed.
    pub(crate) async fn accept(&self) -> Option<Incoming> {
        let next = self.wait(|state| match state.incoming.pop_front() {
            None => state.is_closed.then_some(None),
            incoming => Some(incoming),
        });
        let attempt = Box::new(next.await?);
        Some(Incoming { attempt: Some(attempt), endpoint: Arc::clone(&self.0) })
    }

    /// Closes all connections, and refuses new ones.
    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.connections.iter().flatten().for_each(|conn| conn.close(code, reason));
        self.0.changed.notify_waiters();
    }

    /// Waits until all connections have drained.
    pub(crate) async fn wait_idle(&self) {
        self.wait(|state| state.is_idle().then_some(())).await;
    }

    async fn wait<T>(&self, ready: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.0.changed.notified();
            if let Some(outcome) = ready(&mut self.0.state.lock()) {
                return outcome;
            }
            changed.await;
        }
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        (state.is_closed, state.is_dropped) = (true, true);
        self.0.schedule.push(NOBODY);
    }
}

/// An attempt to connect. Dropping it refuses it.
pub(crate) struct Incoming {
    /// `None` once it is answered.
    attempt: Option<Box<quinn_proto::Incoming>>,
    endpoint: Arc<Shared>,
}

impl Incoming {
    fn attempt(&self) -> &quinn_proto::Incoming {
        self.attempt.as_ref().expect("an answer consumes this")
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.attempt().remote_address()
    }

    /// Whether the peer has yet to show that the address is its own, and may be asked to.
    pub(crate) fn may_retry(&self) -> bool {
        self.attempt().may_retry() && !self.attempt().remote_address_validated()
    }

    pub(crate) fn retry(mut self) {
        let Some(attempt) = self.attempt.take() else { return };
        let mut packet = Vec::new();
        let retried = self.endpoint.state.lock().quic.retry(*attempt, &mut packet);
        match retried {
            Ok(transmit) => self.endpoint.socket.respond(&transmit, &packet),
            Err(error) => self.attempt = Some(Box::new(error.into_incoming())),
        }
    }

    /// Goes on with the handshake.
    pub(crate) fn accept(mut self) -> Result<Connection, ConnectionError> {
        let mut state = self.endpoint.state.lock();
        let attempt = self.attempt.take_if(|_| !state.is_closed);
        let attempt = attempt.ok_or(ConnectionError::LocallyClosed)?;
        let mut packet = Vec::new();
        match state.quic.accept(*attempt, instant(), &mut packet, None) {
            Ok(made) => Ok(self.endpoint.insert(&mut state, made)),
            Err(error) => {
                error.response.iter().for_each(|it| self.endpoint.socket.respond(it, &packet));
                Err(error.cause)
            }
        }
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Some(attempt) = self.attempt.take() {
            self.endpoint.state.lock().refuse(*attempt, &self.endpoint.socket);
        }
    }
}
