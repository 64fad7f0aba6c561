//! Merges the documents that peers send, and tells clients of what no request has told them.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::NodeKey;
use verge_storage::StoreError;

use super::Things;
use crate::frame::{Coverage, Page};
use crate::jobs::requests::event;
use crate::outdated::LATE;
use crate::shadow::{self, Shadow, deleted};
use crate::table::{CURSORS, Document, Key, numbered};
use crate::topic::{is_name, of_shadow};

/// Documents of one peer after which a step takes no further page of it.
const DOCUMENTS_MAX: usize = 256;

#[derive(Clone, Copy)]
struct Sender {
    key: NodeKey,
    run: Option<u64>,
    is_replica: bool,
    is_refused: bool,
}

/// The things of which a step has merged deleted shadows, with the names that were not known here.
type Deletions = BTreeMap<String, BTreeSet<String>>;

impl Things {
    pub(super) fn merge_pages(&mut self) -> Result<(), StoreError> {
        let mut deletions = Deletions::new();
        let senders = self.mesh.peers.iter().filter(|it| !it.1.pages.is_empty());
        for key in Vec::from_iter(senders.map(|it| *it.0)) {
            let Some(peer) = self.mesh.peers.get_mut(&key) else { continue };
            let sender = Sender {
                key,
                run: peer.run(),
                is_replica: peer.is_replica,
                is_refused: peer.is_refused,
            };
            let (pages, mut count, mut merged) = (std::mem::take(&mut peer.pages), 0, 0);
            let mut taken = pages.iter().take_while(|it| {
                let has_room = count < DOCUMENTS_MAX;
                count += it.documents.len();
                has_room
            });
            let result = taken.try_for_each(|it| {
                self.merge_page(it, sender, &mut deletions).map(|()| merged += 1)
            });
            self.mesh.peers.entry(key).and_modify(|it| (it.pages, it.merged) = (pages, merged));
            result?;
        }
        for (thing, unknown) in deletions {
            let passed_on = self.mesh.passed_on();
            match deleted::forget(&mut self.table, &thing, passed_on, |it| unknown.contains(it)) {
                // A damaged row must not stop the merging of other things.
                Ok(()) | Err(StoreError::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn merge_page(
        &mut self,
        page: &Page,
        sender: Sender,
        deletions: &mut Deletions,
    ) -> Result<(), StoreError> {
        for (key, theirs) in &page.documents {
            self.note_named(key, theirs, sender, deletions)?;
            self.merge(key, theirs, sender)?;
        }
        let best = if sender.is_replica { Coverage::Current } else { Coverage::Cached };
        for (thing, coverage) in &page.things {
            let watch = self.watches.get(thing).filter(|it| it.awaits(sender.key));
            if let Some(listing) = watch.and_then(|it| it.listing.as_ref())
                && best.min(*coverage) == Coverage::Current
                && let Err(error) = listing.drop_others(&mut self.table, thing)
            {
                tracing::error!(thing, %error, "the shadows of a thing could not be read");
            }
            self.watches.handle_answer(thing, (sender.key, best.min(*coverage)), self.table.uptime);
            self.step.fetched.push(thing.clone());
        }
        if let Some((cursor, _)) = page.feed.filter(|_| !sender.is_refused) {
            self.table.set(numbered(CURSORS, sender.key.0), &cursor);
        }
        Ok(())
    }

    fn note_named(
        &mut self,
        key: &Key,
        theirs: &Document,
        sender: Sender,
        deletions: &mut Deletions,
    ) -> Result<(), StoreError> {
        let (Key::Shadow { thing, name }, Document::Shadow(theirs)) = (key, theirs) else {
            return Ok(());
        };
        if name.is_empty() {
            return Ok(());
        }
        let listing = self.watches.get_mut(thing).and_then(|it| it.listing.as_mut());
        if let Some(listing) = listing.filter(|_| sender.is_replica) {
            listing.add(name, theirs.exists());
        }
        if !theirs.exists() {
            let is_unknown = self.table.sound_row(key)?.is_none();
            deletions.entry(thing.clone()).or_default().extend(is_unknown.then(|| name.clone()));
        }
        Ok(())
    }

    fn merge(&mut self, key: &Key, theirs: &Document, sender: Sender) -> Result<(), StoreError> {
        let row = self.table.sound_row(key)?;
        let own = row.as_ref().map(|it| &it.document);
        let watch = self.watches.get(key.thing()).filter(|it| it.is_served());
        let (is_served, is_resync) =
            (watch.is_some(), watch.is_some_and(|it| it.awaits(sender.key)));
        let now = self.table.now;
        // A late change may have been made where its vehicle's subscription was not known.
        let is_late =
            |millis: u64| is_resync || u128::from(now.0.saturating_sub(millis)) > LATE.as_millis();
        let mut executions = None;
        let both = match (key, theirs) {
            (Key::Shadow { thing, name }, Document::Shadow(theirs))
                if name.is_empty() || is_name(name) =>
            {
                let own = own.cloned().and_then(Document::into_shadow).unwrap_or_default();
                let both = own.merge(theirs);

                let is_far = || {
                    !self
                        .mesh
                        .peers
                        .iter()
                        .any(|(key, it)| it.is_near && theirs.is_updated_by(*key))
                };
                let tells = is_served
                    && (both.is_merged()
                        || watch.is_some_and(|it| it.may_miss(is_far(), &self.table))
                        || is_late(theirs.updated_at().0));
                self.publish_merge((thing, name), [&own, theirs, &both], tells);
                Document::Shadow(both)
            }
            (Key::Execution { job, thing }, Document::Execution(theirs))
                if !self.jobs.deleted.contains(job) && self.has_room_for(job) =>
            {
                let updated_at = (theirs.updated_at.saturating_mul(1_000))
                    .saturating_add_signed(self.table.clock_offset.saturating_neg());
                // Only this node knows the thing's roles.
                let has_roles = || self.jobs.all.values().any(|it| it.spec.role.is_some());
                if is_served && (is_late(updated_at) || has_roles()) {
                    executions = self.executions(thing).ok();
                }
                let own = own.cloned().and_then(Document::into_execution).unwrap_or_default();
                let both = own.merge(theirs);
                if ![own.status, theirs.status].contains(&both.status) {
                    self.publish(event(job, thing, &both), None);
                }
                Document::Execution(both)
            }
            // A unit has offered it behind a cut, and its thing has gone offline since.
            (Key::Execution { job, thing }, Document::Execution(theirs))
                if self.jobs.deleted.contains(job)
                    && theirs.status.is_pending()
                    && self.mesh.is_current
                    && !sender.is_replica
                    && own.is_none()
                    && !self.mesh.is_watched(thing) =>
            {
                return self.change_jobs(thing, |it| it.note_removed(job, theirs));
            }
            _ => return Ok(()),
        };
        // A unit's feed has all that the replicas may lack.
        let is_news = self.mesh.is_replica || !sender.is_replica || both != *theirs;
        let is_lacking = sender.is_replica && is_news && row.as_ref().is_some_and(|it| it.seq == 0);
        if own != Some(&both) || is_lacking {
            let from = sender.run.filter(|_| both == *theirs);
            self.table.put(key, row.as_ref(), both, from, is_news);
            self.watches.review(key.thing());
        }
        if let Some(before) = executions {
            let news = self.executions(key.thing())?.since(before).save(&mut self.table)?;
            self.publish(news, None);
        }
        Ok(())
    }

    /// Executions may come before their job's setting, but not for any number of jobs.
    fn has_room_for(&self, job: &str) -> bool {
        let tallies = &self.table.head.tallies;
        let is_key =
            job.split_once('/').is_some_and(|(id, generation)| is_name(id) && is_name(generation));
        self.jobs.all.contains_key(job)
            || tallies.contains_key(job)
            || is_key && tallies.len() < 4 * crate::JOBS_MAX
    }

    fn publish_merge(
        &mut self,
        (thing, name): (&str, &str),
        [own, theirs, both]: [&Shadow; 3],
        tells_client: bool,
    ) {
        let topic = |rest| of_shadow(thing, name, rest);
        if tells_client && both.version > own.version {
            self.publish(
                shadow::delta(&both.document()).map(|it| (topic("update/delta"), it)),
                None,
            );
        }
        if both.version > own.version.max(theirs.version) {
            self.counts.merges += 1;
            self.publish(
                [(topic("update/documents"), shadow::documents(own, both.document()))],
                None,
            );
        }
    }
}
