//! Holds a shard's QoS 0 messages in memory, for the first moments of a change between leaf and peer.

use super::Row;

/// Most bytes that a shard holds.
const BYTES_MAX: usize = 4 << 20;

/// About what a message takes beside its topic, properties and payload.
const ROW_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct HeldQos0 {
    rows: Vec<Row>,
    bytes: usize,
}

impl HeldQos0 {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns false if there is no room.
    pub(crate) fn add(&mut self, row: Row) -> bool {
        let message = &row.message;
        let bytes =
            ROW_BYTES + message.topic.len() + message.properties.len() + message.payload.len();
        let fits = self.bytes + bytes <= BYTES_MAX;
        if fits {
            self.bytes += bytes;
            self.rows.push(row);
        }
        fits
    }

    /// Takes all, the oldest first.
    pub(crate) fn take(&mut self) -> Vec<Row> {
        std::mem::take(self).rows
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::row;
    use super::*;

    #[test]
    fn the_newest_message_gives_way_until_all_are_taken() {
        let large = |seq| {
            let mut row = row(seq);
            row.message.payload = vec![0; BYTES_MAX / 2].into();
            row
        };
        let mut held = HeldQos0::default();
        assert!(held.add(large(1)) && !held.add(large(2)) && held.add(row(3)));
        assert_eq!(Vec::from_iter(held.take().iter().map(|row| row.sessions[0])), [1, 3]);
        assert!(held.is_empty() && held.add(large(4)));
    }
}
