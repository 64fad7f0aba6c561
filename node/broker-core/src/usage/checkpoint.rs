//! The stored copy of what has not been reported yet, so that a crash does not lose the open interval.
//!
//! Shards commit in no common order. So each has a row of its own, and the row with the highest revision holds. The
//! shard that reports an interval writes its row in the same batch as the rules' rows.

use serde::{Deserialize, Serialize};
use verge_broker_types::ids::ShardIndex;
use verge_storage::key::KeyBuf;
use verge_storage::{Family, KeyRange, Op, Store, StoreError, meta};

use super::Report;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) revision: u64,
    pub(super) reports: Vec<Report>,
}

impl Checkpoint {
    /// The latest one. There is none if a row is damaged, because an older one may repeat a report.
    pub(super) fn load(store: &dyn Store) -> Result<Self, StoreError> {
        let (mut latest, mut is_damaged) = (Self::default(), false);
        let mut range = Some(KeyRange::prefix(meta::USAGE.prefix));
        while let Some(rest) = range {
            let page = store.scan(Family::Meta, &rest, 1_024)?;
            is_damaged |= page.damaged.is_some();
            for (_, row) in &page.rows {
                match postcard::from_bytes::<Self>(row) {
                    Ok(stored) if stored.revision > latest.revision => latest = stored,
                    Ok(_) => {}
                    Err(_) => is_damaged = true,
                }
            }
            range = page.rest;
        }
        if is_damaged {
            tracing::warn!("the stored usage of the last interval is damaged, and is not reported");
            latest.reports.clear();
        }
        Ok(latest)
    }

    pub(super) fn put(&self, shard: ShardIndex) -> Op {
        let key = KeyBuf::from_slice(&[meta::USAGE.prefix, &shard.0.to_be_bytes()].concat());
        let value = postcard::to_stdvec(self).expect("numbers and text can be encoded");
        Op::Put { family: Family::Meta, key, value: value.into() }
    }
}
