//! Reads a store's progress, and compares it with what was acknowledged.

use std::sync::Arc;

use verge_lake::ingest::StreamRows;
use verge_mesh_proto::uplink::StreamKey;
use verge_mesh_proto::uplink::rewind::Extent;
use verge_model::NodeId;
use verge_runtime::clock::instant;
use verge_sinks::sink::{Failure, within};

use super::{Writer, log_id};
use crate::dead_letters;

/// How far a log is stored.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stored {
    pub(super) last: u64,
    /// Whether the store has said so since the last failure.
    pub(super) is_current: bool,
    /// Whether the store keeps the progress itself.
    is_kept: bool,
    /// The rows up to here were reported as lost.
    lost_upto: u64,
}

/// What a node has said of a log.
#[derive(Debug, Clone, Copy)]
pub(in crate::sinks) struct Offered {
    pub(in crate::sinks) first: u64,
    pub(in crate::sinks) next: u64,
    /// `None` from an earlier release, which keeps no acknowledged rows.
    pub(in crate::sinks) extent: Option<Extent>,
}

impl Writer {
    /// The row after which a log is to be sent; `None` after a failure.
    pub(in crate::sinks) async fn resume_point(
        &mut self,
        origin: &NodeId,
        stream: StreamKey,
        offered: Offered,
    ) -> Option<u64> {
        self.note_busy();
        let last = self.take_up(origin, stream, offered).await;
        if last.is_ok() && self.view.borrow().error.is_none() {
            self.stall.note(None, instant());
        }
        // An answer may need no store, and so says nothing about its health.
        if last.is_ok() { last.ok() } else { self.note(last) }
    }

    /// Whether the store would skip the rows of a log that it has.
    pub(in crate::sinks) fn keeps_progress(&self, origin: &NodeId, stream: StreamKey) -> bool {
        self.stored.get(&self.log_name(origin, stream)).is_some_and(|it| it.is_kept)
    }

    /// Reads the progress of the log that was the latest at the last call. A restore takes that first.
    pub(in crate::sinks) async fn verify(&mut self) {
        let Some(log) = std::mem::replace(&mut self.witness, self.latest.clone()) else { return };
        self.stored.entry(log.clone()).and_modify(|it| it.is_current = false);
        if self.last_stored(&log).await.is_err() && !self.has_gone_back {
            // The server may only have closed an idle connection.
            self.reset();
            let outcome = self.last_stored(&log).await;
            outcome.is_err().then(|| self.note(outcome));
        }
    }

    pub(in crate::sinks) fn has_gone_back(&self) -> bool {
        self.has_gone_back
    }

    /// True once after the store was found to have gone backwards. All logs must then be taken up anew.
    pub(in crate::sinks) fn take_gone_back(&mut self) -> bool {
        std::mem::take(&mut self.has_gone_back)
    }

    /// Forgets what another process may have changed.
    pub(in crate::sinks) fn begin(&mut self) {
        self.reset();
        (self.latest, self.witness, self.letters) = (None, None, None);
        self.replays = <_>::default();
    }

    async fn take_up(
        &mut self,
        origin: &NodeId,
        stream: StreamKey,
        offered: Offered,
    ) -> Result<u64, Failure> {
        let log = self.log_name(origin, stream);
        let known = self.stored.get(&log).copied().unwrap_or_default();
        let kept = within(self.timeout, self.store.progress(&log)).await?;
        let Offered { first, next, extent } = offered;
        // What the node no longer has was acknowledged earlier, or dropped.
        let acknowledged =
            known.last.max(extent.map_or(first, |it| it.first).min(next).saturating_sub(1));
        let last = kept.unwrap_or(known.last);
        // A new log id continues the numbers of the one before. An earlier release does not say where.
        let before = match extent {
            Some(Extent { start, .. }) => last.max(start.saturating_sub(1)),
            None if last == 0 && known.last == 0 => acknowledged,
            None => last,
        };
        let is_lost = kept.is_some() && before < acknowledged;
        let resume =
            if kept.is_some() && extent.is_some() { before } else { before.max(acknowledged) };
        self.load_letters(origin, stream, resume).await?;
        let mut lost_upto = known.lost_upto;
        if is_lost && (lost_upto < acknowledged || last < known.last) {
            lost_upto = acknowledged;
            self.gaps.note_lost(&self.name, origin, before, acknowledged);
            if resume > before {
                self.gaps.note_missing(&self.name, origin, resume, resume - before);
            }
        }
        self.stored.insert(
            log.clone(),
            Stored { last, is_current: true, is_kept: kept.is_some(), lost_upto },
        );
        if last > 0 && self.latest.is_none() {
            self.latest = Some(log);
        }
        Ok(resume)
    }

    /// A stop may have come between a row's dead letter and the progress that covers it.
    async fn load_letters(
        &mut self,
        origin: &NodeId,
        stream: StreamKey,
        after: u64,
    ) -> Result<(), Failure> {
        let unavailable =
            |error: dead_letters::LettersError| Failure::Unavailable(error.to_string());
        let letters = match &mut self.letters {
            Some(known) => known,
            none => none.insert(
                dead_letters::last_of_logs(&self.lake, &self.name).await.map_err(unavailable)?,
            ),
        };
        let id = log_id(origin, stream);
        if letters.get(&*id).is_some_and(|last| *last > after) {
            let found =
                dead_letters::beyond(&self.lake, (&self.name, origin, stream.log_id), after);
            self.settled.extend(
                found.await.map_err(unavailable)?.into_iter().map(|seq| (seq, Arc::clone(&id))),
            );
        }
        Ok(())
    }

    /// Fails if the store has less than it had.
    pub(super) async fn last_stored(&mut self, log: &str) -> Result<u64, Failure> {
        let known = self.stored.get(log).copied().unwrap_or_default();
        if known.is_current {
            return Ok(known.last);
        }
        // Only this process knows the progress of a store that keeps none.
        let last = within(self.timeout, self.store.progress(log)).await?.unwrap_or(known.last);
        if last < known.last {
            self.has_gone_back = true;
            return Err(Failure::Unavailable("the store has gone backwards".to_owned()));
        }
        self.stored.insert(log.to_owned(), Stored { last, is_current: true, ..known });
        Ok(last)
    }

    /// Counts the rows of a stream, after `before` and up to `end`, that its node has left out.
    pub(super) fn count_missing(&self, stream: &StreamRows, before: u64, end: u64) {
        let range = before.max(stream.after).saturating_add(1)..=end;
        let present = stream.rows.iter().filter(|(seq, _)| range.contains(seq)).count() as u64;
        let rows = end.saturating_sub(range.start() - 1).saturating_sub(present);
        if rows > 0 && self.keeps_progress(&stream.origin, stream.stream) {
            self.gaps.note_missing(&self.name, &stream.origin, end, rows);
        }
    }
}
