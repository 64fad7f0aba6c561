//! What is sent to one linked peer, at the pace of its acknowledgements.
//!
//! Only keys wait here, and a document is read when it is sent. A slow link therefore skips versions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use verge_model::Millis;
use verge_storage::key::KeyRange;
use verge_storage::{Family, StoreError};

use crate::exchange::Exchange;
use crate::frame::{Coverage, Frame, Hello, Page};
use crate::table::{CHANGES, Cursor, Key, Table, decode, encode, number_in, numbered};

/// A page ends with the document that reaches this size.
const PAGE_BYTES: usize = 64 * 1024;
/// Entries of a page or a `Watch`.
const ENTRIES_MAX: usize = 256;
/// Unacknowledged frames of each kind, and their bytes. The feed gets half, so watches wait less.
pub(crate) const WINDOW: usize = 256;
const WINDOW_BYTES: usize = 512 * 1024;
/// Things that one peer may watch.
const WATCHED_MAX: usize = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub(crate) linked_at: Millis,
    pub(crate) is_regional: bool,
    pub(crate) is_near: bool,
    /// `None` if it has no shadows and jobs, or has not said so yet.
    pub(crate) hello: Option<Hello>,
    /// What this node said last.
    pub(crate) told: Option<Hello>,
    pub(crate) is_replica: bool,
    /// This node has asked for its feed, and has reached its end.
    pub(crate) is_followed: bool,
    pub(crate) is_caught_up: bool,
    /// A document in its feed was beyond its grant. The next link asks for that again.
    pub(crate) is_refused: bool,
    /// Its pages that are not stored yet, and how many of them the current step has merged.
    pub(crate) pages: VecDeque<Page>,
    pub(crate) merged: usize,
    /// Watches of this node to begin or end.
    pub(crate) asks: BTreeMap<String, bool>,
    /// The sizes of unacknowledged `Watch` frames.
    asked: VecDeque<usize>,
    watched: BTreeSet<String>,
    /// Watches and changes that wait for the check whether it may read them.
    unchecked: Vec<Wanted>,
    /// The watched things that it may not read.
    withheld: BTreeSet<String>,
    unanswered: Queue<String>,
    /// The thing that is being answered, and its unsent documents.
    answering: Option<(String, Coverage, Vec<Key>)>,
    changed: Queue<Key>,
    /// How far this node's feed is sent, and whether the peer was told that this is its end.
    feed: Option<(u64, bool)>,
    /// Unacknowledged pages: their sizes, and how far they take the feed.
    sent: VecDeque<(usize, u64)>,
    /// How far it has stored the feed.
    pub(crate) stored: u64,
    /// It gets the feed, and some of that is not sent.
    pub(crate) is_feed_behind: bool,
    pub(crate) exchange: Exchange,
    /// The things whose watches have ended, until the uptime at which its copies of them expire.
    lent: BTreeMap<String, u64>,
    /// Those of them that have changed.
    outdated: Vec<String>,
}

#[derive(Debug)]
enum Wanted {
    Thing(String),
    Change(Key),
}

/// First in, first out, without repetitions.
#[derive(Debug)]
pub(crate) struct Queue<T>(VecDeque<T>, BTreeSet<T>);

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self(VecDeque::new(), BTreeSet::new())
    }
}

impl<T: Ord + Clone> Queue<T> {
    pub(crate) fn push(&mut self, item: T) {
        if self.1.insert(item.clone()) {
            self.0.push_back(item);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        self.0.pop_front().inspect(|it| _ = self.1.remove(it))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Peer {
    pub(crate) fn new(linked_at: Millis, (is_regional, is_near): (bool, bool)) -> Self {
        Self { linked_at, is_regional, is_near, ..Self::default() }
    }

    pub(crate) fn run(&self) -> Option<u64> {
        self.hello.as_ref().map(|it| it.run)
    }

    pub(crate) fn watches(&self, thing: &str) -> bool {
        self.watched.contains(thing) && !self.withheld.contains(thing)
    }

    pub(crate) fn handle_follow(&mut self, seq: u64) {
        (self.feed, self.stored) = (Some((seq, false)), seq);
    }

    /// Returns whether it is taken. It has no answer until [`Self::answer_watch`].
    pub(crate) fn begin_watch(&mut self, thing: &str) -> bool {
        let count = self.watched.len().max(self.unanswered.len() + self.unchecked.len());
        let is_taken = count < WATCHED_MAX && crate::is_thing(thing);
        if is_taken {
            self.watched.insert(thing.into());
            self.withheld.remove(thing);
            self.lent.remove(thing);
        }
        is_taken
    }

    pub(crate) fn answer_watch(&mut self, thing: String) {
        if self.watched.contains(&thing) {
            self.unchecked.push(Wanted::Thing(thing));
        }
    }

    /// Until the uptime `lent_until`, it is told of the thing's first change.
    pub(crate) fn end_watch(&mut self, thing: String, lent_until: Option<u64>) {
        let is_lent = self.watches(&thing) && self.exchange.is_understood && !self.is_replica;
        self.watched.remove(&thing);
        self.withheld.remove(&thing);
        let until = lent_until.filter(|_| is_lent && self.lent.len() < WATCHED_MAX);
        self.lent.extend(until.map(|it| (thing, it)));
    }

    pub(crate) fn forget_lent(&mut self, uptime: u64) {
        self.lent.retain(|_, until| *until > uptime);
    }

    pub(crate) fn into_watched(self) -> BTreeSet<String> {
        self.watched
    }

    /// Sets aside what it may not read. Call it before [`Self::next_page`].
    pub(crate) fn withhold(&mut self, is_hidden: impl Fn(&str) -> bool) {
        for wanted in std::mem::take(&mut self.unchecked) {
            let thing = match &wanted {
                Wanted::Thing(thing) => thing,
                Wanted::Change(key) => key.thing(),
            };
            if is_hidden(thing) {
                self.withheld.extend(self.watched.get(thing).cloned());
                continue;
            }
            match wanted {
                Wanted::Thing(thing) => self.unanswered.push(thing),
                Wanted::Change(key) => self.changed.push(key),
            }
        }
    }

    pub(crate) fn offer_withheld(&mut self) {
        self.unchecked.extend(std::mem::take(&mut self.withheld).into_iter().map(Wanted::Thing));
    }

    pub(crate) fn handle_watching(&mut self) {
        self.asked.pop_front();
    }

    pub(crate) fn handle_stored(&mut self) {
        self.stored = self.sent.pop_front().map_or(0, |it| it.1).max(self.stored);
    }

    pub(crate) fn note_change(&mut self, key: &Key, from: Option<u64>) {
        if from == self.run() {
            return;
        }
        if self.watches(key.thing()) {
            self.unchecked.push(Wanted::Change(key.clone()));
        } else if let Some((thing, _)) = self.lent.remove_entry(key.thing()) {
            self.outdated.push(thing);
        }
    }

    /// The next frame that follows the pages.
    pub(crate) fn next_notice(&mut self) -> Option<Vec<u8>> {
        if !self.outdated.is_empty() {
            let things = self.outdated.split_off(self.outdated.len().saturating_sub(ENTRIES_MAX));
            return Some(Frame::Outdated(things).encode());
        }
        let feed_sent = self.feed.filter(|_| self.is_feed_behind).map_or(u64::MAX, |(seq, _)| seq);
        let reply = (self.changed.len() == 0).then(|| self.exchange.take_owed(feed_sent))??;
        Some(Frame::Reply(reply).encode())
    }

    /// The end of a watch follows the feed: a replica asks only watchers for their last changes.
    pub(crate) fn next_watch(&mut self) -> Option<Vec<u8>> {
        if self.asks.is_empty()
            || self.asked.len() == WINDOW
            || self.asked.iter().sum::<usize>() >= WINDOW_BYTES
        {
            return None;
        }
        let due = self.asks.extract_if(.., |_, begins| *begins || !self.is_feed_behind);
        let due = Some(Vec::from_iter(due.take(ENTRIES_MAX))).filter(|it| !it.is_empty())?;
        let frame = Frame::Watch(due).encode();
        self.asked.push_back(frame.len());
        Some(frame)
    }

    /// The next page, if any is due and has room. The table must have no uncommitted change.
    pub(crate) fn next_page(
        &mut self,
        table: &Table,
        gets_feed: bool,
        coverage: impl Fn(&str) -> Coverage,
    ) -> Option<Vec<u8>> {
        let bytes: usize = self.sent.iter().map(|it| it.0).sum();
        let halves = (2 * bytes / WINDOW_BYTES).max(2 * self.sent.len() / WINDOW);
        let mut page = Builder { table, page: Page::default(), bytes: 0 };
        if halves < 2 {
            // Each gets a turn in every page.
            while page.has_room()
                && (self.add_answer(&mut page, &coverage) | self.add_change(&mut page))
            {
            }
        }
        if gets_feed
            && halves < 1
            && let Err(error) = self.add_feed(&mut page)
        {
            tracing::error!(%error, "changes of shadows and jobs could not be read");
        }
        self.is_feed_behind =
            gets_feed && self.feed.is_some_and(|(seq, _)| seq < table.head.end().seq);
        let Builder { page, bytes, .. } = page;
        (bytes > 0 || page.feed.is_some()).then(|| {
            self.sent.push_back((bytes, page.feed.map_or(0, |it| it.0.seq)));
            Frame::Page(page).encode()
        })
    }

    fn add_answer(&mut self, page: &mut Builder<'_>, coverage: impl Fn(&str) -> Coverage) -> bool {
        let next = self.answering.take().or_else(|| {
            let thing = self.unanswered.pop()?;
            let (coverage, keys) = page
                .table
                .keys_of(&thing)
                .map_or((Coverage::Partial, Vec::new()), |it| (coverage(&thing), it));
            Some((thing, coverage, keys))
        });
        let Some((thing, coverage, mut keys)) = next else { return false };
        match keys.pop().map(|key| page.add(key, None)) {
            Some(added) => {
                self.answering = Some((thing, added.map_or(Coverage::Partial, |()| coverage), keys))
            }
            None => {
                page.bytes += thing.len();
                page.page.things.push((thing, coverage));
            }
        }
        true
    }

    fn add_change(&mut self, page: &mut Builder<'_>) -> bool {
        let Some(key) = self.changed.pop() else { return false };
        page.add(key.clone(), None).inspect_err(|_| self.changed.push(key)).is_ok()
    }

    fn add_feed(&mut self, page: &mut Builder<'_>) -> Result<(), StoreError> {
        let end = page.table.head.end();
        let Some((mut seq, _)) = self.feed.filter(|it| *it != (end.seq, true)) else {
            return Ok(());
        };
        let range = KeyRange::prefix(CHANGES).after(&numbered(CHANGES, seq));
        let mut found = page.table.store.scan(Family::Meta, &range, ENTRIES_MAX)?;
        while let (Some(error), Some(rest), true) =
            (&found.damaged, &found.rest, found.rows.is_empty())
        {
            tracing::error!(%error, "a damaged part of the change feed was skipped");
            found = page.table.store.scan(Family::Meta, rest, ENTRIES_MAX)?;
        }
        let mut rows = found.rows.into_iter();
        for (key, value) in rows.by_ref() {
            decode(&key, &value).map_or(Ok(()), |it| page.add(it, self.run()))?;
            seq = number_in(&key);
            if !page.has_room() {
                break;
            }
        }
        let is_end = rows.len() == 0 && found.rest.is_none();
        let seq = if is_end { end.seq } else { seq };
        (self.feed, page.page.feed) = (Some((seq, is_end)), Some((Cursor { seq, ..end }, is_end)));
        Ok(())
    }
}

struct Builder<'a> {
    table: &'a Table,
    page: Page,
    bytes: usize,
}

impl Builder<'_> {
    fn has_room(&self) -> bool {
        self.bytes < PAGE_BYTES && self.page.documents.len() + self.page.things.len() < ENTRIES_MAX
    }

    /// Leaves out a document that came from the run `but`.
    fn add(&mut self, key: Key, but: Option<u64>) -> Result<(), StoreError> {
        if let Some(row) = self.table.sound_row(&key)?.filter(|it| but.is_none() || it.from != but)
        {
            self.bytes += encode(&(&key, &row.document)).len();
            self.page.documents.push((key, row.document));
        }
        Ok(())
    }
}
