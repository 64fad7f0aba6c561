//! A leaf that hears no server *lends* its messages to the neighbours that want them.
//!
//! ```text
//! neighbour                leaf                              server
//!    |<--------Loan---------| the message stays in its log     x
//!    |--Receipt(sessions)-->| stored                           x
//!    |                      |--the message, with their names-->| delivers to all others
//! ```
//!
//! The leaf keeps custody, so a loan that reaches nobody loses nothing. It gives a server no message while a
//! receipt is missing, because the sessions that had the loan would get the message again.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::{Class, Millis, NodeKey};
use verge_mqtt_proto::QoS;
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store};

/// How long the receipts of messages below QoS 2 are waited for.
const RECEIPT_WAIT: Duration = Duration::from_secs(2);

/// The last loans to a neighbour that has not answered all.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Open {
    last: u64,
    last_exactly_once: Option<u64>,
}

/// The loans from the log of one class. Its places are the log's sequence numbers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Loans {
    /// No message up to here is lent any more.
    pub(crate) seen: u64,
    /// The last message that has a stored [receipt](super::receipts).
    pub(crate) last_receipt: u64,
    open: BTreeMap<NodeKey, Open>,
    /// When each of those neighbours last answered, or got its first open loan.
    #[serde(skip)]
    progress: BTreeMap<NodeKey, Millis>,
}

fn key_of(class: Class) -> KeyBuf {
    meta::LOANS.prefix.iter().copied().chain([class as u8]).collect()
}

impl Loans {
    pub(crate) fn restore(class: Class, store: &dyn Store) -> Self {
        let row = store.get(Family::Meta, &key_of(class));
        let row =
            row.inspect_err(|error| tracing::error!(%error, "lent messages may arrive twice"));
        row.ok().flatten().and_then(|row| postcard::from_bytes(&row).ok()).unwrap_or_default()
    }

    pub(crate) fn store(&self, class: Class, batch: &mut Batch) {
        let value = postcard::to_stdvec(self).expect("numbers can be encoded").into();
        batch.push(Op::Put { family: Family::Meta, key: key_of(class), value });
    }

    pub(crate) fn note_loan(&mut self, to: NodeKey, place: u64, qos: QoS) {
        let open = self.open.entry(to).or_default();
        open.last = place;
        if qos == QoS::ExactlyOnce {
            open.last_exactly_once = Some(place);
        }
    }

    /// A neighbour answers its loans in order.
    pub(crate) fn note_receipt(&mut self, from: NodeKey, place: u64) {
        self.progress.remove(&from);
        if let Some(open) = self.open.get_mut(&from) {
            open.last_exactly_once.take_if(|last| *last <= place);
            if open.last <= place {
                self.open.remove(&from);
            }
        }
    }

    /// Until when receipts are waited for, if any are. A neighbour that has not answered by then is given up,
    /// and its sessions may get those messages twice.
    pub(crate) fn awaited_until(&mut self, now: Millis, doubt_max: Duration) -> Option<Millis> {
        let mut until = None;
        self.open.retain(|node, open| {
            let wait = if open.last_exactly_once.is_some() { doubt_max } else { RECEIPT_WAIT };
            let due = *self.progress.entry(*node).or_insert(now) + wait;
            if due <= now {
                self.progress.remove(node);
                return false;
            }
            until = Some(until.map_or(due, |until: Millis| until.min(due)));
            true
        });
        until
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;

    const DOUBT_MAX: Duration = Duration::from_secs(300);
    const NEIGHBOUR: NodeKey = NodeKey(1);

    #[test]
    fn a_missing_receipt_is_waited_for_long_only_at_qos_2_and_also_after_a_restart() {
        let (store, mut batch) = (MemoryStore::new(&"n".parse().unwrap(), 1), Batch::new());
        let mut loans = Loans::default();
        loans.note_loan(NEIGHBOUR, 1, QoS::ExactlyOnce);
        loans.note_loan(NEIGHBOUR, 2, QoS::AtLeastOnce);
        loans.store(Class::Control, &mut batch);
        store.commit(&[batch], false).unwrap();
        let mut loans = Loans::restore(Class::Control, &store);
        assert_eq!(loans.awaited_until(Millis(0), DOUBT_MAX), Some(Millis(300_000)));
        loans.note_receipt(NEIGHBOUR, 1);
        assert_eq!(loans.awaited_until(Millis(10), DOUBT_MAX), Some(Millis(2_010)));
        assert_eq!(loans.awaited_until(Millis(2_010), DOUBT_MAX), None);
        loans.note_loan(NEIGHBOUR, 3, QoS::ExactlyOnce);
        loans.note_receipt(NEIGHBOUR, 3);
        assert_eq!(loans.awaited_until(Millis(2_020), DOUBT_MAX), None);
    }
}
