//! The rows that carry arrival marks over a restart.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_mqtt_proto::TopicFilter;
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::meta::ARRIVALS;
use verge_storage::store::SCAN_ROWS_MAX;
use verge_storage::{Batch, Family, Op, Store, StoreError, StoreRows as _};

use super::{Arrivals, Known};

/// Older segments of a session that may stay open for messages of nodes that are away. The registry
/// has room for twice as many, and each costs a frame whenever the session moves. With more, the
/// session has no mark, and takes whatever comes late.
pub(crate) const SEGMENTS_PATIENT: usize = verge_mesh_proto::ENTRY_FRAGMENTS_MAX / 2;

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    mark: RouteHead,
    brought: Option<Vec<Arc<str>>>,
}

fn key_of(no: SessionNo) -> KeyBuf {
    ARRIVALS.prefix.iter().copied().chain(no.0.to_be_bytes()).collect()
}

impl Known {
    pub(super) fn store(&self, no: SessionNo, batch: &mut Batch) {
        let Some(&mark) = self.stored.get(&no) else { return };
        let texts =
            |filters: &Vec<TopicFilter>| filters.iter().map(TopicFilter::shared_text).collect();
        let row = Row { mark, brought: self.brought.get(&no).map(texts) };
        let value = postcard::to_stdvec(&row).expect("a vector can grow").into();
        batch.push(Op::Put { family: Family::Meta, key: key_of(no), value });
    }

    pub(super) fn delete(&mut self, no: SessionNo, batch: &mut Batch) {
        self.open.remove(&no);
        if self.stored.remove(&no).is_some() {
            batch.push(Op::Delete { family: Family::Meta, key: key_of(no) });
        }
    }
}

impl Arrivals {
    /// Reads the marks of the last incarnation, and deletes those that no longer apply.
    pub(crate) fn restore(&self, store: &dyn Store, batch: &mut Batch) -> Result<(), StoreError> {
        let (mut known, mut rest) = (self.0.write(), Some(KeyRange::prefix(ARRIVALS.prefix)));
        while let Some(range) = rest {
            let page = store.scan(Family::Meta, &range, SCAN_ROWS_MAX)?;
            for (key, value) in page.rows {
                let no = SessionNo(key.last_chunk().map_or(0, |no| u64::from_be_bytes(*no)));
                let header = store.session(no.0).ok().flatten();
                let applies = header.is_some_and(|it| it.open_fragments.len() <= SEGMENTS_PATIENT);
                let row = postcard::from_bytes::<Row>(&value).ok().filter(|_| applies);
                let Some(Row { mark, brought }) = row else {
                    batch.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(&key) });
                    continue;
                };
                known.add(no, Some(mark), batch);
                known.stored.insert(no, mark);
                if let Some(texts) = brought {
                    let filters = texts.into_iter().filter_map(|it| TopicFilter::try_from(it).ok());
                    known.brought.insert(no, filters.collect());
                }
            }
            rest = page.rest;
        }
        Ok(())
    }
}
