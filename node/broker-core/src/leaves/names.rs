//! Names this node's sessions in a way that holds at any node.

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RegistryEntry;
use verge_model::NodeKey;

/// Whether a session can have had a message at another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lineage {
    /// It began in this process. Another session of its client may have had one.
    BeganHere,
    /// It has come from another node, or may have before a restart.
    Travelled,
}

/// A session that had a message at the accepting leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Served {
    /// A hash of its client.
    pub(crate) name: u64,
    /// Its ownership epoch, or an earlier one that it has had.
    pub(crate) epoch: u64,
}

impl Served {
    /// A name that holds only at the session's node, for one that had a [loan](super::loans) there.
    pub(crate) fn at(node: NodeKey, session: SessionNo) -> Self {
        Self { name: node.0 ^ session.0.wrapping_mul(0x9e37_79b9_7f4a_7c15), epoch: 0 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Named {
    served: Served,
    lineage: Lineage,
    /// The epoch of a sealed segment is exact.
    is_sealed: bool,
}

/// One entry for each session that has subscribed.
#[derive(Debug, Default)]
pub(crate) struct SessionNames(RwLock<FxHashMap<SessionNo, Named>>);

impl SessionNames {
    /// A session that has travelled stays so.
    pub(crate) fn note(&self, session: SessionNo, served: Served, lineage: Lineage) {
        let mut names = self.0.write();
        let named = names.entry(session).or_insert(Named { served, lineage, is_sealed: false });
        named.served = served;
        if lineage == Lineage::Travelled {
            named.lineage = lineage;
        }
    }

    /// A session has another claim.
    pub(crate) fn note_epoch(&self, session: SessionNo, epoch: u64) {
        if let Some(named) = self.0.write().get_mut(&session).filter(|named| !named.is_sealed) {
            named.served.epoch = epoch;
        }
    }

    pub(crate) fn seal(&self, session: SessionNo, epoch: u64) {
        if let Some(named) = self.0.write().get_mut(&session) {
            (named.served.epoch, named.is_sealed) = (epoch, true);
        }
    }

    pub(crate) fn is_sealed(&self, session: SessionNo) -> bool {
        self.0.read().get(&session).is_some_and(|named| named.is_sealed)
    }

    pub(crate) fn forget(&self, session: SessionNo) {
        self.0.write().remove(&session);
    }

    /// How a leaf names a session that gets a message, if a later owner must be spared the server's copy.
    ///
    /// A sealed segment has no name: it stays open until the copy is routed, and so long its next owner
    /// recognises duplicates.
    pub(crate) fn served(&self, session: SessionNo, is_durable: bool) -> Option<Served> {
        let named = self.0.read().get(&session).copied().filter(|named| !named.is_sealed)?;
        (is_durable || named.lineage == Lineage::Travelled).then_some(named.served)
    }

    /// Whether a session continues one of `served`, which is sorted. An older segment does not: its owner
    /// waits for that copy to tell the order. `origin` accepted the message, and
    /// `entry` gives the session's registry entry, if it is stored.
    pub(crate) fn has_had(
        &self,
        session: SessionNo,
        served: &[Served],
        origin: NodeKey,
        entry: impl FnOnce() -> Option<RegistryEntry>,
    ) -> bool {
        let Some(named) = self.0.read().get(&session).copied() else { return false };
        let found = served.binary_search_by_key(&named.served.name, |served| served.name);
        let Ok(Served { epoch, .. }) = found.map(|at| served[at]) else { return false };
        named.lineage == Lineage::Travelled
            && (!named.is_sealed || named.served.epoch >= epoch)
            && entry().is_none_or(|entry| !began_after(&entry, epoch, origin))
    }
}

/// Whether a session began after its client had one under `epoch`, and takes over nothing of that one.
///
/// A clean start gets its epoch a round trip after it begins. What it has had at `origin` until then is known by
/// its segment there, which stays open until the copy is routed.
fn began_after(entry: &RegistryEntry, epoch: u64, origin: NodeKey) -> bool {
    let earlier = epoch..entry.generation.epoch;
    !earlier.is_empty()
        && !entry
            .open_fragments()
            .any(|segment| segment.node == origin || earlier.contains(&segment.epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionNo = SessionNo(1);

    fn under(epoch: u64) -> Served {
        Served { name: 7, epoch }
    }

    #[test]
    fn only_a_session_that_has_travelled_can_have_had_a_message_elsewhere() {
        let names = SessionNames::default();
        let had = [Lineage::BeganHere, Lineage::Travelled, Lineage::BeganHere].map(|lineage| {
            names.note(SESSION, under(3), lineage);
            names.has_had(SESSION, &[under(2)], NodeKey(2), || None)
        });
        assert_eq!(had, [false, true, true]);
        assert!(!names.has_had(SESSION, &[Served { name: 8, epoch: 2 }], NodeKey(2), || None));
    }

    #[test]
    fn a_sealed_segment_is_not_named_and_takes_the_messages_of_later_owners() {
        let names = SessionNames::default();
        names.note(SESSION, under(0), Lineage::Travelled);
        assert_eq!(names.served(SESSION, true), Some(under(0)));
        names.seal(SESSION, 3);
        assert_eq!(names.served(SESSION, true), None);
        assert_eq!(
            [2, 3, 4].map(|at| names.has_had(SESSION, &[under(at)], NodeKey(2), || None)),
            [true, true, false]
        );
    }

    #[test]
    fn a_clean_start_has_not_had_what_an_earlier_session_of_its_client_got() {
        let names = SessionNames::default();
        names.note(SESSION, under(0), Lineage::Travelled);
        let mut entry = RegistryEntry::new(verge_model::Claim { epoch: 3, node: NodeKey(1) }, true);
        entry.begin_anew();
        let entry = || Some(entry.clone());
        assert_eq!(
            [2, 3].map(|at| names.has_had(SESSION, &[under(at)], NodeKey(2), entry)),
            [false, true]
        );
    }
}
