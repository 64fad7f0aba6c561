//! Keeps the `$local` subscriptions of a session that has moved here without its client out of the router,
//! until that client connects here.
//!
//! A row marks each such subscription, for a restart.

use rustc_hash::FxHashSet;
use verge_broker_types::ids::SessionNo;
use verge_mqtt_proto::TopicFilter;
use verge_storage::key::KeyBuf;
use verge_storage::meta::DORMANT;
use verge_storage::{Batch, Family, Op, Store};

use crate::router::parts::FilterParts;

/// After so many arrivals those are forgotten whose subscriptions have all come.
const PRUNED_EVERY: usize = 1_024;

/// The sessions that were offered to this shard, while their subscriptions may still arrive.
#[derive(Debug, Default)]
pub(in crate::shard) struct Unvisited(FxHashSet<SessionNo>);

pub(in crate::shard) fn is_local(filter: &TopicFilter) -> bool {
    matches!(filter.as_str().as_bytes(), [b'$', ..]) && FilterParts::of(filter.as_str()).is_local()
}

fn key_of(no: SessionNo, filter: &TopicFilter) -> KeyBuf {
    let prefix = DORMANT.prefix.iter().copied();
    prefix.chain(no.0.to_be_bytes()).chain(filter.as_str().bytes()).collect()
}

/// Whether a subscription is marked. If the mark cannot be read it is not, and misses no message.
pub(in crate::shard) fn is_marked<S: Store + ?Sized>(
    store: &S,
    no: SessionNo,
    filter: &TopicFilter,
) -> bool {
    is_local(filter) && store.get(Family::Meta, &key_of(no, filter)).is_ok_and(|it| it.is_some())
}

pub(super) fn mark(no: SessionNo, filter: &TopicFilter, batch: &mut Batch) {
    batch.push(Op::Put { family: Family::Meta, key: key_of(no, filter), value: <_>::default() });
}

pub(super) fn unmark(no: SessionNo, filter: &TopicFilter, batch: &mut Batch) {
    batch.push(Op::Delete { family: Family::Meta, key: key_of(no, filter) });
}

impl Unvisited {
    pub(in crate::shard) fn insert(
        &mut self,
        no: SessionNo,
        is_arriving: impl Fn(SessionNo) -> bool,
    ) {
        let Self(sessions) = self;
        if (sessions.len() + 1).is_multiple_of(PRUNED_EVERY) {
            sessions.retain(|no| is_arriving(*no));
        }
        sessions.insert(no);
    }

    pub(super) fn contains(&self, no: SessionNo) -> bool {
        let Self(sessions) = self;
        sessions.contains(&no)
    }

    pub(super) fn remove(&mut self, no: SessionNo) {
        let Self(sessions) = self;
        if !sessions.is_empty() {
            sessions.remove(&no);
        }
    }
}
