//! The receiving side: this node's position in each origin's logs.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{Class, Millis, NodeKey};
use verge_storage::key::{CopiedLog, LinkInKey};

use crate::effects::Effects;
use crate::limits::{CUSTODY_SAID_AFTER, CUSTODY_UNSAID_MAX, LOGS_PER_ORIGIN_MAX};
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{Forward, ForwardAck, Frame, Received};

#[derive(Debug, Default)]
pub(crate) struct Receivers {
    origins: BTreeMap<NodeKey, Origin>,
    /// Logs whose custody grew since the last acknowledgement.
    unacked: BTreeSet<(NodeKey, Class)>,
    /// By how many messages, and until when that may wait.
    unsaid: usize,
    said_by: Option<Millis>,
    now: Millis,
    /// What was handed on and could not be stored, by log; true: it was handed on again. Each log
    /// has no more than its origin may have under way.
    missing: BTreeMap<(NodeKey, u64, Class), BTreeMap<u64, bool>>,
}

#[derive(Debug, Default)]
struct Origin {
    /// The log the origin greeted with.
    current: Option<u64>,
    /// What was taken, by log id. An origin has another log after it lost its disk.
    logs: BTreeMap<u64, [Taken; Class::LOGS.len()]>,
}

/// Invariant: `durable <= handed`. What is missing is below `durable` if what came after it was
/// stored.
#[derive(Debug, Default, Clone, Copy)]
struct Taken {
    /// The last sequence handed on in this life.
    handed: u64,
    /// The last sequence whose effects are durable.
    durable: u64,
}

impl Receivers {
    /// The time has come so far.
    pub(crate) fn tell_time(&mut self, now: Millis) {
        self.now = now;
    }

    /// When peers are told of custody, if nothing happens before.
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.said_by
    }

    /// A peer is to be told of custody: soon, or at once where a client waits for it.
    fn owe(&mut self, origin: NodeKey, class: Class) {
        self.unacked.insert((origin, class));
        self.unsaid += if class.may_wait() { 1 } else { CUSTODY_UNSAID_MAX };
        self.said_by.get_or_insert(self.now + CUSTODY_SAID_AFTER);
    }

    /// Takes in a `link_in` row.
    pub(crate) fn restore(&mut self, origin: NodeKey, log_id: u64, class: Class, last: u64) {
        let log = self.origins.entry(origin).or_default().logs.entry(log_id).or_default();
        log[class as usize] = Taken { handed: last, durable: last };
    }

    /// What the origin is told in a greeting, which leaves before its own arrives.
    pub(crate) fn greeting(&self, origin: NodeKey) -> Vec<Received> {
        let Some(known) = self.origins.get(&origin) else { return Vec::new() };
        let mut said = Vec::new();
        for (log_id, taken) in &known.logs {
            let of = |class: Class| {
                self.without_gap(origin, *log_id, class, taken[class as usize].durable)
            };
            said.extend(
                Class::LOGS.into_iter().filter(|class| of(*class) > 0).map(|class| Received {
                    class,
                    log_id: *log_id,
                    last: of(class),
                }),
            );
        }
        said
    }

    /// The origin greeted; another log id is another log, from its beginning.
    pub(crate) fn peer_up(&mut self, origin: NodeKey, log_id: u64, fx: &mut Effects) {
        let known = self.origins.entry(origin).or_default();
        known.current = Some(log_id);
        known.logs.entry(log_id).or_default();
        while known.logs.len() > LOGS_PER_ORIGIN_MAX {
            let Some(old) = known.logs.keys().copied().find(|old| *old != log_id) else { break };
            known.logs.remove(&old);
            self.missing.retain(|(node, log, _), _| (*node, *log) != (origin, old));
            for class in Class::LOGS {
                fx.batch.delete(&LinkInKey { origin, log_id: old, class });
            }
            fx.batch.delete_copies_of(CopiedLog { origin, log_id: old });
        }
    }

    pub(crate) fn handle_forward(&mut self, origin: NodeKey, forward: Forward, fx: &mut Effects) {
        let Forward { class, seq, record } = forward;
        let Some(known) = self.origins.get_mut(&origin) else { return };
        let Some(log_id) = known.current else { return };
        let taken = &mut known.logs.entry(log_id).or_default()[class as usize];
        if seq <= taken.handed {
            let missing = self.missing.get_mut(&(origin, log_id, class));
            let again = missing.and_then(|missing| missing.get_mut(&seq)).filter(|again| !**again);
            if let Some(again) = again {
                *again = true;
                let again = true;
                fx.push(Output::Forwarded { origin, log_id, class, seq, record, again });
            } else if seq <= taken.durable {
                // The acknowledgement was lost with a link.
                self.owe(origin, class);
            }
            return;
        }
        taken.handed = seq;
        fx.push(Output::Forwarded { origin, log_id, class, seq, record, again: false });
    }

    /// What `seq` causes could not be stored. The origin has it still, and is told of no custody
    /// from there on until it has sent it again.
    pub(crate) fn failed(&mut self, origin: NodeKey, log_id: u64, class: Class, seq: u64) {
        self.missing.entry((origin, log_id, class)).or_default().insert(seq, false);
    }

    /// Up to where everything is durable once what was handed on is, for the `link_in` row.
    pub(crate) fn last_with(&self, origin: NodeKey, log_id: u64, class: Class, seq: u64) -> u64 {
        let Some(missing) = self.missing.get(&(origin, log_id, class)) else { return seq };
        match missing.iter().find(|(_, again)| !**again) {
            Some((first, _)) => first - 1,
            None => {
                let log = self.origins.get(&origin).and_then(|known| known.logs.get(&log_id));
                log.map_or(seq, |log| log[class as usize].handed.max(seq))
            }
        }
    }

    fn without_gap(&self, origin: NodeKey, log_id: u64, class: Class, durable: u64) -> u64 {
        let missing = self.missing.get(&(origin, log_id, class));
        let first = missing.and_then(BTreeMap::first_key_value);
        first.map_or(durable, |(first, _)| durable.min(first - 1))
    }

    /// `seq` is durable here, and everything before it but what failed.
    pub(crate) fn custody(&mut self, origin: NodeKey, log_id: u64, class: Class, seq: u64) {
        if let Some(missing) = self.missing.get_mut(&(origin, log_id, class))
            && missing.remove(&seq).is_some()
        {
            if missing.is_empty() {
                self.missing.remove(&(origin, log_id, class));
            }
            self.owe(origin, class);
        }
        let Some(known) = self.origins.get_mut(&origin) else { return };
        let Some(log) = known.logs.get_mut(&log_id) else { return };
        let taken = &mut log[class as usize];
        if seq > taken.durable {
            taken.durable = seq;
            taken.handed = taken.handed.max(seq);
            self.owe(origin, class);
        }
    }

    /// Acknowledges what grew, if it is time.
    pub(crate) fn push_due(&mut self, fx: &mut Effects) {
        if self.unsaid >= CUSTODY_UNSAID_MAX || self.said_by.is_some_and(|by| by <= self.now) {
            self.push(fx);
        }
    }

    /// Acknowledges what grew; what has no link is told in the next greeting.
    pub(crate) fn push(&mut self, fx: &mut Effects) {
        (self.unsaid, self.said_by) = (0, None);
        for (origin, class) in std::mem::take(&mut self.unacked) {
            let Some(known) = self.origins.get(&origin) else { continue };
            let Some(log_id) = known.current else { continue };
            let last = known.logs.get(&log_id).map_or(0, |log| log[class as usize].durable);
            let last = self.without_gap(origin, log_id, class, last);
            let lane = if fx.established(origin, LinkKind::Fast) {
                Lane::Control
            } else {
                Lane::of(class)
            };
            let log_id =
                if fx.packing.is_on(origin, lane) { ForwardAck::LOG_OF_LINK } else { log_id };
            fx.send(origin, lane, &Frame::ForwardAck(ForwardAck { class, log_id, last }));
        }
    }

    pub(crate) fn forget(&mut self, origin: NodeKey, fx: &mut Effects) {
        if self.origins.remove(&origin).is_some() {
            fx.batch.delete_link_in_of(origin);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::effects::LinkState;

    const ORIGIN: NodeKey = NodeKey(9);

    fn forward(seq: u64) -> Forward {
        Forward { class: Class::Safety, seq, record: Bytes::from_static(b"denm") }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn transcript(fx: &mut Effects) -> Vec<String> {
        std::iter::from_fn(|| fx.poll())
            .map(|output| match output {
                Output::Forwarded { log_id, seq, .. } => format!("handed {log_id}/{seq}"),
                Output::Send { frame, .. } => match Frame::decode(frame).unwrap().unwrap() {
                    Frame::ForwardAck(ack) => format!("ack {}/{}", ack.log_id, ack.last),
                    other => format!("{other:?}"),
                },
                other => format!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn each_sequence_is_handed_on_once_and_acknowledged_when_durable() {
        let mut fx = Effects::default();
        fx.set_link(ORIGIN, LinkKind::Fast, LinkState::Established);
        let mut receivers = Receivers::default();
        receivers.peer_up(ORIGIN, 7, &mut fx);
        for seq in [1, 2, 2, 1, 3] {
            receivers.handle_forward(ORIGIN, forward(seq), &mut fx);
        }
        receivers.push(&mut fx);
        assert_eq!(transcript(&mut fx), ["handed 7/1", "handed 7/2", "handed 7/3"]);
        receivers.custody(ORIGIN, 7, Class::Safety, 1);
        receivers.custody(ORIGIN, 7, Class::Safety, 2);
        receivers.push(&mut fx);
        receivers.push(&mut fx);
        assert_eq!(transcript(&mut fx), ["ack 7/2"]);
        assert_eq!(
            receivers.greeting(ORIGIN),
            [Received { class: Class::Safety, log_id: 7, last: 2 }]
        );
        // What is durable and comes again is acknowledged again; what is only handed on is not.
        receivers.handle_forward(ORIGIN, forward(2), &mut fx);
        receivers.handle_forward(ORIGIN, forward(3), &mut fx);
        receivers.push(&mut fx);
        assert_eq!(transcript(&mut fx), ["ack 7/2"]);
    }

    #[test]
    fn one_frame_tells_of_many_messages_or_of_what_waited_long_or_is_waited_for() {
        let mut fx = Effects::default();
        fx.set_link(ORIGIN, LinkKind::Fast, LinkState::Established);
        let mut receivers = Receivers::default();
        receivers.peer_up(ORIGIN, 7, &mut fx);
        receivers.tell_time(Millis(10));
        let many = CUSTODY_UNSAID_MAX as u64;
        let mut told = |receivers: &mut Receivers| {
            receivers.push_due(&mut fx);
            transcript(&mut fx)
        };
        for seq in 1..=many {
            assert!(told(&mut receivers).is_empty());
            receivers.custody(ORIGIN, 7, Class::Telemetry, seq);
        }
        assert_eq!(
            (told(&mut receivers), receivers.poll_timeout()),
            (vec![format!("ack 7/{many}")], None)
        );
        receivers.custody(ORIGIN, 7, Class::Telemetry, many + 1);
        assert!(told(&mut receivers).is_empty());
        let due = receivers.poll_timeout().unwrap();
        assert_eq!(due, Millis(10) + CUSTODY_SAID_AFTER);
        receivers.tell_time(due);
        assert_eq!(told(&mut receivers), [format!("ack 7/{}", many + 1)]);
        for class in [Class::Safety, Class::Control, Class::Copies] {
            receivers.custody(ORIGIN, 7, class, 1);
            assert_eq!(told(&mut receivers), ["ack 7/1"], "{class} never waits");
        }
    }

    #[test]
    fn what_could_not_be_stored_is_not_acknowledged_by_what_came_after_it() {
        let mut fx = Effects::default();
        fx.set_link(ORIGIN, LinkKind::Fast, LinkState::Established);
        let mut receivers = Receivers::default();
        receivers.peer_up(ORIGIN, 7, &mut fx);
        let last = |last| vec![Received { class: Class::Safety, log_id: 7, last }];
        for seq in 1..=6 {
            receivers.handle_forward(ORIGIN, forward(seq), &mut fx);
        }
        receivers.custody(ORIGIN, 7, Class::Safety, 1);
        receivers.push(&mut fx);
        transcript(&mut fx);
        // The disk is full, and has room again for the batch after.
        for seq in 2..=4 {
            receivers.failed(ORIGIN, 7, Class::Safety, seq);
        }
        assert_eq!(receivers.last_with(ORIGIN, 7, Class::Safety, 6), 1);
        for seq in 5..=6 {
            receivers.custody(ORIGIN, 7, Class::Safety, seq);
        }
        receivers.push(&mut fx);
        assert_eq!(transcript(&mut fx), ["ack 7/1"]);
        assert_eq!(receivers.greeting(ORIGIN), last(1));
        // The origin begins again where it was told, and each is handed on once more.
        for seq in [2, 3, 3, 4, 5, 6, 7] {
            receivers.handle_forward(ORIGIN, forward(seq), &mut fx);
        }
        let handed = ["handed 7/2", "handed 7/3", "handed 7/4", "handed 7/7"];
        assert_eq!(transcript(&mut fx), handed);
        assert_eq!(receivers.last_with(ORIGIN, 7, Class::Safety, 4), 7);
        receivers.custody(ORIGIN, 7, Class::Safety, 2);
        receivers.failed(ORIGIN, 7, Class::Safety, 3);
        receivers.custody(ORIGIN, 7, Class::Safety, 4);
        assert_eq!(receivers.greeting(ORIGIN), last(2));
        receivers.handle_forward(ORIGIN, forward(3), &mut fx);
        receivers.custody(ORIGIN, 7, Class::Safety, 3);
        receivers.push(&mut fx);
        assert_eq!(transcript(&mut fx), ["handed 7/3", "ack 7/6"]);
    }

    #[test]
    fn another_log_of_the_same_origin_begins_anew() {
        let mut fx = Effects::default();
        let mut receivers = Receivers::default();
        receivers.restore(ORIGIN, 7, Class::Safety, 5);
        receivers.restore(ORIGIN, 6, Class::Safety, 2);
        receivers.peer_up(ORIGIN, 8, &mut fx);
        let said: Vec<_> =
            receivers.greeting(ORIGIN).iter().map(|said| (said.log_id, said.last)).collect();
        assert_eq!(said, [(6, 2), (7, 5)]);
        receivers.handle_forward(ORIGIN, forward(1), &mut fx);
        assert_eq!(transcript(&mut fx), ["handed 8/1"]);
        receivers.custody(ORIGIN, 7, Class::Safety, 9);
        receivers.handle_forward(ORIGIN, forward(2), &mut fx);
        assert_eq!(transcript(&mut fx), ["handed 8/2"], "custody of the old log changes nothing");
        receivers.peer_up(ORIGIN, 7, &mut fx);
        receivers.handle_forward(ORIGIN, forward(9), &mut fx);
        receivers.handle_forward(ORIGIN, forward(10), &mut fx);
        assert_eq!(transcript(&mut fx), ["handed 7/10"]);
    }
}
