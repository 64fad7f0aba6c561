//! Gets each chunk once for all who wait for it.
//!
//! ```text
//!   wanted ─▶ Index ─▶ Disk (read) ─────────────────────────▶ answered
//!               │         │ damaged                              ▲
//!               └─────────┴─▶ Mesh ◀─ forged ─▶ Disk (verify) ───┘
//! ```

mod fetch;
mod pass;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Millis, NodeKey, component};

use self::fetch::Frame;
use self::pass::Pass;
use crate::cache::Cache;
use crate::job::{Done, Job, Place, Task};
use crate::manifest::{CHUNK_BYTES, Check, Chunk, Digest, Manifest};
use crate::sources::{Sources, WINDOW_MAX};

/// How often chunks that wait for the mesh are looked at.
const TICK: Duration = Duration::from_millis(250);
/// Chunks of indexes that stay in memory, up to 144 KiB each.
const INDEXES_MAX: usize = 16;
/// While so many chunks are wanted, none is fetched ahead.
const AHEAD_MAX: usize = 64;

/// The files of a node.
#[derive(Debug)]
pub struct Files {
    node: NodeKey,
    is_regional: bool,
    files: BTreeMap<Digest, File>,
    cache: Cache,
    /// The most recently used first.
    indexes: VecDeque<(Chunk, Bytes)>,
    wanted: BTreeMap<Chunk, Wanted>,
    /// Wanted chunks by the peer that has asked for them.
    serving: BTreeMap<NodeKey, usize>,
    sources: Sources,
    /// When a peer last sent a chunk.
    fetched_at: Millis,
    outputs: VecDeque<Output>,
    counts: Counts,
    tick_at: Millis,
}

#[derive(Debug)]
struct File {
    manifest: Arc<Manifest>,
    /// If the original is here, its damaged chunks.
    original: Option<BTreeSet<u32>>,
    pass: Option<Pass>,
    /// A chunk that no node had when it was last wanted.
    missing: Option<u32>,
    fetched_bytes: u64,
}

#[derive(Debug)]
struct Wanted {
    waiters: Vec<Waiter>,
    stage: Stage,
    since: Millis,
    /// The peers that did not have it, and when they are asked again.
    tried: BTreeSet<NodeKey>,
    retry_at: Millis,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    Index,
    Disk(Check),
    Mesh(Check),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Waiter {
    Client(u64),
    /// With whether this node fetches for it.
    Peer(NodeKey, bool),
    /// A chunk of the same file whose check is in this one.
    Chunk(u32),
    /// The cache.
    Ahead,
}

/// What the driver does.
#[derive(Debug)]
pub enum Output {
    /// Send a frame.
    Send(NodeKey, Vec<u8>),
    /// Run a job.
    Run(Job),
    /// Answer a [request](Files::request). `None`: the chunk is out of reach.
    Answer(u64, Option<Bytes>),
}

/// Counts since the start, and the cache's size.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Received from other nodes.
    pub fetched_bytes: u64,
    /// Sent to them.
    pub relayed_bytes: u64,
    /// Chunks that failed their check, on the disk or on arrival.
    pub damaged_chunks: u64,
    /// The cache's size.
    pub cache_bytes: u64,
    /// Its present limit.
    pub cache_limit_bytes: u64,
}

/// A file at one node.
#[derive(Debug)]
pub struct Status {
    /// Its hash.
    pub id: Digest,
    /// Its description.
    pub manifest: Arc<Manifest>,
    /// How much of it is here. It is 100 only if all is.
    pub percent: u64,
    /// Received from other nodes since the start.
    pub fetched_bytes: u64,
    /// A chunk was wanted that no node in reach had.
    pub is_unavailable: bool,
    /// It is to be prefetched, but the cache has no room; or it cannot be written.
    pub lacks_room: bool,
}

impl Files {
    /// A node without files. Its cache has no room until [that is set](Self::set_limit).
    #[must_use]
    pub fn new(node: NodeKey, is_regional: bool) -> Self {
        Self {
            node,
            is_regional,
            files: BTreeMap::new(),
            cache: Cache::new(0),
            indexes: VecDeque::new(),
            wanted: BTreeMap::new(),
            serving: BTreeMap::new(),
            sources: Sources::default(),
            fetched_at: Millis(0),
            outputs: VecDeque::new(),
            counts: Counts::default(),
            tick_at: Millis(0),
        }
    }

    /// Adds a file whose manifest is [checked](Manifest::check), or changes it.
    pub fn declare(
        &mut self,
        id: Digest,
        manifest: Manifest,
        has_original: bool,
        prefetches: bool,
    ) {
        // A lost original is fetched again.
        let has_original = has_original || manifest.origin.key() == self.node;
        let file = File {
            manifest: manifest.into(),
            original: has_original.then(BTreeSet::new),
            pass: (prefetches || has_original).then(Pass::default),
            missing: None,
            fetched_bytes: self.files.get(&id).map_or(0, |it| it.fetched_bytes),
        };
        self.files.insert(id, file);
        if has_original {
            let copies = self.cache.remove_file(id);
            self.evict(copies);
        }
    }

    /// Forgets a file and deletes its cached chunks.
    pub fn delete(&mut self, id: Digest, now: Millis) {
        if self.files.remove(&id).is_some() {
            let chunks = self.cache.remove_file(id);
            self.evict(chunks);
            self.indexes.retain(|(it, _)| it.0 != id);
            while let Some(chunk) = self.wanted.keys().copied().find(|it| it.0 == id) {
                self.finish(chunk, None, now);
            }
        }
    }

    /// A chunk is in the cache at the start. Name the least recently used first.
    pub fn restore(&mut self, chunk: Chunk) {
        let file = self.files.get(&chunk.0).filter(|it| it.original.is_none());
        match file.and_then(|it| it.manifest.span(chunk.1)) {
            Some(span) => self.cache.insert(chunk, span.end - span.start),
            None => self.evict(vec![chunk]),
        }
    }

    /// Sets the size of the cache.
    pub fn set_limit(&mut self, bytes: u64) {
        self.cache.limit = bytes;
        let evicted = self.cache.make_room(0);
        self.evict(evicted);
    }

    /// A client wants a chunk, and then those up to `last`. The [answer](Output::Answer) has its ticket.
    pub fn request(&mut self, ticket: u64, chunk: Chunk, last: u32, now: Millis) {
        self.want(chunk, Waiter::Client(ticket), now);
        // A small cache would evict them before they are read.
        let room = (self.cache.limit / (4 * CHUNK_BYTES)).min(WINDOW_MAX as u64) as u32;
        for next in (chunk.1..last.min(chunk.1.saturating_add(room))).map(|it| (chunk.0, it + 1)) {
            if self.place_of(next) == Place::Nowhere && self.wanted.len() < AHEAD_MAX {
                self.want(next, Waiter::Ahead, now);
            }
        }
        self.ask(now);
    }

    /// A job has ended.
    pub fn handle_done(&mut self, Done { chunk, from, bytes, is_stored }: Done, now: Millis) {
        let is_on_disk = self.place_of(chunk) != Place::Nowhere;
        match (self.files.get_mut(&chunk.0).and_then(|it| it.original.as_mut()), is_stored) {
            (Some(damaged), true) => _ = damaged.remove(&chunk.1),
            (Some(damaged), false) => _ = damaged.insert(chunk.1),
            // It was evicted or deleted while it was written.
            (None, true) => self.evict(Vec::from_iter((!is_on_disk).then_some(chunk))),
            (None, false) => self.cache.remove(chunk),
        }
        if bytes.is_some() {
            if from.is_some() {
                self.files.entry(chunk.0).and_modify(|it| it.note_write(chunk.1, is_stored, now));
            }
            self.finish(chunk, bytes, now);
        } else if let Some(wanted) = self.wanted.get_mut(&chunk)
            && let Stage::Disk(check) = wanted.stage
        {
            wanted.tried.extend(from);
            if is_on_disk || from.is_some() {
                self.counts.damaged_chunks += 1;
                let peer = from.map(tracing::field::display);
                tracing::warn!(file = %chunk.0, chunk = chunk.1, peer, "a damaged chunk is fetched again");
            }
            self.turn_to_mesh(chunk, check);
        }
        if from.is_some() || !is_stored || self.is_index(chunk) {
            self.handle_timeout(now);
        }
    }

    /// Asks for what is due.
    pub fn handle_timeout(&mut self, now: Millis) {
        self.tick_at = now + TICK;
        self.run_passes(now);
        self.ask(now);
    }

    /// When [`Self::handle_timeout`] wants to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        if self.wanted.is_empty() {
            Some(self.pass_due()?.max(self.tick_at))
        } else {
            Some(self.tick_at)
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// A file's description.
    #[must_use]
    pub fn manifest(&self, id: Digest) -> Option<Arc<Manifest>> {
        self.files.get(&id).map(|it| Arc::clone(&it.manifest))
    }

    /// Every file.
    pub fn status(&self) -> impl ExactSizeIterator<Item = Status> {
        self.files.iter().map(|(id, file)| {
            let all = file.manifest.stored_bytes();
            let intact = file.original.as_ref().map(|it| {
                file.verified_bytes().unwrap_or(all.saturating_sub(it.len() as u64 * CHUNK_BYTES))
            });
            let here = intact.unwrap_or_else(|| self.cache.bytes_of(*id));
            Status {
                id: *id,
                manifest: Arc::clone(&file.manifest),
                percent: (here * 100).checked_div(all).unwrap_or(100),
                fetched_bytes: file.fetched_bytes,
                is_unavailable: file.missing.is_some(),
                lacks_room: here < all
                    && file.pass.as_ref().is_some_and(|it| it.lacks_room || it.is_unwritable),
            }
        })
    }

    /// Originals are held, since any cache may drop its copy. A file that does not fit is not waited for.
    #[must_use]
    pub fn component_status(&self) -> component::Status {
        let is_fetching = |(file, status): (&File, Status)| {
            file.pass.is_some() && status.percent < 100 && !status.lacks_room
        };
        component::Status {
            held: self.files.values().filter(|file| file.original.is_some()).count() as u64,
            is_caught_up: !self.files.values().zip(self.status()).any(is_fetching),
        }
    }

    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { cache_bytes: self.cache.bytes, cache_limit_bytes: self.cache.limit, ..self.counts }
    }

    fn want(&mut self, chunk: Chunk, waiter: Waiter, now: Millis) {
        let is_absent = self.place_of(chunk) == Place::Nowhere;
        let file = self.files.get(&chunk.0).filter(|it| it.manifest.span(chunk.1).is_some());
        let Some(file) = file.filter(|_| !(is_absent && matches!(waiter, Waiter::Peer(_, false))))
        else {
            return self.answer(chunk, waiter, None, now);
        };
        if let Some(wanted) = self.wanted.get_mut(&chunk) {
            return wanted.waiters.extend(Some(waiter).filter(|it| *it != Waiter::Ahead));
        }
        let (waiters, tried) = (vec![waiter], BTreeSet::new());
        self.wanted.insert(
            chunk,
            Wanted { waiters, stage: Stage::Index, since: now, tried, retry_at: now },
        );
        let index = match file.manifest.check_of(chunk.1) {
            Ok(check) => return self.begin(chunk, check),
            Err(number) => (chunk.0, number),
        };
        // Without its index on the disk, a file could not be served after a restart.
        let is_kept = self.place_of(index) != Place::Nowhere || self.cache.limit < 4 * CHUNK_BYTES;
        match self.indexes.iter().find(|(it, _)| *it == index && is_kept).cloned() {
            Some((_, bytes)) => self.answer(index, Waiter::Chunk(chunk.1), Some(bytes), now),
            None => self.want(index, Waiter::Chunk(chunk.1), now),
        }
    }

    fn begin(&mut self, chunk: Chunk, check: Check) {
        match self.place_of(chunk) {
            Place::Nowhere => self.turn_to_mesh(chunk, check),
            Place::Original | Place::Cache => self.run(chunk, check, None),
        }
    }

    /// Reads a chunk, or verifies and stores one that has arrived.
    fn run(&mut self, chunk: Chunk, check: Check, arrived: Option<(NodeKey, Bytes)>) {
        let (Some(file), Some(wanted)) = (self.files.get(&chunk.0), self.wanted.get_mut(&chunk))
        else {
            return;
        };
        let Some(span) = file.manifest.span(chunk.1) else { return };
        wanted.stage = Stage::Disk(check);
        let (bytes, mut evicted) = (span.end - span.start, Vec::new());
        let place = if file.original.is_some() {
            Place::Original
        } else if bytes <= self.cache.limit {
            evicted = self.cache.make_room(if self.cache.has(chunk) { 0 } else { bytes });
            self.cache.insert(chunk, bytes);
            // So an index is evicted after the last of its chunks.
            self.cache.touch((chunk.0, file.manifest.check_of(chunk.1).err().unwrap_or(chunk.1)));
            Place::Cache
        } else {
            Place::Nowhere
        };
        let task = Some(Task { chunk, span, check, place, arrived });
        self.outputs.push_back(Output::Run(Job { evicted, task }));
    }

    fn finish(&mut self, chunk: Chunk, bytes: Option<Bytes>, now: Millis) {
        let Some(wanted) = self.wanted.remove(&chunk) else { return };
        if let Some(index) = bytes.clone().filter(|_| self.is_index(chunk)) {
            self.indexes.retain(|(it, _)| *it != chunk);
            self.indexes.truncate(INDEXES_MAX - 1);
            self.indexes.push_front((chunk, index));
        }
        if let Some(file) = self.files.get_mut(&chunk.0) {
            file.note_result(chunk.1, bytes.is_some(), now);
        }
        wanted.waiters.into_iter().for_each(|it| self.answer(chunk, it, bytes.clone(), now));
    }

    fn answer(&mut self, chunk: Chunk, waiter: Waiter, bytes: Option<Bytes>, now: Millis) {
        match waiter {
            Waiter::Client(ticket) => self.outputs.push_back(Output::Answer(ticket, bytes)),
            Waiter::Peer(peer, _) => self.answer_peer(peer, chunk, bytes.as_deref()),
            Waiter::Chunk(number) => match bytes.and_then(|it| Check::in_index(&it, number)) {
                Some(check) => self.begin((chunk.0, number), check),
                None => self.finish((chunk.0, number), None, now),
            },
            Waiter::Ahead => {}
        }
    }

    fn answer_peer(&mut self, peer: NodeKey, chunk: Chunk, bytes: Option<&[u8]>) {
        self.serving.entry(peer).and_modify(|count| *count -= 1);
        self.counts.relayed_bytes += bytes.map_or(0, |it| it.len() as u64);
        self.send(peer, &Frame::Answer(chunk), bytes.unwrap_or_default());
    }

    fn evict(&mut self, evicted: Vec<Chunk>) {
        if !evicted.is_empty() {
            self.outputs.push_back(Output::Run(Job { evicted, task: None }));
        }
    }

    fn place_of(&self, chunk: Chunk) -> Place {
        match self.files.get(&chunk.0).and_then(|it| it.original.as_ref()) {
            Some(damaged) if !damaged.contains(&chunk.1) => Place::Original,
            None if self.cache.has(chunk) => Place::Cache,
            Some(_) | None => Place::Nowhere,
        }
    }

    fn is_index(&self, chunk: Chunk) -> bool {
        self.files.get(&chunk.0).is_some_and(|it| u64::from(chunk.1) >= it.manifest.content())
    }
}
