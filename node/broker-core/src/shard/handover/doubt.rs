//! Decides which QoS 2 messages of a session are *in doubt*: a node that has not answered may have
//! completed them with the client. They wait for its answer, while everything else flows.
//!
//! | A QoS 2 message to the client | is in doubt until |
//! |---|---|
//! | pulled from a log segment | every segment of the same or a later epoch is imported |
//! | accepted by a leaf that has a segment | the same |
//! | that the segment's node had itself imported, or got beside a rival | every other segment is |
//! | queued before a local resume, or from another node | the registry says that no other node had the client |
//! | the same, if one had | that node's segment is imported |
//! | any other | never: it was routed after the client left all earlier owners |
//!
//! A repeated PUBLISH or a PUBREL without a [receipt](super::receipts) is in doubt until the receipts of
//! all segments are merged. Since such a PUBREL is not completed either, the client cannot reuse an id
//! of those receipts, which therefore stay exact however late they come.
//!
//! This file has the state and the rules; `doubt_wait` applies them.

use rustc_hash::FxHashMap;
use verge_mesh_proto::handover::Cursor;
use verge_model::{Claim, Epoch, MessageId, Millis, NodeKey};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::session::Entry;
use verge_storage::key::LANE_IMPORTED;

use super::machine::SegmentEvent;
use super::segment::Segment;
use super::senders::Senders;
use super::state::Moves;
use crate::shard::handover::held_packets::HeldPackets;

/// What a session keeps while messages may be in doubt.
#[derive(Debug)]
pub(crate) struct Doubt {
    /// Where QoS 2 messages came from while some segment was unheard. One entry for each at most.
    pub(super) origins: FxHashMap<MessageId, Origin>,
    /// Who gave those in flight their packet ids, for as long.
    pub(super) senders: Senders,
    /// Set while the client may have been served by a node of which no segment is known.
    pub(super) resume: Option<Resume>,
    /// When the session was read after a restart, unless a rival was learnt of since. The client had
    /// left all other nodes by then, so they cannot have sent it what was accepted later.
    pub(super) restored_at: Option<Millis>,
    pub(super) held: HeldPackets,
    /// The session's epoch when the first of them came. A later owner may have completed them with the
    /// client, whose connection here is then dead.
    pub(super) held_since: Option<Epoch>,
    /// How many packets were held when the last connection ended. Its client will repeat them.
    pub(super) unanswered: usize,
    /// Whether later QoS 2 messages wait behind those in doubt until the session's hold ends: the node
    /// with the conflicting claim is expected to answer within a round trip.
    pub(super) is_brief: bool,
    /// When the limit ends a doubt next, if anything waits.
    pub(super) until: Option<Millis>,
}

/// A connection to a session that never left this node, as far as it knows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resume {
    pub(super) since: Millis,
    /// The session's epoch before it.
    pub(super) epoch: Epoch,
    /// This node's own publications are in doubt before this place in its queues: it may have forwarded them.
    pub(super) own_before: u64,
    /// The last question to the registry. `None` if the doubt began later than the connection.
    pub(super) ticket: Option<u64>,
    /// Whether later QoS 2 messages wait behind those in doubt: not for long, and not while a node is silent.
    pub(super) keeps_order: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    /// A segment. Others from this epoch on may have sent it.
    Segment { log: Claim, from_epoch: Epoch },
    /// It came by the session's routes here, too.
    Direct,
    /// It was accepted after [`Doubt::restored_at`].
    Recent,
}

impl Origin {
    /// A recent message stays so: otherwise a restored session would treat it as a possible duplicate.
    fn note_direct(&mut self) {
        if matches!(self, Self::Segment { .. }) {
            *self = Self::Direct;
        }
    }
}

impl Doubt {
    pub(super) const fn none() -> Self {
        Self {
            origins: FxHashMap::with_hasher(rustc_hash::FxBuildHasher),
            senders: Senders::NONE,
            resume: None,
            restored_at: None,
            held: HeldPackets::new(),
            held_since: None,
            unanswered: 0,
            is_brief: false,
            until: None,
        }
    }

    pub(super) fn keeps_order(&self) -> bool {
        self.is_brief || self.resume.is_some_and(|resume| resume.keeps_order)
    }

    pub(super) fn is_none(&self) -> bool {
        self.resume.is_none() && self.held.is_empty() && self.until.is_none()
    }
}

impl Moves {
    /// The segments whose receipts are not merged, oldest first.
    pub(super) fn lacking_ids(&self) -> impl DoubleEndedIterator<Item = Claim> {
        self.segments.iter().filter(|(_, it)| !it.state.has_given_ids()).map(|(claim, _)| *claim)
    }

    /// Whether a packet that names an unknown packet id has to wait.
    pub(super) fn awaits_ids(&self) -> bool {
        self.doubt.resume.is_some() || self.lacking_ids().next().is_some()
    }

    /// The segments whose nodes may have sent the client messages that this node does not know of.
    pub(super) fn unheard(&self) -> impl Iterator<Item = (Claim, &Segment)> {
        self.segments
            .iter()
            .filter(|(_, it)| !it.state.is_history_known())
            .map(|(log, it)| (*log, &**it))
    }

    /// Whether any message to the client can be in doubt.
    pub(crate) fn may_doubt(&self) -> bool {
        self.doubt.resume.is_some() || self.unheard().next().is_some()
    }

    /// Whether a message to the client is in doubt at the node `here`.
    pub(crate) fn doubts(&self, entry: &Entry, here: NodeKey) -> bool {
        if entry.qos != QoS::ExactlyOnce {
            return false;
        }
        let is_imported = entry.order.lane == LANE_IMPORTED;
        let origin = self.doubt.origins.get(&entry.name());
        let is_recent = self.doubt.restored_at.is_some() && matches!(origin, Some(Origin::Recent));
        let has_rival = self.doubt.resume.is_some()
            || !is_recent && self.unheard().any(|(_, it)| it.state.conflicts());
        let was_forwarded = self.doubt.resume.is_some_and(|it| entry.order.seq < it.own_before);
        if was_forwarded || has_rival && (is_imported || entry.message.id.node != here) {
            return true;
        }
        match origin {
            Some(Origin::Segment { log, from_epoch }) => {
                self.unheard().any(|(other, _)| other != *log && other.epoch >= *from_epoch)
            }
            Some(Origin::Direct | Origin::Recent) => false,
            None => is_imported && self.unheard().next().is_some(),
        }
    }

    /// Messages that were routed before the session arrived can no longer be told from new ones.
    pub(crate) fn forget_arrival(&mut self) {
        self.segments.values_mut().for_each(|segment| segment.state.apply(SegmentEvent::Conflicts));
        self.doubt.restored_at = None;
    }

    /// Notes that a QoS 2 message was pulled from a place in `log`.
    pub(super) fn note_pulled(
        &mut self,
        name: MessageId,
        (log, at): (Claim, Cursor),
        here: NodeKey,
    ) {
        if self.unheard().next().is_some() {
            // When a session returns to a node, its last segment there gets what is late for all earlier ones.
            let has_returned = log.node == here
                || self.segments.keys().any(|it| it.node == log.node && *it != log);
            let is_late = self.segments.get(&log).is_some_and(|segment| segment.sealed_at < at);
            let had_rival = self.segments.get(&log).is_some_and(|it| it.had_rival);
            let is_older = at.lane == LANE_IMPORTED || had_rival || has_returned && is_late;
            let from_epoch = if is_older { 0 } else { log.epoch };
            self.doubt.origins.insert(name, Origin::Segment { log, from_epoch });
        }
    }

    /// Notes that a QoS 2 message which was pulled has come directly as well.
    pub(in crate::shard) fn note_direct(&mut self, name: MessageId) {
        if self.unheard().next().is_some() {
            self.doubt.origins.entry(name).or_insert(Origin::Direct).note_direct();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recent_message_stays_recent_when_it_comes_both_ways() {
        let log = Claim { epoch: 2, node: NodeKey(1) };
        let mut origins = [Origin::Segment { log, from_epoch: 2 }, Origin::Recent];
        origins.iter_mut().for_each(Origin::note_direct);
        assert!(matches!(origins, [Origin::Direct, Origin::Recent]));
    }
}
