//! All things of a node. Inputs are only queued; a *step* works on them and yields one [`Commit`].
//!
//! The next step follows the outcome of that commit. So answers and frames tell only of what is durable,
//! and a failed commit is undone by taking its inputs again.
//!
//! | file | responsibility |
//! |---|---|
//! | `mesh` | which nodes are replicas |
//! | `watches` | the things in use here, and whether their documents are complete |
//! | `copies` | which cached copies can be current |
//! | `rounds` | gathers a thing's changes from other nodes |
//! | `claims` | makes `version` a lock |
//! | `serve` | answers requests |
//! | `telling` | what a connected thing is told again |
//! | `results` | results at a node that is not current |
//! | `unplaced` | those that wait for their jobs or documents |
//! | `merge` | takes peers' pages |
//! | `stops` | failure rates |
//! | `absent` | lost peers, which may hold results |
//! | `upkeep` | timeouts, deleted jobs and the cache |

mod absent;
mod claims;
mod copies;
mod merge;
mod mesh;
mod results;
mod rounds;
mod serve;
mod stops;
mod telling;
mod unplaced;
mod upkeep;
mod watches;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use verge_model::{Millis, NodeKey, Now};
use verge_storage::{Batch, Store, StoreError};

pub use self::mesh::Members;
use self::mesh::Mesh;
use self::rounds::{Asker, Ended, Rounds};
use self::upkeep::Upkeep;
use self::watches::Watches;
use crate::frame::{Coverage, Frame, REVISION};
use crate::jobs::Jobs;
use crate::peer::{Peer, WINDOW};
use crate::request::finish;
use crate::table::{REQUESTS, Table};
use crate::view::{Counts, JobState, Overview};
use crate::{Answer, Publication, Request};

/// How long nothing is written after a commit has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// A smaller offset between clocks, in milliseconds, may be only the path's delay.
const OFFSET_MIN: u64 = 1_000;

/// The shadows and jobs of a node.
pub struct Things {
    table: Table,
    jobs: Jobs,
    mesh: Mesh,
    watches: Watches,
    rounds: Rounds,
    stops: stops::Stops,
    absent: absent::Absent,
    upkeep: Upkeep,
    unplaced: unplaced::Unplaced,
    counts: Counts,
    /// Requests that were acknowledged before the start.
    restored: Vec<Request>,
    /// The rows of requests that were rejected while nothing could be written.
    undeleted: Vec<Bytes>,
    step: Step,
    is_committing: bool,
    is_writable: bool,
    paused_until: Millis,
    outputs: VecDeque<Output>,
    may_read: MayRead,
}

/// Whether a peer may be sent a thing's documents.
type MayRead = Box<dyn Fn(NodeKey, &str) -> bool + Send + Sync>;

/// What a step has caused, beside the changes in the table.
#[derive(Default)]
struct Step {
    publications: Vec<Publication>,
    bytes: usize,
    answered: Vec<(Request, Answer)>,
    /// The things that it served, and those whose documents it completed.
    served: Vec<String>,
    fetched: Vec<String>,
}

/// Rows and messages that must become durable together.
#[derive(Debug)]
pub struct Commit {
    /// To be synced.
    pub batch: Batch,
    /// To be delivered afterwards.
    pub publications: Vec<Publication>,
    /// Tickets and their answers, to be given before that.
    pub answers: Vec<(u64, Answer)>,
    /// If false, the messages must do without the disk.
    pub is_writable: bool,
}

/// What the driver does.
#[derive(Debug)]
pub enum Output {
    /// Send a frame.
    Send(NodeKey, Vec<u8>),
    /// Store and publish, then call [`Things::handle_commit`].
    Commit(Commit),
}

impl Things {
    /// Opens what is stored. `run` is random, and a unit caches up to `documents_max`.
    ///
    /// # Errors
    /// The store's.
    pub fn open(store: Arc<dyn Store>, run: u64, documents_max: u64) -> Result<Self, StoreError> {
        let table = Table::open(store, run)?;
        let rows = table.under(REQUESTS)?.into_iter();
        Ok(Self {
            restored: rows.filter_map(|(key, value)| Request::restore(key, &value)).collect(),
            mesh: Mesh::new(table.store.identity().node_id.key()),
            // Damaged cursors only cost their feeds.
            absent: absent::Absent::of_cursors(&table).unwrap_or_default(),
            table,
            jobs: Jobs::default(),
            watches: Watches::default(),
            rounds: Rounds::default(),
            stops: <_>::default(),
            upkeep: Upkeep::new(documents_max),
            counts: Counts::default(),
            unplaced: <_>::default(),
            undeleted: Vec::new(),
            step: Step::default(),
            is_committing: false,
            is_writable: true,
            paused_until: Millis(0),
            outputs: VecDeque::new(),
            may_read: Box::new(|_, _| true),
        })
    }

    /// Answers a peer's watches only while `may_read` allows it.
    pub fn screen_readers(&mut self, may_read: MayRead) {
        self.may_read = may_read;
    }

    /// The replica whose clock a unit uses for executions: its nearest, or the last that was.
    #[must_use]
    pub fn clock_source(&self) -> Option<NodeKey> {
        self.mesh.last_home.filter(|_| !self.mesh.is_replica)
    }

    /// By how many milliseconds that clock is ahead of this node's.
    pub fn set_clock_offset(&mut self, millis: i64) {
        self.table.clock_offset = if millis.unsigned_abs() > OFFSET_MIN { millis } else { 0 };
    }

    /// A peer may be allowed more of its watches now.
    pub fn offer_withheld(&mut self, peer: NodeKey) {
        self.mesh.peers.get_mut(&peer).into_iter().for_each(Peer::offer_withheld);
    }

    /// A setting below [`SETTING_PREFIX`](crate::SETTING_PREFIX) was made or removed.
    pub fn apply_setting(&mut self, key: &str, json: Option<&[u8]>) {
        if let Err(cause) = self.jobs.apply(key, json) {
            tracing::error!(job = key, %cause, "a job is not understood");
        }
        self.watches.review_all();
    }

    /// A thing's client is connected with these roles, or has gone.
    pub fn set_client(&mut self, thing: &str, client: u64, roles: Option<Vec<String>>) {
        self.watches.set_client(thing, client, roles);
    }

    /// Takes a request. The driver bounds how many wait.
    pub fn request(&mut self, request: Request, now: Millis) {
        self.watches.push(request, now);
    }

    /// The mesh has changed.
    pub fn set_members(&mut self, members: Members) {
        if members.has_outdated_jobs != self.mesh.members.has_outdated_jobs {
            self.watches.review_all();
        }
        (self.mesh.members, self.mesh.are_members_stale) = (members, false);
    }

    /// A peer is linked; with whether it is regional, and in this region.
    pub fn handle_link_up(&mut self, peer: NodeKey, kind: (bool, bool), now: Millis) {
        self.handle_link_down(peer);
        self.mesh.peers.insert(peer, Peer::new(now, kind));
    }

    /// Its link has ended.
    pub fn handle_link_down(&mut self, peer: NodeKey) {
        let Some(lost) = self.mesh.peers.remove(&peer) else { return };
        self.mesh.are_members_stale = true;
        self.mesh.homes.retain(|it| *it != peer);
        self.watches.forget(peer);
        let (run, things) = (lost.run(), lost.into_watched());
        things.iter().for_each(|it| self.rounds.note_watcher(it, peer, false));
        if let Some(run) = run.filter(|_| self.mesh.is_replica && !self.jobs.all.is_empty()) {
            self.absent.note_lost((peer, run), things, self.table.uptime);
        }
    }

    /// Takes a frame. `is_granted` tells whether the peer may change a thing, given whether it
    /// sends that in its own feed.
    ///
    /// # Errors
    /// It is malformed, or beyond the window.
    pub fn handle_frame(
        &mut self,
        from: NodeKey,
        bytes: &[u8],
        is_granted: impl Fn(&str, bool) -> bool,
    ) -> Result<(), postcard::Error> {
        let Some(peer) = self.mesh.peers.get_mut(&from) else { return Ok(()) };
        let (frame, rest) = postcard::take_from_bytes(bytes)?;
        match frame {
            Frame::Hello(hello) => {
                peer.exchange.is_understood = rest.first() >= Some(&REVISION);
                let is_filled = hello.is_filled;
                if peer.hello.replace(hello).is_none_or(|it| it.is_filled != is_filled) {
                    // It may have better answers now.
                    self.watches.forget(from);
                }
            }
            Frame::Follow(cursor) => peer.handle_follow(self.table.head.known_at(cursor)),
            Frame::Watch(things) => {
                let lent_until =
                    self.mesh.is_replica.then_some(self.table.uptime + copies::AGE_MAX);
                for (thing, begins) in things {
                    if !begins {
                        self.rounds.note_watcher(&thing, from, false);
                        peer.end_watch(thing, lent_until);
                    } else if peer.begin_watch(&thing) {
                        self.rounds.note_watcher(&thing, from, true);
                        self.rounds.begin(Asker::Watcher(from), (thing, from), None);
                    }
                }
                self.outputs.push_back(Output::Send(from, Frame::Watching.encode()));
            }
            Frame::Watching => peer.handle_watching(),
            Frame::Page(_) if peer.pages.len() > WINDOW => {
                return Err(postcard::Error::DeserializeBadEncoding);
            }
            Frame::Page(mut page) => {
                let is_own = page.feed.is_some() && !peer.is_replica;
                let count = page.documents.len();
                page.documents.retain(|(key, _)| {
                    crate::is_thing(key.thing()) && is_granted(key.thing(), is_own)
                });
                page.things
                    .iter_mut()
                    .filter(|it| it.1 != Coverage::Partial && !is_granted(&it.0, false))
                    .for_each(|it| it.1 = Coverage::Partial);
                peer.is_refused |= page.feed.is_some() && page.documents.len() < count;
                peer.pages.push_back(page);
            }
            Frame::Stored => peer.handle_stored(),
            Frame::Outdated(things) if peer.is_replica => {
                things.iter().for_each(|it| self.watches.copies.note_outdated(it));
            }
            Frame::Outdated(_) => {}
            Frame::Ask(id, question) => {
                self.rounds.handle_question((from, id), question, &self.mesh)
            }
            Frame::Reply(reply) => peer.exchange.handle_reply(reply, peer.pages.len()),
        }
        Ok(())
    }

    /// Works on the inputs, unless a commit is under way. Returns when to call it again without new ones.
    pub fn step(&mut self, now: Now, is_disk_full: bool) -> Option<Millis> {
        if self.is_committing {
            return None;
        }
        let is_writable = !is_disk_full && self.paused_until <= now.mono;
        let has_recovered = !std::mem::replace(&mut self.is_writable, is_writable) && is_writable;
        self.table.begin_step(now);
        let homes = self.mesh.homes.clone();
        if self.mesh.review(&mut self.table, is_writable, now.mono, &mut self.outputs)
            || has_recovered
        {
            self.watches.review_all();
        }
        if self.mesh.homes.iter().any(|it| !homes.contains(it)) {
            self.watches.copies.note_new_replica();
        }
        self.forget_expired(now.mono);
        self.advance_rounds(now.mono);
        let has_sent = self.send_pages();
        if is_writable && let Err(error) = self.write(now) {
            tracing::error!(%error, "shadows and jobs could not be read");
            self.paused_until = now.mono + FAILURE_PAUSE;
        }
        self.serve_due(now.mono);
        self.send_watches();
        let tickets = self
            .step
            .answered
            .iter()
            .filter_map(|(request, answer)| Some((request.ticket?, answer.clone())));
        let (batch, answers) = (self.table.take_batch(), Vec::from_iter(tickets));
        let publications = std::mem::take(&mut self.step.publications);
        if !batch.is_empty() || !answers.is_empty() || !publications.is_empty() {
            self.is_committing = true;
            self.outputs.push_back(Output::Commit(Commit {
                batch,
                publications,
                answers,
                is_writable,
            }));
            return None;
        }
        let has_merged = self.mesh.peers.values().any(|it| it.merged > 0);
        self.handle_commit(true, now.mono);
        Some(if has_sent || has_merged {
            now.mono
        } else {
            self.watches.due_at().min(self.rounds.due_at()).min(now.mono + upkeep::PERIOD)
        })
    }

    /// The last [`Commit`] is durable and its answers are given, or none of it has happened.
    pub fn handle_commit(&mut self, is_stored: bool, now: Millis) {
        let step = std::mem::take(&mut self.step);
        for (key, peer) in &mut self.mesh.peers {
            let merged = std::mem::take(&mut peer.merged);
            if is_stored {
                peer.exchange.pages_stored += merged as u64;
                peer.is_feed_behind |= !self.table.changed.is_empty();
                for page in peer.pages.drain(..merged) {
                    peer.is_caught_up |= page.feed.is_some_and(|it| it.1);
                    self.outputs.push_back(Output::Send(*key, Frame::Stored.encode()));
                }
                self.table.changed.iter().for_each(|(key, from)| peer.note_change(key, *from));
            }
        }
        if is_stored {
            step.answered.iter().for_each(|(request, answer)| self.counts.note(request, answer));
            match self.is_writable {
                true => (self.restored, self.undeleted) = <_>::default(),
                false => self.undeleted.extend(step.answered.into_iter().filter_map(|it| it.0.row)),
            }
            for thing in &step.served {
                self.watches.close_if_unused(thing, &mut self.mesh, self.table.uptime);
            }
            // Until a replica knows that a watch has ended, it leaves notifications to this node.
            self.send_watches();
        } else {
            self.paused_until = now + FAILURE_PAUSE;
            self.watches.undo(step.answered.into_iter().map(|it| it.0), &step.fetched);
        }
        self.table.end_step(is_stored);
        self.is_committing = false;
    }

    /// The next thing for the driver to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The node's state, for the operator.
    #[must_use]
    pub fn overview(&self) -> Overview {
        let (head, mesh) = (&self.table.head, &self.mesh);
        Overview {
            is_replica: mesh.is_replica,
            is_complete: mesh.is_replica && head.is_filled,
            is_settling: mesh.is_settling,
            replicas: mesh.homes.clone(),
            shadows: head.shadows,
            documents: head.documents,
            watched: self.watches.len(),
            unsent: if mesh.is_replica && mesh.homes.is_empty() {
                0
            } else {
                head.end().seq.saturating_sub(mesh.stored) + self.unplaced.len() as u64
            },
            counts: self.counts.clone(),
            jobs: self.jobs.current().map(|it| JobState::of(it, head)).collect(),
        }
    }

    fn write(&mut self, now: Now) -> Result<(), StoreError> {
        self.undeleted.iter().for_each(|it| self.table.unset(it.to_vec()));
        // Before any merge, so that they are stamped as if the node had not stopped.
        for request in self.restored.clone() {
            // A result may have been kept because the copy is too old for it.
            let is_known = self.mesh.is_replica
                || self.table.has_copy(&request.thing) && !self.can_keep(&request);
            drop(self.answer(&request, is_known));
        }
        for request in self.unplaced.take_known(|id| self.jobs.current().any(|it| it.id() == id)) {
            self.watches.push(request, now.mono);
        }
        if !self.mesh.members.may_lack_jobs && (self.mesh.is_current || !self.mesh.homes.is_empty())
        {
            for request in self.unplaced.take_doubtful(now.mono) {
                self.watches.push(request, now.mono);
            }
        }
        for row in self.unplaced.take_expired(self.mesh.members.may_lack_jobs, now.mono) {
            self.table.unset(row.to_vec());
        }
        self.keep_up(now.mono)?;
        self.merge_pages()
    }

    fn advance_rounds(&mut self, now: Millis) {
        let ended = self.rounds.advance(&mut self.mesh, &self.table, now, &mut self.outputs);
        for Ended { asker, thing, verdict } in ended {
            match asker {
                Asker::Own(number) => {
                    self.watches.end_check(&thing, number, verdict, self.table.uptime)
                }
                Asker::Watcher(peer) => {
                    _ = self.mesh.peers.entry(peer).and_modify(|it| it.answer_watch(thing))
                }
                Asker::Question(..) => {}
            }
        }
    }

    fn send_watches(&mut self) {
        for (key, peer) in &mut self.mesh.peers {
            self.outputs
                .extend(std::iter::from_fn(|| peer.next_watch()).map(|it| Output::Send(*key, it)));
        }
    }

    fn send_pages(&mut self) -> bool {
        let Self {
            mesh: Mesh { peers, homes, is_replica, is_current, .. },
            table,
            watches,
            outputs,
            may_read,
            ..
        } = self;
        let coverage = |thing: &str| match *is_current {
            true => Coverage::Current,
            false
                if *is_replica && table.head.is_filled
                    || watches.is_known(thing)
                    || watches.copies.can_be_current(thing, table) =>
            {
                Coverage::Cached
            }
            false => Coverage::Partial,
        };
        let before = outputs.len();
        for (key, peer) in peers {
            peer.withhold(|thing| !may_read(*key, thing));
            let page = peer.next_page(table, homes.contains(key), coverage);
            let frames = page.into_iter().chain(std::iter::from_fn(|| peer.next_notice()));
            outputs.extend(frames.map(|it| Output::Send(*key, it)));
        }
        outputs.len() > before
    }

    fn publish(&mut self, news: impl IntoIterator<Item = (String, Value)>, token: Option<&str>) {
        for (topic, body) in news {
            let payload = finish(body, token, self.table.now);
            self.step.bytes += payload.len();
            self.step.publications.push(Publication { topic, payload });
        }
    }
}
