//! Finds the rows at fault in a write that has failed, and stores them as dead letters.

use verge_broker_types::rules::RowSource;
use verge_lake::ingest::StreamRows;
use verge_rules::delivery::{DeadLetter, Outcome, Rehearsal, Sieve};
use verge_sinks::sink::{Failure, Row, within};

use super::{Writer, id_of};
use crate::dead_letters::{self, Letter};

impl Writer {
    /// A write of the first `size` rows has failed. Settles those at fault, or makes the next write smaller.
    pub(super) async fn find_fault(
        &mut self,
        (group, logs): (&[StreamRows], &[String]),
        (rows, size): (&[Row], usize),
        failure: Failure,
    ) -> Result<(), Failure> {
        if let Failure::Late(_) | Failure::Broken(_) = failure {
            self.reset();
            // If it was committed after all, the rows are read anew.
            if self.last_stored(&logs[rows[0].log]).await? >= rows[0].seq {
                return Err(failure);
            }
        }
        let (open, before) = (self.unsettled(rows), self.settled.len());
        let failed = self.unsettled(&rows[..size]).len();
        let (dead, waits) = self.judge(&open, failed, failure.clone()).await;
        self.set_aside(dead.into_iter().map(|(at, reason)| (&open[at], reason)).collect(), group)
            .await?;
        match waits {
            Some(cause) => {
                // Acknowledging these makes room for later rows.
                let settled =
                    rows.iter().take_while(|it| self.settled.contains(&id_of(it))).count();
                if settled > 0 {
                    self.write(&rows[..settled], logs, &[]).await?;
                }
                Err(Failure::Refused(cause))
            }
            None if self.settled.len() > before => Ok(()),
            None if size == 1 => Err(failure),
            None => {
                self.rows = size / 2;
                Ok(())
            }
        }
    }

    /// The dead letters among the first `failed` rows, and the cause if the others must wait.
    async fn judge(
        &mut self,
        rows: &[Row],
        failed: usize,
        failure: Failure,
    ) -> (Vec<DeadLetter<usize>>, Option<String>) {
        let (is_rejected, needs_context) = match &failure {
            // A sink names all faults only if it has found them without its server.
            Failure::At(faults) => (faults.are_rejected, faults.examined != usize::MAX),
            Failure::Rejected(_) => (true, true),
            Failure::Refused(_) => (false, true),
            Failure::Unavailable(_) | Failure::Broken(_) | Failure::Late(_) => (false, false),
        };
        if !needs_context || failed == 1 || self.store.savepoints().is_none() {
            return self.search(rows, failed, failure).await;
        }
        if is_rejected {
            return (self.rehearse(&rows[..failed], Vec::new()).await, None);
        }
        let (convicted, waits) = self.search(rows, failed, failure).await;
        let end = convicted.last().map_or(0, |(at, _)| at + 1);
        (self.rehearse(&rows[..end], convicted).await, waits)
    }

    /// Adds rows to one transaction as a [`Rehearsal`] directs, and returns its result.
    async fn rehearse(
        &mut self,
        rows: &[Row],
        convicted: Vec<DeadLetter<usize>>,
    ) -> Vec<DeadLetter<usize>> {
        let Some(transaction) = self.store.savepoints() else { return convicted };
        let (mut pass, mut is_lost) = (Rehearsal::new(rows.len(), convicted), false);
        while !is_lost && let Some(range) = pass.poll() {
            match within(self.timeout, transaction.add(&rows[range])).await {
                Ok(()) => pass.handle_success(),
                Err(Failure::At(faults)) => pass.handle_faults(faults),
                Err(Failure::Rejected(cause)) => pass.handle_failure(cause, true),
                Err(Failure::Refused(cause)) => pass.handle_failure(cause, false),
                Err(_) => is_lost = true,
            }
        }
        if is_lost || within(self.timeout, transaction.roll_back()).await.is_err() {
            self.store.disconnect();
        }
        pass.finish()
    }

    /// Tries rows as a [`Sieve`] directs, and returns its result.
    async fn search(
        &mut self,
        rows: &[Row],
        failed: usize,
        failure: Failure,
    ) -> (Vec<DeadLetter<usize>>, Option<String>) {
        let (can_rehearse, seed) = (self.store.can_rehearse(), rand::random::<u16>().into());
        let (mut sieve, mut outcome) =
            (Sieve::new((failed, rows.len()), can_rehearse, seed), Err(failure));
        loop {
            match outcome {
                Ok(()) => sieve.handle(Outcome::Delivered),
                Err(Failure::At(faults)) => sieve.handle_faults(faults),
                Err(Failure::Rejected(cause)) => sieve.handle(Outcome::Rejected(cause)),
                Err(Failure::Refused(cause)) => sieve.handle(Outcome::Failed(cause)),
                Err(Failure::Unavailable(cause)) => sieve.handle(Outcome::Unavailable(cause)),
                Err(failure) => {
                    self.store.disconnect();
                    self.show(Some(&failure));
                    sieve.handle(Outcome::Failed(failure.to_string()));
                }
            }
            let Some(range) = sieve.poll() else { return sieve.finish() };
            let rows = &rows[range];
            outcome = within(self.timeout, self.store.try_rows(rows)).await;
            if outcome.is_ok() && !can_rehearse {
                self.note_stored(rows);
                self.settled.extend(rows.iter().map(id_of));
            }
        }
    }

    /// Stores rows as dead letters, in one commit.
    async fn set_aside(
        &mut self,
        dead: Vec<(&Row, String)>,
        group: &[StreamRows],
    ) -> Result<(), Failure> {
        let Some((_, reason)) = dead.first() else { return Ok(()) };
        let letters: Vec<_> =
            dead.iter().filter_map(|(row, reason)| self.letter(row, reason, group)).collect();
        let stored = dead_letters::store(&mut self.lake, &letters).await;
        stored.map_err(|error| Failure::Unavailable(error.to_string()))?;
        tracing::warn!(sink = self.name, rows = dead.len(), reason, "rows went to dead_letters");
        self.settled.extend(dead.iter().map(|(row, _)| id_of(row)));
        self.view.send_modify(|view| view.rejected += dead.len() as u64);
        Ok(())
    }

    fn letter(&self, row: &Row, reason: &str, group: &[StreamRows]) -> Option<Letter> {
        let StreamRows { stream, origin, rows, .. } = &group[row.log];
        let (_, record) = &rows[rows.binary_search_by_key(&row.seq, |(seq, _)| *seq).ok()?];
        Some(Letter {
            to: self.name.clone(),
            origin: origin.clone(),
            log_id: stream.log_id,
            seq: row.seq,
            stream: stream.stream,
            rule: RowSource::parse(&record.client_id).rule.to_owned(),
            made_at: record.published_at,
            reason: reason.to_owned(),
            row: row.value().unwrap_or_else(|_| record.payload.clone().into()),
            message: Some(record.id),
        })
    }
}
