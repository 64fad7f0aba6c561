//! Connection limits: per listener, and for the files that the process may open.
//!
//! Client sockets of all listeners share a limit below the system's. Otherwise a connection storm
//! could take the last file descriptor, leaving none for the store's next log or for the admin API.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;
use verge_model::limits::STANDING_MAX;

/// Counted places.
#[derive(Debug, Clone, Default)]
pub(super) struct Seats(Arc<AtomicUsize>);

impl Seats {
    pub(super) fn take(&self, max: usize) -> Option<Seat> {
        let seat = Seat(Arc::clone(&self.0));
        if self.0.fetch_add(1, Ordering::Relaxed) < max { Some(seat) } else { None }
    }

    pub(super) fn taken(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// One of them; free again when dropped.
#[derive(Debug)]
pub(super) struct Seat(Arc<AtomicUsize>);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection's place at its listener and, if it has a socket of its own, in the process.
#[derive(Debug)]
pub(crate) struct Place {
    _seat: Seat,
    _socket: Option<Seat>,
}

/// Why there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Full {
    #[error("the listener has its connections_max")]
    Listener,
    #[error("the process may open no more files: raise its hard limit (LimitNOFILE, ulimit -Hn)")]
    Files,
}

impl Full {
    /// Its name in metrics.
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Listener => "listener_full",
            Self::Files => "open_files_full",
        }
    }
}

/// The sockets of all clients of a node.
#[derive(Debug, Clone)]
pub(crate) struct Room {
    sockets: Seats,
    sockets_max: usize,
    standing: Seats,
    memory: Arc<Notify>,
}

impl Room {
    /// For so many.
    #[must_use]
    pub(crate) fn new(sockets_max: usize) -> Self {
        Self {
            sockets: Seats::default(),
            sockets_max,
            standing: Seats::default(),
            memory: Arc::default(),
        }
    }

    /// Whether there is room for no more.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.sockets.taken() >= self.sockets_max
    }

    /// A place for who has a seat at a listener.
    pub(super) fn place(&self, seat: Seat, has_socket: bool) -> Result<Place, Full> {
        let socket = has_socket.then(|| self.sockets.take(self.sockets_max).ok_or(Full::Files));
        Ok(Place { _seat: seat, _socket: socket.transpose()? })
    }

    /// Tells those who [wait](Self::memory_is_full) for it.
    pub(crate) fn say_memory_is_full(&self) {
        self.memory.notify_waiters();
    }

    /// Ends when the node's memory is next found to be full.
    pub(super) async fn memory_is_full(&self) {
        self.memory.notified().await;
    }

    /// Room for as long as it takes to tell a client that it has no place.
    pub(super) fn stand(&self) -> Option<Seat> {
        self.standing.take(STANDING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seats_are_bounded_and_given_back() {
        let seats = Seats::default();
        let first = seats.take(1);
        assert!(first.is_some() && seats.take(1).is_none());
        drop(first);
        assert!(seats.take(1).is_some());
    }

    #[test]
    fn listeners_share_the_sockets_and_quic_needs_none() {
        let (room, [tcp, tls, quic]) = (Room::new(1), <[Seats; 3]>::default());
        let first = room.place(tcp.take(9).unwrap(), true).unwrap();
        assert_eq!(room.place(tls.take(9).unwrap(), true).unwrap_err(), Full::Files);
        assert!(room.is_full() && room.place(quic.take(9).unwrap(), false).is_ok());
        drop(first);
        assert!(room.place(tls.take(1).unwrap(), true).is_ok());
    }
}
