//! Estimates the bytes that quinn buffers for a connection: data written but not acknowledged, and
//! data received but not read, because it is not needed yet or follows a gap. quinn reports
//! neither.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Buf as _;
use quinn::{Connection, SendStream, WriteError};
use verge_broker_core::shard::api::Unwritten;
use verge_runtime::clock::instant;

use super::endpoint::SEND_WINDOW;

/// [`SEND_WINDOW`] while the node's memory is short: half of what an idle connection costs, and 300 KB a second where a
/// round trip takes 50 ms.
const SEND_WINDOW_NARROW: u32 = 16 * 1024;

/// Bytes of datagrams that a handshake may take, with a chain of certificates.
const HANDSHAKE_BYTES: u64 = 16 * 1024;

/// Bytes of a datagram that are of no stream: header and tag take about 30, the frames' own the rest.
const DATAGRAM_BYTES: u64 = 64;

/// One part in so many of what is read may have come twice.
const REPEATED_PART: u64 = 8;

/// Bytes in a second for probes of the path, which are padded (RFC 9000, 8.2.1 and 14.4).
const PROBE_BYTES_A_SECOND: u64 = 64;

/// The books of one connection.
#[derive(Debug)]
pub(super) struct Kept {
    since: Instant,
    /// Bytes that were read of all its streams.
    taken: u64,
    /// Bytes that were copied, of the last that fill a send window.
    copied: u32,
    is_narrow: bool,
}

impl Kept {
    pub(super) fn new() -> Self {
        Self { since: instant(), taken: 0, copied: 0, is_narrow: false }
    }

    /// So many bytes were read of a stream.
    pub(super) fn note_taken(&mut self, bytes: usize) {
        self.taken += bytes as u64;
    }

    /// Lets little more be written than is acknowledged, or as much as usual again.
    pub(super) fn set_narrow(&mut self, connection: &Connection, is_narrow: bool) {
        if std::mem::replace(&mut self.is_narrow, is_narrow) != is_narrow {
            let window = if is_narrow { SEND_WINDOW_NARROW } else { SEND_WINDOW };
            connection.set_send_window(window.into());
        }
    }

    /// Writes what fits of the next piece of an output. A shared payload is kept as it is, once for all its
    /// subscribers; but not where the window is narrow, since its last byte would keep all of it.
    pub(super) fn poll_write(
        &mut self,
        send: &mut SendStream,
        cx: &mut Context<'_>,
        out: &Unwritten<'_>,
    ) -> Poll<Result<usize, WriteError>> {
        let narrowed = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        if let Some(payload) = out.shared().filter(|_| !self.is_narrow) {
            let mut chunks = [payload.clone()];
            let count = ready!(pin!(send.write_chunks(&mut chunks)).poll(cx))?.bytes;
            self.copied = self.copied.saturating_sub(narrowed(count));
            return Poll::Ready(Ok(count));
        }
        let count = ready!(Pin::new(send).poll_write(cx, out.chunk()))?;
        let window = if self.is_narrow { SEND_WINDOW_NARROW } else { SEND_WINDOW };
        self.copied = self.copied.saturating_add(narrowed(count)).min(window);
        Poll::Ready(Ok(count))
    }

    /// Bytes beyond a narrow window that are kept if the connection takes no more.
    pub(super) fn unsent(&self) -> usize {
        self.copied.saturating_sub(SEND_WINDOW_NARROW) as usize
    }

    /// Bytes that came and were not read. It errs on the side of the client.
    pub(super) fn unread(&self, connection: &Connection) -> usize {
        let came = connection.stats().udp_rx;
        unread((came.bytes, came.datagrams), self.taken, self.since.elapsed())
    }
}

fn unread((bytes, datagrams): (u64, u64), taken: u64, age: Duration) -> usize {
    let of_streams = taken + taken / REPEATED_PART;
    let other = HANDSHAKE_BYTES + datagrams * DATAGRAM_BYTES + age.as_secs() * PROBE_BYTES_A_SECOND;
    usize::try_from(bytes.saturating_sub(of_streams + other)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_only_who_sent_more_than_was_read_is_thought_to_hold_memory() {
        let (second, day) = (Duration::from_secs(1), Duration::from_secs(86_400));
        for (who, came, taken, age) in [
            ("after a handshake with a certificate", (9_000, 9), 40, second),
            (
                "a vehicle at 10 Hz, of which a tenth came twice",
                (950_400 * 345, 950_400),
                864_000 * 300,
                day,
            ),
            ("a subscriber that only acknowledges", (50_000_000, 1_000_000), 40, second),
            ("a sleeper that probes its path", (144 * 12 * 1_452, 144 * 12), 2_880, day),
        ] {
            assert_eq!(unread(came, taken, age), 0, "{who}");
        }
        let behind_gaps = unread((600 * 1_200, 600), 40, second);
        assert!((650_000..720_000).contains(&behind_gaps), "{behind_gaps}");
    }
}
