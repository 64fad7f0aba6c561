//! Reads a long queue from an earlier incarnation, one page a turn, before its client is served.
//!
//! ```text
//!  CONNECT ──▶ the old rows fit in one page ──▶ read with the session, served
//!     │
//!     └──▶ there are more: the client waits; a page a turn ──▶ the rest is read ──▶ served
//! ```
//!
//! Sessions that are due, for example to expire, are read in the same way.
//!
//! After a restart, clients may return to queues of a hundred thousand rows, which take a tenth of
//! a second each to read. Rows from earlier incarnations do not change while their session is out
//! of memory, so pages read at different times are consistent. A caller that needs the session
//! immediately, such as a timer, reads the rest at once.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, ClientKey, NodeKey, Now};
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::Waiting;
use verge_storage::key::QueueKey;
use verge_storage::record::{QueueRecord, Record as _};
use verge_storage::{Family, Key as _, KeyRange, Store, StoreError, StoreRows as _};

use crate::parked::Counted;
use crate::shard::Shard;
use crate::shard::offline::restored::{damaged, place_of, queue_before, readable};
use crate::shard::session::connect::PendingConnect;
use crate::shard::turn::scheduler::MESSAGES_A_TURN;

/// Sessions of which a page is kept while they wait, and how many are taken on that are merely due.
const WAITING_MAX: usize = 32;

/// What was read of a queue.
#[derive(Debug, Default)]
pub(in crate::shard) struct Ahead {
    pub(super) places: Vec<Waiting>,
    /// What was not read yet.
    pub(super) rest: Option<KeyRange>,
}

/// Sessions whose queues are read, the longest waiting first, and what was read so far: no more than there are
/// connections, nodes that claim, and [`WAITING_MAX`].
#[derive(Debug, Default)]
pub(in crate::shard) struct ReadAhead {
    waiting: VecDeque<Waits>,
    read: FxHashMap<SessionNo, Ahead>,
}

/// Who waits for a queue.
#[derive(Debug)]
struct Waits {
    no: SessionNo,
    client: Option<PendingConnect>,
    /// Whether the session is taken into memory though no client comes.
    due: bool,
    /// What was said of the session last, and is heard then.
    claimed: Option<Said>,
    superseded: Option<Said>,
}

/// What others say of a session.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum Said {
    /// A node claims it, and asks for a log.
    Claimed { from: NodeKey, fragment: Claim, claim: Claim },
    /// Its homes know a greater claim.
    Superseded { winner: Claim, clean: bool },
}

impl Ahead {
    /// Nothing was read of a session's queue; this life begins with `life`.
    pub(in crate::shard) fn none(no: u64, life: u64) -> Self {
        Self { places: Vec::new(), rest: Some(queue_before(no, life)) }
    }

    /// Reads the next rows; `bad` counts those that are damaged.
    pub(super) fn read_page<S: Store + ?Sized>(
        &mut self,
        store: &S,
        rows_max: usize,
        bad: &mut u64,
    ) -> Result<(), StoreError> {
        let Some(range) = &self.rest else { return Ok(()) };
        let page = store.scan(Family::Queue, range, rows_max)?;
        for (key, row) in &page.rows {
            match (QueueKey::decode(key), QueueRecord::decode(row)) {
                (Ok(key), Ok(row)) => self.places.push(place_of(key, &row)),
                (Err(error), _) => damaged(&error, bad),
                (_, Err(error)) => damaged(&error, bad),
            }
        }
        if let Some(error) = &page.damaged {
            damaged(error, bad);
        }
        self.rest = page.rest;
        Ok(())
    }
}

impl Waits {
    fn for_nobody(no: SessionNo) -> Self {
        Self { no, client: None, due: false, claimed: None, superseded: None }
    }
}

impl ReadAhead {
    /// Who waits for a session's queue.
    fn waits(&mut self, no: SessionNo) -> &mut Waits {
        let at = self.waiting.iter().position(|waits| waits.no == no).unwrap_or_else(|| {
            self.waiting.push_back(Waits::for_nobody(no));
            self.waiting.len() - 1
        });
        &mut self.waiting[at]
    }

    /// Whether sessions that are due are to come later.
    pub(in crate::shard) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    /// How many wait.
    #[cfg(test)]
    pub(in crate::shard) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether nobody waits.
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// What was read of a session's queue, which is taken into memory now.
    pub(super) fn take(&mut self, no: SessionNo) -> Option<Ahead> {
        self.read.remove(&no)
    }
}

impl Shard {
    /// Begins to read the queue of a client that is not in memory; `None`: there is more of it, and the client
    /// is served later.
    ///
    /// # Errors
    /// Whether it has one could not be read.
    pub(in crate::shard) fn read_ahead(
        &mut self,
        pending: PendingConnect,
        now: Now,
    ) -> Result<Option<PendingConnect>, StoreError> {
        if self.open_of(&pending.client).is_some() || !self.parking.may_know(&pending.client) {
            return Ok(Some(pending));
        }
        let mut bad = 0;
        let found = readable(self.shared.store().open_session(&pending.client), &mut bad)?;
        self.shared.parked.add(Counted::Damaged, bad);
        let Some(no) = found.flatten().map(SessionNo) else { return Ok(Some(pending)) };
        if !self.begins_long(no)? {
            return Ok(Some(pending));
        }
        // A later connection of the client takes the place of an earlier one. [MQTT-3.1.4-3]
        if let Some(earlier) = self.ahead.waits(no).client.replace(pending) {
            self.disconnect(earlier.conn, ReasonCode::SessionTakenOver, now);
        }
        Ok(None)
    }

    /// Takes a session into memory for which something is due, at once or when its queue is read; `false`: there
    /// is none.
    ///
    /// # Errors
    /// It could not be read.
    pub(super) fn wake_in_turn(&mut self, no: SessionNo, now: Now) -> Result<bool, StoreError> {
        if !self.begins_long(no)? {
            return self.wake(no, now);
        }
        self.ahead.waits(no).due = true;
        Ok(true)
    }

    /// Whether what others say of a client's session is heard later, because its queue is long.
    pub(in crate::shard) fn hears_later(&mut self, client: &ClientKey, said: Said) -> bool {
        if self.open_of(client).is_some() || !self.parking.may_know(client) {
            return false;
        }
        // What cannot be read is said where the session is looked for.
        let Ok(Some(no)) = self.shared.store().open_session(client) else { return false };
        let is_long = self.begins_long(SessionNo(no)).is_ok_and(|is_long| is_long);
        if is_long {
            let waits = self.ahead.waits(SessionNo(no));
            waits.due = true;
            match said {
                Said::Claimed { .. } => waits.claimed = Some(said),
                Said::Superseded { .. } => waits.superseded = Some(said),
            }
        }
        is_long
    }

    /// Begins to read the queue of a session that is not in memory; whether there is more of it.
    fn begins_long(&mut self, no: SessionNo) -> Result<bool, StoreError> {
        let slots = &self.parking.slots;
        let short = slots.size(no).is_some_and(|size| size.0 <= MESSAGES_A_TURN);
        let is_near = self.sessions.contains_key(&no) || self.parking.is_gone(no);
        if is_near || slots.is_all_noted(no) || short && !slots.is_uncounted(no) {
            return Ok(false);
        }
        if self.ahead.read.contains_key(&no) {
            return Ok(true);
        }
        let life = self.shared.first_queue_seq();
        self.ahead.read.insert(no, Ahead::none(no.0, life));
        let is_long = !self.read_more(no, MESSAGES_A_TURN)?;
        if is_long && self.ahead.is_full() {
            // The page is read again: thousands would take more memory than a node may have.
            self.ahead.read.insert(no, Ahead::none(no.0, life));
        }
        Ok(is_long)
    }

    /// Reads a page for the session that waits longest, once a turn.
    pub(in crate::shard) fn read_in_turn(&mut self, rows_max: usize, now: Now) {
        let Some(mut waits) = self.ahead.waiting.pop_front() else { return };
        let no = waits.no;
        waits.client = waits.client.filter(|client| self.conns.contains_key(&client.conn));
        if waits.client.is_none() && !waits.due {
            self.ahead.read.remove(&no);
            return;
        }
        if self.read_more(no, rows_max).is_ok_and(|is_all| !is_all) {
            return self.ahead.waiting.push_front(waits);
        }
        match waits.client {
            // What cannot be read is said to the client where its session is looked for.
            Some(client) => self.place_read(client, now),
            None => drop(self.wakes_for(no, now)),
        }
        let Some(client) = self.sessions.get(&no).map(|session| session.client.clone()) else {
            return;
        };
        for said in [waits.claimed, waits.superseded].into_iter().flatten() {
            match said {
                Said::Claimed { from, fragment, claim } => {
                    self.answer_claim(from, &client, fragment, claim, now);
                }
                Said::Superseded { winner, clean } => self.give_way(&client, winner, clean, now),
            }
        }
    }

    /// Reads a page of a queue; whether that was the last.
    fn read_more(&mut self, no: SessionNo, rows_max: usize) -> Result<bool, StoreError> {
        let Some(ahead) = self.ahead.read.get_mut(&no) else { return Ok(true) };
        let mut bad = 0;
        let read = ahead.read_page(self.shared.store(), rows_max, &mut bad);
        self.shared.parked.add(Counted::Damaged, bad);
        if read.is_err() {
            self.ahead.read.remove(&no);
        }
        read.map(|()| self.ahead.read.get(&no).is_none_or(|ahead| ahead.rest.is_none()))
    }
}
