//! Moves the positions of long offline queues from their [summaries](super::queue_summary) to the store, once they
//! take too much memory. The queue's own rows cannot stand in for them: some are of deliveries still in transit.

use verge_broker_types::ids::SessionNo;
use verge_mqtt_proto::session::Held;
use verge_storage::key::KeyBuf;
use verge_storage::meta::QUEUE_POSITIONS;
use verge_storage::{Batch, Family, KeyRange, Op, StoreError};

use crate::shared::NodeShared;

/// The fewest bytes of positions that are worth a row.
pub(super) const ROW_BYTES_MIN: usize = 1_024;

/// Bytes of a node's memory for each position that stays there. One takes about four.
const MEMORY_PER_KEPT: u64 = 128;

/// More would save little, however much memory there is.
const KEPT_MAX: u64 = 2_000_000;

/// How many positions of a node stay in memory.
pub(super) fn kept_max(shared: &NodeShared) -> u64 {
    KEPT_MAX.min(shared.memory.bytes_max() / MEMORY_PER_KEPT)
}

/// The first positions of one summary.
#[derive(Debug, Default)]
pub(super) struct Spilled {
    /// What they stand for.
    pub(super) held: Held,
    rows: u32,
    /// The next row until its commit, with the number of its effect.
    unstored: Option<(u64, Vec<u8>)>,
}

impl Spilled {
    pub(super) fn is_storing(&self) -> bool {
        self.unstored.is_some()
    }

    pub(super) fn add(
        &mut self,
        key: RowKeys<'_>,
        number: u64,
        places: Vec<u8>,
        batch: &mut Batch,
    ) {
        assert!(!self.is_storing());
        batch.push(Op::Put {
            family: Family::Meta,
            key: key.of(self.rows),
            value: places.clone().into(),
        });
        self.unstored = Some((number, places));
    }

    pub(super) fn note_stored(&mut self, number: u64) {
        self.rows += u32::from(self.unstored.take_if(|(awaited, _)| *awaited == number).is_some());
    }

    pub(super) fn read(&self, key: RowKeys<'_>) -> Result<Vec<u8>, StoreError> {
        let mut places = Vec::new();
        for index in 0..self.rows {
            let row = key.shared.store().get(Family::Meta, &key.of(index))?;
            let missing =
                || StoreError::Io { detail: "the positions of a queue are missing".to_owned() };
            places.extend_from_slice(&row.ok_or_else(missing)?);
        }
        places.extend(self.unstored.iter().flat_map(|(_, row)| row));
        Ok(places)
    }

    pub(super) fn delete(self, key: RowKeys<'_>, batch: &mut Batch) {
        for index in 0..self.rows + u32::from(self.is_storing()) {
            batch.push(Op::Delete { family: Family::Meta, key: key.of(index) });
        }
    }
}

/// The keys of a session's rows in this incarnation.
#[derive(Clone, Copy)]
pub(super) struct RowKeys<'a> {
    pub(super) shared: &'a NodeShared,
    pub(super) no: SessionNo,
}

impl RowKeys<'_> {
    fn of(self, index: u32) -> KeyBuf {
        KeyBuf::from_slice(
            &[&prefix(self.shared)[..], &self.no.0.to_be_bytes(), &index.to_be_bytes()].concat(),
        )
    }
}

fn prefix(shared: &NodeShared) -> Vec<u8> {
    [QUEUE_POSITIONS.prefix, &shared.incarnation.to_be_bytes()].concat()
}

/// Deletes the rows of the first earlier incarnation that has left any.
pub(super) fn delete_earlier(shared: &NodeShared, batch: &mut Batch) {
    let (own, rows) = (prefix(shared), KeyRange::prefix(QUEUE_POSITIONS.prefix));
    let Ok(page) = shared.store().scan(Family::Meta, &rows, 1) else { return };
    let first = page.rows.first().and_then(|(key, _)| key.get(..own.len()));
    if let Some(earlier) = first.filter(|first| **first != own[..]) {
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix: KeyBuf::from_slice(earlier) });
    }
}
