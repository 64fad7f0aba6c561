//! Stores the circles that peers have announced, so that a node routes by them from its start.

use verge_model::{Circle, NodeKey};
use verge_storage::key::KeyBuf;
use verge_storage::meta::COVERAGE;
use verge_storage::{Batch, Family, KeyRange, Op, Store};

use crate::places::Places;
use crate::places::coverage::{COVERED_CIRCLES_MAX, Covered};

const ROWS_A_SCAN: usize = 1_024;

/// Replaces what a peer has announced, and returns the circles that are new.
pub(super) fn replace(
    places: &Places,
    peer: NodeKey,
    mut circles: Vec<Covered>,
    batch: &mut Batch,
) -> Vec<Circle> {
    circles.truncate(COVERED_CIRCLES_MAX);
    if places.coverage_of(peer) != circles {
        let (family, key) =
            (Family::Meta, KeyBuf::from_slice(&[COVERAGE.prefix, &peer.0.to_be_bytes()].concat()));
        batch.push(match postcard::to_stdvec(&circles).ok().filter(|_| !circles.is_empty()) {
            Some(row) => Op::Put { family, key, value: row.into() },
            None => Op::Delete { family, key },
        });
    }
    places.set_coverage(peer, circles)
}

/// A row that cannot be read is skipped, since its peer says it again on its next link.
pub(super) fn restore<S: Store + ?Sized>(places: &Places, store: &S) {
    let mut range = Some(KeyRange::prefix(COVERAGE.prefix));
    while let Some(Ok(page)) = range.map(|it| store.scan(Family::Meta, &it, ROWS_A_SCAN)) {
        for (key, row) in page.rows {
            if let Some((peer, Ok(circles))) = key
                .last_chunk()
                .map(|it| (NodeKey(u64::from_be_bytes(*it)), postcard::from_bytes(&row)))
            {
                places.set_coverage(peer, circles);
            }
        }
        range = page.rest;
    }
}
