//! Replicated settings: a map from keys to values that every node stores.
//!
//! Each key is a last-writer-wins register, and a removal is a value too, so it wins over any
//! older copy. An *issuer* signs each change. Any node may relay it, and every node verifies it
//! through its [`Authority`], so a node that is no issuer cannot change anything.
//!
//! A node announces a digest of its settings when a link comes up and after each change. A peer
//! whose digest differs pulls what it lacks:
//!
//! ```text
//! Summary(digest) ─▶
//!                 ◀─ AskBuckets
//! Buckets(digests) ─▶
//!                 ◀─ Ask(bucket, the hashes it has)     once per differing bucket and page, many at a time
//! Settings(page)   ─▶
//! ```
//!
//! A leaf leaves [personal] settings and [grants](grant_copies) out of this exchange.
//!
//! The core reads two kinds of key itself: [`REVOKED_NODE_PREFIX`] and [grants](crate::grants).

mod grant_copies;
mod on_demand;
pub(crate) mod personal;
mod setting;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::personal::Kind;
use verge_model::{Millis, NodeId, NodeKey};

use self::grant_copies::GrantCopies;
use self::personal::{Copies, Watchers};
pub use self::setting::{Authority, KEY_BYTES_MAX, Setting, VALUE_BYTES_MAX};
use self::table::{BUCKETS, Scope, Table};
use crate::effects::Effects;
use crate::output::{Lane, LinkKind};
use crate::wire::Frame;

/// Most settings, including removals: a user and rules for each of a million vehicles, and as many removals.
pub const SETTINGS_MAX: usize = 4_000_000;

/// Most settings of a mesh in which some unit holds them all. Earlier releases take no more.
pub const FULL_MESH_SETTINGS_MAX: usize = 250_000;

/// The start of a key that revokes the node named after it. No node links with a revoked node or
/// accepts its changes.
pub const REVOKED_NODE_PREFIX: &str = "revoked-node/";

/// Shortest time between two announcements, so that a burst of changes shares one.
const ANNOUNCE_PERIOD: Duration = Duration::from_millis(100);

/// A unit with more peers than this waits so long before it announces a change. The servers have told
/// everybody by then, so that no node pulls it from hundreds of peers at once.
const AMONG_MANY: (usize, Duration) = (32, Duration::from_secs(5));

/// Pages that are asked for at once from one peer: at first, and while they are small.
const ASKED: RangeInclusive<usize> = 8..=32;
const SMALL_PAGE_BYTES: usize = 4 * 1024;

/// A step of the exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsFrame {
    /// The digest of all of the sender's settings.
    Summary(u64),
    /// Asks for [`Self::Buckets`].
    AskBuckets,
    /// The digest of each bucket.
    Buckets(Vec<u64>),
    /// Asks for a bucket's settings whose keys follow `after` and whose hashes are not in `has`.
    Ask {
        bucket: u8,
        /// The last key of the previous page, or empty.
        after: String,
        /// The hashes of the sender's settings in the bucket.
        has: Vec<u64>,
    },
    /// One page, in the order of keys.
    Settings {
        page: Vec<Setting>,
        /// Whether the bucket has more.
        more: bool,
    },
}

/// One node's replica. It ignores the exchange until it is [opened](Self::open).
#[derive(Default)]
pub(crate) struct Settings {
    authority: Option<Arc<dyn Authority>>,
    table: Table,
    pub(crate) grants: Arc<crate::grants::Grants>,
    revoked: BTreeSet<NodeKey>,
    pulls: BTreeMap<NodeKey, Pull>,
    /// The peers whose settings this node has had since their links came up.
    matched: BTreeSet<NodeKey>,
    /// Whether those or the links have changed since the driver last asked.
    pub(crate) has_progress: bool,
    /// Changes that the driver has not taken yet.
    changed: VecDeque<Setting>,
    must_announce: bool,
    /// Whether that is also for a setting that every leaf has.
    has_common_change: bool,
    /// At a leaf that gets personal settings on demand.
    pub(crate) copies: Option<Box<Copies>>,
    plan: Option<on_demand::FetchPlan>,
    retired: Option<on_demand::Retired>,
    /// At a server of such leaves.
    pub(crate) watchers: Option<Box<Watchers>>,
    /// The linked peers that are such leaves.
    on_demand: BTreeSet<NodeKey>,
    without_personal: BTreeSet<NodeKey>,
    grant_copies: GrantCopies,
    announce_from: Millis,
    /// Whether this node is a roadside unit.
    pub(crate) is_unit: bool,
    /// Whether the next announcement may still be put off.
    may_wait: bool,
}

/// A pull from one peer.
#[derive(Debug, Default)]
struct Pull {
    scope: Scope,
    /// Buckets to ask for, with the peer's digest.
    buckets: Vec<(u8, u64)>,
    /// Those whose pages are awaited. The peer answers in order.
    asked: VecDeque<u8>,
    /// How many pages in a row were small.
    small_pages: usize,
    /// The peer announced another change meanwhile.
    again: bool,
}

impl Pull {
    fn ask(&mut self, peer: NodeKey, bucket: u8, after: String, table: &Table, fx: &mut Effects) {
        self.asked.push_back(bucket);
        send(
            peer,
            SettingsFrame::Ask { bucket, has: table.hashes(self.scope, bucket, &after), after },
            fx,
        );
    }
}

impl Settings {
    /// Starts from the stored settings, which are not verified again.
    pub(crate) fn open(&mut self, stored: Vec<Setting>, authority: Arc<dyn Authority>) {
        self.authority = Some(authority);
        for setting in stored {
            self.keep(setting);
        }
    }

    pub(crate) fn is_revoked(&self, node: NodeKey) -> bool {
        self.revoked.contains(&node)
    }

    pub(crate) fn poll_changed(&mut self) -> Option<Setting> {
        self.changed.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.must_announce.then_some(self.announce_from)
    }

    pub(crate) fn handle_timeout(&mut self, now: Millis, fx: &mut Effects) {
        if std::mem::take(&mut self.may_wait) && fx.peers(LinkKind::Fast).count() > AMONG_MANY.0 {
            self.announce_from = now + AMONG_MANY.1;
        }
        if self.must_announce && self.announce_from <= now {
            (self.must_announce, self.announce_from) = (false, now + ANNOUNCE_PERIOD);
            self.tell_held_grants(fx);
            let is_common = std::mem::take(&mut self.has_common_change);
            let peers =
                fx.peers(LinkKind::Fast).filter(|it| is_common || self.scope(*it) == Scope::All);
            for peer in Vec::from_iter(peers) {
                self.peer_up(peer, fx);
            }
        }
    }

    pub(crate) fn peer_up(&self, peer: NodeKey, fx: &mut Effects) {
        if self.table.len() > 0 {
            send(peer, SettingsFrame::Summary(self.table.digest(self.scope(peer))), fx);
        }
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey) {
        self.pulls.remove(&peer);
        self.matched.remove(&peer);
        self.without_personal.remove(&peer);
        self.end_on_demand(peer);
        self.has_progress = true;
    }

    /// A peer has sent its first summary by now, unless it has no settings.
    pub(crate) fn note_summarised(&mut self, peer: NodeKey) {
        self.has_progress |= self.pulls.contains_key(&peer) || self.matched.insert(peer);
    }

    pub(crate) fn has_matched(&self, peer: NodeKey) -> bool {
        self.matched.contains(&peer)
    }

    /// Applies and stores a setting that is verified or was issued here, if it is the newest.
    pub(crate) fn merge(&mut self, setting: Setting, fx: &mut Effects) {
        if self.takes(&setting) {
            let is_personal = Kind::of(&setting.key).is_some();
            if let Some(watchers) = self.watchers.as_mut().filter(|_| is_personal) {
                watchers.note_change(self.table.get(&setting.key), &setting, fx);
            }
            if let Some(node) = crate::grants::subject_of(&setting.key) {
                self.grant_copies.note_change(&node, &setting, !self.table.has(&setting.key), fx);
            }
            self.has_common_change |= Scope::Common.covers(&setting.key);
            setting.store(&mut fx.batch);
            let kept = self.keep(setting);
            self.changed.push_back(kept);
            self.must_announce = true;
        }
    }

    /// Leaves personal settings out of the answers to a unit that regional nodes give them to.
    pub(crate) fn withhold_personal(&mut self, peer: NodeKey) {
        self.without_personal.insert(peer);
    }

    pub(crate) fn handle_frame(&mut self, peer: NodeKey, frame: SettingsFrame, fx: &mut Effects) {
        if self.authority.is_none() {
            return;
        }
        let scope = self.scope(peer);
        match frame {
            SettingsFrame::Summary(digest) if digest == self.table.digest(scope) => {}
            SettingsFrame::Summary(_) => match self.pulls.get_mut(&peer) {
                Some(pull) => pull.again = true,
                None => self.begin_pull(peer, fx),
            },
            SettingsFrame::AskBuckets => {
                send(peer, SettingsFrame::Buckets(self.table.bucket_digests(scope)), fx);
            }
            SettingsFrame::Buckets(digests) => {
                let Some(pull) = self.pulls.get_mut(&peer) else { return };
                pull.buckets = (0..=u8::MAX).zip(digests).collect();
                // Pulls from several peers start at different buckets, and so share the work.
                let start = (peer.0 as usize % BUCKETS).min(pull.buckets.len());
                pull.buckets.rotate_left(start);
                self.pull_next(peer, fx);
            }
            SettingsFrame::Ask { bucket, after, has } => {
                let scope =
                    if self.without_personal.contains(&peer) { Scope::Common } else { scope };
                let (page, more) =
                    self.table.page(scope, bucket, &after, &has.into_iter().collect());
                send(peer, SettingsFrame::Settings { page, more }, fx);
            }
            SettingsFrame::Settings { page, more } => {
                let Some(pull) = self.pulls.get_mut(&peer) else { return };
                let after = page.last().filter(|_| more).map(|last| last.key.clone());
                let Some(bucket) = pull.asked.pop_front() else { return };
                let bytes: usize =
                    page.iter().flat_map(|it| &it.value).map(|value| value.len()).sum();
                pull.small_pages =
                    if bytes <= SMALL_PAGE_BYTES && !more { pull.small_pages + 1 } else { 0 };
                if let Some(after) = after {
                    pull.ask(peer, bucket, after, &self.table, fx);
                }
                for setting in page {
                    self.receive(peer, setting, fx);
                }
                self.tell_watchers(fx);
                self.pull_next(peer, fx);
            }
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Setting> {
        self.table.get(key)
    }

    pub(crate) fn receive(&mut self, peer: NodeKey, setting: Setting, fx: &mut Effects) {
        if !self.takes(&setting) {
            return;
        }
        if self.table.len() >= SETTINGS_MAX && !self.table.has(&setting.key) {
            refuse(peer, &setting, &format!("there are {SETTINGS_MAX} settings already"));
        } else if is_genuine(peer, &setting, self.authority.as_deref(), &self.revoked) {
            self.may_wait |= self.is_unit && !self.must_announce;
            self.merge(setting, fx);
        }
    }

    /// Whether a setting is news, and is not one that this node gets only by watching it.
    pub(crate) fn takes(&self, setting: &Setting) -> bool {
        self.table.is_superseded_by(setting)
            && (self.copies.is_none() || Kind::of(&setting.key).is_none())
    }

    fn keep(&mut self, setting: Setting) -> Setting {
        let node = setting.key.strip_prefix(REVOKED_NODE_PREFIX);
        if let Some(node) = node.and_then(|name| name.parse::<NodeId>().ok()) {
            match setting.value {
                Some(_) => self.revoked.insert(node.key()),
                None => self.revoked.remove(&node.key()),
            };
        }
        self.grants.apply(&setting);
        self.table.insert(setting)
    }

    fn begin_pull(&mut self, peer: NodeKey, fx: &mut Effects) {
        self.pulls.insert(peer, Pull { scope: self.scope(peer), ..Pull::default() });
        send(peer, SettingsFrame::AskBuckets, fx);
    }

    /// Asks for the next buckets that differ, or ends the pull.
    fn pull_next(&mut self, peer: NodeKey, fx: &mut Effects) {
        // A node that asked every peer for as much would get each setting many times.
        let is_second =
            self.pulls.iter().any(|(other, pull)| *other != peer && pull.asked.len() > 1);
        let Some(pull) = self.pulls.get_mut(&peer) else { return };
        while pull.asked.len()
            < if is_second { 1 } else { (ASKED.start() + pull.small_pages).min(*ASKED.end()) }
            && let Some((bucket, theirs)) = pull.buckets.pop()
        {
            if theirs != 0 && theirs != self.table.bucket_digest(pull.scope, bucket) {
                pull.ask(peer, bucket, String::new(), &self.table, fx);
            }
        }
        if pull.asked.is_empty() {
            self.has_progress |= self.matched.insert(peer);
            if self.pulls.remove(&peer).is_some_and(|pull| pull.again) {
                self.begin_pull(peer, fx);
            }
        }
    }
}

/// Verifies a setting from a peer, and logs a refusal.
fn is_genuine(
    peer: NodeKey,
    setting: &Setting,
    authority: Option<&dyn Authority>,
    revoked: &BTreeSet<NodeKey>,
) -> bool {
    let verdict = if !setting.is_within_limits() {
        Err("it is too large".to_owned())
    } else if revoked.contains(&setting.issuer.key()) {
        Err("its issuer is revoked".to_owned())
    } else {
        authority.map_or(Err(String::new()), |it| it.verify(setting))
    };
    verdict.inspect_err(|cause| refuse(peer, setting, cause)).is_ok()
}

fn refuse(peer: NodeKey, setting: &Setting, cause: &str) {
    tracing::warn!(%peer, issuer = %setting.issuer, cause, "setting refused");
}

fn send(peer: NodeKey, frame: SettingsFrame, fx: &mut Effects) {
    fx.send(peer, Lane::Control, &Frame::Settings(frame));
}
