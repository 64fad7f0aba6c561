//! Writes dead letters to their sink again.

use std::collections::BTreeSet;

use verge_rules::codec::to_msgpack;
use verge_runtime::clock::instant;
use verge_sinks::sink::{Failure, Progress, Row, within};

use super::{Writer, nanos_of};
use crate::dead_letters::Letter;
use crate::replay::journal::{Entry, Journal, JournalError};
use crate::replay::{REPLAY_TIME, Replayed};

impl Writer {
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
        let row = |it: &Letter| {
            let log = format!("{}/{:016x}", it.origin, it.log_id).into();
            Row::new(
                (0, log),
                it.seq,
                nanos_of(it.made_at, it.log_id, it.seq),
                to_msgpack(&it.row).into(),
            )
        };
        let rows: Vec<Row> = letters.iter().map(row).collect();
        let entry = Entry::of(letters.iter().map(Letter::id));
        if self.is_written(&entry).await? {
            return Ok(());
        }
        journal.add(&entry).await?;
        let progress = [Progress::new(self.log_of(&entry), 0, 1)];
        let outcome = within(self.timeout, self.store.write(&rows, &progress)).await;
        if let Err(Failure::Rejected(_) | Failure::Refused(_) | Failure::At(_)) = outcome {
            journal.remove(&entry).await?;
        }
        outcome.map(|()| self.note_stored(&rows))
    }
}

impl From<JournalError> for Failure {
    fn from(error: JournalError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
