//! Orders messages that reach the target directly against those that come through the source.
//!
//! ```text
//!              ┌── 4 ── 5 ── 6 ──▶ source ── its segment ─┐
//!  accepts ────┤                                          ▼
//!              └───────── 5 ── 6 ─────────────────────▶ target
//! ```
//!
//! Until a node knows the target's routes it sends only to the source (4), and then to both (5, 6).
//! Anything sent only to the source was therefore accepted before the first direct message. That
//! message is *ahead*: it waits until the source's log segment has caught up with it, and older
//! messages of the segment go before it however late they arrive. Both paths keep the order of a
//! *line* (one publisher's messages of one class at one node), so the first message of a line
//! decides for all that follow.
//!
//! A session may move again while a message is ahead. Its segment records that, and the next owner
//! has three or more paths (*ways* in the code), each with a part of the line. The message waits
//! until (`docs/internals/sessions.md#towards-the-subscriber`):
//!
//! - any path brings it without marking it as ahead, so its predecessors came by that path; or
//! - every path has caught up or ended, so no predecessor can still arrive.
//!
//! A segment that is not subscribed to the message's topic is not a path for it. The first message
//! for which it is a path is ahead again.
//!
//! A segment gets no new messages once its session has returned to that node: the next path through
//! the node continues it (`docs/internals/sessions.md#returning-to-a-node`).

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use rustc_hash::{FxBuildHasher, FxHashMap};
use verge_broker_types::ids::SessionNo;
use verge_broker_types::scope::Scope;
use verge_mesh_proto::handover::{Cursor, TransferEntry};
use verge_model::{Claim, Class, MessageId, Millis, Mutation, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Hold;
use verge_storage::key::LANE_OWN;

use super::segment::Segment;
use crate::shard::Shard;
use crate::shard::api::Delivery;
use crate::shard::handover::merge::put_behind;
use crate::shard::handover::places::Places;
use crate::shard::session::Session;

/// Most publishers that a session tells apart, at some 250 bytes each. Further ones count as one.
const PUBLISHERS_MAX: usize = 256;

/// A hash of a publisher, if it is told apart, and a class.
type Source = (Option<u64>, Class);

/// How far each line has come by each way. Kept while older segments are open.
#[derive(Debug)]
pub(crate) struct Straight {
    publishers: FxHashMap<Source, Publisher>,
    /// At most one for each line and segment, and each owner that the session had within `handover.hold`.
    ahead: Vec<Ahead>,
    /// Until when what comes to a sealed segment may be ahead.
    sealed_until: Option<Millis>,
    /// Whether one of the segments has ended.
    one_ended: bool,
}

#[derive(Debug, Default)]
struct Publisher {
    /// One for each node that it was heard from.
    lines: Vec<Line>,
    /// Of its last message that was imported: the segment, the node that had accepted it, and its place.
    imported: Option<(Claim, NodeKey, u64)>,
}

#[derive(Debug)]
struct Line {
    node: NodeKey,
    /// The first message that came straight.
    first: Option<MessageId>,
    last: Option<MessageId>,
    /// Whether one came straight that an older segment holds too.
    met: bool,
    /// Older segments that are subscribed to nothing that came straight since.
    spared: Vec<Claim>,
    /// How far each older segment has come.
    logs: Vec<Reach>,
    /// What is added to its stamps, since the clock of its publisher's node before was ahead.
    shift: u64,
    places: Places,
}

#[derive(Debug)]
struct Reach {
    log: Claim,
    /// The last message that it brought.
    last: MessageId,
    /// The last of its owner's own lane, and its place there.
    own: Option<(MessageId, Cursor)>,
}

/// A message before which others of its line may be missing.
#[derive(Debug)]
struct Ahead {
    source: Source,
    id: MessageId,
    /// Its place in the queue, if it came straight.
    seq: Option<u64>,
    /// Older segments that will not bring it.
    spared: Vec<Claim>,
}

/// Where a message of an older segment belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    /// Behind what came straight, since its line comes that way too; else before.
    pub(crate) behind: bool,
    /// Whether its publisher sent earlier ones at other nodes, which came straight.
    pub(crate) follows_others: bool,
}

impl Line {
    fn reach(&self, log: Claim) -> Option<&Reach> {
        self.logs.iter().find(|reach| reach.log == log)
    }
}

impl Publisher {
    fn line(&mut self, node: NodeKey) -> &mut Line {
        let at = self.lines.iter().position(|line| line.node == node).unwrap_or_else(|| {
            self.lines.reserve_exact(1);
            self.lines.push(Line {
                node,
                first: None,
                last: None,
                met: false,
                spared: Vec::new(),
                logs: Vec::new(),
                shift: 0,
                places: Places::default(),
            });
            self.lines.len() - 1
        });
        &mut self.lines[at]
    }
}

impl Straight {
    /// None.
    pub(crate) const fn new() -> Self {
        Self {
            publishers: FxHashMap::with_hasher(FxBuildHasher),
            ahead: Vec::new(),
            sealed_until: None,
            one_ended: false,
        }
    }

    /// What is held back for messages that are ahead, and from which place in the queue on.
    pub(crate) fn held(&self) -> (Hold, u64) {
        let (mut held, mut from) = (Hold::None, None);
        for ahead in &self.ahead {
            let Some(seq) = ahead.seq else { return (Hold::All, 0) };
            from = Some(from.map_or(seq, |from| seq.min(from)));
            held = if held == Hold::Own || ahead.source.1 == Class::Safety {
                Hold::Own
            } else {
                Hold::Routine
            };
        }
        (held, from.unwrap_or(0))
    }

    /// Whether a message waits for an older segment.
    pub(crate) fn is_ahead(&self, id: MessageId) -> bool {
        self.ahead.iter().any(|ahead| ahead.id == id) && !Mutation::AheadUntold.is_on()
    }

    /// Whether what is imported may be of more segments than are left.
    pub(crate) fn has_one_ended(&self) -> bool {
        self.one_ended
    }

    /// Notes a message that came straight to the place `seq`; `waits` says whether an older segment will hold
    /// it too. True if it is ahead.
    pub(super) fn note(
        &mut self,
        message: &Message,
        seq: u64,
        logs: &BTreeMap<Claim, Box<Segment>>,
        waits: impl FnOnce() -> bool,
    ) -> bool {
        let (source, id) = (self.source(&message.publisher, message.class), message.id);
        let line = self.publishers.entry(source).or_default().line(id.node);
        line.first.get_or_insert(id);
        line.last = line.last.max(Some(id));
        let lacks = |log: &Claim| logs.get(log).is_none_or(|log| log.lacks(message.topic.as_str()));
        let is_ahead = !(line.met && line.spared.iter().all(lacks)) && waits();
        if is_ahead {
            let spared: Vec<Claim> = logs.keys().copied().filter(lacks).collect();
            match std::mem::replace(&mut line.met, true) {
                true => line.spared.retain(lacks),
                false => line.spared.clone_from(&spared),
            }
            self.ahead.push(Ahead { source, id, seq: Some(seq), spared });
        }
        is_ahead
    }

    /// The same for one that waits for nothing.
    pub(crate) fn note_unawaited(&mut self, message: &Message) {
        self.note(message, 0, &BTreeMap::new(), || false);
    }

    /// Notes a message that came straight after a segment had brought it. True if it waits no longer.
    fn note_again(&mut self, message: &Message) -> bool {
        self.note_unawaited(message);
        let source = self.source(&message.publisher, message.class);
        let line = self.publishers.entry(source).or_default().line(message.id.node);
        let follows = std::mem::replace(&mut line.met, true);
        // A sealed segment may give the message before those that have come since.
        follows && self.sealed_until.is_none() && self.vouch(message.id)
    }

    /// All that is before a message has come. True if it waited for that.
    pub(crate) fn vouch(&mut self, id: MessageId) -> bool {
        let at = self.ahead.iter().position(|ahead| ahead.id == id);
        at.map(|at| self.ahead.swap_remove(at)).is_some()
    }

    /// Whether a segment has brought a later message of the same line.
    pub(crate) fn is_overtaken(&self, message: &Message) -> bool {
        let line = self.line(self.source(&message.publisher, message.class), message.id.node);
        line.is_some_and(|line| line.logs.iter().any(|reach| reach.last > message.id))
    }

    /// Whether a later message of the same line has come straight. A leaf's line has such gaps if it has gone
    /// through a server that lacked the route.
    pub(crate) fn has_skipped(&self, message: &Message) -> bool {
        let line = self.line(self.source(&message.publisher, message.class), message.id.node);
        line.is_some_and(|line| line.last > Some(message.id))
    }

    /// Notes that an older segment holds a message, which `may_wait` if the segment says that it is ahead.
    /// `here` is this node.
    pub(crate) fn note_in_log(
        &mut self,
        log: Claim,
        entry: &TransferEntry,
        may_wait: bool,
        here: NodeKey,
    ) -> Place {
        let (source, id) = (self.source(&entry.message.publisher, entry.message.class), entry.id);
        if !entry.ahead {
            self.vouch(id);
        } else if may_wait {
            self.ahead.push(Ahead { source, id, seq: None, spared: Vec::new() });
        }
        let publisher = self.publishers.entry(source).or_default();
        let line = publisher.line(id.node);
        let own = (entry.cursor.lane == LANE_OWN).then_some((id, entry.cursor));
        match line.logs.iter_mut().find(|reach| reach.log == log) {
            Some(reach) => (reach.last, reach.own) = (id.max(reach.last), own.max(reach.own)),
            None => {
                line.logs.reserve_exact(1);
                line.logs.push(Reach { log, last: id, own });
            }
        }
        let behind = line.first.is_some_and(|first| first <= id);
        let is_joined = |line: &Line| {
            let has_brought = |first| line.reach(log).is_some_and(|reach| first <= reach.last);
            line.first.is_some_and(|first| log.node == here || has_brought(first))
        };
        let others = publisher.lines.iter().any(|line| line.node != id.node && is_joined(line));
        Place { behind, follows_others: others && source.0.is_some() }
    }

    /// Whether a segment has brought a message, or a later one of its line.
    pub(crate) fn has_brought(&self, log: Claim, message: &Message) -> bool {
        let line = self.line(self.source(&message.publisher, message.class), message.id.node);
        line.and_then(|line| line.reach(log)).is_some_and(|reach| reach.last >= message.id)
    }

    /// The place of a message among those that are imported; `free` gives the first from some place on.
    /// Several segments may hold parts of a line, which are brought together by when they were accepted. Between
    /// the lines of one publisher the segment decides: clocks of nodes may differ.
    pub(crate) fn import(
        &mut self,
        log: Claim,
        message: &Message,
        free: impl FnOnce(u64) -> u64,
    ) -> u64 {
        let (source, node, stamp) =
            (self.source(&message.publisher, message.class), message.id.node, place_of(message));
        let publisher = self.publishers.entry(source).or_default();
        let before = publisher
            .imported
            .filter(|(of, at, _)| *of == log && *at != node && source.0.is_some());
        let line = publisher.line(node);
        if let Some((.., place)) = before {
            line.shift = line.shift.max(place.saturating_add(1).saturating_sub(stamp));
        }
        let place = free(line.places.in_order(message.id, stamp.saturating_add(line.shift)));
        line.places.note(message.id, place);
        publisher.imported = Some((log, node, place));
        place
    }

    /// The segment is sealed. Messages would have waited for older ones until then.
    pub(crate) fn seal(&mut self, until: Option<Millis>) {
        if until.is_none() {
            self.clear();
        }
        self.sealed_until = until;
    }

    /// Nothing waits any longer; true if something did.
    pub(crate) fn let_go(&mut self) -> bool {
        !std::mem::take(&mut self.ahead).is_empty()
    }

    /// Lets go what every way has come as far as; true if there was some. `is_quiet` says of a segment
    /// whether all is imported that it is known to hold; `close_soon`: one may close before the next has begun.
    fn pass(
        &mut self,
        here: NodeKey,
        logs: &BTreeMap<Claim, Box<Segment>>,
        close_soon: bool,
        is_quiet: impl Fn(Claim, &Segment) -> bool,
    ) -> bool {
        let mut all = std::mem::take(&mut self.ahead);
        let before = all.len();
        // A segment closes when what it would get comes straight.
        let one_closes = close_soon
            && (self.one_ended || logs.values().any(|segment| segment.state.is_closing()));
        all.retain(|ahead| {
            let Some(line) = self.line(ahead.source, ahead.id.node) else { return false };
            let is_so_far = |reach: &&Reach| {
                reach.own.is_some_and(|(id, at)| {
                    // Before the seal that lane may hold what the owner imported, of a segment that has closed since.
                    let is_late = || logs.get(&reach.log).is_none_or(|log| log.sealed_at < at);
                    id >= ahead.id && (!close_soon || is_late())
                })
            };
            let so_far = || line.logs.iter().filter(is_so_far);
            let straight = line.last >= Some(ahead.id);
            let has_come = |log: &Claim, segment: &Segment| {
                let goes_on = straight && log.node == here
                    || so_far().any(|reach| reach.log.node == log.node && reach.log > *log);
                !segment.takes_more()
                    || so_far().any(|reach| reach.log == *log)
                    || (goes_on || segment.state.is_closing() || ahead.spared.contains(log))
                        && is_quiet(*log, segment)
            };
            !logs.iter().all(|(log, segment)| has_come(log, segment)) || one_closes && !straight
        });
        self.ahead = all;
        self.ahead.len() < before
    }

    /// A segment has ended.
    pub(crate) fn end_one(&mut self) {
        self.one_ended = true;
    }

    /// No older segment is left.
    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }

    /// Whether nothing is noted.
    pub(crate) fn is_empty(&self) -> bool {
        self.publishers.is_empty()
    }

    fn line(&self, source: Source, node: NodeKey) -> Option<&Line> {
        self.publishers.get(&source)?.lines.iter().find(|line| line.node == node)
    }

    fn source(&self, publisher: &str, class: Class) -> Source {
        let source = (Some(FxBuildHasher.hash_one(publisher)), class);
        let fits = self.publishers.len() < PUBLISHERS_MAX || self.publishers.contains_key(&source);
        // Warnings wait for no trail, so that those of a node are one line: fewer of them are ahead.
        let apart = fits && class != Class::Safety && !Mutation::PublishersNotToldApart.is_on();
        if apart { source } else { (None, class) }
    }
}

/// The first place that an imported message may have. Each stamp has several, since nodes give the same ones:
/// who finds a place taken must not get behind the next of its own line.
pub(in crate::shard) fn place_of(message: &Message) -> u64 {
    const PLACES_A_STAMP: u64 = 16;
    message.stamp.0.wrapping_mul(PLACES_A_STAMP)
}

/// Whether a message is part of a line. A group's went to one of its members only, Wills are
/// named before they are published, and what was retained is named like them for each SUBSCRIBE.
pub(in crate::shard) fn is_in_line(id: MessageId, is_shared: bool) -> bool {
    !(is_shared || id.is_will())
}

impl Shard {
    /// Notes a delivery that came straight to a session with older segments; `had`: it came before.
    pub(in crate::shard) fn note_straight(&mut self, delivery: &Delivery, had: bool, now: Now) {
        let Self { sessions, shared, config, .. } = self;
        let Some(session) = sessions.get_mut(&delivery.session) else { return };
        let (message, is_sealed) = (&delivery.message, session.is_sealed());
        let moves = session.moving.change();
        let may_wait = moves.hold_until.is_some() || moves.straight.sealed_until > Some(now.mono);
        if is_sealed && !may_wait || !is_in_line(message.id, delivery.share.is_some()) {
            return;
        }
        if had {
            if moves.straight.note_again(message) {
                session.hold();
                self.pump(delivery.session, now);
            }
            return self.watch_ahead(delivery.session, now);
        }
        let logs = &moves.segments;
        let is_ahead = moves.straight.note(message, delivery.seq, logs, || {
            if !may_wait || Mutation::StraightAtOnce.is_on() {
                return false;
            }
            let topic = message.topic.as_str();
            // What it has subscribed to here is in no older segment, whoever else wants it at that node.
            if !shared.arrivals.came_wanting(delivery.session, topic) {
                return false;
            }
            let scope = shared.rules.for_topic(topic).scope;
            let mut logs = logs.iter().filter(|(_, segment)| segment.takes_more());
            let all_here = logs.clone().all(|(log, _)| log.node == config.node);
            logs.any(|(log, segment)| {
                if shared.leaves.routes_later() && log.node != config.node {
                    // A leaf has no other node's routes.
                    return scope == Scope::Mesh
                        || scope == Scope::Region && !shared.places.is_abroad(log.node);
                }
                if shared.places.is_abroad(log.node) {
                    // What a node of another region wants is not known here; it wants what the session does
                    // for as long as its segment is open.
                    return scope == Scope::Mesh;
                }
                // No route leads to a segment that closes or was left here, but earlier messages may be in it.
                let brings = all_here
                    || log.node != config.node
                        && segment.import.is_caught_up()
                        && !segment.import.is_quiet();
                matches!(scope, Scope::Region | Scope::Mesh)
                    && (shared.router.is_wanted_by(log.node, topic)
                        || brings && shared.arrivals.brought_along(delivery.session, topic))
            })
        });
        if !is_sealed {
            put_behind(session, message, shared, now, &mut self.turn.batch);
        }
        if is_ahead {
            session.hold();
            self.watch_ahead(delivery.session, now);
        }
    }

    /// Lets go what waits for older segments that have all come as far.
    pub(super) fn watch_ahead(&mut self, no: SessionNo, now: Now) {
        let waits = |it: &&Session| !it.moving.straight.ahead.is_empty() && !it.is_sealed();
        let Some(session) = self.sessions.get(&no).filter(waits) else { return };
        let here = self.config.node;
        let mut own = session.moving.segments.keys().filter(|log| log.node == here);
        let is_imported = own.all(|log| {
            let log = self.sealed.get(&(session.client.clone(), *log));
            log.and_then(|log| self.sessions.get(&log)).is_none_or(|log| log.outbound.is_empty())
        });
        let is_quiet = |log: Claim, segment: &Segment| match log.node == here {
            true => is_imported,
            false => segment.import.is_quiet(),
        };
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let moves = session.moving.change();
        let close_soon = self.config.handover_linger < self.config.handover_hold;
        if moves.straight.pass(here, &moves.segments, close_soon, is_quiet) {
            session.hold();
            self.pump(no, now);
        }
    }
}
