//! Counts the bytes of an outbox stream. It reads only the rows that are new, and those at a cut.

use std::collections::VecDeque;

use verge_storage::{LogBounds, LogKey, Store, StoreError};

/// Most rows and bytes that are read at once, and about those of one count.
const PAGE: (usize, usize) = (4_096, 256 << 10);

/// Counts of consecutive rows: about one for each page.
#[derive(Debug, Default)]
pub(super) struct Tally {
    counts: VecDeque<Count>,
    /// The first row that is not counted.
    next: u64,
}

#[derive(Debug, Clone, Copy)]
struct Count {
    first: u64,
    last: u64,
    bytes: u64,
}

impl Tally {
    pub(super) fn bytes(&self) -> u64 {
        self.counts.iter().map(|count| count.bytes).sum()
    }

    /// Catches up with a log that has these bounds.
    pub(super) fn update(
        &mut self,
        store: &dyn Store,
        log: LogKey,
        bounds: LogBounds,
    ) -> Result<(), StoreError> {
        while self.counts.pop_front_if(|count| count.last < bounds.first).is_some() {}
        if let Some(count) = self.counts.front_mut().filter(|count| count.first < bounds.first) {
            count.first = bounds.first;
            count.bytes = count.sizes(store, log)?.iter().map(|(_, bytes)| bytes).sum();
        }
        self.next = self.next.max(bounds.first);
        while self.next < bounds.next {
            let rows = store.read_log(log, self.next, PAGE.0, PAGE.1)?;
            let Some(((first, _), (last, _))) = rows.first().zip(rows.last()) else { break };
            let bytes = rows.iter().map(|(_, row)| row.len() as u64).sum::<u64>();
            match self.counts.back_mut().filter(|count| count.bytes + bytes <= PAGE.1 as u64) {
                Some(count) => (count.last, count.bytes) = (*last, count.bytes + bytes),
                None => self.counts.push_back(Count { first: *first, last: *last, bytes }),
            }
            self.next = last + 1;
        }
        Ok(())
    }

    /// The last row to drop so that at most `bytes_max` remain, if any.
    pub(super) fn excess(
        &self,
        store: &dyn Store,
        log: LogKey,
        bytes_max: u64,
    ) -> Result<Option<u64>, StoreError> {
        let mut over = self.bytes().saturating_sub(bytes_max);
        if over == 0 {
            return Ok(None);
        }
        for count in &self.counts {
            if count.bytes < over {
                over -= count.bytes;
                continue;
            }
            for (seq, bytes) in count.sizes(store, log)? {
                over = over.saturating_sub(bytes);
                if over == 0 {
                    return Ok(Some(seq));
                }
            }
            // The destination has taken some of them meanwhile.
            break;
        }
        Ok(None)
    }
}

impl Count {
    fn sizes(self, store: &dyn Store, log: LogKey) -> Result<Vec<(u64, u64)>, StoreError> {
        let (mut sizes, mut from) = (Vec::new(), self.first);
        while from <= self.last {
            let rows = store.read_log(log, from, PAGE.0, PAGE.1)?;
            let Some((last, _)) = rows.last() else { break };
            from = last + 1;
            sizes.extend(
                rows.iter()
                    .filter(|(seq, _)| *seq <= self.last)
                    .map(|(seq, row)| (*seq, row.len() as u64)),
            );
        }
        Ok(sizes)
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::{Batch, MemoryStore, Op};

    use super::*;

    const LOG: LogKey = LogKey::Outbox { stream: 1 };

    #[test]
    fn one_large_row_counts_once_and_only_the_excess_is_dropped() {
        let (store, mut tally) = (MemoryStore::new(&"n".parse().unwrap(), 1), Tally::default());
        let mut change = |sizes: &[usize], trim| {
            let mut batch = Batch::new();
            sizes
                .iter()
                .for_each(|size| batch.push(Op::Append { log: LOG, value: vec![0; *size].into() }));
            batch.trim(LOG, trim);
            store.commit(&[batch], false).unwrap();
            tally.update(&store, LOG, store.log_bounds(LOG).unwrap()).unwrap();
            (tally.bytes(), [2_000_000, 999_950].map(|max| tally.excess(&store, LOG, max).unwrap()))
        };
        assert_eq!(change(&[1_000_000], 0), (1_000_000, [None, Some(1)]));
        assert_eq!(change(&[100; 10_000], 0), (2_000_000, [None, Some(2)]));
        assert_eq!(change(&[100], 5), (999_700, [None, None]));
        assert_eq!(change(&[], 10_002), (0, [None, None]));
    }
}
