//! Limits the total unsent output of slow connections: as it grows, each may buffer less.
//!
//! ```text
//!  total unsent         limit per connection
//!  below half of total  queue.output_bytes_high
//!  half of total        OUTPUT_BYTES_LOW     enough not to slow a client that reads
//!  total                OUTPUT_BYTES_LEAST   a packet or two at a time
//! ```
//!
//! Kernel socket buffers hold more. Some sockets may be *deep* and buffer as much as the system
//! allows, so that a briefly stalled subscriber loses nothing. The others use their listener's
//! buffer size.

use rustc_hash::{FxHashMap, FxHashSet};
use verge_broker_core::shard::api::ConnId;

/// What one connection may be owed where half of the total is in use, in bytes: what a socket of the
/// kernel holds anyhow.
const OUTPUT_BYTES_LOW: usize = 64 * 1024;

/// What one connection may be owed where the total is in use, in bytes.
const OUTPUT_BYTES_LEAST: usize = 4 * 1024;

/// What a deep socket holds at most, in bytes: Linux's default (`net.ipv4.tcp_wmem`).
const DEEP_BYTES: usize = 4 * 1024 * 1024;

/// What connections that did not take all they were offered are owed.
#[derive(Debug, Default)]
pub(super) struct Owed {
    // Only those that are slow now.
    by_conn: FxHashMap<ConnId, usize>,
    /// The same of their data streams together.
    by_streams: FxHashMap<ConnId, usize>,
    bytes: usize,
    deep: FxHashSet<ConnId>,
}

impl Owed {
    /// A connection is owed so many bytes now; how many more than before.
    pub(super) fn set(&mut self, id: ConnId, bytes: usize) -> usize {
        let before = replace(&mut self.by_conn, id, bytes);
        self.bytes = self.bytes - before + bytes;
        bytes.saturating_sub(before)
    }

    /// Its data streams are, of which some take no more.
    pub(super) fn set_streams(&mut self, id: ConnId, bytes: usize) -> usize {
        let before = replace(&mut self.by_streams, id, bytes);
        self.bytes = self.bytes - before + bytes;
        bytes.saturating_sub(before)
    }

    /// Whether they are owed anything.
    pub(super) fn has_slow_streams(&self, id: ConnId) -> bool {
        self.by_streams.contains_key(&id)
    }

    /// Whether the socket of a connection becomes deep now, and for good: together they hold so many bytes.
    pub(super) fn deepens(&mut self, id: ConnId, total: usize) -> bool {
        self.deep.len() < total / DEEP_BYTES && self.deep.insert(id)
    }

    /// A connection has ended.
    pub(super) fn forget(&mut self, id: ConnId) {
        self.set(id, 0);
        self.set_streams(id, 0);
        self.deep.remove(&id);
    }

    /// What one connection may be owed, by what is configured for one and for all together, in bytes.
    pub(super) fn high(&self, one: usize, total: usize) -> usize {
        if self.bytes < total / 2 {
            one
        } else if self.bytes < total {
            one.min(OUTPUT_BYTES_LOW)
        } else {
            one.min(OUTPUT_BYTES_LEAST)
        }
    }
}

/// What a connection was owed before.
fn replace(owed: &mut FxHashMap<ConnId, usize>, id: ConnId, bytes: usize) -> usize {
    let before = if bytes == 0 { owed.remove(&id) } else { owed.insert(id, bytes) };
    before.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_deep_as_far_as_the_total_goes() {
        let mut owed = Owed::default();
        let deepen =
            |owed: &mut Owed| [1, 1, 2, 3].map(|id| owed.deepens(ConnId(id), 2 * DEEP_BYTES));
        assert_eq!(deepen(&mut owed), [true, false, true, false]);
        owed.forget(ConnId(2));
        assert!(owed.deepens(ConnId(3), 2 * DEEP_BYTES));
        assert_eq!(deepen(&mut owed), [false; 4]);
    }

    #[test]
    fn data_streams_count_until_their_connection_ends() {
        let mut owed = Owed::default();
        owed.set(ConnId(1), 3);
        owed.set_streams(ConnId(1), 5);
        assert_eq!((owed.bytes, owed.has_slow_streams(ConnId(1))), (8, true));
        owed.forget(ConnId(1));
        assert_eq!((owed.bytes, owed.has_slow_streams(ConnId(1))), (0, false));
    }

    #[test]
    fn many_slow_connections_hold_less_each() {
        const ONE: usize = 1 << 20;
        const TOTAL: usize = 8 << 20;
        let mut owed = Owed::default();
        let mut highs = Vec::new();
        for id in 0..10 {
            owed.set(ConnId(id), 3);
            assert_eq!(owed.set(ConnId(id), ONE), ONE - 3);
            highs.push(owed.high(ONE, TOTAL));
        }
        let low = [OUTPUT_BYTES_LOW; 4];
        assert_eq!(highs[..3], [ONE; 3]);
        assert_eq!(highs[3..7], low);
        assert_eq!(highs[7..], [OUTPUT_BYTES_LEAST; 3]);
        assert_eq!(owed.high(1_000, TOTAL), 1_000, "never more than is configured");
        assert!((0..10).all(|id| owed.set(ConnId(id), 0) == 0), "less is no growth");
        assert_eq!((owed.bytes, owed.by_conn.len(), owed.high(ONE, TOTAL)), (0, 0, ONE));
    }
}
