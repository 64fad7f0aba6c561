//! Background work for sessions that are only in the store.
//!
//! One timer drives the [`Scan`](crate::shard::offline::scan::Scan) and then the
//! [`LedgerScan`](crate::shard::offline::ledger_scan::LedgerScan). Sessions that are due are
//! loaded, and then expire or publish their Wills like any other. After a start the shard also
//! updates the registry replicas of its sessions, because a replica may know a later owner.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::{Incarnation, Now, UnixMillis};
use verge_storage::key::{QueueKey, TimerKey};
use verge_storage::record::SessionState;
use verge_storage::{Family, Key as _, KeyBuf, KeyRange, StoreError, StoreRows as _};

use crate::parked::Counted;
use crate::shard::Shard;
use crate::shard::offline::ledger_scan::{self, Counting};
use crate::shard::offline::restored::{queue_before, readable};
use crate::shard::offline::scan::{EVERY, NEXT_LOAD, NEXT_PAGE, ROWS_AT_ONCE};
use crate::shard::queue::cleanup::sweep;

/// Sessions loaded in one turn. Loading and ending one takes about 60 µs, and a fleet's sessions
/// may all expire in the same second.
const LOADED_AT_ONCE: usize = 32;

/// The same while messages pass through the node.
const LOADED_BESIDE_OTHERS: usize = 8;

/// The pause while registry replicas lag behind the updates.
const REPLICAS_LAG: Duration = Duration::from_millis(20);

impl Shard {
    /// Starts the scans of what earlier incarnations stored.
    pub(super) fn begin_attending(&mut self, now: Now) {
        self.note_clock(now);
        self.scan.start(self.config.mesh);
        if self.config.index.0 == 0 {
            super::spill::delete_earlier(&self.shared, &mut self.turn.batch);
        }
        self.parking.counted(&[], Some(KeyBuf::new()));
        self.ledger_scan.start();
        self.shared.parked.begin_count();
        self.scan.run_by(now.mono, &mut self.timers);
    }

    /// A session that is not in memory has a deadline at `due`.
    pub(super) fn attend_by(&mut self, due: UnixMillis, now: Now) {
        self.scan.run_by(now.mono + due.since(now.wall).min(EVERY), &mut self.timers);
    }

    /// Runs one step of the background work.
    pub(in crate::shard) fn attend_timeout(&mut self, now: Now) {
        self.scan.disarm();
        self.note_clock(now);
        let wait = self.attend_all(now).unwrap_or_else(|error| {
            self.shared.parked.add(Counted::Unread, 1);
            tracing::error!(%error, "the scan of offline sessions failed");
            Some(EVERY)
        });
        if let Some(wait) = wait {
            self.scan.run_by(now.mono + wait, &mut self.timers);
        }
    }

    /// Records a leap of the wall clock, if there was one.
    pub(in crate::shard) fn note_clock(&mut self, now: Now) {
        let step = self.wall_clock.observe(now);
        if let Some(leap) =
            step.or_else(|| self.wall_clock.observe_lead(&self.shared.own_clock, now))
        {
            self.turn.life.leaps += 1;
            self.shared.parked.add(Counted::ClockLeapt, 1);
            tracing::warn!(seconds = leap.as_secs(), "the wall clock jumped forward");
            // Those in the store are adjusted when they are read.
            let offline = self.sessions.values().filter(|it| it.conn.is_none() && it.is_durable());
            for no in offline.map(|it| it.no).collect::<Vec<_>>() {
                if let Some(session) = self.sessions.get_mut(&no)
                    && let Some(since) = session.disconnected_at.at()
                {
                    session.disconnected_at = now.wall.min(since + leap).into();
                    if let Some(secs) =
                        session.expiry_secs.filter(|_| step.is_none() && !session.is_sealed())
                    {
                        // It may have been loaded by the wrong clock.
                        let away = now.wall.since(since + leap);
                        session.expires_due = (now.mono
                            + Duration::from_secs(secs.into()).saturating_sub(away))
                        .into();
                    }
                    self.turn.put_session(session);
                }
            }
        }
    }

    /// Translates a stored disconnect time to the present wall clock.
    pub(super) fn since(
        &self,
        since: UnixMillis,
        (incarnation, leaps): (Incarnation, u32),
    ) -> UnixMillis {
        // An earlier incarnation wrote before every leap of this one.
        match incarnation == self.shared.incarnation {
            true => self.wall_clock.adjust(since, leaps as usize),
            false => self.wall_clock.adjust(self.shared.own_clock.correct(since), 0),
        }
    }

    /// Reads a page of each scan. Returns how soon there is more to do.
    fn attend_all(&mut self, now: Now) -> Result<Option<Duration>, StoreError> {
        if let Some(rows) = self.scan.connected() {
            let rest = self.attend_page(rows, now)?;
            self.scan.advance_connected(rest);
        }
        let connected = self.scan.connected().map(|_| NEXT_LOAD);
        let is_paused = self.scan.paused_for(now.mono).is_some();
        if !is_paused && (self.register_stored(now)? | self.count_clients()?) {
            self.scan.pause(now.mono);
        }
        let rest = self.attend_page(self.scan.due(now), now)?;
        let due = self.scan.advance_due(rest, self.shared.store(), now)?;
        let (next, pause) = (due.into_iter().chain(connected), self.scan.paused_for(now.mono));
        if connected.is_some() || pause.is_some() {
            return Ok(next.chain(pause).min());
        }
        // Last, because a session that was loaded meanwhile is counted in memory.
        let ledger = self.count_queues(now)?;
        if ledger == Some(NEXT_PAGE) {
            self.scan.pause(now.mono);
        }
        Ok(next.chain(ledger).chain(self.scan.has_unregistered().then_some(REPLICAS_LAG)).min())
    }

    /// Takes those sessions of a page into memory that are this shard's; returns where the next page
    /// begins.
    fn attend_page(
        &mut self,
        (from, to): (TimerKey, UnixMillis),
        now: Now,
    ) -> Result<Option<TimerKey>, StoreError> {
        let (mut bad, mut page) = (0, Vec::new());
        let shared = Arc::clone(&self.shared);
        for row in shared.store().timers(from, to).take(ROWS_AT_ONCE) {
            page.extend(readable(row, &mut bad)?);
        }
        shared.parked.add(Counted::Damaged, bad);
        let is_live = shared.liveness.is_live(now.mono);
        let mut left = if is_live { LOADED_BESIDE_OTHERS } else { LOADED_AT_ONCE };
        for (key, record) in &page {
            let no = SessionNo(key.session_no);
            let shard = ShardIndex::of_hash(record.client_hash, self.config.count);
            if left == 0 || self.ahead.is_full() {
                return Ok(Some(*key));
            }
            left -= usize::from(shard == self.config.index);
            if shard == self.config.index && !self.wake_in_turn(no, now)? {
                self.turn.batch.delete_timer(key.session_no, key.due);
            }
        }
        let last = page.last().filter(|_| page.len() + bad as usize >= ROWS_AT_ONCE);
        Ok(last.map(|(key, _)| TimerKey { session_no: key.session_no + 1, ..*key }))
    }

    /// Updates the registry replicas of a page of sessions. Returns whether more pages follow.
    fn register_stored(&mut self, now: Now) -> Result<bool, StoreError> {
        if !self.shared.may_tell_homes.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let Some(page) = self.scan.unregistered(&self.shared)? else { return Ok(false) };
        for (key, header) in &page.rows {
            let here = ShardIndex::of(&header.client, self.config.count) == self.config.index;
            let open = header.state == SessionState::Open && header.open_fragments.is_empty();
            if here && open && header.confirmed_in != self.shared.incarnation {
                if page.is_full {
                    self.shared.may_tell_homes.store(false, Ordering::Relaxed);
                }
                self.tell_stored(SessionNo(key.0), header, now)?;
            }
        }
        self.scan.advance_unregistered(&page);
        Ok(self.scan.has_unregistered())
    }

    /// Counts a page of clients with offline sessions. Returns whether more pages follow.
    fn count_clients(&mut self) -> Result<bool, StoreError> {
        let Some(page) = self.scan.next_clients(self.shared.store())? else { return Ok(false) };
        let offline = page.rows.into_iter().filter(|(client, no)| {
            ShardIndex::of(client, self.config.count) == self.config.index
                && !self.sessions.contains_key(no)
                && !self.parking.is_gone(*no)
        });
        let offline: Vec<_> = offline.map(|(client, _)| client).collect();
        let is_more = page.rest.is_some();
        self.parking.counted(&offline, page.rest);
        Ok(is_more)
    }

    /// Counts a page of queue rows for the ledger. Returns how soon there is more to do.
    fn count_queues(&mut self, now: Now) -> Result<Option<Duration>, StoreError> {
        let Some(range) = self.ledger_scan.remaining() else { return Ok(None) };
        // While writes are refused, completed deliveries still have rows.
        if self.shared.storage.is_refusing() {
            return Ok(Some(EVERY));
        }
        let page = self.shared.store().scan(Family::Queue, &range, ledger_scan::ROWS_AT_ONCE)?;
        let first_seq = self.shared.first_queue_seq();
        for (bytes, value) in page.rows {
            let Ok(key) = QueueKey::decode(&bytes) else { continue };
            let no = SessionNo(key.session_no);
            if !self.ledger_scan.is_at(no) {
                self.close_count(now);
                // After a read error the scan resumes at this session.
                self.ledger_scan.seek(QueueKey::of(no.0).start);
                let is_counted_here = self.is_uncounted(no) && self.rests_here(no)?;
                if !is_counted_here && self.is_left_over(no)? {
                    let rows = KeyRange { start: bytes, ..queue_before(no.0, first_seq) };
                    let next = sweep(no, &rows, self.shared.store(), &mut self.turn.batch)?;
                    self.ledger_scan.seek(next);
                    return Ok(Some(NEXT_PAGE));
                }
                self.ledger_scan.begin_session(no, is_counted_here, now.wall);
            }
            self.ledger_scan.count(key, &value, first_seq);
        }
        if self.ledger_scan.end_page(page.rest) {
            return Ok(Some(NEXT_PAGE));
        }
        self.close_count(now);
        self.shared.parked.end_count();
        Ok(None)
    }

    /// Enters the session whose rows were just read into the ledger.
    fn close_count(&mut self, now: Now) {
        let counted = self.ledger_scan.end_session();
        let Some(Counting { no, places: Some(places), since, expires }) = counted else { return };
        if (self.parking.slots.has(no) || !places.is_empty()) && self.is_uncounted(no) {
            self.note_recovered(no, &places);
            self.expiry.watch(no, since, expires, now, &mut self.timers);
            self.note_full_away(no, now);
        }
    }

    /// Whether the messages that earlier incarnations queued for a session are still uncounted.
    fn is_uncounted(&self, no: SessionNo) -> bool {
        let slots = &self.parking.slots;
        let known = self.sessions.contains_key(&no) || slots.has(no) && !slots.is_uncounted(no);
        !known && !self.parking.is_gone(no)
    }

    /// Whether a session of an earlier incarnation is orphaned and this shard must delete its rows.
    /// The owning shard is unknown, so shards divide orphans by session number.
    pub(super) fn is_left_over(&self, no: SessionNo) -> Result<bool, StoreError> {
        let is_ours = no.0 % u64::from(self.config.count) == u64::from(self.config.index.0);
        let may_be = is_ours && no.0 < self.shared.life_floor();
        if !may_be || self.sessions.contains_key(&no) || self.parking.is_gone(no) {
            return Ok(false);
        }
        match self.shared.store().session(no.0) {
            // Its shard may be discarding the rows: each releases its message once.
            Ok(header) => Ok(header.is_none() && !self.shared.discards.lock().contains(&no)),
            // Whose it is may be known again from a backup.
            Err(StoreError::Corrupt { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
