//! Handles frames that arrive on established links.

use std::collections::BTreeSet;

use bytes::Bytes;
use verge_model::{MessageId, NodeKey, Now};

use super::MeshCore;
use crate::config::NodeInfo;
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{ForwardAck, Frame, WillsFrame};

impl MeshCore {
    /// A frame arrived on a lane.
    pub fn handle_frame(&mut self, peer: NodeKey, lane: Lane, frame: Bytes, now: Now) {
        if !self.fx.established(peer, lane.link()) {
            self.counters.frames_stray += 1;
            return;
        }
        self.counters.frames += 1;
        self.starts.confirm(peer, &mut self.fx.batch);
        self.receivers.tell_time(now.mono);
        self.note_time(now);
        let frame = match self.fx.packing.unpack(peer, lane, frame) {
            Ok(frame) => frame,
            Err(error) => return self.violate(peer, &error.to_string(), now),
        };
        let taken = match Frame::decode(frame) {
            // These leave nothing to settle.
            Ok(Some(Frame::WallClock(body))) => {
                let life = self.greeted.get(&peer).map(|info| (info.incarnation, info.log_id));
                return self.wall_clocks.take(peer, life.unwrap_or_default(), &body, now.mono);
            }
            Ok(Some(Frame::Warnings(body))) => return self.warnings = Some((peer, body)),
            Ok(Some(Frame::Grant(body))) => return self.take_grant(peer, &body, now),
            Ok(Some(Frame::Leaf(body))) => return self.take_leaf_frame(peer, body),
            Ok(Some(Frame::Webhooks(body))) => return self.for_webhooks = Some((peer, body)),
            Ok(Some(Frame::Channel(number, body))) => {
                return self.take_on_channel(peer, number, body);
            }
            Ok(Some(frame)) => self.take(peer, lane, frame, now),
            Ok(None) => {
                self.counters.frames_unknown += 1;
                Ok(())
            }
            Err(error) => Err(error.to_string()),
        };
        if let Err(reason) = taken {
            self.violate(peer, &reason, now);
        }
        self.settle();
    }

    /// A datagram arrived on the fast link.
    pub fn handle_datagram(&mut self, peer: NodeKey, datagram: &[u8], now: Now) {
        if !self.fx.established(peer, LinkKind::Fast) {
            self.counters.frames_stray += 1;
            return;
        }
        self.membership.handle_datagram(datagram, now.mono, &mut self.fx);
        self.settle();
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other frames are of routes and sessions"
    )]
    fn take(&mut self, peer: NodeKey, lane: Lane, frame: Frame, now: Now) -> Result<(), String> {
        if !self.passes(peer, self.own.key(), &frame) {
            return Ok(());
        }
        let fx = &mut self.fx;
        match frame {
            Frame::Hello(_) => return Err("it sent a handshake on a stream".into()),
            Frame::Forward(forward) => self.receivers.handle_forward(peer, forward, fx),
            Frame::ForwardAck(ack) => {
                let is_of_link = ack.log_id == ForwardAck::LOG_OF_LINK;
                let log_id = if is_of_link { self.own.log_id } else { ack.log_id };
                return self.senders.handle_ack(peer, ack.class, log_id, ack.last, fx);
            }
            Frame::Handover(bytes) => fx.push(Output::Handover { from: peer, bytes }),
            Frame::Trail(frame) => fx.push(Output::Trail { from: peer, frame }),
            Frame::Admin(bytes) => fx.push(Output::Admin { from: peer, bytes }),
            Frame::Uplink(bytes) => {
                if self.accepts_uplink(peer) {
                    self.fx.push(Output::Uplink { from: peer, bytes });
                }
            }
            Frame::Relayed(relayed) => return self.take_relayed(peer, relayed, now),
            Frame::Region(routes) if self.membership.is_leaf(peer) => {
                self.leaves.iter_mut().for_each(|leaves| leaves.routes.handle_frame(peer, &routes));
            }
            Frame::Region(routes) => {
                let Some(info) = self.greeted.get(&peer) else { return Ok(()) };
                let Self { regions, own_routes, replicas, .. } = self;
                let wanted = || {
                    let others = replicas.iter().map(|(_, filter)| filter);
                    own_routes.filters().cloned().chain(others).collect()
                };
                return regions.handle_frame(info, *routes, wanted, fx);
            }
            Frame::Retained(bytes) => {
                if !self.greeted.get(&peer).is_some_and(NodeInfo::serves_clients) {
                    return Err("it sent retained messages, but serves no clients".into());
                }
                fx.push(Output::Retained { from: peer, bytes });
            }
            Frame::Transient(record) => fx.push(Output::Transient { from: peer, record }),
            Frame::Twin(addr) => tracing::error!(
                node = %self.own.node_id, %addr, by = %peer,
                "another node presents this node's identity and is refused: stop one of the two, \
                 and give each node a certificate of its own"
            ),
            Frame::Settings(frame) => {
                self.settings.handle_frame(peer, frame, fx);
                self.close_revoked(now);
                self.review_users();
            }
            Frame::Leaving => self.membership.handle_leaving(peer, now.mono, fx),
            Frame::Departures(departures) => {
                if self.accepts_departures(peer, &departures) {
                    self.take_departures(departures);
                }
            }
            Frame::Service(service) => {
                // Every release sends this frame on a new link, after its summary.
                self.settings.note_summarised(peer);
                self.membership.handle_service(peer, service, fx);
                self.review_users();
                if self.may_reshape(peer) {
                    self.refresh_homes();
                    self.review_topology();
                }
            }
            Frame::Suspected(update) => {
                self.membership.handle_suspected(peer, &update, now.mono, fx);
            }
            Frame::Swim(packet) => self.membership.handle_datagram(&packet, now.mono, fx),
            Frame::HeldGrants(held) => self.take_held_grants(peer, &held),
            Frame::NewDisk(step) => self.take_new_disk_step(peer, step, now.mono),
            Frame::AbsentRoutes(body) => {
                return self
                    .take_absent_routes(peer, &body, now.mono)
                    .map_err(|error| error.to_string());
            }
            Frame::Roster(listings) => self.take_roster(peer, listings, now),
            Frame::Neighbours(frame) => self.take_neighbours_frame(peer, frame, now),
            Frame::Topology(frame) => self.take_topology_frame(peer, lane, frame, now.mono),
            Frame::Routed(routed) => return self.take_routed(peer, routed, now),
            Frame::Personal(body) => return self.take_personal(peer, &body),
            _ => return self.take_shared(peer, frame, now),
        }
        Ok(())
    }

    /// Frames of routes and registry: only nodes that share sessions send them.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the callers take the other frames")]
    fn take_shared(&mut self, peer: NodeKey, frame: Frame, now: Now) -> Result<(), String> {
        // Sessions cross regions, and what is known of them does.
        let crosses = matches!(
            frame,
            Frame::RegistryPut(_)
                | Frame::RegistryAck(_)
                | Frame::Superseded(_)
                | Frame::Begun(_)
                | Frame::TakenOver(_)
                | Frame::LookupAsk(_)
                | Frame::LookupReply(_)
                | Frame::Sweep(_)
        );
        let may = |info: &NodeInfo| {
            let both = self.own.serves_clients() && info.serves_clients();
            self.shares_sessions_with(info) || (crosses && both)
        };
        if !self.greeted.get(&peer).is_some_and(may) {
            return Err("it sent session data, but shares no sessions with this node".into());
        }
        let fx = &mut self.fx;
        self.replicas.clocks.tell_time(now.mono);
        match frame {
            Frame::Clock(theirs) => {
                let life = self.greeted.get(&peer).map(|info| (info.incarnation, info.log_id));
                self.replicas.clocks.handle_clock(peer, life.unwrap_or_default(), theirs);
            }
            Frame::RouteOps(_) | Frame::RouteChunk(_) if self.new_disks.holds_for(peer) => {}
            Frame::RouteOps(ops) => {
                self.flushes.touch();
                return self.replicas.handle_ops(peer, ops, fx);
            }
            Frame::RouteChunk(chunk) => {
                self.flushes.touch();
                return self.replicas.handle_chunk(peer, chunk, fx);
            }
            Frame::RouteAck(ack) => self.own_routes.handle_ack(peer, ack.head),
            Frame::RouteChunkAck(ack) => {
                self.own_routes.handle_chunk_ack(peer, ack.head, ack.index);
            }
            Frame::RouteResync(resync) => self.own_routes.handle_resync(peer, resync.head),
            Frame::RegistryPut(put) => self.registry.handle_put(peer, put, fx),
            Frame::RegistryAck(ack) => self.registry.handle_ack(peer, ack, fx),
            Frame::RegistryForget(forget) => self.registry.handle_forget(&forget, fx),
            Frame::Superseded(superseded) => self.registry.handle_superseded(superseded, fx),
            Frame::Begun(begun) => self.registry.handle_begun(peer, begun, fx),
            Frame::TakenOver(ended) => fx.push(Output::TakenOver(ended)),
            Frame::Beginnings(known) if self.membership.is_leaf(peer) => {
                self.registry.handle_leaf_beginnings(known, fx);
            }
            Frame::Beginnings(known) => self.registry.handle_beginnings(known),
            Frame::LookupAsk(ask) if fx.routing.neighbours.contains(&peer) => {
                self.take_neighbour_ask(peer, ask);
            }
            Frame::LookupAsk(ask) => self.registry.handle_ask(peer, ask, now.mono, fx),
            Frame::LookupReply(reply) => self.registry.handle_reply(peer, reply, fx),
            Frame::GroupDigests(digests) => self.registry.handle_groups(peer, digests, fx),
            Frame::BucketDigests(digests) => self.registry.handle_buckets(peer, digests, fx),
            Frame::BucketKeys(keys) => self.registry.handle_keys(peer, keys, fx),
            Frame::BucketTags(tags) => self.registry.handle_tags(peer, tags, fx),
            Frame::RepairWants(wants) => self.registry.handle_wants(peer, &wants, fx),
            Frame::RepairEntries(entries) => self.registry.handle_entries(entries, fx),
            Frame::Sweep(frame) => self.sweeps.handle_frame(peer, frame),
            Frame::FlushAsk(owners) => self.flushes.handle_ask(peer, owners),
            Frame::FlushDone(done) => return self.flushes.handle_done(peer, done, now.mono),
            Frame::Wills(mut frame) => {
                self.screen_wills(peer, &mut frame);
                let fx = &mut self.fx;
                let life = self.greeted.get(&peer).map_or(0, |info| info.incarnation);
                let mut own = BTreeSet::new();
                if let WillsFrame::Published { ids } = &frame {
                    let is_news = |id: &MessageId| {
                        id.node == self.own.key() && !self.wills.is_known_published(*id)
                    };
                    own.extend(ids.iter().copied().filter(is_news));
                    own.extend(ids.windows(2).filter(|it| it[0] == it[1]).map(|it| it[0]));
                }
                self.wills.handle_frame((peer, life), frame, fx);
                if !own.is_empty() {
                    self.wills.own_published(&own, fx);
                }
            }
            _ => debug_assert!(false, "a frame has no handler"),
        }
        Ok(())
    }
}
