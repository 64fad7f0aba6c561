//! The index of sealed log segments: sessions that this node is handing over.

use std::collections::BTreeMap;

use verge_model::{Claim, ClientKey};

use crate::shard::api::SessionNo;

/// A client, and the ownership epoch under which its log segment was written.
type Segment = (ClientKey, Claim);

/// Sealed sessions by log segment. A client that moves often can have several.
#[derive(Debug, Default)]
pub(in crate::shard) struct SealedLogs(BTreeMap<Segment, SessionNo>);

impl SealedLogs {
    pub(in crate::shard) fn insert(&mut self, segment: Segment, no: SessionNo) {
        self.0.insert(segment, no);
    }

    pub(in crate::shard) fn remove(&mut self, segment: &Segment) {
        self.0.remove(segment);
    }

    pub(in crate::shard) fn get(&self, segment: &Segment) -> Option<SessionNo> {
        self.0.get(segment).copied()
    }

    pub(in crate::shard) fn contains(&self, segment: &Segment) -> bool {
        self.0.contains_key(segment)
    }

    /// The sealed sessions of a client from epoch `from` on, oldest first.
    pub(in crate::shard) fn of_client<'a>(
        &'a self,
        client: &'a ClientKey,
        from: Claim,
    ) -> impl Iterator<Item = SessionNo> + 'a {
        let later = self.0.range((client.clone(), from)..);
        later.take_while(move |((of, _), _)| of == client).map(|(_, no)| *no)
    }

    pub(in crate::shard) fn iter(&self) -> impl Iterator<Item = (&Segment, &SessionNo)> {
        self.0.iter()
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.0.len()
    }
}
