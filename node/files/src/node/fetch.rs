//! Fetches chunks from peers, and answers theirs.
//!
//! Only a regional node fetches on behalf of a peer, and it asks for no such favour itself, so requests
//! cannot loop.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeKey};

use super::{Files, Output, Stage, Waiter};
use crate::manifest::{Check, Chunk};
use crate::sources::{ASKED_MAX, Choice};

/// How long a chunk is tried that no linked node has, and at which interval.
const RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1));
/// The longest wait for a chunk; while others keep arriving over a busy link, ten times that.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Most peers that are asked for a chunk in one round.
const TRIED_MAX: usize = 16;

/// In postcard. Add variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Frame {
    /// With whether the receiver is to fetch it if need be.
    Get(Chunk, bool),
    /// The chunk follows, unless the sender has none.
    Answer(Chunk),
}

impl Files {
    /// Frames reach a peer. It `is_near` if it is in this node's region.
    pub fn handle_link_up(
        &mut self,
        peer: NodeKey,
        (is_regional, is_near): (bool, bool),
        now: Millis,
    ) {
        self.sources.insert(peer, is_regional, is_near);
        for file in
            self.files.values_mut().filter(|it| is_regional || it.manifest.origin.key() == peer)
        {
            file.resume();
        }
        self.handle_timeout(now);
    }

    /// Frames to and from a peer may have been lost.
    pub fn handle_link_down(&mut self, peer: NodeKey, now: Millis) {
        self.sources.remove(peer);
        self.serving.remove(&peer);
        for wanted in self.wanted.values_mut() {
            wanted.waiters.retain(|it| !matches!(it, Waiter::Peer(it, _) if *it == peer));
        }
        self.ask(now);
    }

    /// A peer's frame.
    ///
    /// # Errors
    /// It cannot be decoded, and is skipped.
    pub fn handle_frame(
        &mut self,
        peer: NodeKey,
        bytes: &Bytes,
        now: Millis,
    ) -> Result<(), postcard::Error> {
        match postcard::take_from_bytes(bytes)? {
            (Frame::Get(chunk, fetches), _) => {
                let open = self.serving.entry(peer).or_default();
                *open += 1;
                match *open > ASKED_MAX {
                    true => self.answer_peer(peer, chunk, None),
                    false => self.want(chunk, Waiter::Peer(peer, fetches && self.is_regional), now),
                }
            }
            (Frame::Answer(chunk), rest) => {
                self.take_answer(peer, chunk, bytes.slice_ref(rest), now)
            }
        }
        self.ask(now);
        Ok(())
    }

    /// Whether a node is linked, or is this one.
    #[must_use]
    pub fn reaches(&self, node: NodeKey) -> bool {
        node == self.node || self.sources.has(node)
    }

    pub(super) fn turn_to_mesh(&mut self, chunk: Chunk, check: Check) {
        self.wanted.entry(chunk).and_modify(|it| it.stage = Stage::Mesh(check));
        self.refuse_peers(chunk, false);
    }

    /// Asks peers for the chunks that wait for one: first those that somebody waits for, by age.
    pub(super) fn ask(&mut self, now: Millis) {
        let due = self
            .wanted
            .iter()
            .filter(|(_, it)| matches!(it.stage, Stage::Mesh(_)) && it.retry_at <= now);
        let mut due: Vec<_> =
            due.map(|(chunk, it)| (it.waiters == [Waiter::Ahead], it.since, *chunk)).collect();
        due.sort_unstable();
        for (_, since, chunk) in due {
            let (Some(file), Some(wanted)) =
                (self.files.get(&chunk.0), self.wanted.get_mut(&chunk))
            else {
                continue;
            };
            let (what, own) = ((chunk, file.manifest.origin.key()), (self.node, !self.is_regional));
            let goes_on = wanted.tried.len() < TRIED_MAX
                && now < self.fetched_at.clamp(since, since + 9 * WAIT_MAX) + WAIT_MAX;
            match if goes_on {
                self.sources.choose(what, own, &wanted.tried, now)
            } else {
                Choice::Nobody
            } {
                Choice::Ask(peer, fetches) => self.send(peer, &Frame::Get(chunk, fetches), &[]),
                Choice::Wait => {}
                Choice::Nobody if now < since + RETRY.0 => {
                    wanted.tried.clear();
                    wanted.retry_at = now + RETRY.1;
                    self.refuse_peers(chunk, true);
                }
                Choice::Nobody => self.finish(chunk, None, now),
            }
        }
    }

    pub(super) fn send(&mut self, peer: NodeKey, frame: &Frame, rest: &[u8]) {
        let head = postcard::to_stdvec(frame).expect("a vector can grow");
        self.outputs.push_back(Output::Send(peer, [&head, rest].concat()));
    }

    fn take_answer(&mut self, peer: NodeKey, chunk: Chunk, bytes: Bytes, now: Millis) {
        self.fetched_at = if bytes.is_empty() { self.fetched_at } else { now };
        self.counts.fetched_bytes += bytes.len() as u64;
        self.files.entry(chunk.0).and_modify(|it| it.fetched_bytes += bytes.len() as u64);
        if self.sources.answered(peer, chunk, !bytes.is_empty(), now)
            && let Some(wanted) = self.wanted.get_mut(&chunk)
            && let Stage::Mesh(check) = wanted.stage
        {
            match bytes.is_empty() {
                true => _ = wanted.tried.insert(peer),
                false => self.run(chunk, check, Some((peer, bytes))),
            }
        }
    }

    /// Tells peers that this node lacks a chunk: `all`, or those that it does not fetch for.
    fn refuse_peers(&mut self, chunk: Chunk, all: bool) {
        let Some(wanted) = self.wanted.get_mut(&chunk) else { return };
        let is_refused =
            |it: &mut Waiter| matches!(it, Waiter::Peer(_, fetches) if all || !*fetches);
        for waiter in wanted.waiters.extract_if(.., is_refused).collect::<Vec<_>>() {
            if let Waiter::Peer(peer, _) = waiter {
                self.answer_peer(peer, chunk, None);
            }
        }
    }
}
