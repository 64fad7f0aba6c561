//! Messages that wait in a node's log for another.

use verge_broker_types::message::message_to_record;
use verge_model::{Class, Extent, NodeKey};
use verge_storage::{Batch, LogKey, Store};

use super::bed::far_message;
use crate::record::ForwardRecord;
use crate::router::ForwardTargets;

/// A node has accepted messages for another, which has not taken them: topics and payloads.
pub(in crate::shard) fn keep(store: &dyn Store, peer: NodeKey, messages: &[(&str, &'static str)]) {
    let mut batch = Batch::new();
    let next = store.log_bounds(LogKey::Forward { peer, class: Class::Control }).unwrap().next;
    for (seq, (topic, payload)) in (6 + next..).zip(messages) {
        let message = message_to_record(&far_message(seq, topic, payload, 1_000));
        let targets = ForwardTargets { plain: true, ..ForwardTargets::default() };
        let extent = Extent::default();
        let record = ForwardRecord { targets, message, extent, crosses: false, routes: None };
        batch.append_forward(peer, Class::Control, record.encode());
    }
    store.commit(&[batch], true).unwrap();
}
