//! The view of other nodes that a node's threads share.

use bytes::Bytes;
use verge_mesh_proto::regions::BEYOND;
use verge_mesh_proto::{Addresses, LinkKind, NodeInfo, Service};
use verge_model::{Class, NodeKey, Now, Point, Role};

use super::{Hub, HubOutput};
use crate::ledger::{DropReason, Opened, Settled};
use crate::loss_notices::Cut;
use crate::mail::Mail;
use crate::places::Place;
use crate::shared::NodeShared;

/// Rows of a backlog that were read before any peer told its time, which each link does at once.
pub(super) struct ForwardPage {
    pub(super) peer: NodeKey,
    pub(super) class: Class,
    pub(super) from_seq: u64,
    pub(super) rows: Vec<(u64, Bytes)>,
    pub(super) at_end: bool,
}

impl Hub {
    /// Forgets a node that will not come back, here and everywhere; `false`: it is there, or unknown.
    pub fn forget_node(&mut self, node: NodeKey, now: Now) -> bool {
        let forgotten = self.core.forget_node(node);
        self.drain(now);
        forgotten
    }

    pub(super) fn forgotten(&mut self, node: NodeKey, messages: u64) {
        self.forget_trails(node);
        self.forget_entry(node);
        self.give_up_holdings(node);
        self.shared.peer_clocks.forget(node);
        self.share_common_clock();
        tracing::warn!(peer = %node, messages, "node decommissioned; its messages are dropped");
        self.shared.counters.forward_forgotten(usize::try_from(messages).unwrap_or(usize::MAX));
        self.note_versions();
        self.refresh_peers();
        self.mail_all(|| Mail::Forgotten(node));
    }

    /// Shares whether sessions from before realms may exist.
    pub(super) fn note_versions(&mut self) {
        self.shared.realms.note_peers(self.core.has_older_sessions(), &mut self.batch);
    }

    /// Tells the others how this node serves.
    pub fn set_service(&mut self, service: Service, now: Now) {
        self.core.set_service(service);
        self.directory.service = service;
        self.refresh_destination(self.shared.node);
        self.drain(now);
    }

    /// This node's host names resolve to other addresses.
    pub fn set_addresses(&mut self, addresses: &Addresses, now: Now) {
        self.core.set_addresses(addresses, now);
        self.drain(now);
    }

    fn share_common_clock(&self) {
        self.shared.warnings().set_clock_lead(self.shared.peer_clocks.lead());
    }

    /// Shares what the core has learnt of peers' clocks.
    pub(super) fn take_peer_clocks(&mut self, now: Now) {
        self.shared.own_clock.observe(now);
        if self.shared.own_clock.store(&mut self.batch) {
            self.promise = verge_storage::Promise::Synced;
        }
        let mut is_read = false;
        while let Some((node, base)) = self.core.poll_peer_clock() {
            is_read = true;
            let skips = self.core.peer_clock_skips(node);
            let report = self.shared.peer_clocks.set(node, base, skips, now);
            self.share_common_clock();
            let Some((offset_ms, is_wrong)) = report else { continue };
            let peer = self.core.info(node).map(|info| info.node_id.as_str());
            match is_wrong {
                true => tracing::warn!(
                    peer,
                    offset_ms,
                    "the peer's clock differs from this node's; check time synchronisation on both"
                ),
                false => tracing::info!(
                    peer,
                    offset_ms,
                    "the peer's clock agrees with this node's again"
                ),
            }
        }
        let NodeShared { sql, peer_clocks, own_clock, .. } = &*self.shared;
        if is_read && own_clock.is_doubted(now) {
            own_clock.confirm(peer_clocks.lead_over_half(), now);
            if own_clock.lead().is_some() {
                // Peers read the deadlines in this node's backlog by it.
                self.core.restore_clock_skips(own_clock.skips());
                self.core.watch_wall_clock(now);
            }
        }
        let offset =
            is_read.then(|| peer_clocks.offset_for_rows(self.core.own().role == Role::Rsu));
        sql.clock.observe(offset, now, || self.shared.next_message_id().seq);
        if !self.early_pages.is_empty() && !own_clock.is_doubted(now) {
            for ForwardPage { peer, class, from_seq, rows, at_end } in self.early_pages.drain(..) {
                self.core.forward_rows(peer, class, from_seq, rows, at_end);
            }
        }
    }

    pub(super) fn member_up(&mut self, info: NodeInfo) {
        self.refresh_peer(info.key());
        self.taken_back.returned(info.key());
        if self.core.is_linked(info.key(), LinkKind::Fast) {
            self.set_reachable(info.key(), true);
        }
        self.outputs.push_back(HubOutput::MemberUp(info));
    }

    /// Something has changed about one node. A server has thousands of leaves, and looks at that one alone.
    pub(super) fn refresh_peer(&mut self, node: NodeKey) {
        let is_served = self.core.is_leaf(node) && !self.shared.leaves.is_leaf();
        let Some(info) = self.core.info(node).filter(|_| is_served) else {
            return self.refresh_peers();
        };
        let places = &self.shared.places;
        if places.is_forgotten(node) {
            return self.refresh_peers();
        }
        // Before a shard can choose a new member.
        self.review_bound(node);
        places.set_one(node, place_of(info));
        let (peers, is_peer) = (self.shared.peers(), self.is_peer(info));
        match peers.binary_search(&node) {
            Err(at) if is_peer => {
                self.shared.set_peers([&peers[..at], &[node], &peers[at..]].concat())
            }
            Ok(at) if !is_peer => self.shared.set_peers([&peers[..at], &peers[at + 1..]].concat()),
            Ok(_) | Err(_) => {}
        }
        self.refresh_destination(node);
        self.cut_off.ask();
    }

    /// Retained messages go to every member that serves clients, up or down.
    fn is_peer(&self, info: &NodeInfo) -> bool {
        info.serves_clients() && self.core.keeps_link_to(info.key())
    }

    pub(super) fn refresh_peers(&mut self) {
        self.cut_off.ask();
        let own = self.core.own().key();
        let members = self.core.members();
        // Before a shard can choose a new member.
        self.review_bounds(members.iter().map(|member| member.node_id.key()));
        let infos = members.iter().filter_map(|member| self.core.info(member.node_id.key()));
        let infos = infos.chain([self.core.own()]);
        let regional = infos.clone().filter(|info| info.role == verge_model::Role::Regional);
        self.shared.places.set_regional(regional.map(NodeInfo::key).collect());
        self.shared.places.set_forgotten(self.core.forgotten().collect());
        self.shared.places.set_destinations(infos.clone().filter_map(|it| self.destination_of(it)));
        let places = infos.chain(self.core.guests()).map(|info| (info.key(), place_of(info)));
        self.shared.places.set_places(own, places.collect());
        let peers = members.iter().filter_map(|member| {
            let info = self.core.info(member.node_id.key())?;
            self.is_peer(info).then(|| info.key())
        });
        *self.shared.leaves.servers.write() =
            peers.clone().filter(|it| !self.core.is_leaf(*it)).collect();
        self.shared.set_peers(peers.collect());
        *self.shared.leaves.neighbours.write() = self.core.linked_neighbours().collect();
        if let Some(lending) = &mut self.lending {
            lending.regional = self.core.servers().collect();
            lending.routes.retain_heads(|node| self.core.is_leaf(node));
        }
    }
}

/// The ledger counts them, and so raises their event.
pub(super) fn drop_oldest(hub: &mut Hub, Cut { log, notices, earlier_notices }: Cut) {
    let rows = hub.core.drop_oldest(log);
    if log.peer == BEYOND && rows > 0 {
        super::neighbours::forget_receipts(hub, log.class, log.acked + 1..=log.acked + rows);
    }
    // Else the node has been back, and has some of them.
    if rows == log.messages {
        notices
            .into_iter()
            .for_each(|notice| hub.batch.append_forward(log.peer, log.class, notice));
    }
    let messages = rows.saturating_sub(earlier_notices);
    let peer = hub.core.info(log.peer).map(|info| info.node_id.as_str());
    tracing::warn!(
        peer,
        messages,
        "the disk is short; the oldest messages for an absent node were dropped"
    );
    hub.shared.ledger.open(Opened::Accepted, log.class, messages);
    hub.shared.ledger.settle(Settled::Dropped(DropReason::Displaced), log.class, messages);
}

fn place_of(info: &NodeInfo) -> Place {
    let position = info.position.map(Point::from);
    Place { region: info.region.as_str().into(), position, doors: Vec::new() }
}
