//! Keeps a node from publishing what it reads from a connection that another node has taken over.
//!
//! After a stall or a cut, such messages are still in the socket, and would follow their successors. No node wins
//! the [lock](super::lock) unless this one was silent for a while, so messages that end a silence wait for a PINGRESP.

use verge_model::Millis;

use super::exchange::Report;
use super::lock::UNCONTESTED;
use super::protocol::{Fault, Protocol};

/// No closed connection has so much in its buffers.
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// The state of one connection.
#[derive(Default)]
pub(super) struct Fence {
    read_at: Millis,
    /// There was a silence since the last PINGREQ of the fence.
    is_doubted: bool,
    held: Vec<Report>,
    /// Read since the first of those.
    bytes: usize,
}

impl Fence {
    pub(super) fn note_read(&mut self, bytes: usize, now: Millis) {
        let silence = now.since(std::mem::replace(&mut self.read_at, now));
        self.is_doubted |= silence >= UNCONTESTED;
        self.bytes += bytes;
    }

    /// Adds a message to `reports`, or holds it.
    pub(super) fn pass(
        &mut self,
        message: Report,
        reports: &mut Vec<Report>,
        protocol: &mut Protocol,
    ) -> Result<(), Fault> {
        self.held.push(message);
        let is_first = self.held.len() == 1;
        if is_first && std::mem::take(&mut self.is_doubted) {
            self.bytes = 0;
            protocol.ping()?;
        } else if is_first || self.bytes > BUFFERED_BYTES_MAX {
            self.open(reports);
        }
        Ok(())
    }

    /// The broker has answered every PINGREQ.
    pub(super) fn open(&mut self, reports: &mut Vec<Report>) {
        reports.append(&mut self.held);
    }
}
