//! Compact, sorted storage for an origin's filters.
//!
//! Every node of a region holds the routes of all the others. Most belong to a single vehicle: a
//! million strings that differ only at the end. They are therefore *front-coded* (Witten, Moffat
//! and Bell, *Managing Gigabytes*, 4.1) in blocks. Each row holds the length of the prefix shared
//! with the previous row, the remaining text, and the sequence number of its addition.
//!
//! ```text
//! "cmd/obu-17/x" → (12, "", 5) (9, "8/x", 9) (8, "20/x", 6)
//! decodes to cmd/obu-17/x, cmd/obu-18/x, cmd/obu-20/x
//! ```

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// A block of more than one row is halved when it is longer. A look-up reads one block, row by row.
const BLOCK_BYTES_MAX: usize = 320;

/// Filters, and the sequences of their additions.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// By a text that is not after the first row, which is written against it. None is empty.
    blocks: BTreeMap<Box<[u8]>, Box<[u8]>>,
    len: usize,
}

impl Routes {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The sequence with which a filter was added.
    pub(super) fn get(&self, filter: &str) -> Option<u64> {
        let (start, block) = self.blocks.range::<[u8], _>(up_to(filter)).next_back()?;
        Place::of(filter.as_bytes(), start, block).found
    }

    pub(super) fn contains(&self, filter: &str) -> bool {
        self.get(filter).is_some()
    }

    /// Adds a filter, or replaces its sequence; whether it is new.
    pub(super) fn insert(&mut self, filter: &str, seq: u64) -> bool {
        let text = filter.as_bytes();
        if self.blocks.first_key_value().is_none_or(|(start, _)| **start > *text) {
            self.begin_at(text);
        }
        let found = self.blocks.range_mut::<[u8], _>(up_to(filter)).next_back();
        let (start, block) = found.expect("the first block starts no later");
        let place = Place::of(text, start, block);
        // The row that follows shares with the new one at least what it shared with the one before: it stays as it is.
        let row = write(Vec::new(), place.shared, text, seq);
        *block = [&block[..place.row.start], &row, &block[place.row.end..]].concat().into();
        if block.len() > BLOCK_BYTES_MAX {
            let rows: Vec<Row> = Rows::of(start, block).collect();
            let start = start.clone();
            self.blocks.remove(&start);
            rows.chunks(rows.len().div_ceil(2)).for_each(|half| self.add_block(half));
        }
        self.len += usize::from(place.found.is_none());
        place.found.is_none()
    }

    /// Removes a filter; whether it was there.
    pub(super) fn remove(&mut self, filter: &str) -> bool {
        let text = filter.as_bytes();
        let Some((start, block)) = self.blocks.range_mut::<[u8], _>(up_to(filter)).next_back()
        else {
            return false;
        };
        let place = Place::of(text, start, block);
        if place.found.is_none() {
            return false;
        }
        let mut rest = block[..place.row.start].to_vec();
        if let Some(((shared, end, seq), after)) = read(&block[place.row.end..]) {
            let next = [&text[..shared], end].concat();
            rest = write(rest, shared.min(place.shared), &next, seq);
            rest.extend(after);
        }
        *block = rest.into();
        if block.is_empty() {
            let start = start.clone();
            self.blocks.remove(&start);
        }
        self.len -= 1;
        true
    }

    /// The routes whose filters come after `after`, in order; all without it.
    pub(super) fn after(&self, after: Option<&str>) -> impl Iterator<Item = (Arc<str>, u64)> {
        let first = after.and_then(|text| self.blocks.range::<[u8], _>(up_to(text)).next_back());
        let from = first.map_or(Bound::Unbounded, |(start, _)| Bound::Included(&**start));
        let blocks = self.blocks.range::<[u8], _>((from, Bound::Unbounded));
        blocks
            .flat_map(|(start, block)| Rows::of(start, block))
            .skip_while(move |(text, _)| after.is_some_and(|after| **text <= *after.as_bytes()))
            .map(|(text, seq)| (str::from_utf8(&text).expect("it was given as text").into(), seq))
    }

    /// All filters, in order.
    pub(super) fn filters(&self) -> impl Iterator<Item = Arc<str>> {
        self.after(None).map(|(filter, _)| filter)
    }

    /// Lets the first block start at a text before all others.
    fn begin_at(&mut self, text: &[u8]) {
        let first = self.blocks.pop_first();
        let rows: Vec<Row> =
            first.iter().flat_map(|(start, block)| Rows::of(start, block)).collect();
        self.blocks.insert(text.into(), pack(text, &rows));
    }

    fn add_block(&mut self, rows: &[Row]) {
        if let Some((start, _)) = rows.first() {
            self.blocks.insert(start.as_slice().into(), pack(start, rows));
        }
    }
}

impl<S: AsRef<str>> FromIterator<(S, u64)> for Routes {
    /// What comes in order, as from the store, is written block by block.
    fn from_iter<I: IntoIterator<Item = (S, u64)>>(routes: I) -> Self {
        let (mut this, mut others) = (Self::default(), Vec::new());
        let (mut start, mut last, mut block) = (Vec::new(), Vec::new(), Vec::new());
        for (filter, seq) in routes {
            let text = filter.as_ref().as_bytes();
            if *text <= *last {
                others.push((filter, seq));
                continue;
            }
            if block.len() > BLOCK_BYTES_MAX * 3 / 4 {
                this.blocks.insert(start.as_slice().into(), block.as_slice().into());
                block.clear();
            }
            if block.is_empty() {
                text.clone_into(&mut start);
                text.clone_into(&mut last);
            }
            block = write(block, shared_by(&last, text), text, seq);
            text.clone_into(&mut last);
            this.len += 1;
        }
        if !block.is_empty() {
            this.blocks.insert(start.into(), block.into());
        }
        others.iter().for_each(|(filter, seq)| _ = this.insert(filter.as_ref(), *seq));
        this
    }
}

/// A whole filter and its sequence.
type Row = (Vec<u8>, u64);

/// A row as it is written: how many bytes it shares with the one before, the others, and the sequence.
type Written<'b> = (usize, &'b [u8], u64);

/// The rows of a block.
struct Rows<'b> {
    text: Vec<u8>,
    rest: &'b [u8],
}

impl<'b> Rows<'b> {
    fn of(start: &[u8], block: &'b [u8]) -> Self {
        Self { text: start.to_vec(), rest: block }
    }
}

impl Iterator for Rows<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        let ((shared, end, seq), rest) = read(self.rest)?;
        self.rest = rest;
        self.text.truncate(shared);
        self.text.extend(end);
        Some((self.text.clone(), seq))
    }
}

/// Where a filter is in a block, or belongs.
struct Place {
    /// The bytes of its row; none if it has none.
    row: Range<usize>,
    /// How many bytes it shares with the row before.
    shared: usize,
    found: Option<u64>,
}

impl Place {
    /// No row's text is put together: one that shares more with the row before than `text` does is before it, too.
    fn of(text: &[u8], start: &[u8], block: &[u8]) -> Self {
        let (mut at, mut shared) = (0, shared_by(start, text));
        while let Some(((kept, end, seq), rest)) = read(&block[at..]) {
            let next = block.len() - rest.len();
            if kept <= shared {
                let own = &text[kept..];
                if end == own {
                    return Self { row: at..next, shared, found: Some(seq) };
                } else if end > own {
                    break;
                }
                shared = kept + shared_by(end, own);
            }
            at = next;
        }
        Self { row: at..at, shared, found: None }
    }
}

fn up_to(filter: &str) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(filter.as_bytes()))
}

fn shared_by(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

fn pack(start: &[u8], rows: &[Row]) -> Box<[u8]> {
    let (mut block, mut last) = (Vec::new(), start);
    for (text, seq) in rows {
        block = write(block, shared_by(last, text), text, *seq);
        last = text;
    }
    block.into()
}

fn write(block: Vec<u8>, shared: usize, text: &[u8], seq: u64) -> Vec<u8> {
    let row: Written<'_> = (shared, &text[shared..], seq);
    postcard::to_extend(&row, block).expect("a vector takes all")
}

/// The first row and what follows it; `None` at the end of a block.
fn read(rows: &[u8]) -> Option<(Written<'_>, &[u8])> {
    postcard::take_from_bytes(rows).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    impl Routes {
        fn bytes(&self) -> usize {
            self.blocks.iter().map(|(start, block)| start.len() + block.len() + 32).sum()
        }
    }

    /// Texts that share much, also half a character, and some that are longer than a block.
    fn filter() -> impl Strategy<Value = String> {
        prop_oneof![8 => "[abäö/]{1,4}", 1 => "[ab]x{400}[ab]{0,2}", 1 => "[a-z]{40}"]
    }

    proptest! {
        #[test]
        fn it_is_a_sorted_map(
            first in prop::collection::btree_map(filter(), any::<u64>(), 0..200),
            unsorted in prop::collection::vec((filter(), any::<u64>()), 0..5),
            changes in prop::collection::vec((filter(), any::<Option<u64>>()), 0..600),
            after in prop::option::of(filter()),
        ) {
            let given = || first.clone().into_iter().chain(unsorted.clone());
            let mut model: BTreeMap<String, u64> = given().collect();
            let mut routes: Routes = given().collect();
            for (filter, seq) in changes {
                prop_assert_eq!(routes.get(&filter), model.get(&filter).copied());
                match seq {
                    Some(seq) => prop_assert_eq!(routes.insert(&filter, seq), model.insert(filter, seq).is_none()),
                    None => prop_assert_eq!(routes.remove(&filter), model.remove(&filter).is_some()),
                }
            }
            prop_assert_eq!(routes.len(), model.len());
            let later = model.iter().filter(|(filter, _)| Some(*filter) > after.as_ref());
            let later: Vec<(Arc<str>, u64)> = later.map(|(filter, seq)| (filter.as_str().into(), *seq)).collect();
            prop_assert_eq!(routes.after(after.as_deref()).collect::<Vec<_>>(), later);
            prop_assert!(model.keys().all(|filter| routes.remove(filter)));
            prop_assert!(routes.blocks.is_empty());
        }
    }

    #[test]
    fn a_vehicles_filter_takes_few_bytes_in_whatever_order_they_come() {
        const COUNT: u64 = 20_000;
        let orders: [fn(u64) -> u64; 3] = [|n| n, |n| COUNT - n, |n| n * 7_919 % COUNT];
        for order in orders {
            let mut routes = Routes::default();
            for seq in 0..COUNT {
                assert!(routes.insert(&format!("cmd/obu-{:08}/x", order(seq)), seq));
            }
            assert!(routes.bytes() < 12 * routes.len(), "{} B", routes.bytes() / routes.len());
        }
    }
}
