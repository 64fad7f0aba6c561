//! Passes over whole files: prefetches them, and scrubs originals.
//!
//! Only the newest files that fit the cache together are prefetched, so that files never evict each other
//! in a loop.

use std::cmp::Reverse;
use std::time::Duration;

use verge_model::Millis;

use super::{File, Files, Waiter};
use crate::job::Place;
use crate::manifest::Digest;
use crate::sources::WINDOW_MAX;

/// The pause after a chunk was out of reach, and before evicted chunks are fetched again.
const PAUSE: Duration = Duration::from_secs(30);
/// The pause after a failed write.
const WRITE_PAUSE: Duration = Duration::from_secs(600);
const SCRUB_PERIOD: Duration = Duration::from_secs(86_400);

#[derive(Debug, Default)]
pub(super) struct Pass {
    next: u32,
    resume_at: Millis,
    pub(super) lacks_room: bool,
    pub(super) is_unwritable: bool,
}

impl File {
    /// When its pass has work, if so many of its bytes are cached.
    pub(super) fn pass_due(&self, cached: u64) -> Option<Millis> {
        self.pass.as_ref().filter(|_| cached < self.manifest.stored_bytes()).map(|it| it.resume_at)
    }

    /// If a chunk is lost, the pass ends there, and only what precedes it is known to be intact.
    pub(super) fn verified_bytes(&self) -> Option<u64> {
        let first = self.missing?.min(self.pass.as_ref()?.next);
        Some((u64::from(first) * crate::CHUNK_BYTES).min(self.manifest.bytes))
    }

    pub(super) fn note_result(&mut self, number: u32, is_there: bool, now: Millis) {
        self.missing =
            if is_there { self.missing.filter(|it| *it != number) } else { Some(number) };
        if !is_there {
            // The disk may only have failed for a moment, so the next request reads it again.
            self.original.iter_mut().for_each(|damaged| _ = damaged.remove(&number));
            self.pass
                .iter_mut()
                .for_each(|it| (it.next, it.resume_at) = (it.next.min(number), now + PAUSE));
        }
    }

    /// A fetched chunk was written, or could not be.
    pub(super) fn note_write(&mut self, number: u32, is_stored: bool, now: Millis) {
        let Some(pass) = &mut self.pass else { return };
        if !is_stored {
            (pass.next, pass.resume_at) = (pass.next.min(number), now + WRITE_PAUSE);
        } else if self.original.is_some() {
            // More of it may be damaged.
            pass.resume_at = now;
        }
        pass.is_unwritable = !is_stored;
    }

    /// A likely source is linked again.
    pub(super) fn resume(&mut self) {
        self.missing = self.missing.filter(|_| self.original.is_some());
        if self.original.is_none() || self.missing.is_some() {
            self.pass.iter_mut().for_each(|it| it.resume_at = Millis(0));
        }
    }
}

impl Files {
    /// When any pass has work.
    pub(super) fn pass_due(&self) -> Option<Millis> {
        self.files.iter().filter_map(|(id, it)| it.pass_due(self.cache.bytes_of(*id))).min()
    }

    pub(super) fn run_passes(&mut self, now: Millis) {
        if self.pass_due().is_none_or(|due| now < due) {
            return;
        }
        let listed = self.files.iter().filter(|(_, it)| it.pass.is_some());
        let mut listed: Vec<_> = listed
            .map(|(id, it)| (it.original.is_some(), Reverse(it.manifest.added_at), *id))
            .collect();
        listed.sort_unstable();
        let mut room = self.cache.limit;
        for (is_original, _, id) in listed {
            let Some(file) = self.files.get_mut(&id) else { continue };
            let is_due = file.pass_due(self.cache.bytes_of(id)).is_some_and(|due| due <= now);
            let left = room.checked_sub(if is_original { 0 } else { file.manifest.stored_bytes() });
            let (Some(mut pass), chunks) = (file.pass.take(), file.manifest.chunks()) else {
                continue;
            };
            (room, pass.lacks_room) = (left.unwrap_or(room), left.is_none());
            if is_due && !pass.lacks_room && (is_original || !self.sources.is_empty()) {
                self.advance(&mut pass, (id, chunks), is_original, now);
            }
            self.files.entry(id).and_modify(|it| it.pass = Some(pass));
        }
    }

    fn advance(
        &mut self,
        pass: &mut Pass,
        (id, chunks): (Digest, u32),
        is_original: bool,
        now: Millis,
    ) {
        while pass.next < chunks && self.wanted.len() < WINDOW_MAX {
            if pass.next == 0 {
                // So the missing chunks do not evict the others.
                (0..chunks).for_each(|it| self.cache.touch((id, it)));
            }
            if is_original || self.place_of((id, pass.next)) == Place::Nowhere {
                self.want((id, pass.next), Waiter::Ahead, now);
            }
            pass.next += 1;
        }
        if pass.next == chunks && self.wanted.keys().all(|it| it.0 != id) {
            (pass.next, pass.resume_at) = (0, now + if is_original { SCRUB_PERIOD } else { PAUSE });
        }
    }
}
