//! Tells the sessions of an absent node how many of their messages were dropped on the way.
//!
//! The sender does not know those sessions. So for each topic it appends a *notice* with the count to the log, which is
//! routed like the messages were. It has expired and has no payload, so `742e8a18` delivers it to nobody.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use verge_mesh_proto::CustodySnapshot;
use verge_mesh_proto::regions::BEYOND;
use verge_model::UnixMillis;
use verge_storage::record::MessageRecord;
use verge_storage::{Batch, LogKey, StoreError};

use crate::leaves::receipts::Receipts;
use crate::leaves::{Onward, Served};
use crate::record::ForwardRecord;
use crate::router::ForwardTargets;
use crate::shared::NodeShared;

/// Most notices for one cut. Messages of further topics are only counted at this node.
const NOTICES_MAX: usize = 16_384;

const PAGE_ROWS: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;

/// The oldest rows of a forward log, which are to give way.
#[derive(Debug)]
pub struct Cut {
    pub(crate) log: CustodySnapshot,
    /// What takes their place.
    pub(crate) notices: Vec<Bytes>,
    /// The rows among them that are notices themselves.
    pub(crate) earlier_notices: u64,
}

/// A topic, and the sessions that have had its messages at or near their leaf.
type Audience = (Arc<str>, Vec<Served>);

impl Cut {
    /// Reads those rows, which can take long. If that fails, they still give way.
    #[must_use]
    pub fn of(log: CustodySnapshot, shared: &NodeShared) -> Self {
        let mut tally = Tally::default();
        if let Err(error) = tally.read(log, shared) {
            tracing::error!(%error, "dropped messages cannot be counted for their sessions");
        }
        let mut notices = Vec::from_iter(tally.notices.into_values());
        notices.sort_by_key(|(_, onward)| Reverse(onward.lost));
        // The cut must gain room.
        let mut room = tally.bytes / 2;
        let encode = |(mut record, onward): (ForwardRecord, Onward)| {
            record.message.id = shared.next_message_id();
            let notice = onward.append_to(record.encode());
            room = room.checked_sub(notice.len())?;
            Some(notice)
        };
        let notices = notices.into_iter().filter_map(encode).collect();
        Self { log, notices, earlier_notices: tally.earlier_notices }
    }
}

#[derive(Default)]
struct Tally {
    notices: BTreeMap<Audience, (ForwardRecord, Onward)>,
    earlier_notices: u64,
    /// Of all rows; those of notices count twice, so that they are kept.
    bytes: usize,
}

impl Tally {
    fn read(&mut self, log: CustodySnapshot, shared: &NodeShared) -> Result<(), StoreError> {
        let CustodySnapshot { peer, class, acked, messages } = log;
        let (store, mut next, last) = (shared.store(), acked + 1, acked + messages);
        while next <= last {
            let mut rows =
                store.read_log(LogKey::Forward { peer, class }, next, PAGE_ROWS, PAGE_BYTES)?;
            rows.retain(|(place, _)| *place <= last);
            let Some(&(end, _)) = rows.last() else { break };
            let mut rows = Vec::from_iter(rows.into_iter().map(|(_, row)| row));
            if peer == BEYOND {
                let receipts = Receipts { class, store, is_void: &|_| false };
                receipts.attach(&mut rows, next..=end, &mut Batch::new())?;
            }
            rows.iter().for_each(|row| self.add(row));
            next = end + 1;
        }
        Ok(())
    }

    fn add(&mut self, row: &[u8]) {
        let onward = Onward::of(row);
        self.bytes += row.len() << u8::from(onward.lost > 0);
        self.earlier_notices += u64::from(onward.lost > 0);
        let Ok(record) = ForwardRecord::decode(row) else { return };
        // The server has a copy of a loan.
        if !record.targets.plain || record.message.qos == 0 || onward.lent.is_some() {
            return;
        }
        let (count, has_room) = (onward.lost.max(1), self.notices.len() < NOTICES_MAX);
        let audience = (Arc::clone(&record.message.topic), onward.served.clone());
        if let Some((_, notice)) = self.notices.get_mut(&audience) {
            notice.lost += count;
        } else if has_room {
            let (payload, properties, expires_at) =
                (Bytes::new(), Bytes::new(), Some(UnixMillis(0)));
            let message =
                MessageRecord { payload, properties, expires_at, retain: false, ..record.message };
            let targets = ForwardTargets { plain: true, ..ForwardTargets::default() };
            let notice =
                (ForwardRecord { targets, message, ..record }, Onward { lost: count, ..onward });
            self.notices.insert(audience, notice);
        }
    }
}
