//! Reassigns shared-subscription messages that were assigned to a node which then died.
//!
//! These messages are in the node's forward log, and it has not taken custody of them. When the
//! mesh declares the node dead, the hub reads the log. Each such message goes to another member
//! that is connected or whose node is reachable, and the same batch rewrites its row without the
//! group. Messages for the node's other subscribers stay. So do messages that no member can take;
//! the log is read again as soon as their group has one.
//!
//! A message already sent to the node may have arrived, and wait there for a member to return. At
//! QoS 1 it is reassigned anyway (at least once). At QoS 2 it stays, as the standard requires once
//! sending to a member has begun [MQTT-4.8.2-4].
//!
//! The node may return at any moment. Its log is not sent until the rewritten rows are durable, or
//! it would receive messages that another member has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_mesh_proto::LinkKind;
use verge_model::{Class, Millis, Mutation, NodeKey, Now};
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::key::{ForwardKey, Key as _};
use verge_storage::{Family, Op};

use super::Hub;
use super::api::HubOutput;
use crate::planner::{Moved, MovedMessage};
use crate::record::{ForwardRecord, message_from_afar};
use crate::shard::api::Ticket;

/// Read at once of such a log.
const PAGE_BYTES: usize = 256 * 1024;

/// How often groups that had nobody are looked at again: about what a client takes to come back.
const AGAIN: Duration = Duration::from_secs(2);

/// Groups that are watched for each log. Messages of more than these wait until one of these has
/// somebody, or the node is back.
const GROUPS_MAX: usize = 64;

/// Logs for dead nodes. There are as many as nodes have died with something owed, times the classes.
#[derive(Default)]
pub(super) struct TakenBack {
    /// Nodes that are dead.
    dead: BTreeSet<NodeKey>,
    /// Logs that hold messages of groups which have nobody else; `None`: not read yet.
    waiting: BTreeMap<(NodeKey, Class), Option<BTreeSet<Arc<str>>>>,
    /// When those are looked at.
    due: Millis,
    /// The row from which each is read now.
    reading: BTreeMap<(NodeKey, Class), u64>,
    /// The batch with the last rows of each that were rewritten, and what its node's sender wants to
    /// read meanwhile: it asks for one page at a time.
    rewritten: BTreeMap<(NodeKey, Class), (Ticket, Option<HubOutput>)>,
}

impl TakenBack {
    /// The log of a dead node could not be read yet.
    fn look_again(&mut self, node: NodeKey, class: Class) {
        if self.dead.contains(&node) {
            self.waiting.entry((node, class)).or_insert(None);
        }
    }

    /// Whether these rows were asked for to be taken back.
    pub(super) fn asked_for(&self, peer: NodeKey, class: Class, from_seq: u64) -> bool {
        self.reading.get(&(peer, class)) == Some(&from_seq)
    }

    /// When something is to be done.
    pub(super) fn poll_timeout(&self) -> Millis {
        if self.waiting.is_empty() { Millis(u64::MAX) } else { self.due }
    }

    /// A node is there again.
    pub(super) fn returned(&mut self, node: NodeKey) {
        self.dead.remove(&node);
        self.waiting.retain(|(peer, _), _| *peer != node);
    }

    /// A row was added to the log for a node.
    pub(super) fn appended(&mut self, peer: NodeKey, class: Class, row: &[u8]) {
        if !self.dead.contains(&peer) {
            return;
        }
        for group in ForwardRecord::decode(row).into_iter().flat_map(|record| record.targets.groups)
        {
            self.watch(peer, class, group);
        }
    }

    /// A sender wants to read a log; gives the wish back if that may be done now.
    pub(super) fn hold(
        &mut self,
        peer: NodeKey,
        class: Class,
        read: HubOutput,
    ) -> Option<HubOutput> {
        match self.rewritten.get_mut(&(peer, class)) {
            Some((_, waits)) => {
                // An older wish was for a link that is gone.
                *waits = Some(read);
                None
            }
            None => Some(read),
        }
    }

    /// A batch is durable, or was not stored; gives what may be read now.
    pub(super) fn committed(&mut self, ticket: Ticket) -> Vec<HubOutput> {
        let mut may = Vec::new();
        self.rewritten.retain(|_, (last, waits)| {
            let over = *last <= ticket;
            if over {
                may.extend(waits.take());
            }
            !over
        });
        may
    }

    fn watch(&mut self, peer: NodeKey, class: Class, group: Arc<str>) {
        let groups = self.waiting.entry((peer, class)).or_insert_with(|| Some(BTreeSet::new()));
        if let Some(groups) = groups.as_mut().filter(|groups| groups.len() < GROUPS_MAX) {
            groups.insert(group);
        }
    }
}

impl Hub {
    /// A node is dead.
    pub(super) fn begin_taking_back(&mut self, node: NodeKey, now: Now) {
        self.taken_back.dead.insert(node);
        for held in self.core.held_for_peers().into_iter().filter(|held| held.peer == node) {
            self.taken_back.waiting.insert((node, held.class), None);
        }
        self.taken_back.due = now.mono;
        self.take_back_timeout(now);
    }

    /// Reads the logs whose groups have somebody, if it is time.
    pub(super) fn take_back_timeout(&mut self, now: Now) {
        if self.taken_back.poll_timeout() > now.mono {
            return;
        }
        self.taken_back.due = now.mono + AGAIN;
        let Self { taken_back, shared, core, .. } = self;
        let mut found = Vec::new();
        taken_back.waiting.retain(|log, groups| {
            // What is being rewritten would be given away twice.
            let busy =
                taken_back.reading.contains_key(log) || taken_back.rewritten.contains_key(log);
            let awake = |group: &Arc<str>| shared.router.is_awake(group);
            let reads = !busy && groups.as_ref().is_none_or(|groups| groups.iter().any(awake));
            if reads {
                found.push(*log);
            }
            !reads
        });
        for held in core.held_for_peers() {
            if found.contains(&(held.peer, held.class)) {
                self.read_to_take_back(held.peer, held.class, held.acked + 1);
            }
        }
    }

    fn read_to_take_back(&mut self, peer: NodeKey, class: Class, from_seq: u64) {
        self.taken_back.reading.insert((peer, class), from_seq);
        let bytes_max = PAGE_BYTES;
        self.outputs.push_back(HubOutput::ReadForward { peer, class, from_seq, bytes_max });
    }

    /// Rows of a log for a dead node.
    pub(super) fn take_back(
        &mut self,
        peer: NodeKey,
        class: Class,
        rows: &[(u64, Bytes)],
        at_end: bool,
        now: Now,
    ) {
        self.taken_back.reading.remove(&(peer, class));
        if LinkKind::ALL.iter().any(|kind| self.core.is_linked(peer, *kind)) {
            // It is back, and is sent them; or its links have not ended yet.
            return self.taken_back.look_again(peer, class);
        }
        for (seq, row) in rows {
            let left = self.core.may_be_taken(peer, class, *seq);
            if let Some(rest) = self.give_others((peer, class), row, left, now) {
                let key = ForwardKey { peer, class, seq: *seq };
                let (family, key) = (Family::Forward, key.encode());
                self.batch.push(Op::Put { family, key, value: rest });
                let ticket = Ticket(self.next_ticket);
                self.taken_back.rewritten.insert((peer, class), (ticket, None));
            }
        }
        if let Some((last, _)) = rows.last().filter(|_| !at_end) {
            self.read_to_take_back(peer, class, last + 1);
        }
    }

    /// Gives what a record has for groups to other members; what is left of it, if it is less.
    fn give_others(
        &mut self,
        (peer, class): (NodeKey, Class),
        row: &[u8],
        may_be_taken: bool,
        now: Now,
    ) -> Option<Bytes> {
        let mut record = ForwardRecord::decode(row).ok()?;
        let begun = may_be_taken && record.message.qos > 1 && !Mutation::BegunGivenAgain.is_on();
        if record.targets.groups.is_empty() || begun {
            return None;
        }
        let message =
            message_from_afar(record.message.clone(), self.shared.next_message_id()).ok()?;
        debug_assert!(message.qos != QoS::AtMostOnce, "no log holds it");
        // It goes a new way. What has been passed on is not taken for a copy.
        let (before, hops) = (record.targets.groups.len(), 1);
        let mut stay = Vec::new();
        for name in std::mem::take(&mut record.targets.groups) {
            let group = TopicFilter::try_from(Arc::clone(&name)).ok();
            let moved = group.and_then(|group| {
                let of = MovedMessage { message: &message, group: &group, hops, not: &[] };
                self.planner.give_other(of, true, now, &mut self.batch)
            });
            match moved {
                None => {
                    self.taken_back.watch(peer, class, Arc::clone(&name));
                    stay.push(name);
                }
                Some(Moved::Here(shard, delivery)) => {
                    self.durable.deliveries.push((shard, delivery));
                }
                Some(Moved::Transient(to, class, record)) => self.send_transient(to, class, record),
                Some(Moved::Forwarded) => {}
            }
        }
        record.targets.groups = stay;
        (record.targets.groups.len() < before).then(|| record.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: (NodeKey, Class) = (NodeKey(3), Class::Control);

    fn read(from_seq: u64) -> HubOutput {
        HubOutput::ReadForward { peer: LOG.0, class: LOG.1, from_seq, bytes_max: 1 }
    }

    fn rows(reads: impl IntoIterator<Item = HubOutput>) -> Vec<u64> {
        let from = |read| {
            let HubOutput::ReadForward { from_seq, .. } = read else { panic!("it was no read") };
            from_seq
        };
        reads.into_iter().map(from).collect()
    }

    #[test]
    fn a_node_that_is_back_is_sent_its_log_when_the_rewritten_rows_are_durable() {
        let mut taken = TakenBack::default();
        assert_eq!(rows(taken.hold(LOG.0, LOG.1, read(1))), [1]);
        taken.rewritten.insert(LOG, (Ticket(7), None));
        assert!(taken.hold(LOG.0, LOG.1, read(2)).is_none());
        assert!(
            taken.hold(LOG.0, LOG.1, read(3)).is_none(),
            "the first was for a link that is gone"
        );
        assert!(taken.hold(LOG.0, Class::Bulk, read(4)).is_some(), "another log");
        assert!(taken.committed(Ticket(6)).is_empty());
        assert_eq!(rows(taken.committed(Ticket(7))), [3]);
        assert_eq!(rows(taken.hold(LOG.0, LOG.1, read(5))), [5]);
    }

    #[test]
    fn groups_that_have_nobody_are_watched_while_their_node_is_dead() {
        let mut taken = TakenBack::default();
        assert_eq!(taken.poll_timeout(), Millis(u64::MAX));
        taken.dead.insert(LOG.0);
        for group in 0..=GROUPS_MAX {
            taken.watch(LOG.0, LOG.1, format!("$share/{group}/a").into());
        }
        assert_eq!(taken.waiting[&LOG].as_ref().map(BTreeSet::len), Some(GROUPS_MAX));
        assert_eq!(taken.poll_timeout(), Millis(0));
        taken.returned(LOG.0);
        assert!(taken.waiting.is_empty() && taken.dead.is_empty());
        taken.look_again(LOG.0, LOG.1);
        assert!(taken.waiting.is_empty(), "it is sent its log");
        taken.dead.insert(LOG.0);
        taken.look_again(LOG.0, LOG.1);
        assert_eq!(taken.waiting[&LOG], None, "its links have not ended");
    }
}
