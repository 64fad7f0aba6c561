//! Applies [grants](crate::grants) to links and frames.
//!
//! A node sends its own grant and its permits ahead of all else on every lane. A receiver therefore never
//! judges a message by older ones than those under which it was acknowledged.

use std::sync::Arc;

use bytes::Bytes;
use verge_model::{ClientKey, Millis, NodeKey, Now, Role};

use super::MeshCore;
use crate::effects::Effects;
use crate::grants::permits::PERMITS_PREFIX;
use crate::grants::{Excess, GRANT_PREFIX, Grants, Violation, subject_of};
use crate::output::{Lane, LinkKind, Output};
use crate::settings::Setting;
use crate::wire::{Departure, Frame, HeldGrant, WillsFrame};
use crate::{MemberState, NodeInfo};

/// How long after a regional node's return the Wills of its absence may still arrive.
const OUTAGE_AFTERMATH: std::time::Duration = std::time::Duration::from_secs(60);

const WILLS_PERIOD: std::time::Duration = std::time::Duration::from_millis(500);

/// What the links were last checked against.
#[derive(Default)]
pub(super) struct Reviewed {
    version: u64,
    wills_due: Millis,
    /// The frames with this node's grant and permits, each with the issuer that has it anyway.
    own: Vec<(Bytes, Option<NodeKey>)>,
}

impl MeshCore {
    /// Keeps `grants` current and obeys them. Call it before [`Self::open_settings`].
    pub fn obey(&mut self, grants: Arc<Grants>) {
        self.settings.grants = grants;
    }

    /// The grants that it obeys.
    #[must_use]
    pub fn grants(&self) -> &Grants {
        &self.settings.grants
    }

    /// After a change, presents this node's new grant and closes links that exceed theirs.
    pub(super) fn review_grants(&mut self, now: Now) {
        let version = self.grants().version();
        if std::mem::replace(&mut self.reviewed.version, version) == version {
            return;
        }
        self.review_pairs();
        if self.is_own_leaf() {
            // Its confinement may have kept it from becoming a peer.
            self.review_topology();
        }
        let own = self.own_frames();
        let before = std::mem::replace(&mut self.reviewed.own, own);
        let news = Vec::from_iter(
            self.reviewed.own.iter().filter(|frame| !before.contains(frame)).cloned(),
        );
        // The link of a revoked node ends anyway, and it is no offender.
        let admitted = self.greeted.iter().filter(|(peer, _)| !self.settings.is_revoked(**peer));
        let verdicts = admitted.map(|(peer, info)| (*peer, self.grants().review(info)));
        for (peer, verdict) in verdicts.collect::<Vec<_>>() {
            for kind in LinkKind::ALL {
                let via = self.fx.way(peer, kind).map(|way| way.via);
                if verdict.is_err() || via.is_some_and(|via| !self.may_relay(via)) {
                    self.end_link(peer, kind, now);
                } else {
                    present(&news, peer, kind, &mut self.fx);
                }
            }
            if let Err(excess) = verdict {
                self.fx.push(Output::Close { peer, reason: excess.to_string() });
            }
        }
    }

    /// Notes whether a Will waits on a topic that this node is draining.
    pub(super) fn review_own_wills(&mut self, now: Millis) {
        if !self.grants().is_active() || now < self.reviewed.wills_due {
            return;
        }
        self.reviewed.wills_due = now + WILLS_PERIOD;
        let (grants, own) = (self.grants(), self.own.key());
        let is_refused = |(client, topic): (&ClientKey, &str)| {
            !grants.may_publish(own, Some(&client.author()), without_delay(topic))
        };
        grants.set_has_draining_will(
            grants.is_draining(own) && self.wills.own_topics().any(is_refused),
        );
    }

    pub(super) fn present_grant(&mut self, peer: NodeKey, kind: LinkKind) {
        present(&self.reviewed.own, peer, kind, &mut self.fx);
    }

    fn own_frames(&self) -> Vec<(Bytes, Option<NodeKey>)> {
        let grant = self.grants().get(self.own.key());
        let issuers = grant
            .and_then(|grant| grant.permits_after)
            .map(|_| self.grants().all_permits().into_keys());
        let permits = issuers
            .into_iter()
            .flatten()
            .map(|issuer| (format!("{PERMITS_PREFIX}{issuer}"), Some(issuer.key())));
        let keys =
            [(format!("{GRANT_PREFIX}{}", self.own.node_id), None)].into_iter().chain(permits);
        let frame = |(key, issuer): (String, _)| {
            Some((
                Frame::Grant(postcard::to_stdvec(self.settings.get(&key)?).ok()?.into()).encode(),
                issuer,
            ))
        };
        keys.filter_map(frame).collect()
    }

    #[cold]
    pub(super) fn take_grant(&mut self, peer: NodeKey, body: &[u8], now: Now) {
        let Ok(setting) = postcard::from_bytes::<Setting>(body) else { return };
        // A leaf cannot tell an outdated grant of a node that it does not know.
        let is_believed = self.settings.copies.is_none()
            || setting.key.starts_with(PERMITS_PREFIX)
            || self.is_grant_source(peer)
            || subject_of(&setting.key).is_some_and(|node| node.key() == peer);
        if is_believed && self.settings.takes(&setting) {
            self.settings.receive(peer, setting, &mut self.fx);
            self.close_revoked(now);
            self.settle();
        }
    }

    /// Checks a handshake. A grant that may just not have arrived is no violation.
    pub(super) fn admit_by_grant(&self, info: &NodeInfo) -> Result<(), Excess> {
        let is_behind = || {
            self.own.role == Role::Rsu
                && self.servers().next().is_some()
                && !self.servers().any(|server| self.settings.has_matched(server))
        };
        match self.grants().lacks(info) && (self.settings.copies.is_some() || is_behind()) {
            true if self.grants().is_enforced() => Err(Excess::Missing),
            true => Ok(()),
            false => self.grants().admit(info),
        }
    }

    /// A fast link is established. A leaf says which grants it holds.
    pub(super) fn grants_link_up(&mut self, peer: NodeKey) {
        if self.settings.copies.is_some() && self.is_grant_source(peer) {
            let (grants, own) = (Arc::clone(&self.settings.grants), self.own.key());
            let needs = |node| {
                node == own || self.membership.info(node).is_some() || grants.is_for_a_server(node)
            };
            self.settings.follow_grants(peer, needs, &mut self.fx);
        }
    }

    pub(super) fn take_held_grants(&mut self, leaf: NodeKey, held: &[HeldGrant]) {
        self.settings.take_held_grants(leaf, held, &mut self.fx);
        let mut needed = self.listed_to(leaf);
        needed.extend(self.leaves.iter().flat_map(|leaves| leaves.pairs.of(leaf)));
        needed.into_iter().chain([leaf]).for_each(|node| self.share_grant(leaf, node));
        self.settings.share_grant(leaf, &self.own.node_id, &mut self.fx);
    }

    /// Call it before a leaf is told of a node that it may link to.
    pub(super) fn share_grant(&mut self, leaf: NodeKey, node: NodeKey) {
        if let Some(info) = self.membership.info(node) {
            self.settings.share_grant(leaf, &info.node_id, &mut self.fx);
        }
    }

    fn is_grant_source(&self, peer: NodeKey) -> bool {
        self.greeted.get(&peer).is_some_and(|info| info.role != Role::Rsu)
    }

    pub(super) fn may_relay(&self, node: NodeKey) -> bool {
        !self.grants().is_enforced() || self.grants().is_regional(node)
    }

    /// Whether a link through `via` is accepted.
    pub(super) fn accepts_relay(&self, via: NodeKey) -> bool {
        let grants = self.grants();
        grants.is_regional(via) || !grants.refuses(via, Violation::Relay, "it relayed a link")
    }

    /// Uplink frames pass only between a broker and the cloud tier.
    pub(super) fn accepts_uplink(&self, peer: NodeKey) -> bool {
        !self.grants().is_active()
            || self.own.role == Role::Cloud
            || self.greeted.get(&peer).is_some_and(|it| it.role == Role::Cloud)
            || !self.grants().refuses(peer, Violation::Uplink, "it answered as the cloud tier")
    }

    /// Every node repeats the departures that it knows, so only one that would take effect is a violation.
    pub(super) fn accepts_departures(&self, peer: NodeKey, departures: &[Departure]) -> bool {
        let (grants, members) = (self.grants(), &self.membership);
        if grants.is_regional(peer) {
            return true;
        }
        let is_absent = |node| members.info(node).is_some() && !members.is_up(node);
        if let Some(it) = departures.iter().find(|it| it.turn % 2 == 1 && is_absent(it.node.key()))
        {
            grants.refuses(peer, Violation::Decommission, format!("it decommissioned {}", it.node));
        }
        !grants.is_enforced()
    }

    /// Keeps only the Wills that their node may publish.
    pub(super) fn screen_wills(&self, peer: NodeKey, frame: &mut WillsFrame) {
        let (WillsFrame::Keep { wills, .. }, grants) = (frame, self.grants()) else { return };
        for (client, will) in wills {
            will.take_if(|it| {
                let topic = &it.will.topic;
                !grants.accepts(peer, Some(&client.author()), without_delay(topic))
                    && grants.refuses(
                        peer,
                        Violation::Message,
                        format!("it left a Will on {topic:?}"),
                    )
            });
        }
    }

    /// Whether roadside units may have had to publish the Wills of dead nodes, for lack of a regional one.
    #[must_use]
    pub fn lacked_regional_node(&self, now: Millis) -> bool {
        let is_steady = |since: Millis| since + OUTAGE_AFTERMATH <= now;
        let is_regional = |it: &NodeInfo| it.role == Role::Regional && it.region == self.own.region;
        if is_regional(&self.own) {
            return !is_steady(self.settled_at);
        }
        !self.membership.snapshot().iter().any(|it| {
            it.state == MemberState::Alive
                && it.info.as_ref().is_some_and(is_regional)
                && it.since.is_none_or(is_steady)
        })
    }
}

fn present(frames: &[(Bytes, Option<NodeKey>)], peer: NodeKey, kind: LinkKind, fx: &mut Effects) {
    for (frame, _) in frames.iter().filter(|(_, issuer)| *issuer != Some(peer)) {
        for lane in Lane::ALL.into_iter().filter(|lane| lane.link() == kind) {
            fx.send_encoded(peer, lane, frame.clone());
        }
    }
}

/// The topic on which a Will is published in the end.
fn without_delay(topic: &str) -> &str {
    let delayed = topic.strip_prefix("$delayed/").and_then(|rest| rest.split_once('/'));
    delayed.map_or(topic, |(_, topic)| topic)
}
