//! A leaf that hears no server *lends* its messages to the neighbours that want them.
//!
//! ```text
//! neighbour                leaf                              server
//!    |<--------Loan---------| the message stays in its log     x
//!    |--Receipt(sessions)-->| stored                           x
//!    |                      |--the message, with their names-->| delivers to all others
//! ```
//!
//! The leaf keeps custody, so a loan that reaches nobody loses nothing. Without its receipt, the sessions that
//! had a loan would get the message again. So the log waits a moment for missing receipts, and then its
//! QoS 2 messages that lack one are [set aside](super::receipts::set_aside) while all others go on.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::{Class, Millis, NodeKey};
use verge_mqtt_proto::QoS;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store, meta};

/// How long the log waits for a receipt.
const RECEIPT_WAIT: Duration = Duration::from_secs(2);

/// The last loans to a neighbour that has not answered all.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Open {
    /// No earlier loan lacks its receipt.
    first: u64,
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
    /// How many messages are set aside.
    pub(crate) aside: u64,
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
        let open = self.open.entry(to).or_insert(Open { first: place, ..Open::default() });
        open.last = place;
        if qos == QoS::ExactlyOnce {
            open.last_exactly_once = Some(place);
        }
    }

    /// A neighbour answers its loans in order.
    pub(crate) fn note_receipt(&mut self, from: NodeKey, place: u64) {
        self.progress.remove(&from);
        if let Some(open) = self.open.get_mut(&from) {
            open.first = open.first.max(place.saturating_add(1));
            open.last_exactly_once.take_if(|last| *last <= place);
            if open.last <= place {
                self.open.remove(&from);
            }
        }
    }

    /// Whether a QoS 2 message at this place may have been lent, and lacks its receipt.
    pub(crate) fn doubts(&self, place: u64) -> bool {
        self.open.values().any(|open| open.first <= place && Some(place) <= open.last_exactly_once)
    }

    /// Whether any does.
    pub(crate) fn has_doubt(&self) -> bool {
        self.open.values().any(|open| open.last_exactly_once.is_some())
    }

    /// Gives up the neighbours that are gone, or have not answered in time. Their sessions may get those
    /// messages twice.
    pub(crate) fn review(
        &mut self,
        now: Millis,
        doubt_max: Duration,
        is_member: impl Fn(NodeKey) -> bool,
    ) -> Wait {
        let mut wait = Wait::default();
        self.open.retain(|node, open| {
            let since = *self.progress.entry(*node).or_insert(now);
            let doubt_ends = open.last_exactly_once.map(|_| since + doubt_max);
            let ends = [since + RECEIPT_WAIT].into_iter().chain(doubt_ends);
            let Some(next) = ends.filter(|end| *end > now && is_member(*node)).min() else {
                self.progress.remove(node);
                return false;
            };
            wait.holds_log |= now < since + RECEIPT_WAIT;
            wait.until = Some(wait.until.map_or(next, |until| until.min(next)));
            true
        });
        wait
    }
}

/// What missing receipts hold up.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) holds_log: bool,
    /// When that is to be reviewed.
    pub(crate) until: Option<Millis>,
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
        let wait = |holds_log, until| Wait { holds_log, until: Some(Millis(until)) };
        assert_eq!(loans.review(Millis(0), DOUBT_MAX, |_| true), wait(true, 2_000));
        assert_eq!(loans.review(Millis(2_000), DOUBT_MAX, |_| true), wait(false, 300_000));
        assert_eq!([0, 1, 2].map(|place| loans.doubts(place)), [false, true, false]);
        loans.note_receipt(NEIGHBOUR, 1);
        assert!(!loans.has_doubt());
        assert_eq!(loans.review(Millis(3_000), DOUBT_MAX, |_| true), wait(true, 5_000));
        assert_eq!(loans.review(Millis(5_000), DOUBT_MAX, |_| true), Wait::default());
        loans.note_loan(NEIGHBOUR, 3, QoS::ExactlyOnce);
        assert_eq!(loans.review(Millis(5_010), DOUBT_MAX, |_| false), Wait::default());
    }
}
