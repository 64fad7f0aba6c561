//! Writes dead letters to their sink again, and once more if its store loses them.

use std::collections::BTreeSet;

use verge_rules::codec::to_msgpack;
use verge_runtime::clock::instant;
use verge_sinks::sink::{Failure, Progress, Row, within};

use super::{Writer, nanos_of};
use crate::dead_letters::{self, Choice, Letter};
use crate::replay::journal::{Entry, Journal, JournalError};
use crate::replay::{REPLAY_TIME, Replayed};

/// What is known of the replays that a store must have.
#[derive(Debug, Default)]
pub(super) enum Replays {
    #[default]
    Unchecked,
    /// It has all. A restore would take the last one first.
    Present(Option<Entry>),
}

impl Writer {
    /// Writes the replays again that the store has lost.
    pub(in crate::sinks) async fn verify_replays(&mut self) {
        let outcome = match std::mem::take(&mut self.replays) {
            Replays::Present(None) => Ok(Replays::Present(None)),
            Replays::Present(Some(last)) if matches!(self.is_lost(&last).await, Ok(false)) => {
                Ok(Replays::Present(Some(last)))
            }
            Replays::Present(Some(_)) | Replays::Unchecked => self.restore_replays().await,
        };
        match outcome {
            Ok(replays) => self.replays = replays,
            // The sink's own work shows an outage.
            Err(failure) => {
                tracing::debug!(sink = self.name, %failure, "replays could not be checked");
                self.reset();
            }
        }
    }

    async fn restore_replays(&mut self) -> Result<Replays, Failure> {
        let mut entries = Journal::open(&self.lake, &self.name)?.written().await?;
        let mut refused = 0;
        for entry in &entries {
            if !self.is_lost(entry).await? {
                continue;
            }
            let ids = Vec::from_iter(entry.ids().map(str::to_owned));
            let (count, to) = (ids.len(), Some(self.name.clone()));
            let choice = Choice { to, ids: Some(ids), with_settled: true };
            let found = dead_letters::open(&self.lake, &choice, (0, 2 * count)).await;
            let (letters, _) = found.map_err(|error| Failure::Unavailable(error.to_string()))?;
            match self.write_entry(&letters, entry).await {
                Ok(()) => {
                    self.gaps.note_lost_replay(&self.name, count as u64, letters.len() as u64)
                }
                Err(failure @ (Failure::Rejected(_) | Failure::Refused(_) | Failure::At(_))) => {
                    tracing::error!(sink = self.name, %failure, "a store has lost replayed dead letters, and refuses them");
                    refused += count as u64;
                }
                Err(failure) => return Err(failure),
            }
        }
        self.gaps.set_refused_replays(refused);
        Ok(if refused == 0 { Replays::Present(entries.pop()) } else { Replays::Unchecked })
    }

    /// Never for a store that keeps no progress.
    async fn is_lost(&mut self, entry: &Entry) -> Result<bool, Failure> {
        let log = self.log_of(entry);
        Ok(within(self.timeout, self.store.progress(&log)).await? == Some(0))
    }

    /// Writes dead letters again, and splits the writes that fail.
    pub(in crate::sinks) async fn replay(&mut self, letters: &[Letter]) -> Replayed {
        let (journal, known) = match self.written_before().await {
            Ok(found) => found,
            Err(failure) => {
                self.reset();
                return (Vec::new(), Some(failure.to_string()));
            }
        };
        let (mut written, letters): (Vec<_>, Vec<_>) =
            letters.iter().cloned().partition(|it| known.contains(&it.id()));
        let (mut error, began) = (None, instant());
        let mut open: Vec<&[Letter]> = letters.chunks(self.rows).rev().collect();
        while let Some(some) = open.pop().filter(|_| instant().duration_since(began) < REPLAY_TIME)
        {
            match self.write_letters(some, &journal).await {
                Ok(()) => written.extend_from_slice(some),
                Err(Failure::Rejected(_) | Failure::Refused(_) | Failure::At(_))
                    if some.len() > 1 =>
                {
                    let (first, second) = some.split_at(some.len() / 2);
                    open.extend([second, first]);
                }
                Err(failure @ (Failure::Rejected(_) | Failure::Refused(_) | Failure::At(_))) => {
                    error = Some(failure.to_string())
                }
                Err(failure) => {
                    self.reset();
                    return (written, Some(failure.to_string()));
                }
            }
        }
        (written, error)
    }

    /// The letters that an earlier replay has written, and could not settle.
    async fn written_before(&mut self) -> Result<(Journal, BTreeSet<String>), Failure> {
        let (journal, mut ids) = (Journal::open(&self.lake, &self.name)?, BTreeSet::new());
        for entry in journal.entries().await? {
            if self.is_written(&entry).await? {
                journal.note_written(&entry).await?;
                ids.extend(entry.ids().map(str::to_owned));
            }
        }
        Ok((journal, ids))
    }

    async fn is_written(&mut self, entry: &Entry) -> Result<bool, Failure> {
        let log = self.log_of(entry);
        Ok(within(self.timeout, self.store.progress(&log)).await?.unwrap_or(0) > 0)
    }

    fn log_of(&self, entry: &Entry) -> String {
        format!("{}/replay/{}", self.name, entry.hash())
    }

    async fn write_letters(
        &mut self,
        letters: &[Letter],
        journal: &Journal,
    ) -> Result<(), Failure> {
        let entry = Entry::of(letters.iter().map(Letter::id));
        if !self.is_written(&entry).await? {
            journal.add(&entry).await?;
            let outcome = self.write_entry(letters, &entry).await;
            if let Err(Failure::Rejected(_) | Failure::Refused(_) | Failure::At(_)) = outcome {
                journal.remove(&entry).await?;
            }
            outcome?;
        }
        journal.note_written(&entry).await?;
        self.replays = Replays::Unchecked;
        Ok(())
    }

    async fn write_entry(&mut self, letters: &[Letter], entry: &Entry) -> Result<(), Failure> {
        let row = |it: &Letter| {
            let log = format!("{}/{:016x}", it.origin, it.log_id).into();
            let nanos = nanos_of(it.made_at, it.log_id, it.seq);
            Row::new((0, log), it.seq, nanos, to_msgpack(&it.row).into())
        };
        let rows: Vec<Row> = letters.iter().map(row).collect();
        let progress = [Progress::new(self.log_of(entry), 0, 1)];
        within(self.timeout, self.store.write(&rows, &progress)).await?;
        self.note_stored(&rows);
        Ok(())
    }
}

impl From<JournalError> for Failure {
    fn from(error: JournalError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
