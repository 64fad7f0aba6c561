//! Handles link setup, the handshake and link loss.

use std::net::SocketAddr;

use bytes::Bytes;
use verge_model::{Class, Mutation, NodeId, NodeKey, Now, Role};

use super::MeshCore;
use super::settings::REVOKED;
use super::starts::Verdict;
use super::topology::LinkRefusal;
use crate::effects::LinkState;
use crate::membership::TWINS;
use crate::output::{Lane, LinkKind, Output};
use crate::regions::region_key;
use crate::wire::{Features, Frame, Hello};
use crate::{Addresses, MEMBERS_MAX, NodeInfo, WIRE_VERSION};

const COPIED: &str = "this node's data directory is a copy, and needs a new log id";

impl MeshCore {
    /// A link is there. `peer` is who the certificate says it is, `addr` where it was dialled or
    /// came from. If there was one of the same kind, this one takes its place.
    pub fn handle_link_up(&mut self, peer: &NodeId, kind: LinkKind, addr: SocketAddr, now: Now) {
        let key = peer.key();
        self.membership.attached(peer, addr);
        if kind == LinkKind::Fast {
            self.membership.note_attempt(key, now.mono);
        }
        if self.membership.is_quarantined(key, now.mono) {
            let reason = "it broke the protocol a short while ago".to_owned();
            self.fx.push(Output::Close { peer: key, reason });
            return;
        }
        if self.settings.is_revoked(key) {
            return self.refuse(peer.clone(), kind, REVOKED.to_owned());
        }
        if let Err(reason) = self.membership.check_name(peer) {
            self.refuse(peer.clone(), kind, reason);
            return;
        }
        if self.is_sealed() {
            return self.refuse(peer.clone(), kind, LinkRefusal::Changing.to_string());
        }
        self.end_link(key, kind, now);
        self.fx.set_link(key, kind, LinkState::Greeting);
        self.note_greeting(key, kind);
        let frame = self.starts.after(self.hello_for(key), key);
        self.fx.push(Output::Hello { peer: key, kind, frame });
        self.settle();
    }

    /// This node's greeting.
    pub(super) fn hello_for(&self, peer: NodeKey) -> Bytes {
        let hello = Hello {
            version: 1,
            version_max: WIRE_VERSION,
            info: NodeInfo { mesh_addr: self.first_addr, ..self.own.clone() },
            routes: self.replicas.head(peer),
            received: self.receivers.greeting(peer),
            known_incarnation: self.membership.known_incarnation(peer),
        };
        self.features.with_mode(self.mode()).after(&Frame::Hello(hello).encode())
    }

    /// A dial of `addr` reached `peer` and made no new link: the peer is linked already, or another
    /// node was expected there. A member without a link is then dialled at that address.
    pub fn handle_dial_answered(&mut self, peer: &NodeId, addr: SocketAddr) {
        self.membership.attached(peer, addr);
        self.membership.found_at(peer, addr, &mut self.fx);
    }

    /// This node's host names resolve to other addresses. Established links stay.
    pub fn set_addresses(&mut self, addresses: &Addresses, now: Now) {
        self.own.mesh_addr = addresses.advertise.unwrap_or(self.own.mesh_addr);
        self.membership.set_addresses(addresses, now.mono, &mut self.fx);
        self.settle();
    }

    /// The peer's greeting: the first frame on each link, to be handed over before any lane's.
    pub fn handle_hello(&mut self, peer: &NodeId, kind: LinkKind, frame: Bytes, now: Now) {
        self.review_grants(now);
        let key = peer.key();
        match self.fx.link(key, kind) {
            LinkState::Down => {
                self.counters.frames_stray += 1;
                return;
            }
            LinkState::Established => {
                self.violate(key, "it sent two handshakes on one link", now);
                return;
            }
            LinkState::Greeting => {}
        }
        let (features, trailer) = Features::of(&frame);
        // On a relayed link a proof stands there.
        let trailer = if self.fx.is_relayed(key, kind) { &[] } else { trailer };
        let verdict = self.starts.judge(peer, trailer, now.mono);
        if verdict == Verdict::OtherProcess {
            // Two copies of a disk can agree in incarnation and log id.
            for other in LinkKind::ALL.into_iter().filter(|it| *it != kind) {
                if self.fx.established(key, other) {
                    self.end_link(key, other, now);
                    self.refuse(peer.clone(), other, "the node restarted".to_owned());
                }
            }
        }
        let hello = match Frame::decode(frame) {
            Ok(Some(Frame::Hello(hello))) => hello,
            Ok(_) => {
                self.violate(key, "its first frame is not a handshake", now);
                return;
            }
            Err(error) => {
                self.violate(key, &error.to_string(), now);
                return;
            }
        };
        let Some(theirs) = features.mode() else {
            return self.refuse_greeting(peer, kind, LinkRefusal::Release.to_string(), now);
        };
        let is_copy = self.is_copy(key, &hello);
        if is_copy {
            self.close_other_links(key, kind, now);
        }
        let ours = self.take_greeting(key, kind);
        let is_leaf =
            self.leaves.is_some() && hello.info.role == Role::Rsu && theirs.is_leaf_to(ours);
        let accepted = hello
            .validate(&self.own)
            .and_then(|()| if self.settings.is_revoked(key) { Err(REVOKED.into()) } else { Ok(()) })
            .and_then(|()| if is_copy { Err(COPIED.into()) } else { Ok(()) })
            .and_then(|()| self.check_modes(ours, theirs).map_err(|it| it.to_string()))
            .and_then(|()| self.membership.check(peer, &hello.info))
            .and_then(|()| self.admit_shape(key, is_leaf).map_err(|it| it.to_string()))
            .and_then(|()| self.admit_by_grant(&hello.info).map_err(|it| it.to_string()))
            .and_then(|()| self.check_life(key, kind, &hello.info, now));
        if let Err(reason) = accepted {
            if reason.starts_with(TWINS) && self.twins.len() < MEMBERS_MAX {
                self.twins.insert(key, hello.info.mesh_addr);
            }
            return self.refuse_greeting(peer, kind, reason, now);
        }
        self.note_features(&hello.info, features);
        self.take_first_shape(theirs, now);
        self.establish(key, kind, hello, is_leaf, now);
        self.review_spare_links(key, now);
        self.settle();
    }

    fn refuse_greeting(&mut self, peer: &NodeId, kind: LinkKind, reason: String, now: Now) {
        self.take_greeting(peer.key(), kind);
        self.fx.set_link(peer.key(), kind, LinkState::Down);
        self.refuse(peer.clone(), kind, reason);
        self.membership.link_down(peer.key(), now.mono, &self.fx);
        self.settle();
    }

    /// A copy hands no outdated session over, also not to peers that could not tell that it is one.
    fn close_other_links(&mut self, peer: NodeKey, kind: LinkKind, now: Now) {
        for name in Vec::from_iter(self.greeted.values().map(|info| info.node_id.clone())) {
            for other in LinkKind::ALL {
                if (name.key(), other) != (peer, kind) && self.fx.established(name.key(), other) {
                    self.end_link(name.key(), other, now);
                    self.refuse(name.clone(), other, COPIED.to_owned());
                }
            }
        }
    }

    /// The link is gone.
    pub fn handle_link_down(&mut self, peer: NodeKey, kind: LinkKind, now: Now) {
        self.end_link(peer, kind, now);
        self.forget_unlinked(peer);
        self.settle();
    }

    /// Two links of a pair must lead to one life of the peer.
    fn check_life(
        &mut self,
        peer: NodeKey,
        kind: LinkKind,
        info: &NodeInfo,
        now: Now,
    ) -> Result<(), String> {
        let other = match kind {
            LinkKind::Fast => LinkKind::Bulk,
            LinkKind::Bulk => LinkKind::Fast,
        };
        let Some(known) = self.greeted.get(&peer) else { return Ok(()) };
        // Lives on two disks may have one number, if they began in the same minute.
        let life = |info: &NodeInfo| (info.incarnation, info.log_id);
        if !self.fx.established(peer, other) || life(known) == life(info) {
            return Ok(());
        }
        if known.incarnation > info.incarnation && known.log_id == info.log_id {
            return Err("its handshake names an earlier incarnation of a linked node".into());
        }
        let (old, reason) = (known.node_id.clone(), "the node restarted".to_owned());
        self.end_link(peer, other, now);
        self.refuse(old, other, reason);
        Ok(())
    }

    fn establish(&mut self, peer: NodeKey, kind: LinkKind, hello: Hello, is_leaf: bool, now: Now) {
        self.note_time(now);
        let Hello { info, routes, received, known_incarnation, .. } = hello;
        if info.region != self.own.region {
            let is_home = info.role == Role::Regional;
            let region = region_key(&info.region);
            self.registry.place_abroad(peer, region, is_home && self.own.serves_clients());
            if info.role == Role::Rsu && !is_leaf {
                self.registry.note_unit_abroad(peer);
            }
        }
        self.fx.set_link(peer, kind, LinkState::Established);
        if self.fx.is_relayed(peer, kind) {
            self.fx.push(Output::Relayed { peer, kind, up: true });
        } else if [self.own.role, info.role].contains(&Role::Rsu) && self.leaves.is_some() {
            // Between servers, bytes cost less than compressing them.
            self.fx.packing.link_up(peer, kind);
        }
        for lane in Lane::ALL.into_iter().filter(|lane| lane.link() == kind) {
            self.fx.send_encoded(peer, lane, self.wall_clocks.reading(now));
        }
        self.present_grant(peer, kind);
        if kind == LinkKind::Fast {
            self.present_leases(&info);
        }
        self.note_channel_link(peer, kind, true);
        let (shares, life) = (self.shares_sessions_with(&info), info.incarnation);
        let before = self.membership.info(peer).map(|before| before.log_id);
        let has_new_disk = before.is_some_and(|log_id| log_id != info.log_id);
        if shares && has_new_disk {
            self.registry.disk_replaced(peer, now.mono);
        }
        let has_moved = self.membership.info(peer).is_some_and(|it| it.region != info.region);
        self.review_disk(peer, kind, has_new_disk, now.mono);
        self.membership.greeted(&info, is_leaf, now.mono, &mut self.fx);
        self.follow_changed_members(now.mono);
        if has_moved && self.leaves.is_some() {
            self.place_contact(peer);
            self.review_reach(peer);
        }
        let mut behind = self.membership.hear_of_self(known_incarnation, now.mono);
        self.receivers.peer_up(peer, info.log_id, &mut self.fx);
        if let Some(addr) = self.twins.remove(&peer) {
            let lane = Lane::ALL.into_iter().find(|lane| lane.link() == kind);
            self.fx.send(peer, lane.unwrap_or(Lane::Control), &Frame::Twin(addr));
        }
        if kind == LinkKind::Fast {
            self.regions.peer_up(&info, &mut self.fx);
            self.sweeps.peer_up(peer, &mut self.fx);
            self.settings_link_up(peer);
        }
        self.greeted.insert(peer, info);
        if LinkKind::ALL.into_iter().any(|kind| !self.fx.established(peer, kind)) {
            self.hold_behind_servers(peer);
        }
        if kind == LinkKind::Fast {
            self.grants_link_up(peer);
            self.leaf_link_up(peer);
            self.topology_link_up(peer);
            self.fx.send(peer, Lane::Control, &Frame::Service(self.service));
            let departures = self.membership.departures_for(peer);
            if !departures.is_empty() {
                self.fx.send(peer, Lane::Control, &Frame::Departures(departures));
            }
        }
        for class in Class::LOGS.into_iter().filter(|class| Lane::of(*class).link() == kind) {
            if self.senders.has_diverged((peer, life), class, &received) {
                self.fx.push(Output::Diverged { peer, class });
            }
            behind |= !self.senders.peer_up(peer, class, &received, &mut self.fx);
        }
        // What was acknowledged on a link that broke is said again here, for logs whose own link
        // stood all the while.
        for taken in received.iter().filter(|taken| Lane::of(taken.class).link() != kind) {
            let (class, log_id, last) = (taken.class, taken.log_id, taken.last);
            if self.fx.established(peer, Lane::of(class).link()) {
                behind |= self.senders.handle_ack(peer, class, log_id, last, &mut self.fx).is_err();
            }
        }
        if behind {
            self.fx.push(Output::DiskBehind { peer, incarnation: known_incarnation });
        }
        let told = self.may_reshape(peer) && self.refresh_homes();
        if shares && LinkKind::ALL.into_iter().all(|kind| self.fx.established(peer, kind)) {
            self.registry.remind_of_begun(peer, life, &mut self.fx);
        }
        if kind == LinkKind::Fast && !shares {
            self.registry.send_dirty(peer, &mut self.fx);
        }
        if kind == LinkKind::Fast && shares {
            self.replicas.peer_up(peer);
            if !is_leaf {
                self.fx.send(peer, Lane::Control, &Frame::Clock(now.mono.0));
                self.own_routes.peer_up(peer, routes);
                self.flushes.peer_up(peer);
            } else if self.membership.is_neighbour(peer) {
                self.own_routes.peer_up(peer, routes);
            }
            self.ask_source_again(peer);
            self.repeat_takeovers(peer, now.mono);
            let keepers = |client: &_| super::keepers(&self.registry, client);
            self.wills.peer_up(peer, keepers, &mut self.fx);
            if !told {
                self.registry.peer_up(peer, &mut self.fx);
            }
        }
    }

    pub(super) fn end_link(&mut self, peer: NodeKey, kind: LinkKind, now: Now) {
        for other in
            self.fx.ways_by(peer, kind).into_iter().filter(|_| !Mutation::WaysOutliveLinks.is_on())
        {
            self.end_link(other, kind, now);
        }
        let before = self.fx.link(peer, kind);
        let relayed = self.fx.is_relayed(peer, kind);
        self.fx.set_link(peer, kind, LinkState::Down);
        if before == LinkState::Established {
            self.miss(peer, kind, now.mono);
            self.note_channel_link(peer, kind, false);
            self.leaves.iter_mut().for_each(|leaves| leaves.transients.link_down(peer, kind));
            if relayed {
                self.fx.push(Output::Relayed { peer, kind, up: false });
            }
            for class in Class::LOGS.into_iter().filter(|class| Lane::of(*class).link() == kind) {
                self.senders.peer_down(peer, class);
            }
            if kind == LinkKind::Fast {
                self.own_routes.peer_down(peer);
                self.regions.peer_down(peer, now.mono);
                self.flushes.peer_down(peer);
                self.wills.peer_down(peer);
                self.settings.peer_down(peer);
                self.new_disks.link_down(peer);
                self.registry.peer_down(peer, &mut self.fx);
                self.note_time(now);
                self.leaf_link_down(peer);
                self.topology_link_down(peer);
            }
        }
        if before != LinkState::Down {
            self.take_greeting(peer, kind);
            self.membership.link_down(peer, now.mono, &self.fx);
        }
        let linked = |kind| self.fx.link(peer, kind) != LinkState::Down;
        if !LinkKind::ALL.into_iter().any(linked) {
            self.greeted.remove(&peer);
        }
    }

    /// The peer broke the protocol: its links are closed, and it is left alone for a while.
    pub(super) fn violate(&mut self, peer: NodeKey, reason: &str, now: Now) {
        self.counters.violations += 1;
        self.membership.quarantine(peer, now.mono);
        for kind in LinkKind::ALL {
            self.end_link(peer, kind, now);
        }
        self.fx.push(Output::Close { peer, reason: reason.to_owned() });
        self.settle();
    }

    fn refuse(&mut self, peer: NodeId, kind: LinkKind, reason: String) {
        self.counters.refusals += 1;
        self.fx.push(Output::Refused { peer, kind, reason });
    }
}
