//! The rows of a table, sorted and packed into chunks.
//!
//! A registry replica holds a million rows of about a hundred bytes. Allocating each separately
//! would take a fifth more memory.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use bytes::Bytes;
use smallvec::SmallVec;
use verge_model::ClientKey;

/// A piece that grows beyond it is cut in two; to change a row copies its piece.
const PIECE_BYTES: usize = 2 * 1024;

/// A piece this small is joined with the next.
const PIECE_BYTES_MIN: usize = PIECE_BYTES / 4;

/// Rows in the order of their hashes; two clients with one hash are two rows.
#[derive(Debug, Default)]
pub(super) struct Rows {
    pieces: BTreeSet<Piece>,
    len: usize,
}

/// Rows that follow each other, at least one. Each is its [`Head`], the length of its entry, and that.
/// Pieces are in the order of their first rows.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Piece(Box<[u8]>);

impl Borrow<[u8]> for Piece {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// What the row of a client begins with: its hash, the lengths of its principal and client id, and both.
pub(super) struct Head(SmallVec<[u8; 96]>);

impl Head {
    pub(super) fn of(hash: u64, client: &ClientKey) -> Self {
        let mut head = SmallVec::from_slice(&hash.to_be_bytes());
        put_length(&mut head, client.principal.len());
        put_length(&mut head, client.client_id.len());
        head.extend_from_slice(client.principal.as_bytes());
        head.extend_from_slice(client.client_id.as_bytes());
        Self(head)
    }
}

/// One row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableRow<'a> {
    pub(crate) hash: u64,
    principal: &'a str,
    client_id: &'a str,
    pub(crate) entry: &'a [u8],
}

impl TableRow<'_> {
    pub(crate) fn client(&self) -> ClientKey {
        ClientKey { principal: self.principal.into(), client_id: self.client_id.into() }
    }
}

/// The first byte of a length of more than one byte. No length begins with a greater one.
const LONG: u8 = 0xfe;

/// No frame that brings a name or an entry is longer than three bytes tell.
fn put_length(out: &mut SmallVec<[u8; 96]>, length: usize) {
    match u8::try_from(length) {
        Ok(short) if short < LONG => out.push(short),
        _ => {
            let [_, long @ ..] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
            out.push(LONG);
            out.extend_from_slice(&long);
        }
    }
}

fn take_length<'a>(bytes: &mut &'a [u8]) -> Option<usize> {
    let mut take = |count| -> Option<&'a [u8]> {
        let (taken, rest) = bytes.split_at_checked(count)?;
        *bytes = rest;
        Some(taken)
    };
    match take(1)? {
        [LONG] => Some(take(3)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte))),
        short => Some(usize::from(short[0])),
    }
}

/// Where the rows of a piece lie.
fn places(piece: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end;
        end += row_bytes(&piece[start..])?;
        Some(start..end)
    })
}

/// How long the first row is.
fn row_bytes(rows: &[u8]) -> Option<usize> {
    let mut rest = rows.get(size_of::<u64>()..)?;
    let names = take_length(&mut rest)? + take_length(&mut rest)?;
    rest = rest.get(names..)?;
    let entry = take_length(&mut rest)?;
    Some(rows.len() - rest.len() + entry)
}

fn hash_of(row: &[u8]) -> u64 {
    u64::from_be_bytes(*row.first_chunk().expect("rows are put together here"))
}

/// Takes a row apart.
fn view(row: &[u8]) -> TableRow<'_> {
    let view = || -> Option<TableRow<'_>> {
        let (hash, mut rest) = row.split_first_chunk()?;
        let (principal, client_id) = (take_length(&mut rest)?, take_length(&mut rest)?);
        let (principal, rest) = rest.split_at_checked(principal)?;
        let (client_id, mut entry) = rest.split_at_checked(client_id)?;
        take_length(&mut entry)?;
        let text = |bytes| std::str::from_utf8(bytes).ok();
        let (principal, client_id) = (text(principal)?, text(client_id)?);
        Some(TableRow { hash: u64::from_be_bytes(*hash), principal, client_id, entry })
    };
    view().expect("rows are put together here")
}

impl Rows {
    /// Rows of different clients, in any order: a start reads a million, and no piece is copied for each.
    pub(super) fn of(rows: impl Iterator<Item = (Head, Bytes)>) -> Self {
        // By their first byte: so few are sorted at a time that they stay in the processor's cache.
        let mut heaps = vec![Vec::new(); 256];
        for (Head(mut head), entry) in rows {
            put_length(&mut head, entry.len());
            let heap = &mut heaps[usize::from(head[0])];
            heap.extend_from_slice(&head);
            heap.extend_from_slice(&entry);
        }
        let (mut len, mut pieces, mut piece) = (0, Vec::new(), Vec::new());
        for heap in heaps {
            let mut rows: Vec<(u64, &[u8])> =
                places(&heap).map(|at| (hash_of(&heap[at.clone()]), &heap[at])).collect();
            rows.sort_unstable();
            len += rows.len();
            for (_, row) in rows {
                if piece.len() + row.len() > PIECE_BYTES && !piece.is_empty() {
                    pieces.push(Piece(piece.as_slice().into()));
                    piece.clear();
                }
                piece.extend_from_slice(row);
            }
        }
        pieces.extend((!piece.is_empty()).then(|| Piece(piece.into())));
        Self { pieces: pieces.into_iter().collect(), len }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, head: &Head) -> Option<TableRow<'_>> {
        let piece = &self.piece_of(head)?.0;
        let mut rows = places(piece).map(|at| &piece[at]);
        rows.find(|row| row.starts_with(&head.0)).map(view)
    }

    /// Rows whose hashes lie between `first` and `last`, both included.
    pub(super) fn range(&self, first: u64, last: u64) -> impl Iterator<Item = TableRow<'_>> {
        let from = first.to_be_bytes();
        let mut before =
            self.pieces.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&from[..])));
        let begins = before.next_back().map_or(&from[..], |piece| &piece.0);
        let pieces = self.pieces.range::<[u8], _>((Bound::Included(begins), Bound::Unbounded));
        let rows = pieces.flat_map(|piece| places(&piece.0).map(|at| view(&piece.0[at])));
        rows.skip_while(move |row| row.hash < first).take_while(move |row| row.hash <= last)
    }

    /// Puts a client's entry, or with `None` removes it; the entry before.
    pub(super) fn put(&mut self, head: &Head, entry: Option<&[u8]>) -> Option<Box<[u8]>> {
        let piece = self.piece_of(head).or(self.pieces.first()).map(|piece| piece.0.clone());
        let piece = piece.unwrap_or_default();
        let is_after = |at: &Range<usize>| piece[at.clone()] > head.0[..];
        let (mut at, mut before) = (piece.len()..piece.len(), None);
        if let Some(next) = places(&piece).find(is_after) {
            let row = &piece[next.clone()];
            let is_it = row.starts_with(&head.0);
            before = is_it.then(|| view(row).entry.into());
            at = if is_it { next } else { next.start..next.start };
        }
        if before.is_none() && entry.is_none() {
            return None;
        }
        let row = entry.map(|entry| {
            let mut row = head.0.clone();
            put_length(&mut row, entry.len());
            row.extend_from_slice(entry);
            row
        });
        self.len = self.len + usize::from(row.is_some()) - usize::from(before.is_some());
        self.pieces.remove(&piece[..]);
        let mut joined =
            [&piece[..at.start], row.as_deref().unwrap_or_default(), &piece[at.end..]].concat();
        if joined.len() < PIECE_BYTES_MIN {
            self.join_next(&mut joined);
        }
        self.put_piece(&joined);
        before
    }

    /// The piece that has a row, if any has.
    fn piece_of(&self, head: &Head) -> Option<&Piece> {
        // What follows a head in its row is a length.
        let end: SmallVec<[u8; 96]> = head.0.iter().copied().chain([u8::MAX]).collect();
        self.pieces.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&end[..]))).next_back()
    }

    /// Takes the piece after these rows, if both make one.
    fn join_next(&mut self, rows: &mut Vec<u8>) {
        let next =
            self.pieces.range::<[u8], _>((Bound::Excluded(&rows[..]), Bound::Unbounded)).next();
        let fits = next.filter(|next| rows.len() + next.0.len() <= PIECE_BYTES);
        if let Some(next) = fits.map(|next| next.0.clone()) {
            self.pieces.remove(&next[..]);
            rows.extend_from_slice(&next);
        }
    }

    fn put_piece(&mut self, rows: &[u8]) {
        if rows.is_empty() {
            return;
        }
        let starts = || places(rows).map(|at| at.start);
        let cut = match rows.len() > PIECE_BYTES {
            true => starts().find(|start| *start >= rows.len() / 2).or(starts().last()),
            false => None,
        };
        match cut.filter(|cut| *cut > 0) {
            Some(cut) => {
                self.put_piece(&rows[..cut]);
                self.put_piece(&rows[cut..]);
            }
            None => drop(self.pieces.insert(Piece(rows.into()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Few hashes, so that many clients share one.
    fn head(client: u64) -> (u64, ClientKey, Head) {
        let (hash, key) =
            (client / 3 * 1_000, ClientKey::anonymous(&"n".repeat(client as usize % 300)));
        let head = Head::of(hash, &key);
        (hash, key, head)
    }

    #[test]
    fn rows_are_those_of_a_map_whatever_is_done() {
        let mut rng = StdRng::seed_from_u64(3);
        let (mut rows, mut model) = (Rows::default(), BTreeMap::new());
        for step in 0..20_000_u64 {
            let (hash, key, head) = head(rng.random_range(0..900));
            // Grows, and then becomes small again.
            let puts = rng.random_bool(if step < 10_000 { 0.7 } else { 0.2 });
            let size = if rng.random_bool(0.01) { 5_000 } else { rng.random_range(0..300) };
            let entry = puts.then(|| vec![step as u8; size]);
            let place = (hash, key.client_id.len(), key);
            let before = match &entry {
                Some(entry) => model.insert(place, entry.clone()),
                None => model.remove(&place),
            };
            assert_eq!(rows.put(&head, entry.as_deref()).as_deref(), before.as_deref());
            assert_eq!(rows.get(&head).map(|row| row.entry), entry.as_deref());
            assert_eq!(rows.len(), model.len());
            if step % 2_500 == 0 {
                // As after a start.
                let row = |((hash, _, key), entry): (&(u64, usize, ClientKey), &Vec<u8>)| {
                    (Head::of(*hash, key), entry.clone().into())
                };
                rows = Rows::of(model.iter().rev().map(row));
            }
            if step % 500 == 0 {
                let (first, last) =
                    (rng.random_range(0..150_000), rng.random_range(150_000..300_000));
                let found: Vec<_> =
                    rows.range(first, last).map(|row| (row.hash, row.client())).collect();
                let within = model.keys().filter(|(hash, ..)| (first..=last).contains(hash));
                assert!(found.into_iter().eq(within.map(|(hash, _, key)| (*hash, key.clone()))));
                let sizes: usize = rows.pieces.iter().map(|piece| piece.0.len()).sum();
                assert!(rows.pieces.len() <= 8 + sizes / PIECE_BYTES_MIN, "pieces are not small");
            }
        }
    }
}
