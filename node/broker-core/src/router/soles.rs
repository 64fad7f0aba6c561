//! Compact storage for filters whose only recipient is one remote node. A vehicle's own filter is
//! of this kind at every node of its region except the one that serves it.
//!
//! There can be a million, so each is a row in a byte array plus a four-byte table slot, with no
//! pointer and no rounded-up allocation. As in [`Spread`](crate::spread::Spread), they are split
//! into many parts, each of which grows and compacts independently.

use hashbrown::HashTable;
use verge_model::NodeKey;

use super::exact::hash;
use crate::spread::{TABLES, table_of};

/// A row is the node's key, the length of the filter, and the filter.
const HEAD_BYTES: usize = size_of::<NodeKey>() + size_of::<u32>();

/// Rows grow by this part of what they are, and their gaps are closed when they are this part of them.
const PART: usize = 8;

/// Filters, each with its node.
#[derive(Debug, Default)]
pub(super) struct Soles {
    /// None until there is a filter.
    parts: Box<[Part]>,
    len: usize,
}

#[derive(Debug, Default)]
struct Part {
    /// Where each row begins, by the hash of its filter.
    places: HashTable<u32>,
    rows: Vec<u8>,
    /// Bytes of rows that were removed.
    gaps: usize,
}

impl Soles {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Who wants the filter, which has this hash.
    #[inline]
    pub(super) fn get(&self, hash: u64, filter: &str) -> Option<NodeKey> {
        let Part { places, rows, .. } = self.parts.get(table_of(hash))?;
        let place = places.find(hash, |place| row(rows, *place).1 == filter.as_bytes())?;
        Some(row(rows, *place).0)
    }

    /// The one node that wants a filter; this one, if none did.
    pub(super) fn get_or_insert(&mut self, filter: &str, node: NodeKey) -> NodeKey {
        let at = hash(filter);
        if let Some(other) = self.get(at, filter) {
            return other;
        }
        if self.parts.is_empty() {
            self.parts = (0..TABLES).map(|_| Part::default()).collect();
        }
        let Part { places, rows, .. } = &mut self.parts[table_of(at)];
        let place = push(rows, node, filter.as_bytes());
        places.insert_unique(at, place, |place| hash(row(rows, *place).1));
        self.len += 1;
        node
    }

    /// Forgets the filter, which has this hash; who wanted it.
    pub(super) fn remove(&mut self, hash: u64, filter: &str) -> Option<NodeKey> {
        let part = self.parts.get_mut(table_of(hash))?;
        let is = |place: &u32| row(&part.rows, *place).1 == filter.as_bytes();
        let (place, _) = part.places.find_entry(hash, is).ok()?.remove();
        let (node, _) = row(&part.rows, place);
        self.len -= 1;
        part.gaps += HEAD_BYTES + filter.len();
        if part.gaps * PART >= part.rows.len() {
            part.close_gaps();
        }
        Some(node)
    }

    /// Those of one part, in no order.
    pub(super) fn part(&self, part: usize) -> impl Iterator<Item = (NodeKey, &str)> {
        let rows = self
            .parts
            .get(part)
            .into_iter()
            .flat_map(|Part { places, rows, .. }| places.iter().map(|place| row(rows, *place)));
        rows.map(|(node, filter)| (node, str::from_utf8(filter).expect("it was given as text")))
    }
}

impl Part {
    fn close_gaps(&mut self) {
        let mut rows = Vec::with_capacity(self.rows.len() - std::mem::take(&mut self.gaps));
        for place in &mut self.places {
            let (node, filter) = row(&self.rows, *place);
            *place = push(&mut rows, node, filter);
        }
        self.rows = rows;
    }
}

#[inline]
fn row(rows: &[u8], place: u32) -> (NodeKey, &[u8]) {
    const IS_WHOLE: &str = "a row begins there";
    let (node, rest) = rows[place as usize..].split_first_chunk().expect(IS_WHOLE);
    let (length, rest) = rest.split_first_chunk().expect(IS_WHOLE);
    (NodeKey(u64::from_ne_bytes(*node)), &rest[..u32::from_ne_bytes(*length) as usize])
}

fn push(rows: &mut Vec<u8>, node: NodeKey, filter: &[u8]) -> u32 {
    let place = u32::try_from(rows.len()).expect("all parts would have a terabyte");
    let bytes = HEAD_BYTES + filter.len();
    if rows.capacity() - rows.len() < bytes {
        rows.reserve_exact(bytes + rows.len() / PART);
    }
    rows.extend_from_slice(&node.0.to_ne_bytes());
    rows.extend_from_slice(&(filter.len() as u32).to_ne_bytes());
    rows.extend_from_slice(filter);
    place
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn filters_come_and_go_as_in_a_map_and_leave_nothing() {
        let (mut soles, mut model) = (Soles::default(), BTreeMap::new());
        let mut seed = 1_u64;
        for step in 0..60_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let filter = format!("cmd/{}", (seed >> 33) % 9_000);
            if seed >> 62 == 0 {
                assert_eq!(soles.remove(hash(&filter), &filter), model.remove(&filter));
            } else {
                let node = soles.get_or_insert(&filter, NodeKey(step));
                assert_eq!(node, *model.entry(filter).or_insert(NodeKey(step)));
            }
        }
        let all = (0..TABLES).flat_map(|part| soles.part(part));
        assert_eq!(model, all.map(|(node, filter)| (filter.to_owned(), node)).collect());
        assert_eq!(soles.len(), model.len());
        for (filter, node) in model {
            assert_eq!(soles.remove(hash(&filter), &filter), Some(node));
            assert_eq!(soles.get(hash(&filter), &filter), None);
        }
        assert!(soles.parts.iter().all(|part| part.rows.capacity() == 0));
    }
}
