//! Withholds acknowledgements under `strict` until what they cover is stored on a second node.
//!
//! Acknowledgements are cumulative, so each shard and each peer has a line that is released in order. A
//! peer's line waits only for the logs to which its own messages were relayed. In a common line, two
//! nodes that relay to each other would each wait behind the acknowledgement that the other needs.

use std::collections::{BTreeMap, VecDeque};

use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::regions::BEYOND;
use verge_model::{Class, Millis, NodeKey, Now};

use super::copies::STALLED_AFTER;
use super::{Custody, Hub, HubOutput};
use crate::copies::Elsewhere;
use crate::mail::Mail;
use crate::shard::api::{CopyMail, Ticket};

/// The forward logs to which each peer's messages of one batch were appended.
pub(super) type Relayed = BTreeMap<NodeKey, Vec<(NodeKey, Class)>>;

#[derive(Debug, Default)]
pub(super) struct Withheld {
    lines: BTreeMap<Line, VecDeque<Awaited>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Line {
    Shard(ShardIndex),
    Peer(NodeKey),
}

/// A batch that is stored here.
#[derive(Debug)]
struct Awaited {
    /// Where the copies of its rows are in the log for a backup node; `None`: it has none.
    copied: Option<(Option<NodeKey>, u64)>,
    /// What it added to logs for others, and is not in their custody.
    logs: Vec<Row>,
    /// Whether it may have messages that a [change](super::change) keeps out of the logs.
    is_kept_back: bool,
    /// When those nodes count as stalled, so that this one keeps the messages for them.
    stalled_at: Option<Millis>,
    what: Waits,
}

/// A place in the log for a node or a region.
#[derive(Debug, Clone, Copy)]
struct Row {
    peer: NodeKey,
    class: Class,
    seq: u64,
}

#[derive(Debug)]
enum Waits {
    Shard(ShardIndex, Ticket),
    /// Custody of what a peer forwarded.
    Custody(Vec<Custody>),
}

impl Hub {
    /// Notes the logs to which the batch has appended for a peer's message, from its operation `first` on.
    pub(super) fn note_relayed(&mut self, origin: NodeKey, first: usize) {
        for log in Elsewhere::of_ops(&self.batch.ops()[first..]).logs {
            let logs = self.durable.relayed.entry(origin).or_default();
            logs.extend(Some(log).filter(|log| !logs.contains(log)));
        }
    }

    /// Says custody of what is stored here when it is safe. `sessions`: the batch has changed some.
    pub(super) fn say_custody(
        &mut self,
        custody: Vec<Custody>,
        sessions: bool,
        mut relayed: Relayed,
        now: Now,
    ) {
        let (is_strict, mut waiting) =
            (self.shared.copies.is_strict(), BTreeMap::<_, Vec<_>>::new());
        for one @ (origin, log_id, class, seq) in custody {
            // Two nodes that have copies of each other would wait for each other.
            let waits = is_strict
                && class != Class::Copies
                && (sessions
                    || relayed.contains_key(&origin)
                    || self.withheld.lines.contains_key(&Line::Peer(origin)));
            match waits {
                true => waiting.entry(origin).or_default().push(one),
                false => self.core.custody(origin, log_id, class, seq),
            }
        }
        for (origin, custody) in waiting {
            let elsewhere =
                Elsewhere { sessions, logs: relayed.remove(&origin).unwrap_or_default() };
            // Within a region only a group's messages are passed on, and two nodes may do so to each other.
            let stalled_at = self.shared.places.in_region(origin).then(|| now.mono + STALLED_AFTER);
            self.withhold(Line::Peer(origin), &elsewhere, stalled_at, Waits::Custody(custody));
        }
    }

    pub(super) fn await_for_shard(
        &mut self,
        shard: ShardIndex,
        ticket: Ticket,
        elsewhere: &Elsewhere,
    ) {
        self.withhold(Line::Shard(shard), elsewhere, None, Waits::Shard(shard, ticket));
    }

    fn withhold(
        &mut self,
        line: Line,
        elsewhere: &Elsewhere,
        stalled_at: Option<Millis>,
        what: Waits,
    ) {
        let copied = elsewhere.sessions.then(|| {
            let buddy = self.shared.copies.buddy();
            (buddy, buddy.map_or(0, |buddy| self.end_of(buddy, Class::Copies).seq))
        });
        let logs = elsewhere.logs.iter().map(|(peer, class)| self.end_of(*peer, *class));
        let is_kept_back = matches!(line, Line::Shard(_)) && self.shared.leaves.is_changing();
        let awaited = Awaited { copied, logs: logs.collect(), is_kept_back, stalled_at, what };
        self.withheld.lines.entry(line).or_default().push_back(awaited);
    }

    fn end_of(&self, peer: NodeKey, class: Class) -> Row {
        Row { peer, class, seq: self.core.log_place(peer, class).last }
    }

    /// Lets go what is elsewhere by now, each line in its order.
    #[inline]
    pub(super) fn release_withheld(&mut self, now: Now) {
        if self.withheld.lines.is_empty() {
            return;
        }
        let mut lines = std::mem::take(&mut self.withheld.lines);
        lines.retain(|_, line| {
            while let Some(first) = line.pop_front_if(|first| self.is_elsewhere(first, now)) {
                self.release(first.what);
            }
            !line.is_empty()
        });
        self.withheld.lines = lines;
    }

    fn release(&mut self, what: Waits) {
        match what {
            Waits::Shard(to, ticket) => {
                let mail = Mail::Copy(CopyMail::Copied(ticket));
                self.outputs.push_back(HubOutput::Mail { to, mail });
            }
            Waits::Custody(custody) => {
                for (origin, log_id, class, seq) in custody {
                    self.core.custody(origin, log_id, class, seq);
                }
            }
        }
    }

    fn is_elsewhere(&self, awaited: &mut Awaited, now: Now) -> bool {
        let (core, is_stalled) = (&self.core, awaited.stalled_at.is_some_and(|at| at <= now.mono));
        if awaited.is_kept_back && self.shared.leaves.is_changing() {
            return false;
        }
        if std::mem::take(&mut awaited.is_kept_back) {
            let of_nodes = core.held_for_peers().into_iter().map(|log| (log.peer, log.class));
            let all = of_nodes.chain(Class::ALL.map(|class| (BEYOND, class)));
            awaited.logs = all.map(|(peer, class)| self.end_of(peer, class)).collect();
        }
        let is_taken = |row: &Row| core.log_place(row.peer, row.class).acked >= row.seq;
        // A region's log, such as a leaf's for its servers, is moved to a relay's first. Only publishers wait for
        // that, because two relays would wait for each other.
        let is_publishers = matches!(awaited.what, Waits::Shard(..));
        awaited.logs.retain_mut(|row| {
            match core.relay_of(row.peer, row.class).filter(|_| is_publishers) {
                Some(relay) if is_taken(row) => *row = self.end_of(relay, row.class),
                Some(_) => return true,
                None => {}
            }
            // For a node that is found dead this one keeps it; whoever takes its sessions over asks.
            !is_taken(row) && core.is_up(row.peer) && !is_stalled
        });
        let Some((at, seq)) = &mut awaited.copied else { return awaited.logs.is_empty() };
        let Some((buddy, all)) = self.buddy.whole() else { return false };
        let place = core.log_place(buddy, Class::Copies);
        if *at != Some(buddy) {
            (*at, *seq) = (Some(buddy), place.last);
        }
        place.acked >= all.max(*seq) && awaited.logs.is_empty()
    }
}
