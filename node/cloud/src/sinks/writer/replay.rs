//! Writes dead letters to their sink again.

use verge_runtime::clock::instant;
use verge_sinks::sink::{Failure, Progress, Row, within};

use super::{Writer, nanos_of, readable};
use crate::dead_letters::Letter;
use crate::replay::{REPLAY_TIME, Replayed};

impl Writer {
    /// Writes dead letters again, and splits the writes that fail.
    pub(in crate::sinks) async fn replay(&mut self, letters: &[Letter]) -> Replayed {
        let (mut written, mut error, began) = (Vec::new(), None, instant());
        let mut open: Vec<&[Letter]> = letters.chunks(self.rows).rev().collect();
        while let Some(some) = open.pop().filter(|_| instant().duration_since(began) < REPLAY_TIME)
        {
            match self.write_letters(some).await {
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

    /// The write has a progress of its own, so that repeating it after a crash stores nothing.
    async fn write_letters(&mut self, letters: &[Letter]) -> Result<(), Failure> {
        let row = |it: &Letter| {
            let log = format!("{}/{:016x}", it.origin, it.log_id).into();
            Row::new((0, log), it.seq, nanos_of(it.made_at, it.log_id, it.seq), it.row.clone())
        };
        let rows: Vec<Row> = letters.iter().map(row).collect();
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = rows.iter().flat_map(|it| it.id().into_bytes()).fold(0xcbf2_9ce4_8422_2325, mix);
        let log = format!("{}/replay/{hash:016x}", self.name);
        readable(&rows)?;
        if within(self.timeout, self.store.progress(&log)).await?.unwrap_or(0) == 0 {
            within(self.timeout, self.store.write(&rows, &[Progress::new(log, 0, 1)])).await?;
            self.note_stored(&rows);
        }
        Ok(())
    }
}
