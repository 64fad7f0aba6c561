//! The filters that a leaf may read, for a quick answer about each message.

use verge_access::readable::Opening;
use verge_access::readable::filters::covers;
use verge_mesh_proto::grants::confinement::LogRow;
use verge_model::{Class, UnixMillis};
use verge_mqtt_proto::matches;

use crate::router::trie::LevelTrie;

/// The last sequence of each of a leaf's forward logs.
pub(crate) type Ends = [u64; Class::ALL.len()];

/// Whether a row was appended after these ends.
pub(super) fn is_after(row: LogRow, ends: &Ends) -> bool {
    ends.get(row.class as usize).is_none_or(|end| row.seq > *end)
}

/// For which messages an entry holds. Better is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Validity {
    /// Its lease has ended, and covers what was published until then.
    Until(UnixMillis),
    /// Its lease is refused for now.
    Awaited,
    Open,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) opening: Opening,
    /// Whether it includes the topics of shadows and jobs.
    pub(super) has_things: bool,
    pub(super) validity: Validity,
    /// It holds for later rows, so that a leaf cannot gather a backlog first, and claim its clients afterwards.
    pub(super) from: Ends,
}

impl Entry {
    pub(super) fn lasting(opening: Opening, has_things: bool) -> Self {
        Self { opening, has_things, validity: Validity::Open, from: Ends::default() }
    }

    fn includes(&self, other: &Self) -> bool {
        self.opening.includes(&other.opening)
            && self.has_things >= other.has_things
            && (self.validity == other.validity || self.validity == Validity::Open)
            && self.from.iter().zip(other.from).all(|(own, other)| *own <= other)
    }

    fn answer(&self, asked: &Reading<'_>) -> Answer {
        let is_excepted = self.opening.except.iter().any(|filter| matches(filter, asked.topic));
        match self.validity {
            _ if asked.is_of_thing && !self.has_things => Answer::Foreign,
            _ if is_excepted || asked.row.is_some_and(|row| !is_after(row, &self.from)) => {
                Answer::Closed
            }
            Validity::Until(end) if asked.published.is_none_or(|at| at > end) => Answer::Closed,
            Validity::Awaited => Answer::Awaited,
            Validity::Until(_) | Validity::Open => Answer::Open,
        }
    }
}

/// A message, or a stored value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading<'a> {
    pub(super) topic: &'a str,
    pub(super) is_of_thing: bool,
    pub(super) row: Option<LogRow>,
    pub(super) published: Option<UnixMillis>,
}

/// Better is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    /// No filter matches.
    Foreign,
    /// One does, but not for this message.
    Closed,
    Awaited,
    Open,
}

#[derive(Debug, Default)]
pub(super) struct Index(LevelTrie<Vec<Entry>>);

impl Index {
    pub(super) fn add(&mut self, entry: Entry) {
        let known = self.0.get_or_insert_with(&entry.opening.filter, Vec::new);
        if !known.iter().any(|it| it.includes(&entry)) {
            known.retain(|it| !entry.includes(it));
            known.push(entry);
        }
    }

    /// Whether it allows all that an opening does.
    pub(super) fn has(&self, opening: &Opening) -> bool {
        let has = |it: &Entry| it.validity == Validity::Open && it.opening.includes(opening);
        self.0.get(&opening.filter).is_some_and(|known| known.iter().any(has))
    }

    /// The filters that it allows more of than `before` does.
    pub(super) fn opened_since(&self, before: &Self) -> Vec<String> {
        let mut opened = Vec::new();
        self.0.for_each(|filter, entries| {
            if entries.iter().any(|it| it.validity == Validity::Open && !before.has(&it.opening)) {
                opened.push(filter.to_owned());
            }
        });
        opened
    }

    pub(super) fn answer(&self, asked: &Reading<'_>) -> Answer {
        let mut best = Answer::Foreign;
        self.visit(asked.topic, |entry| best = best.max(entry.answer(asked)));
        best
    }

    /// Whether one entry covers a whole subscription.
    pub(super) fn covers(&self, filter: &str, is_shared: bool, is_of_things: bool) -> bool {
        let mut is_covered = false;
        self.visit(filter, |Entry { opening, has_things, .. }| {
            is_covered |= covers(&opening.filter, filter)
                && opening.may_share >= is_shared
                && *has_things >= is_of_things;
        });
        is_covered
    }

    fn visit(&self, topic: &str, mut visit: impl FnMut(&Entry)) {
        self.0.filters_matching(topic, |entries| entries.iter().for_each(&mut visit));
        if topic.starts_with('$') {
            self.0.get("#").into_iter().flatten().for_each(visit);
        }
    }
}
