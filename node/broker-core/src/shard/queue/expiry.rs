//! Messages that have waited too long for a client that is away: their Message Expiry Interval has passed, or
//! `queue.age_max`.
//!
//! A client that is connected is not sent them: they are dropped when they are next. A session without
//! connection that is owed something is looked at when its first message is due, by a timer of
//! its own; if it is not in memory it is read. What is dropped later than it could be is so by a
//! sixteenth of the age. What expires behind many messages that do not is found in their first
//! thousand.

use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_model::{Millis, Now, UnixMillis};
use verge_mqtt_proto::session::OrderKey;

use crate::shard::api::SessionNo;
use crate::shard::session::Session;
use crate::shard::{Shard, Timer};

/// How soon a session is looked at after it lost its connection: it is in memory then.
const LOOK_SOON: Duration = Duration::from_secs(1);

/// The part of the age after which a session may be looked at again.
const PART: u32 = 16;

/// Most sessions looked at in one turn: each may have to be read.
const AT_ONCE: usize = 64;

/// How soon the next as many are.
const NEXT: Duration = Duration::from_millis(10);

/// Pages of dead messages that are dropped at once; a page is a few dozen of each class.
const PAGES: usize = 16;

/// Messages of each lane that are looked at where one has expired that is not among the first. To read as many
/// takes a millisecond or two.
const DEEP: usize = 1_024;

/// How soon that is done again for a session, at the earliest.
const DEEP_AGAIN: Duration = Duration::from_secs(60);

/// Sessions with a timer.
#[derive(Debug, Default)]
pub(in crate::shard) struct Aging {
    /// Those that are away and owed something that may be too old some day; each has one timer. No more
    /// than the shard has sessions.
    listed: FxHashMap<SessionNo, Millis>,
    /// How many were looked at in the turn of this moment.
    turn: (Millis, usize),
}

impl Shard {
    /// A session without connection is owed something that came now, and expires then.
    pub(in crate::shard) fn ages_from_now(
        &mut self,
        no: SessionNo,
        expires: Option<UnixMillis>,
        now: Now,
    ) {
        let age = self.shared.extensions.queues.age_max;
        self.age_until(no, age.map(|age| now.wall + age), expires, now);
    }

    /// A session has lost its connection, or what it is owed is of an earlier life.
    pub(in crate::shard) fn ages_soon(&mut self, no: SessionNo, now: Now) {
        if self.shared.extensions.queues.age_max.is_some() {
            return self.age_at(no, now.mono + LOOK_SOON);
        }
        let expires = self.sessions.get(&no).and_then(first_to_expire);
        self.age_until(no, None, expires, now);
    }

    /// A session without connection is owed something since then, of which some expires then.
    pub(in crate::shard) fn ages_since(
        &mut self,
        no: SessionNo,
        since: UnixMillis,
        expires: Option<UnixMillis>,
        now: Now,
    ) {
        let age = self.shared.extensions.queues.age_max;
        self.age_until(no, age.map(|age| since + age), expires, now);
    }

    fn age_until(
        &mut self,
        no: SessionNo,
        old: Option<UnixMillis>,
        expires: Option<UnixMillis>,
        now: Now,
    ) {
        if let Some(due) = old.into_iter().chain(expires).min() {
            self.age_at(no, now.mono + due.since(now.wall).max(LOOK_SOON));
        }
    }

    /// Looks at a session then, unless it is looked at before.
    fn age_at(&mut self, no: SessionNo, due: Millis) {
        let known = self.aging.listed.get(&no).copied();
        if known.is_some_and(|known| known <= due) {
            return;
        }
        if let Some(later) = self.aging.listed.insert(no, due) {
            self.timers.remove(&(later, Timer::Aged(no)));
        }
        self.timers.insert((due, Timer::Aged(no)));
    }

    /// A session's oldest message is due, as far as was known.
    pub(in crate::shard) fn aged_timeout(&mut self, no: SessionNo, now: Now) {
        self.aging.listed.remove(&no);
        let age = self.shared.extensions.queues.age_max;
        let (turn, count) = &mut self.aging.turn;
        *count = if *turn == now.mono { *count + 1 } else { 1 };
        *turn = now.mono;
        // Each of a million that are due together is put off once, not a thousand times.
        let turns_before = (*count - 1) / AT_ONCE;
        if turns_before > 0 {
            return self.age_at(no, now.mono + NEXT * turns_before as u32);
        }
        if !self.wakes_for(no, now) {
            return self.age_at(no, now.mono + age.unwrap_or(DEEP_AGAIN));
        }
        let mut dropped = 0;
        for _ in 0..PAGES {
            match self.drop_dead(no, now) {
                0 => break,
                count => dropped += count,
            }
        }
        if dropped == 0 && age.is_none() {
            // It lies deeper. Of those who are due now only the first are looked at so closely.
            let (_, count) = self.aging.turn;
            if count > 1 {
                return self.age_at(no, now.mono + NEXT * count as u32);
            }
            dropped = self.drop_dead_of(no, DEEP, now);
        }
        self.note_drained(no, now);
        let Some(session) = self.sessions.get(&no) else { return };
        if session.conn.is_some() || session.is_sealed() || session.outbound.is_empty() {
            return;
        }
        let firsts = session.outbound.firsts().filter(|entry| !entry.retain);
        let first = firsts.map(|entry| entry.message.stamp.wall()).min();
        let expires = first_to_expire(session).map(|at| at.since(now.wall).max(LOOK_SOON));
        let left = age.map(|age| {
            let left = first.map_or(age, |first| (first + age).since(now.wall));
            left.clamp((age / PART).max(LOOK_SOON), age.max(LOOK_SOON))
        });
        let is_more = !session.outbound.is_recalled() && (dropped > 0 || expires.is_some());
        self.put_away(no);
        // Of what is not in memory it is not known whether it expires; of the rest some does.
        let again = left.into_iter().chain(expires).chain(is_more.then_some(DEEP_AGAIN)).min();
        if let Some(again) = again {
            self.age_at(no, now.mono + again);
        }
    }
}

/// When the first message expires of those that a session is owed, as far as they are in memory.
fn first_to_expire(session: &Session) -> Option<UnixMillis> {
    let owed = session.outbound.after(OrderKey::default());
    owed.filter_map(|(entry, _)| entry.message.expires_at).min()
}
