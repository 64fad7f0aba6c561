//! The mesh thread's use of the store: commits, reads of forward logs, and expired retained messages.

use std::time::Duration;

use bytes::Bytes;
use verge_model::{Class, NodeKey, Now};
use verge_storage::{Batch, LogKey, Promise, StoreError};
use verge_storage_rocksdb::{Refused, RefusedReason};

use super::{Commit, Driver, RETRY, VIEW_PERIOD};
use crate::mailbox::hub::{HubDone, HubMailbox};

/// Rows of a forward log read at once.
const FORWARD_ROWS_MAX: usize = 4_096;

/// Retained messages that expire or are forgotten at once: half a millisecond, in which nobody sets or gets one.
const RETAINED_TIDIED_MAX: usize = 256;

/// How soon more of them are looked for if those were all; if none was due, within [`VIEW_PERIOD`].
const RETAINED_TIDIED_AGAIN: Duration = Duration::from_millis(100);

/// For how long trims wait for another commit. The thread does not wake for that.
const TRIMS_WAIT: Duration = Duration::from_secs(2);

impl Driver {
    pub(super) fn defer_trims(&mut self, now: Now) {
        if self.trims_due.take_if(|due| *due <= now.mono).is_some() {
            self.writer.release_deferred();
        }
        // They may not pass what the writer has refused.
        if self.commits.is_empty()
            && let Some(trims) = self.hub.take_trims()
        {
            self.writer.defer(trims);
            self.trims_due.get_or_insert(now.mono + TRIMS_WAIT);
        }
    }

    /// Lets retained messages expire, and deletes the rows of those whose removal everyone knows.
    pub(super) fn tidy_retained(&mut self, now: Now) {
        let retained = &self.shared.retained;
        let is_due = || {
            retained.poll_timeout().is_some_and(|due| due <= now.wall)
                && !self.shared.doubts_clock(now)
        };
        let soon = now.mono + RETAINED_TIDIED_AGAIN;
        // While the writer takes nothing, no more is made for it.
        if !is_due() || !self.commits.is_empty() {
            let later = self.view_due.min(now.mono + VIEW_PERIOD);
            self.tidy_due = if is_due() { soon } else { later };
            return;
        }
        let mut batch = Batch::new();
        for topic in retained.handle_timeout(now, RETAINED_TIDIED_MAX) {
            // Set anew meanwhile: the row is that message's.
            if retained.get(topic.as_str()).is_none() {
                batch.delete_retained(topic.as_str());
            }
        }
        self.tidy_due = if is_due() { now.mono + RETRY } else { soon };
        if !batch.is_empty() {
            self.commits.push_back(Commit { ticket: None, batch, promise: Promise::Buffered });
            self.submit();
        }
    }

    pub(super) fn handle_done(&mut self, done: HubDone, now: Now) {
        match done {
            HubDone::Appended(rows) => self.hub.handle_appended(rows, now),
            HubDone::Committed(ticket, Ok(rows)) => {
                if !rows.is_empty() {
                    self.hub.handle_appended(rows, now);
                }
                self.hub.handle_commit(ticket, Ok(()), now);
            }
            HubDone::Committed(ticket, Err(error)) => {
                self.hub.handle_commit(ticket, Err(error), now);
            }
            // Rows that stay although nobody needs them go with the next ones.
            HubDone::Tidied => {}
        }
    }

    pub(super) fn read_forward(
        &mut self,
        peer: NodeKey,
        class: Class,
        from: u64,
        bytes_max: usize,
        now: Now,
    ) {
        let log = LogKey::Forward { peer, class };
        let read = self.store.read_log(log, from, FORWARD_ROWS_MAX, bytes_max);
        let rows: Vec<(u64, Bytes)> = read.unwrap_or_else(|error| {
            tracing::error!(%peer, %class, from, %error, "forward log cannot be read");
            Vec::new()
        });
        let next = rows.last().map_or(from, |(seq, _)| seq + 1);
        let at_end = self.store.log_bounds(log).is_ok_and(|bounds| next >= bounds.next);
        self.hub.handle_forward_rows(peer, class, from, rows, at_end, now);
    }

    pub(super) fn submit(&mut self) {
        while let Some(Commit { ticket, batch, promise }) = self.commits.pop_front() {
            let mailbox: HubMailbox = self.mailboxes.hub.clone();
            let completion = Box::new(move |outcome: Result<verge_storage::Committed, _>| {
                mailbox.complete(match ticket {
                    Some(ticket) => {
                        HubDone::Committed(ticket, outcome.map(|committed| committed.appended))
                    }
                    None => HubDone::Tidied,
                });
            });
            let Err(refused) = self.writer.submit(batch, promise, completion) else { continue };
            let Refused { reason, batch, completion } = *refused;
            match reason {
                RefusedReason::Full => {
                    self.commits.push_front(Commit { ticket, batch, promise });
                    return;
                }
                RefusedReason::Ended => {
                    completion(Err(StoreError::Io { detail: reason.to_string() }));
                }
            }
        }
    }
}
