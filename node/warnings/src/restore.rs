//! Fills the table when a node starts.

use std::sync::Arc;

use verge_model::Extent;
use verge_mqtt_proto::message::Message;
use verge_storage::{Batch, Family, KeyRange, Store, StoreError};

use super::holders::Holders;
use super::legacy;
use super::record::{Record, Subject};
use super::table::{ROW_PREFIX, ROW_VERSION, delete_row};
use crate::Host;

const ROWS_A_SCAN: usize = 1_024;

/// Reads the records' rows, and takes over what retained messages hold.
pub struct Restore<'a> {
    host: &'a dyn Host,
    batch: Batch,
    sites: Vec<(Subject, Arc<Message>)>,
}

impl<'a> Restore<'a> {
    /// Also returns how many rows are damaged.
    pub fn begin<S: Store + ?Sized>(
        store: &S,
        host: &'a dyn Host,
    ) -> Result<(Self, u64), StoreError> {
        *host.warnings().holders.lock() = Holders::new(host.first_queue_seq());
        let (mut table, mut batch) = (host.warnings().table.write(), Batch::new());
        let (mut range, mut stray, mut damaged) =
            (Some(KeyRange::prefix(ROW_PREFIX)), Vec::new(), 0);
        while let Some(next) = range {
            let page = store.scan(Family::Meta, &next, ROWS_A_SCAN)?;
            damaged += u64::from(page.damaged.is_some());
            for (key, row) in page.rows {
                let seq = key.last_chunk().copied().map_or(0, u64::from_be_bytes);
                table.head = table.head.max(seq);
                match postcard::from_bytes::<(u8, Record)>(&row) {
                    Ok((ROW_VERSION, record)) if table.get(record.key.id()).is_some() => {
                        stray.push((seq, record))
                    }
                    Ok((ROW_VERSION, record)) => {
                        drop(table.insert(record.key.id(), record, seq, None))
                    }
                    Ok(_) | Err(_) => damaged += 1,
                }
            }
            range = page.rest;
        }
        for (seq, record) in stray {
            table.merge(record.key.id(), record, &mut batch);
            delete_row(seq, &mut batch);
        }
        let is_own = |it: &Record| {
            it.key.subject == Subject::Warning && it.current.message.id.node == host.node()
        };
        for id in
            Vec::from_iter(table.active().filter(|(_, it)| is_own(&it.record)).map(|(id, _)| id))
        {
            table.hint(id);
        }
        Ok((Self { host, batch, sites: Vec::new() }, damaged))
    }

    /// Looks at a retained value. Returns true if it has become a record, and is retained no more.
    pub fn takes(&mut self, topic: &str, message: &Arc<Message>, extent: Extent) -> bool {
        let v2x = self.host.v2x();
        if v2x.reserves(topic)
            && let Some(record) = legacy::import(message, extent, self.host)
        {
            v2x.warnings.table.write().merge(record.key.id(), record, &mut self.batch);
            self.batch.delete_retained(topic);
            return true;
        }
        let named = [Subject::Sign, Subject::Map, Subject::Signal]
            .into_iter()
            .find(|it| v2x.stores(topic, *it));
        self.sites.extend(named.map(|it| (it, Arc::clone(message))));
        false
    }

    pub fn finish<S: Store + ?Sized>(mut self, store: &S) {
        let host = self.host;
        // A SPATEM needs its MAPEM.
        self.sites.sort_by_key(|(subject, _)| *subject);
        for (_, message) in &self.sites {
            let (then, reach) = (message.stamp.wall(), host.reach_of(message.topic.as_str()));
            let Some(draft) = host.v2x().draft_of(message, then) else { continue };
            let mut table = host.warnings().table.write();
            if draft.area.is_some() && table.get(draft.id).is_none() {
                let version = draft.version(message, &message.publisher, reach, then);
                table.merge(draft.id, Record::new(draft.key, version), &mut self.batch);
            }
        }
        if !self.batch.is_empty()
            && let Err(error) = store.commit(&[self.batch], false)
        {
            tracing::warn!(%error, "stored warnings are in force, and are converted again at the next start");
        }
    }
}
