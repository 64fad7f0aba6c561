//! A TCP relay between clients and a node that can withhold everything the node sends.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// The epoch after the gate is dropped.
const ENDED: u64 = u64::MAX;

/// The relay. Its epoch is even while it is open and odd while it is closed.
pub(super) struct Gate {
    /// Where clients connect.
    pub(super) addr: SocketAddr,
    epoch: Arc<AtomicU64>,
}

impl Gate {
    /// Starts an open gate in front of `node`.
    pub(super) fn before(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("a bound socket has an address");
        let gate = Self { addr, epoch: Arc::default() };
        let epoch = Arc::clone(&gate.epoch);
        thread::spawn(move || {
            for client in listener.incoming() {
                if epoch.load(Ordering::SeqCst) == ENDED {
                    return;
                }
                if let Ok(client) = client {
                    let epoch = Arc::clone(&epoch);
                    thread::spawn(move || relay(&client, node, &epoch));
                }
            }
        });
        gate
    }

    /// Runs `work` with the gate closed. Clients keep sending, but never receive what the node
    /// sends from now on over the connections that exist.
    pub(super) fn closed_during(&self, work: impl FnOnce()) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
        work();
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.epoch.store(ENDED, Ordering::SeqCst);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(self.addr);
    }
}

fn relay(mut client: &TcpStream, node: SocketAddr, epoch: &AtomicU64) {
    let is_closed = |epoch: u64| !epoch.is_multiple_of(2);
    let opened_in = epoch.load(Ordering::SeqCst);
    if is_closed(opened_in) {
        return;
    }
    let Ok(node) = TcpStream::connect(node) else { return };
    let mut node = &node;
    let _ = (client.set_nodelay(true), node.set_nodelay(true));
    thread::scope(|scope| {
        scope.spawn(move || {
            pump(client, |bytes| node.write_all(bytes).is_ok());
            let _ = node.shutdown(Shutdown::Write);
        });
        // The epoch is read after the bytes, so bytes that pass were sent before the gate closed.
        pump(node, |bytes| match epoch.load(Ordering::SeqCst) {
            now if now == opened_in => client.write_all(bytes).is_ok(),
            now => is_closed(now),
        });
        let _ = (client.shutdown(Shutdown::Both), node.shutdown(Shutdown::Both));
    });
}

/// Passes bytes to `take` until the stream ends or `take` returns false.
fn pump(mut from: &TcpStream, mut take: impl FnMut(&[u8]) -> bool) {
    let mut bytes = [0; 16 * 1024];
    while let Ok(count) = from.read(&mut bytes) {
        if count == 0 || !take(&bytes[..count]) {
            return;
        }
    }
}
