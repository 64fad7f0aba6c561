//! Turns the mesh core's outputs into mail for shards, rows of the turn's batch, or driver work.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::handover::HandoverFrame;
use verge_mesh_proto::{LinkKind, Output as CoreOutput};
use verge_model::{Mutation, NodeKey, Now};
use verge_storage::LogKey;

use super::{Hub, HubOutput};
use crate::mail::Mail;
use crate::rules::input::Raised;
use crate::shard::api::{Ticket, WillMail};

impl Hub {
    /// Takes what the core has to say.
    pub(super) fn drain(&mut self, now: Now) {
        self.take_peer_clocks(now);
        self.release_withheld(now);
        self.watch_trails(now);
        self.pace_stored_sessions();
        while let Some(event) = self.core.poll_channel() {
            self.take_channel_event(event, now);
        }
        while let Some(event) = self.core.poll_contact() {
            self.take_contact_event(event, now);
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                CoreOutput::Hello { peer, kind, frame } => {
                    self.outputs.push_back(HubOutput::Hello { peer, kind, frame });
                }
                CoreOutput::Send { peer, lane, frame } => {
                    self.outputs.push_back(HubOutput::Send { peer, lane, frame });
                }
                CoreOutput::Datagram { peer, bytes } => {
                    self.outputs.push_back(HubOutput::Datagram { peer, bytes });
                }
                CoreOutput::Dial { addr, node, kind } => {
                    self.outputs.push_back(HubOutput::Dial { addr, node, kind });
                }
                CoreOutput::Close { peer, reason } => {
                    self.outputs.push_back(HubOutput::Close { peer, reason });
                }
                CoreOutput::Refused { peer, kind, reason } => {
                    self.outputs.push_back(HubOutput::Refused { peer, kind, reason });
                }
                CoreOutput::JoinUnanswered { addr, attempts } => {
                    self.outputs.push_back(HubOutput::JoinUnanswered { addr, attempts });
                }
                CoreOutput::DiskBehind { peer, incarnation } => {
                    self.outputs.push_back(HubOutput::DiskBehind { peer, incarnation });
                }
                CoreOutput::Diverged { peer, class } => self.diverged(peer, class),
                CoreOutput::Persist { batch, ticket } => self.persist(batch, ticket),
                CoreOutput::MemberUp(info) => self.member_up(info),
                CoreOutput::Service { node, .. } => self.refresh_peer(node),
                CoreOutput::Forgotten { node, messages } => {
                    self.forget_leases(node);
                    self.forgotten(node, messages);
                }
                CoreOutput::MemberDown(node) => {
                    self.refresh_peer(node.key());
                    // Its links may take seconds longer to end.
                    self.set_reachable(node.key(), false);
                    self.begin_taking_back(node.key(), now);
                    self.with_components(now, |all, cx| {
                        all.queues.handle_member_down(node.key(), cx)
                    });
                    self.outputs.push_back(HubOutput::MemberDown(node));
                }
                // A leaf has only the routes of its neighbours.
                CoreOutput::LateRoutes(_) if self.lending.is_some() => {}
                CoreOutput::RemoteRoutes { origin, added, removed } if self.lending.is_some() => {
                    for routes in self.lending.iter_mut().map(|lending| &mut lending.routes) {
                        added.iter().for_each(|route| routes.set(origin, route, true));
                        removed.iter().for_each(|route| routes.set(origin, route, false));
                    }
                }
                CoreOutput::LateRoutes(late) => {
                    if !Mutation::LateRoutesNotMadeUp.is_on()
                        && self.shared.add_late_routes(late, now, &mut self.batch)
                    {
                        self.mail_all(|| Mail::LateRoutes);
                        self.empty_again();
                        self.backfill_for_leaves(now);
                    }
                }
                CoreOutput::RemoteRoutes { origin, added, removed } => {
                    self.take_remote_routes(origin, added, removed);
                }
                CoreOutput::RemoteHead { origin, head } => match &mut self.lending {
                    Some(lending) => lending.routes.set_head(origin, head),
                    None => self.shared.router.set_head(origin, head),
                },
                CoreOutput::Relayed { peer, kind: LinkKind::Fast, up } => match up {
                    true => self.linked(peer, now),
                    false => self.unlinked(peer, now),
                },
                CoreOutput::Relayed { peer, kind: LinkKind::Bulk, up } => {
                    self.outputs.push_back(HubOutput::IndirectLink { peer, is_up: up });
                }
                CoreOutput::RegionRoutes { region, added, removed } => {
                    self.promise_routes(&added);
                    self.shared.router.set_region(region, &added, &removed);
                    self.part.note_routes(region, &added, &removed);
                }
                CoreOutput::RegionReach { region, reachable } => {
                    self.shared.router.set_reachable(region, reachable);
                    self.part.note_reach();
                }
                CoreOutput::Carry { region, class, via, upto, mut records } => {
                    self.attach_receipts(class, upto, &mut records);
                    for record in records {
                        self.batch.append_forward(via, class, record);
                    }
                    self.batch.trim(LogKey::Forward { peer: region, class }, upto);
                    self.durable.carried.push((region, class, upto));
                }
                CoreOutput::Barrier => {
                    // This hub too plans messages for other nodes.
                    let open = !self.batch.is_empty() || !self.durable.is_empty();
                    let last = self.waiting.back().map(|(ticket, _)| *ticket);
                    self.own_barrier = if open { Some(Ticket(self.next_ticket)) } else { last };
                    self.barrier = self.config.shards + u16::from(self.own_barrier.is_some());
                    self.mail_all(|| Mail::Barrier);
                }
                CoreOutput::Flushed { owner, head } => {
                    tracing::debug!(peer = %owner, ?head, "messages routed without its routes arrived");
                    self.mail_all(|| Mail::Flushed { owner, head });
                }
                CoreOutput::Forwarded { origin, log_id, class, seq, record, again } => {
                    let log = (origin, log_id, class, seq);
                    self.accept(log, &record, again, now);
                }
                CoreOutput::Transient { from, record } => self.accept_transient(from, &record, now),
                CoreOutput::ReadForward { peer, class, from_seq, bytes_max } => {
                    let read = HubOutput::ReadForward { peer, class, from_seq, bytes_max };
                    self.outputs.extend(self.taken_back.hold(peer, class, read));
                }
                CoreOutput::Handover { from, bytes } => self.route_handover(from, bytes),
                CoreOutput::Trail { from, frame } => self.hear_of_trail(from, frame, now),
                CoreOutput::Retained { from, bytes } => self.handle_retained(from, &bytes, now),
                CoreOutput::Admin { from, bytes } => {
                    self.outputs.push_back(HubOutput::Admin { from, bytes });
                }
                CoreOutput::Uplink { from, bytes } => {
                    self.outputs.push_back(HubOutput::Uplink { from, bytes });
                }
                CoreOutput::Lookup(answer) => self.looked_up(answer),
                CoreOutput::WillAsked { from, client } => {
                    let to = self.shard_of(&client);
                    let mail = Mail::Will(WillMail::Asked { from, client });
                    self.outputs.push_back(HubOutput::Mail { to, mail });
                }
                CoreOutput::PublishWill { client, will } => {
                    let to = self.shard_of(&client);
                    let mail = Mail::Will(WillMail::Publish { client, will });
                    self.outputs.push_back(HubOutput::Mail { to, mail });
                }
                CoreOutput::WillsPublished(names) => {
                    names.into_iter().for_each(|name| self.shared.wills.tell(name));
                }
                CoreOutput::Superseded { client, winner, clean } => {
                    let to = self.shard_of(&client);
                    let mail = Mail::Superseded { client, winner, clean };
                    self.outputs.push_back(HubOutput::Mail { to, mail });
                }
                CoreOutput::TakenOver(ended) => {
                    let (to, mail) = (self.shard_of(&ended.client), Mail::TakenOver(ended));
                    self.outputs.push_back(HubOutput::Mail { to, mail });
                }
            }
        }
        self.raise_withheld();
    }

    /// Only shards run rules.
    fn raise_withheld(&mut self) {
        for Raised { fields, .. } in std::mem::take(&mut self.planner.withheld().0) {
            let mail = Mail::Event(verge_rules::Event::DeliveryDropped, fields);
            self.outputs.push_back(HubOutput::Mail { to: ShardIndex(0), mail });
        }
    }

    fn route_handover(&mut self, from: NodeKey, frame: Bytes) {
        match HandoverFrame::decode(&frame) {
            Ok(HandoverFrame { client, .. }) => {
                let to = self.shard_of(&client);
                let mail = Mail::Handover { from, frame };
                self.outputs.push_back(HubOutput::Mail { to, mail });
            }
            Err(error) => tracing::warn!(peer = %from, %error, "a handover frame was skipped"),
        }
    }

    /// Lets the shards tell homes of more stored sessions, if those keep up.
    fn pace_stored_sessions(&self) {
        let may = &self.shared.may_tell_homes;
        if !may.load(Ordering::Relaxed) && self.core.homes_keep_up() {
            may.store(true, Ordering::Relaxed);
        }
    }
}
