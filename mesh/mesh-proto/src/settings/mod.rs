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
//!                 ◀─ Ask(bucket, the hashes it has)     once per differing bucket and page
//! Settings(page)   ─▶
//! ```
//!
//! The core reads two kinds of key itself: [`REVOKED_NODE_PREFIX`] and [grants](crate::grants).

mod setting;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeId, NodeKey};

pub use self::setting::{Authority, KEY_BYTES_MAX, Setting, VALUE_BYTES_MAX};
use self::table::{BUCKETS, Table};
use crate::effects::Effects;
use crate::output::{Lane, LinkKind};
use crate::wire::Frame;

/// Most settings, including removals.
pub const SETTINGS_MAX: usize = 250_000;

/// The start of a key that revokes the node named after it. No node links with a revoked node or
/// accepts its changes.
pub const REVOKED_NODE_PREFIX: &str = "revoked-node/";

/// Shortest time between two announcements, so that a burst of changes shares one.
const ANNOUNCE_PERIOD: Duration = Duration::from_millis(100);

/// A unit with more peers than this waits so long before it announces a change. The servers have told
/// everybody by then, so that no node pulls it from hundreds of peers at once.
const AMONG_MANY: (usize, Duration) = (32, Duration::from_secs(5));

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
        /// The bucket.
        bucket: u8,
        /// The last key of the previous page, or empty.
        after: String,
        /// The hashes of the sender's settings in the bucket.
        has: Vec<u64>,
    },
    /// One page, in the order of keys.
    Settings {
        /// The settings.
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
    /// Changes that the driver has not taken yet.
    changed: VecDeque<Setting>,
    must_announce: bool,
    announce_from: Millis,
    /// Whether this node is a roadside unit.
    pub(crate) is_unit: bool,
    /// Whether the next announcement may still be put off.
    may_wait: bool,
}

/// A pull from one peer.
#[derive(Debug, Default)]
struct Pull {
    /// Buckets to ask for, with the peer's digest. The last is being asked for.
    buckets: Vec<(u8, u64)>,
    /// The peer announced another change meanwhile.
    again: bool,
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
            for peer in fx.peers(LinkKind::Fast).collect::<Vec<_>>() {
                self.peer_up(peer, fx);
            }
        }
    }

    pub(crate) fn peer_up(&self, peer: NodeKey, fx: &mut Effects) {
        if self.table.len() > 0 {
            send(peer, SettingsFrame::Summary(self.table.digest()), fx);
        }
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey) {
        self.pulls.remove(&peer);
    }

    /// Applies and stores a setting that is verified or was issued here, if it is the newest.
    pub(crate) fn merge(&mut self, setting: Setting, fx: &mut Effects) {
        if self.table.is_superseded_by(&setting) {
            setting.store(&mut fx.batch);
            let kept = self.keep(setting);
            self.changed.push_back(kept);
            self.must_announce = true;
        }
    }

    pub(crate) fn handle_frame(&mut self, peer: NodeKey, frame: SettingsFrame, fx: &mut Effects) {
        if self.authority.is_none() {
            return;
        }
        match frame {
            SettingsFrame::Summary(digest) if digest == self.table.digest() => {}
            SettingsFrame::Summary(_) => match self.pulls.get_mut(&peer) {
                Some(pull) => pull.again = true,
                None => self.begin_pull(peer, fx),
            },
            SettingsFrame::AskBuckets => {
                send(peer, SettingsFrame::Buckets(self.table.bucket_digests()), fx);
            }
            SettingsFrame::Buckets(digests) => {
                let Some(pull) = self.pulls.get_mut(&peer) else { return };
                pull.buckets = (0..=u8::MAX).zip(digests).collect();
                // Pulls from several peers start at different buckets, and so share the work.
                let start = (peer.0 as usize % BUCKETS).min(pull.buckets.len());
                pull.buckets.rotate_left(start);
                self.pull_next(peer, String::new(), fx);
            }
            SettingsFrame::Ask { bucket, after, has } => {
                let (page, more) = self.table.page(bucket, &after, &has.into_iter().collect());
                send(peer, SettingsFrame::Settings { page, more }, fx);
            }
            SettingsFrame::Settings { page, more } => {
                let Some(pull) = self.pulls.get_mut(&peer) else { return };
                let after = page.last().filter(|_| more).map(|last| last.key.clone());
                if after.is_none() {
                    pull.buckets.pop();
                }
                for setting in page {
                    self.receive(peer, setting, fx);
                }
                self.pull_next(peer, after.unwrap_or_default(), fx);
            }
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Setting> {
        self.table.get(key)
    }

    pub(crate) fn receive(&mut self, peer: NodeKey, setting: Setting, fx: &mut Effects) {
        if !self.table.is_superseded_by(&setting) {
            return;
        }
        let verdict = if !setting.is_within_limits() {
            Err("it is too large".to_owned())
        } else if self.is_revoked(setting.issuer.key()) {
            Err("its issuer is revoked".to_owned())
        } else if self.table.len() >= SETTINGS_MAX && !self.table.has(&setting.key) {
            Err(format!("there are {SETTINGS_MAX} settings already"))
        } else {
            self.authority.as_ref().map_or(Err(String::new()), |it| it.verify(&setting))
        };
        match verdict {
            Ok(()) => {
                self.may_wait |= self.is_unit && !self.must_announce;
                self.merge(setting, fx);
            }
            Err(cause) => tracing::warn!(%peer, issuer = %setting.issuer, cause, "setting refused"),
        }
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
        self.pulls.insert(peer, Pull::default());
        send(peer, SettingsFrame::AskBuckets, fx);
    }

    /// Asks for the next page that may differ, or ends the pull.
    fn pull_next(&mut self, peer: NodeKey, mut after: String, fx: &mut Effects) {
        let Some(pull) = self.pulls.get_mut(&peer) else { return };
        while let Some(&(bucket, theirs)) = pull.buckets.last() {
            if theirs != 0 && theirs != self.table.bucket_digest(bucket) {
                let has = self.table.hashes(bucket, &after);
                return send(peer, SettingsFrame::Ask { bucket, after, has }, fx);
            }
            pull.buckets.pop();
            after.clear();
        }
        if self.pulls.remove(&peer).is_some_and(|pull| pull.again) {
            self.begin_pull(peer, fx);
        }
    }
}

fn send(peer: NodeKey, frame: SettingsFrame, fx: &mut Effects) {
    fx.send(peer, Lane::Control, &Frame::Settings(frame));
}
