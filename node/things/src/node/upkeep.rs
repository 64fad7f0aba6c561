//! Work that no request causes: timeouts, deleted jobs and a unit's cache.

use std::time::Duration;

use verge_model::Millis;
use verge_storage::key::KeyRange;
use verge_storage::{Family, StoreError};

use super::{Things, absent, copies};
use crate::Status;
use crate::jobs::requests::Executions;
use crate::table::{COPIES, DEADLINES, DOCUMENTS, Key, Row, baseline_key, decode, number_in};

pub(super) const PERIOD: Duration = Duration::from_secs(1);
/// Rows of each task in one step.
const ROWS_MAX: usize = 256;
/// A restart stretches running timers by up to so many milliseconds.
const UPTIME_STORED_EVERY: u64 = 10_000;

#[derive(Debug)]
pub(super) struct Upkeep {
    documents_max: u64,
    due: Millis,
    tidy_due: Millis,
    /// An uptime.
    copies_due: u64,
    /// Where the search for documents to evict goes on.
    evicting: Option<KeyRange>,
    /// The deleted job whose executions are being removed, and the rest of them.
    removing: Option<(String, KeyRange)>,
}

impl Upkeep {
    pub(super) fn new(documents_max: u64) -> Self {
        let (due, tidy_due) = (Millis(0), Millis(0));
        Self { documents_max, due, tidy_due, copies_due: 0, evicting: None, removing: None }
    }
}

impl Things {
    pub(super) fn keep_up(&mut self, now: Millis) -> Result<(), StoreError> {
        if self.stops.review((&self.jobs, &self.mesh, &self.absent), &mut self.table, now)? {
            self.watches.review_all();
        }
        if !self.mesh.is_replica {
            self.watches.copies.store_outdated(&mut self.table);
        }
        self.remove_deleted()?;
        // The deadlines are read from the store, so they must not have changed in this step.
        if self.upkeep.due <= now && self.table.changed.is_empty() {
            let has_more = if self.mesh.is_replica { self.time_out()? } else { self.evict()? };
            self.upkeep.due = if has_more { now } else { now + PERIOD };
        }
        Ok(())
    }

    /// Needs no write, so it also runs while the disk is full.
    pub(super) fn forget_expired(&mut self, now: Millis) {
        let uptime = self.table.uptime;
        if self.upkeep.tidy_due <= now {
            self.upkeep.tidy_due = now + PERIOD;
            self.rounds.forget_expired(now);
            let peers = &self.mesh.peers;
            self.absent.review(|node| peers.get(&node).is_some_and(|it| it.is_caught_up), uptime);
        }
        if self.upkeep.copies_due <= uptime {
            self.upkeep.copies_due = uptime + copies::REFRESH;
            self.watches.copies.forget_expired(uptime);
            self.mesh.peers.values_mut().for_each(|it| it.forget_lent(uptime));
            if !self.mesh.is_replica && self.mesh.is_unheard {
                self.watches.review_all();
            }
        }
    }

    fn remove_deleted(&mut self) -> Result<(), StoreError> {
        if self.mesh.is_replica && self.table.head.is_filled && !self.mesh.is_current {
            // Its notifications would list outdated executions.
            return Ok(());
        }
        let next = self
            .upkeep
            .removing
            .take()
            .filter(|it| self.jobs.deleted.contains(&it.0))
            .or_else(|| {
                let job =
                    self.table.head.tallies.keys().find(|it| self.jobs.deleted.contains(*it))?;
                Some((job.clone(), Key::executions_of(job)))
            });
        let Some((job, range)) = next else { return Ok(()) };
        let page = self.table.store.scan(Family::Meta, &range, ROWS_MAX)?;
        if page.rows.is_empty() && range == Key::executions_of(&job) {
            self.table.head.tallies.remove(&job);
            self.table.unset(baseline_key(&job));
        }
        for key in page.rows.iter().filter_map(|it| Key::parse(&it.0)) {
            let row = self.table.sound_row(&key)?;
            self.table.remove(&key, row.as_ref());
            let is_only_here =
                !self.mesh.is_replica && row.as_ref().is_some_and(|it| it.seq > self.mesh.stored);
            let pending =
                row.and_then(|it| it.document.into_execution()).filter(|it| it.status.is_pending());
            // The session of an offline thing keeps the notification.
            let notifies = is_only_here
                || self.watches.get(key.thing()).is_some()
                || self.mesh.notifies(key.thing());
            if let Some(removed) = pending.filter(|_| notifies) {
                self.change_jobs(key.thing(), |it| it.note_removed(&job, &removed))?;
            }
        }
        self.upkeep.removing = page.rest.map(|it| (job, it));
        Ok(())
    }

    fn time_out(&mut self) -> Result<bool, StoreError> {
        if !self.mesh.is_current || self.table.head.tallies.is_empty() {
            return Ok(false);
        }
        let mut rows =
            self.table.store.scan(Family::Meta, &KeyRange::prefix(DEADLINES), ROWS_MAX)?.rows;
        if !rows.is_empty() && self.table.head.uptime + UPTIME_STORED_EVERY <= self.table.uptime {
            self.table.head.uptime = self.table.uptime;
        }
        rows.retain(|it| number_in(&it.0) <= self.table.uptime);
        for (entry, value) in &rows {
            self.table.unset(entry.to_vec());
            let Ok(key) = decode(entry, value) else { continue };
            let Key::Execution { job, thing } = &key else { continue };
            let is_forced = self.jobs.all.get(job).is_some_and(|it| it.spec.is_forced);
            let row = self.table.sound_row(&key)?;
            match row.filter(|row| !is_forced && self.may_have_result_elsewhere(thing, row)) {
                Some(row) => self.table.postpone(&key, row, self.table.uptime + absent::GRACE),
                None => self.change_jobs(thing, |it| {
                    it.end(job, if is_forced { Status::Canceled } else { Status::TimedOut })
                })?,
            }
        }
        Ok(rows.len() == ROWS_MAX)
    }

    /// An execution that came from another replica is that one's to time out, since it knows the units.
    fn may_have_result_elsewhere(&self, thing: &str, row: &Row) -> bool {
        let replicas = || self.mesh.homes.iter().filter_map(|it| self.mesh.peers.get(it)?.run());
        let is_here = || self.watches.get(thing).is_some() || self.mesh.is_watched(thing);
        row.from.is_some_and(|run| self.absent.has_run(run) || replicas().any(|it| it == run))
            || self.absent.has_thing(thing) && !is_here()
    }

    pub(super) fn change_jobs(
        &mut self,
        thing: &str,
        change: impl FnOnce(&mut Executions<'_>),
    ) -> Result<(), StoreError> {
        let mut all = self.executions(thing)?;
        change(&mut all);
        let news = all.save(&mut self.table)?;
        self.publish(news, None);
        Ok(())
    }

    /// Evicts whole things in the order of their names, but none that is in use or that no replica has.
    fn evict(&mut self) -> Result<bool, StoreError> {
        let before = self.table.head.documents;
        if before <= self.upkeep.documents_max {
            return Ok(false);
        }
        let range = self.upkeep.evicting.take().unwrap_or_else(|| KeyRange::prefix(DOCUMENTS));
        let excess = usize::try_from(before - self.upkeep.documents_max).unwrap_or(ROWS_MAX);
        let page = self.table.store.scan(Family::Meta, &range, excess.min(ROWS_MAX))?;
        self.upkeep.evicting = page.rest;
        for found in page.rows.iter().filter_map(|it| Key::parse(&it.0)) {
            let keys = self.table.keys_of(found.thing())?;
            let rows = keys.iter().map(|it| self.table.row(it)).collect::<Result<Vec<_>, _>>()?;
            if self.watches.get(found.thing()).is_none()
                && rows.iter().flatten().all(|it| it.seq <= self.mesh.stored)
            {
                keys.iter().zip(rows).for_each(|(key, row)| self.table.remove(key, row.as_ref()));
                self.table.unset([COPIES, found.thing().as_bytes()].concat());
            }
        }
        Ok(self.table.head.documents < before)
    }
}
