//! Chooses and fills the backup node (`buddy`), which holds this node's session replicas.
//!
//! ```text
//!  none ──chosen──▶ beginning ───────────▶ passing ─────────────▶ filling ───────────▶ whole
//!           the backup node drops    earlier plans reach    each shard sends     the backup node
//!           its old replicas; once   their sessions         its sessions         has everything
//!           that is in its log,
//!           all writes go there
//! ```
//!
//! A backup node that is dead or stores nothing is replaced if another node exists, and the replacement is
//! sent everything from the start. Whatever waits for replication then waits for the replacement. A
//! backup node that is only partitioned, or that restarts, keeps its role: its log resumes unless
//! either side has lost part of it.
//!
//! Every other peer, including a former backup node, is told once per incarnation that it holds no
//! replicas of this node.

use std::collections::BTreeSet;
use std::time::Duration;

use verge_mesh_proto::{Lane, NodeInfo};
use verge_model::{Class, Millis, Mutation, NodeKey, Now};
use verge_storage::key::{CopiedLog, KeyRange};
use verge_storage::store::SCAN_ROWS_MAX;
use verge_storage::{Batch, Family, LogKey};

use super::Hub;
use crate::copies;
use crate::copies::record::{self, CopyWriter};
use crate::mail::Mail;
use crate::shard::api::{CopyMail, CopySaid};

/// How often it is looked whether there is a buddy, and a living one.
const WATCH_PERIOD: Duration = Duration::from_millis(500);

/// How long nodes come up before the first buddy is chosen of them.
const CHOOSE_AFTER: Duration = Duration::from_secs(1);

/// How long a buddy is found dead before another takes its place, which is told all sessions: longer than
/// a node needs to start again.
const REPLACE_AFTER: Duration = Duration::from_secs(5);

/// How long a backup node that is up may store none of its changes before it counts as dead.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Changes that wait for a dead buddy where there is no other node; with more it is told all when it is
/// back, which is less.
const BEHIND_MAX: u64 = 65_536;

/// How often shards pass before they fill: what one had planned is mailed in the turn in which it passes
/// first, and has been taken by others when all pass again.
const PASSES: u8 = 2;

/// Who has second copies of a node's sessions, for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BuddyView {
    pub node: NodeKey,
    /// Whether it was sent all sessions.
    pub whole: bool,
    /// Changes that it has not stored.
    pub behind: u64,
}

/// What a hub knows of copies.
#[derive(Debug, Default)]
pub(super) struct Buddy {
    stage: Stage,
    /// The log id of the buddy's disk: with another it has nothing.
    disk: u64,
    due: Millis,
    /// Since when there is none that lives.
    lost_since: Option<Millis>,
    /// How far it had stored its log when it last made progress, and when that was.
    stored: u64,
    stored_at: Millis,
    /// Peers that know what they have.
    told: BTreeSet<NodeKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Nobody,
    Beginning(NodeKey),
    /// How often shards have yet to pass, and how many of them this time.
    Passing(NodeKey, u8, u16),
    /// How many shards have yet to fill.
    Filling(NodeKey, u16),
    /// It has all once it has this place of its log.
    Whole(NodeKey, u64),
}

impl Buddy {
    pub(super) fn poll_timeout(&self) -> Millis {
        self.due
    }

    /// The backup node if it was sent all sessions, and the place of its log at which it has them.
    pub(super) fn whole(&self) -> Option<(NodeKey, u64)> {
        let Stage::Whole(node, place) = self.stage else { return None };
        Some((node, place))
    }

    fn node(&self) -> Option<NodeKey> {
        match self.stage {
            Stage::Nobody => None,
            Stage::Beginning(buddy)
            | Stage::Passing(buddy, ..)
            | Stage::Filling(buddy, _)
            | Stage::Whole(buddy, _) => Some(buddy),
        }
    }
}

impl Hub {
    /// Goes on with the buddy of the last life, if that had all.
    pub(super) fn restore_buddy(&mut self) {
        if let Some(buddy) = self.shared.copies.buddy() {
            // It was told all in an earlier incarnation; what it has not taken is in its log.
            self.buddy.stage = Stage::Whole(buddy, 0);
            self.buddy.told.insert(buddy);
            // Also after it is replaced: its successor then has all that is acknowledged meanwhile.
            self.core.compare_with_replica(self.shared.copies.is_strict().then_some(buddy));
            if let Ok(Some((stored, _))) = copies::stored_buddy(self.shared.store()) {
                self.buddy.disk = stored.log_id;
            }
        } else if !self.shared.copies.are_made() {
            self.buddy.due = Millis(u64::MAX);
            if let Ok(Some((buddy, _))) = copies::stored_buddy(self.shared.store()) {
                // They are not made any more.
                self.tell_nothing(buddy.origin);
                copies::store_buddy(None, &mut self.batch);
            }
        }
    }

    /// Looks for a buddy, or after the one there is.
    pub(super) fn watch_buddy(&mut self, now: Now) {
        if self.buddy.due > now.mono {
            return;
        }
        self.buddy.due = now.mono + WATCH_PERIOD;
        let place =
            self.buddy.node().map(|it| self.core.log_place(it, Class::Copies)).unwrap_or_default();
        let is_linked = self
            .buddy
            .node()
            .is_some_and(|it| self.core.is_linked(it, Lane::of(Class::Copies).link()));
        if place.acked == place.last || place.acked != self.buddy.stored || !is_linked {
            (self.buddy.stored, self.buddy.stored_at) = (place.acked, now.mono);
        }
        let stalled =
            self.buddy.node().filter(|_| self.buddy.stored_at + STALLED_AFTER <= now.mono);
        // A node that starts sees others one after the other.
        let patience = match self.buddy.node() {
            None => Some(CHOOSE_AFTER),
            Some(buddy) if ![0, self.buddy.disk].contains(&self.disk_of(buddy)) => {
                Some(Duration::ZERO)
            }
            Some(buddy) => (!self.core.is_up(buddy) || stalled.is_some()).then_some(REPLACE_AFTER),
        };
        let since = patience.map(|_| self.buddy.lost_since.unwrap_or(now.mono));
        self.buddy.lost_since = since;
        let lost = patience.zip(since).is_some_and(|(wait, since)| now.mono >= since + wait);
        let next = lost.then(|| self.core.backup_candidates().find(|it| Some(*it) != stalled));
        if let Some(next) = next.flatten() {
            (self.buddy.lost_since, self.buddy.stored_at) = (None, now.mono);
            self.begin_copies(next);
        } else if lost {
            self.give_up_far_behind();
        }
        if let Stage::Whole(buddy, _) = self.buddy.stage {
            let peers = self.core.peers();
            let others = peers.iter().filter(|peer| peer.bulk).map(|peer| peer.node_id.key());
            let serves = |peer| self.core.info(peer).is_some_and(NodeInfo::serves_clients);
            let others = others.filter(|peer| serves(*peer));
            let untold: Vec<NodeKey> =
                others.filter(|peer| *peer != buddy && !self.buddy.told.contains(peer)).collect();
            for peer in untold {
                self.tell_nothing(peer);
            }
        }
    }

    /// A buddy that is gone, and that no other node can replace, is not written for without end.
    fn give_up_far_behind(&mut self) {
        let Some(buddy) = self.buddy.node() else { return };
        let place = self.core.log_place(buddy, Class::Copies);
        if place.last - place.acked > BEHIND_MAX {
            tracing::warn!(peer = %buddy, "no backup node holds session replicas now");
            self.shared.copies.set_buddy(None);
            self.core.compare_with_replica(None);
            self.buddy.stage = Stage::Nobody;
            copies::store_buddy(None, &mut self.batch);
            self.batch.trim(LogKey::Forward { peer: buddy, class: Class::Copies }, place.last);
        }
    }

    /// Who has copies of this node's sessions; `None`: nobody, or they are not made.
    #[must_use]
    pub fn copies(&self) -> Option<BuddyView> {
        let node = self.buddy.node()?;
        let place = self.core.log_place(node, Class::Copies);
        let whole = matches!(self.buddy.stage, Stage::Whole(..));
        Some(BuddyView { node, whole, behind: place.last - place.acked })
    }

    /// This node or a peer has lost the end of a log between them. Changes of copies make sense only after all
    /// before them: so the buddy is told all again, and any other that it has none.
    pub(super) fn diverged(&mut self, peer: NodeKey, class: Class) {
        tracing::warn!(%peer, %class, "the log for this peer has a gap: messages were dropped while it was away, or either node has lost its last writes");
        if class != Class::Copies || Mutation::CopiesDiverge.is_on() {
            return;
        }
        if self.buddy.node() == Some(peer) {
            self.begin_copies(peer);
        } else {
            self.tell_nothing(peer);
        }
    }

    fn disk_of(&self, node: NodeKey) -> u64 {
        self.core.info(node).map_or(0, |info| info.log_id)
    }

    /// Lets a peer forget what it has of this node's sessions.
    fn tell_nothing(&mut self, peer: NodeKey) {
        self.buddy.told.insert(peer);
        let mut writer = CopyWriter::default();
        writer.clear();
        copies::append(peer, writer, &mut self.batch);
    }

    fn begin_copies(&mut self, buddy: NodeKey) {
        if let Some(old) = self.buddy.node() {
            self.buddy.told.remove(&old);
        }
        tracing::info!(peer = %buddy, "the backup node changed");
        self.tell_nothing(buddy);
        self.buddy.disk = self.disk_of(buddy);
        self.store_buddy(buddy, false);
        self.buddy.stage = Stage::Beginning(buddy);
        self.durable.begun = Some(buddy);
    }

    fn store_buddy(&mut self, buddy: NodeKey, whole: bool) {
        let disk = CopiedLog { origin: buddy, log_id: self.buddy.disk };
        copies::store_buddy(Some((disk, whole)), &mut self.batch);
    }

    /// The buddy's log begins: all that is written from now on goes there.
    pub(super) fn copies_begun(&mut self, buddy: NodeKey) {
        if self.buddy.stage == Stage::Beginning(buddy) {
            self.shared.copies.set_buddy(Some(buddy));
            self.pass(buddy, PASSES);
        }
    }

    /// What the buddy was to be told was not stored: one is chosen anew.
    pub(super) fn begin_copies_again(&mut self) {
        self.shared.copies.set_buddy(None);
        self.buddy.stage = Stage::Nobody;
    }

    /// Tells the new buddy, last, how far this node has taken the logs of others: what was taken from
    /// them is in what it was told before.
    fn fill_taken(&mut self, buddy: NodeKey) {
        let (mut writer, mut rest) = (CopyWriter::default(), Some(KeyRange::all()));
        while let Some(range) = rest.take() {
            match self.shared.store().scan(Family::LinkIn, &range, SCAN_ROWS_MAX) {
                Ok(page) => {
                    page.rows.iter().for_each(|(key, value)| writer.taken(key, value));
                    rest = page.rest;
                }
                // Then messages that wait for this node may come twice, should it die.
                Err(error) => tracing::error!(%error, "forward log positions were not replicated"),
            }
        }
        copies::append(buddy, writer, &mut self.batch);
    }

    /// All that the buddy must know is in its log.
    pub(super) fn copies_filled(&mut self, buddy: NodeKey) {
        if self.buddy.stage == Stage::Filling(buddy, 1) {
            tracing::info!(peer = %buddy, "replicating all sessions");
            self.buddy.stage = Stage::Whole(buddy, self.core.log_place(buddy, Class::Copies).last);
        }
    }

    fn pass(&mut self, buddy: NodeKey, times: u8) {
        self.buddy.stage = Stage::Passing(buddy, times, self.config.shards);
        self.mail_all(|| Mail::Copy(CopyMail::Pass(buddy)));
    }

    pub(super) fn handle_copy_mail(&mut self, said: CopySaid) {
        match (said, self.buddy.stage) {
            (CopySaid::Passed(of), Stage::Passing(buddy, times, left)) if of == buddy => {
                match (times, left) {
                    (1, 1) => {
                        self.buddy.stage = Stage::Filling(buddy, self.config.shards);
                        self.mail_all(|| Mail::Copy(CopyMail::Fill(buddy)));
                    }
                    (_, 1) => self.pass(buddy, times - 1),
                    (_, _) => self.buddy.stage = Stage::Passing(buddy, times, left - 1),
                }
            }
            (CopySaid::Filled(of), Stage::Filling(buddy, left)) if of == buddy => {
                if left > 1 {
                    self.buddy.stage = Stage::Filling(buddy, left - 1);
                } else {
                    self.fill_taken(buddy);
                    self.store_buddy(buddy, true);
                    self.durable.filled = Some(buddy);
                }
            }
            // Of a buddy that was replaced.
            (CopySaid::Passed(_) | CopySaid::Filled(_), _) => {}
            (CopySaid::Await { shard, ticket, elsewhere }, _) => {
                self.await_for_shard(shard, ticket, &elsewhere);
            }
        }
    }

    /// Changes the copies of another node's sessions.
    pub(super) fn accept_copy(&mut self, log: CopiedLog, record: &bytes::Bytes) {
        self.shared.copies.note_disk(log);
        let mut changes = Batch::new();
        match record::apply(log, record.clone(), &mut changes) {
            Ok(()) => self.batch.extend(changes),
            // It will be no better for being sent again.
            Err(error) => {
                self.shared.counters.bad_frame(1);
                tracing::error!(peer = %log.origin, %error, "session replicas were skipped");
            }
        }
    }
}
