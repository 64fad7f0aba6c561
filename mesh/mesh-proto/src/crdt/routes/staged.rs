//! A partly received route snapshot.
//!
//! Filters arrive in order, so each chunk is compared with the known routes between its first and
//! last filter. Most of a large snapshot is applied as it arrives. Two things wait for the end:
//!
//! - the first [`LATE_ROUTES_MAX`] new routes, which the router must get together with the notice
//!   that they are late;
//! - removals, because a route's replacement may come in a later chunk.
//!
//! An interrupted snapshot leaves recently valid routes under the old head, and is restarted.

use std::sync::Arc;

use super::packed::Routes;
use super::replica::Change;
use crate::limits::{LATE_ROUTES_MAX, ROUTES_PER_ORIGIN_MAX};
use crate::wire::{RouteChunk, RouteHead};

#[derive(Debug, Default)]
pub(super) struct Staged {
    head: RouteHead,
    /// The index of the next chunk.
    next: u64,
    /// The last filter that came, and how many did.
    after: Option<String>,
    count: usize,
    new: Vec<New>,
    gone: Vec<Arc<str>>,
}

#[derive(Debug)]
struct New {
    filter: Arc<str>,
    added: u64,
    /// Since when it is wanted by its origin's clock, if that was told.
    since: Option<u64>,
}

impl Staged {
    pub(super) fn at(head: RouteHead) -> Self {
        Self { head, ..Self::default() }
    }

    /// Compares a chunk with the `known` routes, and gives the changes that need not wait. Sequences of another life
    /// are all replaced.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(super) fn take(
        &mut self,
        chunk: RouteChunk,
        known: &Routes,
        is_same_life: bool,
    ) -> Result<Vec<Change>, String> {
        self.check(&chunk)?;
        let after = self.after.clone();
        let mut rest = known.after(after.as_deref()).peekable();
        // Or snapshots that break off could leave any number of routes.
        let has_room = known.len() < 2 * ROUTES_PER_ORIGIN_MAX;
        let (mut changed, mut times) = (Vec::new(), chunk.since.into_iter());
        self.next += 1;
        self.count += chunk.routes.len();
        for (filter, added) in chunk.routes {
            while let Some((gone, _)) = rest.next_if(|(text, _)| **text < *filter) {
                self.gone.push(gone);
            }
            let since = times.next();
            match rest.next_if(|(text, _)| **text == *filter) {
                Some((_, seq)) if is_same_life && seq == added => {}
                Some((text, _)) => changed.push((text, Some(added))),
                None if has_room && self.new.len() >= LATE_ROUTES_MAX => {
                    changed.push((filter.as_str().into(), Some(added)));
                }
                None => self.new.push(New { filter: filter.as_str().into(), added, since }),
            }
            self.after = Some(filter);
        }
        if chunk.last {
            self.gone.extend(rest.map(|(gone, _)| gone));
        }
        Ok(changed)
    }

    /// New routes that may be late, and since when they are wanted by their origin's clock.
    pub(super) fn timed(&self) -> impl Iterator<Item = (&str, u64)> {
        self.new.iter().take(LATE_ROUTES_MAX).filter_map(|new| Some((&*new.filter, new.since?)))
    }

    /// The changes that waited for the end.
    pub(super) fn into_rest(self) -> impl Iterator<Item = Change> {
        let new = self.new.into_iter().map(|new| (new.filter, Some(new.added)));
        new.chain(self.gone.into_iter().map(|filter| (filter, None)))
    }

    fn check(&self, chunk: &RouteChunk) -> Result<(), String> {
        if self.head != chunk.head || self.next != chunk.index {
            return Err("a snapshot chunk does not follow the one before".into());
        }
        let filters = self.after.iter().chain(chunk.routes.iter().map(|(filter, _)| filter));
        if !filters.is_sorted_by(|one, next| one < next) {
            return Err("the filters of a snapshot are not in order".into());
        }
        if self.count + chunk.routes.len() > ROUTES_PER_ORIGIN_MAX {
            return Err(format!("it wants more than {ROUTES_PER_ORIGIN_MAX} filters"));
        }
        Ok(())
    }
}
