//! What comes straight to a session's new owner, beside what comes by way of the old one.
//!
//! ```text
//!              ┌── 4 ── 5 ── 6 ──▶ old owner ── its log ──┐
//!  accepts ────┤                                          ▼
//!              └───────── 5 ── 6 ──────────────────▶ new owner
//! ```
//!
//! Until a node knows the new owner's routes it sends to the old owner only (4), then to both (5, 6).
//! So whatever went to the old owner alone was accepted before the first message that comes straight.
//! That one is *ahead*: it waits until the old owner's log has come as far; and what of the log is older
//! goes before it, however late it comes. Both ways keep the order of a *line*, which is what one publisher
//! sent in one class at one node, so the first message of a line decides for all that follow.
//!
//! A session may move on while a message is ahead. Its log then says so, and the next owner waits for the
//! logs before that one. A log that its session came back to gets nothing new (ADR 0044): the next log of the
//! same node goes on with it, and stands for it here.

use std::hash::BuildHasher as _;

use rustc_hash::{FxBuildHasher, FxHashMap};
use verge_model::{Claim, Class, MessageId, Millis, Mutation, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Hold;

use super::Shard;
use super::api::{Delivery, SessionNo};
use crate::rule::Scope;

/// Most publishers that a session tells apart, at some 250 bytes each. Further ones count as one.
const PUBLISHERS_MAX: usize = 256;

/// A hash of a publisher, if it is told apart, and a class.
type Source = (Option<u64>, Class);

/// How far each line has come by each way. Kept while older logs are open.
#[derive(Debug)]
pub(crate) struct Straight {
    publishers: FxHashMap<Source, Publisher>,
    /// At most one for each line and log.
    ahead: Vec<Ahead>,
    /// Until when what comes to a sealed log may be ahead.
    sealed_until: Option<Millis>,
}

#[derive(Debug, Default)]
struct Publisher {
    /// One for each node that it was heard from.
    lines: Vec<Line>,
    /// Of its last message that was imported: the log, the node that had accepted it, and its place.
    imported: Option<(Claim, NodeKey, u64)>,
}

#[derive(Debug)]
struct Line {
    node: NodeKey,
    /// The first message that came straight.
    first: Option<MessageId>,
    /// Whether one came straight that an older log holds too.
    met: bool,
    /// The last message that each older log brought.
    logs: Vec<(Claim, MessageId)>,
    /// What is added to its stamps, since the clock of its publisher's node before was ahead.
    shift: u64,
}

/// A message that waits until a log older than its way has come as far.
#[derive(Debug)]
struct Ahead {
    source: Source,
    id: MessageId,
    way: Way,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// It came straight, to this place in the queue.
    Straight(u64),
    /// It came by this log.
    Log(Claim),
}

/// Where a message of an older log belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// Behind what came straight: its line comes that way too.
    Behind,
    /// Before what came straight.
    Before,
    /// The same, but behind what its publisher sent at other nodes and the log has brought.
    Between,
}

impl Way {
    fn is_after(self, log: Claim) -> bool {
        match self {
            Self::Straight(_) => true,
            Self::Log(own) => log < own && log.node != own.node,
        }
    }
}

impl Line {
    /// Whether a log before `way` has come as far as a message.
    fn has_come(&self, id: MessageId, way: Way) -> bool {
        self.logs.iter().any(|(log, last)| *last >= id && way.is_after(*log))
    }
}

impl Publisher {
    fn line(&mut self, node: NodeKey) -> &mut Line {
        let at = self.lines.iter().position(|line| line.node == node).unwrap_or_else(|| {
            self.lines.reserve_exact(1);
            self.lines.push(Line { node, first: None, met: false, logs: Vec::new(), shift: 0 });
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
        }
    }

    /// What is held back for messages that are ahead, and from which place in the queue on.
    pub(crate) fn held(&self) -> (Hold, u64) {
        let (mut held, mut from) = (Hold::None, None);
        for ahead in &self.ahead {
            let Way::Straight(seq) = ahead.way else { return (Hold::All, 0) };
            from = Some(from.map_or(seq, |from| seq.min(from)));
            held = if held == Hold::Own || ahead.source.1 == Class::Safety {
                Hold::Own
            } else {
                Hold::Routine
            };
        }
        (held, from.unwrap_or(0))
    }

    /// Whether a message waits for an older log.
    pub(crate) fn is_ahead(&self, id: MessageId) -> bool {
        self.ahead.iter().any(|ahead| ahead.id == id) && !Mutation::AheadUntold.is_on()
    }

    /// Notes a message that came straight to the place `seq`; `waits` says whether an older log will hold
    /// it too. True if it is ahead.
    pub(crate) fn note(
        &mut self,
        message: &Message,
        seq: u64,
        waits: impl FnOnce() -> bool,
    ) -> bool {
        let (source, id, way) =
            (self.source(&message.publisher, message.class), message.id, Way::Straight(seq));
        let line = self.publishers.entry(source).or_default().line(id.node);
        line.first.get_or_insert(id);
        line.met |= line.has_come(id, way);
        let is_ahead = !line.met && waits();
        if is_ahead {
            line.met = true;
            self.ahead.push(Ahead { source, id, way });
        }
        is_ahead
    }

    /// Notes that an older log holds a message, which may be `ahead` of yet older ones.
    pub(crate) fn note_in_log(
        &mut self,
        log: Claim,
        (publisher, class): (&str, Class),
        id: MessageId,
        ahead: bool,
    ) -> Place {
        let source = self.source(publisher, class);
        let of_line = |it: &Ahead| it.source == source && it.id.node == id.node;
        self.ahead.retain(|it| !(of_line(it) && it.id <= id && it.way.is_after(log)));
        let publisher = self.publishers.entry(source).or_default();
        let line = publisher.line(id.node);
        let way = Way::Log(log);
        if ahead && !line.has_come(id, way) {
            self.ahead.retain(|it| !(of_line(it) && it.way == way));
            self.ahead.push(Ahead { source, id, way });
        }
        match line.logs.iter_mut().find(|(known, _)| *known == log) {
            Some((_, last)) => *last = id.max(*last),
            None => {
                line.logs.reserve_exact(1);
                line.logs.push((log, id));
            }
        }
        if line.first.is_some_and(|first| first <= id) {
            return Place::Behind;
        }
        let is_joined = |line: &Line| {
            let last = line.logs.iter().find(|(known, _)| *known == log);
            line.first.zip(last).is_some_and(|(first, (_, last))| first <= *last)
        };
        let others = publisher.lines.iter().any(|line| line.node != id.node && is_joined(line));
        if others && source.0.is_some() { Place::Between } else { Place::Before }
    }

    /// Whether a log has brought a message, or a later one of its line.
    pub(crate) fn has_brought(&self, log: Claim, message: &Message) -> bool {
        let publisher = self.publishers.get(&self.source(&message.publisher, message.class));
        let lines = publisher.iter().flat_map(|publisher| &publisher.lines);
        let mut logs =
            lines.filter(|line| line.node == message.id.node).flat_map(|line| &line.logs);
        logs.any(|(known, last)| *known == log && *last >= message.id)
    }

    /// The place of a message among those that are imported; `free` gives the first from some place on.
    /// Several logs may hold parts of a line, which are brought together by when they were accepted. Between
    /// the lines of one publisher the log decides: clocks of nodes may differ.
    pub(crate) fn import(
        &mut self,
        log: Claim,
        message: &Message,
        free: impl FnOnce(u64) -> u64,
    ) -> u64 {
        let (source, node, stamp) =
            (self.source(&message.publisher, message.class), message.id.node, message.stamp.0);
        let publisher = self.publishers.entry(source).or_default();
        let before = publisher
            .imported
            .filter(|(of, at, _)| *of == log && *at != node && source.0.is_some());
        let line = publisher.line(node);
        if let Some((.., place)) = before {
            line.shift = line.shift.max(place.saturating_add(1).saturating_sub(stamp));
        }
        let place = free(stamp.saturating_add(line.shift));
        publisher.imported = Some((log, node, place));
        place
    }

    /// The log is sealed. Messages would have waited for older ones until then.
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

    /// All is imported of a log of this node, with which what comes straight goes on: no line that has begun to
    /// come so waits for it. True if one did.
    fn goes_on_straight(&mut self, log: Claim) -> bool {
        let before = self.ahead.len();
        self.ahead.retain(|ahead| {
            let mut lines = self.publishers.get(&ahead.source).into_iter().flat_map(|it| &it.lines);
            let has_begun = lines.any(|line| line.node == ahead.id.node && line.first.is_some());
            !(has_begun && matches!(ahead.way, Way::Log(own) if log < own))
        });
        self.ahead.len() < before
    }

    /// Nothing waits for a log but these, which are left.
    pub(crate) fn keep_to(&mut self, logs: impl Iterator<Item = Claim> + Clone) {
        self.ahead.retain(|ahead| logs.clone().any(|log| ahead.way.is_after(log)));
    }

    /// No older log is left.
    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }

    /// Whether nothing is noted.
    pub(crate) fn is_empty(&self) -> bool {
        self.publishers.is_empty()
    }

    fn source(&self, publisher: &str, class: Class) -> Source {
        let source = (Some(FxBuildHasher.hash_one(publisher)), class);
        let fits = self.publishers.len() < PUBLISHERS_MAX || self.publishers.contains_key(&source);
        // Warnings wait for no trail, so that those of a node are one line: fewer of them are ahead.
        let apart = fits && class != Class::Safety && !Mutation::PublishersNotToldApart.is_on();
        if apart { source } else { (None, class) }
    }
}

/// Whether a message is part of a line. A group's went to one of its members only, and Wills are
/// named before they are published.
pub(super) fn is_in_line(id: MessageId, is_shared: bool) -> bool {
    !(is_shared || id.is_will())
}

impl Shard {
    /// Notes a delivery that came straight to a session with older logs; `had`: it came before.
    pub(super) fn note_straight(&mut self, delivery: &Delivery, had: bool, now: Now) {
        let Self { sessions, shared, config, .. } = self;
        let Some(session) = sessions.get_mut(&delivery.session) else { return };
        let (message, is_sealed) = (&delivery.message, session.is_sealed());
        // What was retained is no news. Under Retain As Published only its age tells it from news.
        let is_replay = delivery.retain
            && (now.wall.since(message.stamp.wall()) > config.handover_hold
                || !session.subscriptions.iter().any(|(_, it)| it.retain_as_published));
        let moves = session.moving.change();
        let may_wait = moves.hold_until.is_some() || moves.straight.sealed_until > Some(now.mono);
        if is_sealed && !may_wait || !is_in_line(message.id, delivery.share.is_some()) || is_replay
        {
            return;
        }
        let logs = &moves.fragments;
        let is_ahead = moves.straight.note(message, delivery.seq, || {
            if had || !may_wait || Mutation::StraightAtOnce.is_on() {
                return false;
            }
            let topic = message.topic.as_str();
            let scope = shared.rules.for_topic(topic).scope;
            let logs = logs.iter().filter(|(_, state)| state.takes_more());
            let nodes = logs.map(|(log, _)| log.node).filter(|node| *node != config.node);
            let held = |node| match shared.places.is_abroad(node) {
                false => {
                    matches!(scope, Scope::Region | Scope::Mesh)
                        && shared.router.is_wanted_by(node, topic)
                }
                // What a node of another region wants is not known here; it wants what the session does
                // for as long as its log is open.
                true => scope == Scope::Mesh,
            };
            nodes.into_iter().any(held)
        });
        if is_ahead {
            session.hold();
        }
        self.watch_own_logs(delivery.session, now);
    }

    /// Lets go what waits for a log that the session had left at this node, if that has come as far.
    pub(super) fn watch_own_logs(&mut self, no: SessionNo, now: Now) {
        let Some(session) =
            self.sessions.get(&no).filter(|it| !it.moving.straight.ahead.is_empty())
        else {
            return;
        };
        let mut own = session.moving.fragments.keys().filter(|log| log.node == self.config.node);
        let Some(oldest) = own.clone().next().copied() else { return };
        let is_imported = own.all(|log| {
            let log = self.sealed.get(&(session.client.clone(), *log));
            log.and_then(|log| self.sessions.get(log)).is_none_or(|log| log.outbound.is_empty())
        });
        if is_imported
            && let Some(session) = self.sessions.get_mut(&no)
            && session.moving.change().straight.goes_on_straight(oldest)
        {
            session.hold();
            self.pump(no, now);
        }
    }
}
