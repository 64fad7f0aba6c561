//! Routes every input of a shard to the subsystem that handles it.
//!
//! | input | comes from | routed by |
//! |---|---|---|
//! | [`Mail`] | other shards, the hub, the admin API | [`Shard::receive`] |
//! | [`Event`] | a client's packet | `handle_event` |
//! | [`Timer`] | the clock | [`Shard::handle_timeout`] |
//! | [`Job`] | work left from earlier turns | [`Shard::handle_more`] |
//! | [`Effect`] | the storage writer's result for a batch | `effect_durable`, `effect_failed` |
//! | a handover frame | another node | `handover/frames.rs` |
//!
//! Each is one exhaustive `match`. Start here to find the code that handles an input.

use verge_broker_types::ids::SessionNo;
use verge_model::{Millis, Now};
use verge_mqtt_proto::packet::ping::PINGRESP;
use verge_mqtt_proto::session::Stored;
use verge_mqtt_proto::{AckKind, Event, ReasonCode};
use verge_storage::StoreError;

use crate::admission::Origin;
use crate::mail::{HubMail, Mail};
use crate::pressure::Slow;
use crate::shard::access::consent::{self, Subject};
use crate::shard::access::{metering, quota, realm_rate};
use crate::shard::api::{Output, Ticket};
use crate::shard::connection::streams::api::Via;
use crate::shard::publish::delayed::Delayed;
use crate::shard::publish::fanout::Asker;
use crate::shard::publish::{early, set_options, unrouted};
use crate::shard::queue::give_way;
use crate::shard::replication::sender::{CopyMail, CopySaid};
use crate::shard::replication::wills::WillMail;
use crate::shard::session::takeover::Taker;
use crate::shard::turn::Effect;
use crate::shard::turn::timers::Timer;
use crate::shard::workers::{self, membership, tell_hub};
use crate::shard::{Shard, admin_command, things};
use crate::things::Input;
use crate::work_queues::QueueMail;

/// Most timers that fire in one turn. The sessions of a failed node time out together, by the ten
/// thousand, and other clients are served in between.
const AT_ONCE_MAX: usize = 256;

/// The same while messages pass through the node. Most timers take a microsecond.
const BESIDE_OTHERS_MAX: usize = 32;

/// Most connections that timers close in such a turn. One takes about 20 µs with its Will.
const ENDED_BESIDE_OTHERS_MAX: usize = 2;

/// Long work that runs one chunk a turn, so that it does not delay other clients.
#[derive(Debug, Clone, Copy)]
enum Job {
    /// Sends retained messages to new subscriptions.
    Retained,
    /// Hands one message to many sessions.
    Fanout,
    /// Loads a long queue before its client is served.
    Preload,
    /// Applies a SUBSCRIBE or UNSUBSCRIBE with many filters.
    Filters,
    /// Deletes the queue of a session that has ended.
    Cleanup,
    /// Tells moving sessions that a peer came up or was decommissioned.
    PeerEvents,
    /// Checks connections against a changed policy.
    Review,
    /// Shortens the largest backlogs while the disk is scarce.
    GiveWay,
}

impl Job {
    /// Every job, in the order in which a turn runs them.
    const ALL: [Self; 8] = [
        Self::Retained,
        Self::Fanout,
        Self::Preload,
        Self::Filters,
        Self::Cleanup,
        Self::PeerEvents,
        Self::Review,
        Self::GiveWay,
    ];
}

/// A timer that fires this late shows that the process was paused.
const LATE: std::time::Duration = std::time::Duration::from_millis(250);

impl Shard {
    /// Mail from another shard, the hub or the administrator.
    pub fn handle_mail(&mut self, mail: Mail, now: Now) {
        match mail {
            Mail::Deliver(deliveries) => {
                self.shared.liveness.note(now.mono);
                self.take_mailed(deliveries, now);
            }
            Mail::Handover { from, frame } => self.handle_handover(from, &frame, now),
            Mail::LookupHint { ticket, entry } => {
                self.owner_known(ticket, entry, now);
            }
            Mail::LookupAnswer { ticket, entry, answered } => {
                self.lookup_answered(ticket, entry, answered, now);
            }
            Mail::Superseded { client, winner, clean } => {
                self.superseded(&client, winner, clean, now);
            }
            Mail::Trail { from, frame } => self.handle_trail(from, *frame, now),
            Mail::TakenOver(ended) => {
                let taker = Taker::Followed(SessionNo(ended.session));
                self.take_when_heard(&ended.client, taker, now);
            }
            Mail::RouteHead { token, head } => self.routed(token, head, now),
            Mail::Flushed { owner, head } => self.flushed(owner, head, now),
            Mail::PasswordChecked { conn, verdict } => self.password_checked(conn, verdict, now),
            Mail::Policy(policy) => {
                super::access::leases::share_policy(self, &policy);
                self.authz.set_policy(policy, &self.shared);
            }
            Mail::Authorized { conn, question, answer, ttl } => {
                self.authorized(conn, (question, answer), ttl, now);
            }
            Mail::QueueRead(page) => self.queue_read(page, now),
            Mail::Barrier => self.handle_barrier(now),
            Mail::LateRoutes => self.make_up(now),
            Mail::PeerUp(peer) => self.peer_up(peer, now),
            Mail::PeerDown(peer) => self.peer_down(peer, now),
            Mail::Will(WillMail::Asked { from, client }) => self.will_asked(from, client),
            Mail::Will(WillMail::Publish { client, will }) => {
                self.publish_kept_will(&client, &will, now);
            }
            Mail::Copy(mail) => self.handle_copy_mail(mail, now),
            Mail::Relieved(no) => self.relieved(no),
            Mail::Publish(messages) => {
                for message in messages {
                    self.publish_own(Origin::System, message, false, now);
                }
            }
            Mail::Ingress(ingress) => self.handle_ingress(ingress, now),
            Mail::Event(event, fields) => self.tally.events.push(event, fields, None),
            Mail::CloseWindows(closing) => self.close_windows(closing, now),
            Mail::Query(query, reply) => {
                self.tally.flush(&self.shared);
                reply(self.answer(&query, now));
            }
            Mail::Kick(client) => self.kick(&client, now),
            Mail::Drain(plan) => {
                tell_hub(QueueMail::Drain(plan.map(|it| it.ends)), &mut self.turn);
                self.set_drain(plan, now);
            }
            Mail::Forgotten(node) => self.peer_forgotten(node, now),
            Mail::Shutdown => self.shut_down(now),
            Mail::Previews(previews) => {
                self.shared.liveness.note(now.mono);
                early::take_previews(self, previews, now);
            }
            Mail::Outputs(outputs, author) => self.take_outputs(*outputs, author.as_ref(), now),
            Mail::ClaimOwnSessions => super::handover::offer::claim_own_sessions(self, now),
            Mail::KeepAlives(path, bulk) => set_options::apply(self, &bulk, path, now),
            Mail::KeepAlive(client, secs, reply) => {
                reply(set_options::change_of(self, &client, secs, now))
            }
            Mail::CountMovedSubscriptions(reply) => {
                reply(self.sealed.subscriptions(|no| self.sessions.get(&no)))
            }
            Mail::AddUsage(done) => {
                metering::add_all_traffic(self, now);
                done(now.mono);
            }
            Mail::RoutesKnown => unrouted::begin(self),
            Mail::ReleaseQos0 => unrouted::release_qos0(self, now),
            Mail::ContactDropped(node) => {
                self.peers.remove(&node);
                self.partition.miss_no_more(node);
            }
            Mail::FencePassed(upto) => super::handover::fence::passed(self, upto, now),
            Mail::Lease(client, mail) => super::handover::leases::take(self, &client, mail, now),
            Mail::Exclusive(answer) => consent::take_answer(self, Subject::Exclusive, &answer),
            Mail::Lost(no, count) => super::queue::losses::add(self, no, count, now),
            Mail::QueuesChanged => membership::review_all(self, now),
            Mail::Offer(offer) => workers::send::take_offer(self, *offer, now),
            Mail::Things(step) => things::commit(self, *step, now),
            Mail::Answer(to, answer) => things::answer(self, to, *answer, now),
            Mail::Command(command, done) => {
                let is_found = admin_command::run(self, *command, now).is_some();
                self.tally.flush(&self.shared);
                done(is_found);
            }
            Mail::Configure(config, _) => admin_command::configure(self, *config, now),
        }
    }

    /// Does what a client asks for on one of its streams. False if the packet must wait: it is to be
    /// read again when the client is.
    pub(in crate::shard) fn handle_event(&mut self, via: Via, event: Event<'_>, now: Now) -> bool {
        let id = via.conn;
        match event {
            Event::Connect(connect) if self.shared.things.is_on() => {
                things::connect(self, id, &connect, now)
            }
            Event::Connect(connect) => self.handle_connect(id, &connect, now),
            Event::Publish(publish) => return self.handle_publish(via, &publish, now),
            Event::Subscribe(subscribe) => return self.handle_subscribe(via, &subscribe, now),
            Event::Unsubscribe(unsubscribe) => {
                return self.handle_unsubscribe(via, &unsubscribe, now);
            }
            Event::Pingreq => {
                self.raise(verge_rules::Event::Ping, id, || []);
                self.write_raw(via, &PINGRESP);
            }
            Event::Disconnect(disconnect) => self.handle_disconnect(id, &disconnect, now),
            Event::Auth(auth) => self.handle_auth(id, &auth, now),
            Event::Puback { packet_id, reason } => {
                if let Some(no) = self.session_of(id) {
                    self.handle_puback(via, no, packet_id, !reason.is_error(), now);
                }
            }
            Event::Pubrec { packet_id, reason } => {
                if let Some(no) = self.session_of(id) {
                    self.handle_pubrec(via, no, packet_id, !reason.is_error(), now);
                }
            }
            Event::Pubrel { packet_id, .. } => {
                if let Some(no) = self.session_of(id) {
                    self.handle_pubrel(via, no, packet_id, now);
                }
            }
            Event::Pubcomp { packet_id, .. } => {
                if let Some(no) = self.session_of(id) {
                    self.handle_pubcomp(via, no, packet_id, now);
                }
            }
        }
        true
    }

    /// Does what is due, or the oldest of it: then [`Shard::poll_timeout`] stays in the past.
    pub fn handle_timeout(&mut self, now: Now) {
        self.note_clock(now);
        let (is_live, conns) = (self.turn.is_live, self.conns.len());
        for _ in 0..if is_live { BESIDE_OTHERS_MAX } else { AT_ONCE_MAX } {
            if is_live && self.conns.len() + ENDED_BESIDE_OTHERS_MAX <= conns {
                break;
            }
            let is_late = self.timers.next_due().is_some_and(|due| due + LATE <= now.mono);
            let Some(timer) = self.timers.pop_due(now.mono) else { break };
            match timer {
                Timer::Connection(conn) if is_late && self.session_of(conn).is_some() => {
                    self.postpone_timeout(conn, now.mono + LATE)
                }
                Timer::Connection(conn) => self.connection_timeout(conn, now),
                Timer::Session(no) => self.session_timeout(no, now),
                Timer::Lookup(ticket) => self.lookup_timeout(ticket, now),
                Timer::Delayed => self.delayed_timeout(now),
                Timer::Replay(conn) => self.replay_timeout(conn),
                Timer::Repeated(no) => self.repeated_timeout(no, now),
                Timer::Retained(no) => self.replay_ready(no),
                Timer::Warnings(no) => self.correct_warnings(no, now),
                Timer::Slow(no) => self.slow_timeout(no, now),
                Timer::Hoard(no) => self.hoard_timeout(no, now),
                Timer::Leave => self.leave_timeout(now),
                Timer::Attend => self.attend_timeout(now),
                Timer::Late(no) => self.late_timeout(no, now),
                Timer::Full(no) => self.full_timeout(no, now),
                Timer::Aged(no) => self.aged_timeout(no, now),
                Timer::Offer(no) => self.offer_timeout(no, now),
                Timer::Rival(conn) => self.conflict_timeout(conn, now),
                Timer::Consent(conn) => consent::handle_timeout(self, conn, now),
                Timer::Trail(no) => self.give_up_trail(no, now),
                Timer::Drain => self.drain_timeout(now),
                Timer::Fill => self.fill_timeout(now),
                Timer::Unrouted => unrouted::begin(self),
                Timer::Restate => self.restate_timeout(now),
                Timer::Workers => workers::send::handle_timeout(self, is_late, now),
                Timer::Tenants => quota::handle_timeout(self, now),
                Timer::Usage => metering::handle_timeout(self, now),
                Timer::Throttle(conn) => realm_rate::resume(self, conn, now),
                Timer::Paced(conn) => super::delivery::pacing::resume(self, conn, now),
                Timer::Waiting => self.waiting_timeout(now),
            }
        }
        self.mark_late(now);
        if let Some(recent) = &mut self.planner.recent {
            recent.handle_timeout(&self.shared, now, &mut self.turn.batch);
        }
    }

    /// When [`Shard::handle_timeout`] wants to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let timer = self.timers.next_due();
        let recent = self.planner.recent.as_ref().and_then(|recent| recent.poll_timeout());
        timer.into_iter().chain(self.turn.marks.poll_timeout()).chain(recent).min()
    }

    /// Whether [`handle_more`](Self::handle_more) has work: the next turn then starts without waiting.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.pace.has_ready() || Job::ALL.into_iter().any(|job| self.is_pending(job))
    }

    /// Sends backlogs and runs one chunk of each long job. The driver calls it once a turn.
    pub fn handle_more(&mut self, now: Now) {
        let rows_max = self.send_backlogs(now);
        for job in Job::ALL {
            self.run_chunk(job, rows_max, now);
        }
    }

    #[inline]
    fn is_pending(&self, job: Job) -> bool {
        match job {
            Job::Retained => self.replays.has_ready(),
            Job::Fanout => !self.fanout.is_empty(),
            Job::Preload => !self.ahead.is_empty(),
            Job::Filters => !self.filters.is_empty(),
            Job::Cleanup => !self.cleanup.is_empty(),
            Job::PeerEvents => !self.peer_events.is_empty(),
            Job::Review => self.authz.is_reviewing(),
            Job::GiveWay => self.holds.giving_way.is_pending(),
        }
    }

    #[inline]
    fn run_chunk(&mut self, job: Job, rows_max: usize, now: Now) {
        match job {
            Job::Retained => self.replay_in_turn(rows_max, now),
            Job::Fanout => self.hand_out_in_turn(rows_max, now),
            Job::Preload => self.read_in_turn(rows_max, now),
            Job::Filters => self.filters_in_turn(rows_max, now),
            Job::Cleanup => {
                let store = self.shared.store();
                if let Some(no) = self.cleanup.step(store, &mut self.turn.batch, rows_max) {
                    self.note_gone(no);
                }
            }
            Job::PeerEvents => self.walk_in_turn(rows_max, now),
            Job::Review if self.authz.is_reviewing() => self.review_in_turn(now),
            Job::GiveWay if self.holds.giving_way.is_pending() => give_way::step(self, now),
            Job::Review | Job::GiveWay => {}
        }
    }

    /// The batch named by `ticket` is durable at its promise, or was not stored.
    pub fn handle_commit(&mut self, ticket: Ticket, result: Result<(), StoreError>, now: Now) {
        // A batch that was lost takes the promises of later ones with it only if they fail too:
        // each has its own result.
        if result.is_err() {
            self.note_unstored();
            self.rewrite.restart(now.mono, &mut self.timers);
            self.forget_recent();
            self.shared.warnings().holders.lock().doubt();
        }
        if let Some(recent) = &mut self.planner.recent {
            recent.committed(ticket, self.turn.last_ticket());
        }
        let (effects, elsewhere) = self.turn.committed(ticket, now.mono);
        match &result {
            Ok(()) => {
                for effect in self.keep_promises(ticket, effects, elsewhere) {
                    self.effect_durable(effect, now);
                    self.turn.end_cause();
                }
            }
            Err(error) => {
                for effect in effects {
                    self.effect_failed(effect, error, now);
                }
            }
        }
        for no in self.turn.uncommitted.end(ticket) {
            if self.shared.router.pressure().get(no) != Some(Slow::Awaited) {
                self.relieved(no);
            }
        }
    }

    /// Does what waited for a batch that is now durable.
    pub(in crate::shard) fn effect_durable(&mut self, effect: Effect, now: Now) {
        match effect {
            Effect::Deliver(_, deliveries) | Effect::Redeliver(deliveries) => {
                self.hand_out(deliveries, now);
            }
            Effect::Previewed(_, of, deliveries) => self.hand_out(of.close(deliveries), now),
            Effect::Replayed(delivery) => {
                let no = delivery.session;
                self.send_replayed(delivery, now);
                self.end_replay(no, now);
            }
            Effect::Waits(delayed) => self.delayed.insert(*delayed, &mut self.timers),
            Effect::Published(delayed) => Delayed::published(&delayed, &self.shared.extensions),
            Effect::Acknowledge { via, kind, packet_id, reason } => {
                self.publishers.acknowledged(via.conn, now.mono);
                self.acknowledge(via, kind, packet_id, reason);
            }
            Effect::Publish { conn, session, packet_id } => {
                self.send_stored(conn, session, packet_id, now)
            }
            Effect::Release { via, packet_id } => {
                self.acknowledge(via, AckKind::Pubrel, packet_id, ReasonCode::Success);
            }
            Effect::Packet { via, packet } => self.write_raw(via, &packet),
            Effect::FinishStream(via) => self.finish_stream(via),
            Effect::Connected { conn, session, session_present } => {
                self.connected(conn, session, session_present, now);
            }
            Effect::Handover { to, frame } => self.send_handover(to, frame),
            Effect::Header { to, frame } => self.send_handover(to, frame.finish(&self.shared)),
            Effect::Vouch(no) => self.vouch(no, now),
            Effect::Resend(no) => self.resend(no, now),
            Effect::Trail { to, frame } => {
                self.turn.outputs.push_back(Output::Hub(HubMail::Trail { to, frame }));
            }
            Effect::Registered { client, entry } => {
                let mail = HubMail::PutRegistry { client, entry };
                self.turn.outputs.push_back(Output::Hub(mail));
            }
            Effect::Claimed { session } => self.claim_stored(session, now),
            Effect::Barrier => self.answer_behind(Asker::Flush),
            Effect::Custody(custody) => custody.0(true),
            Effect::MadeUp => self.made_up(true, now),
            Effect::UnroutedPage => unrouted::page_stored(self, now),
            Effect::ThingRequest(it) => things::submit(self, *it, true),
            Effect::ThingStep(answers) => things::committed(self, answers, now),
            Effect::Collected(all) => tell_hub(QueueMail::Collected(all, true), &mut self.turn),
            Effect::Worker(no) => membership::review(self, no, now),
            Effect::HeaderStored { session, fragment } => {
                self.header_stored(session, fragment, now);
            }
            Effect::EntriesStored { session, fragment } => {
                self.entries_stored(session, fragment, now);
            }
            Effect::Leave(sessions) => self.leave(sessions, now),
            Effect::Spilled(no, number) => self.parking.note_spilled(no, number),
            Effect::Gone(session) => self.is_over(session),
            Effect::WillOver(client) => self.forget_will(client),
            Effect::WillPublished(id) => self.will_published(id),
            Effect::Passed(buddy) => self.answer_behind(Asker::Copies(buddy)),
            Effect::Filled(buddy) => self.say_of_copies(CopySaid::Filled(buddy)),
            Effect::Gathered(gathered) => self.gathered(*gathered, now),
            Effect::Replay(no) => self.replay_ready(no),
            Effect::Arm(no) => self.arm(no),
            Effect::Restated { sessions, failures } => self.restated(&sessions, failures),
        }
    }

    /// Takes back what waited for a batch that was not stored: nothing of it may be said.
    pub(in crate::shard) fn effect_failed(&mut self, effect: Effect, error: &StoreError, now: Now) {
        match effect {
            Effect::Deliver(_, deliveries) => self.deliver_unstored(deliveries, now),
            Effect::Previewed(_, of, deliveries) => {
                self.deliver_unstored(of.close(deliveries), now)
            }
            Effect::Replayed(delivery) => {
                let no = delivery.session;
                self.deliver_unstored(
                    std::iter::once((self.config.index, delivery)).collect(),
                    now,
                );
                self.end_replay(no, now);
            }
            // Their publishers were told long ago that they are kept.
            Effect::Redeliver(mut deliveries) => {
                for (_, delivery) in &mut deliveries {
                    delivery.stored = Stored::Nowhere;
                }
                self.hand_out(deliveries, now);
            }
            Effect::Waits(delayed) => {
                self.shared.extensions.delayed.give_back(delayed.bytes());
            }
            Effect::Published(delayed) => self.delayed.retry(*delayed, now.mono, &mut self.timers),
            Effect::Acknowledge { via, kind, packet_id, .. } => {
                self.refuse(via, kind, packet_id, now);
            }
            // It is stored as it was; what is new is written with all that was not.
            Effect::Connected { conn, session, session_present: true } => {
                self.connected(conn, session, true, now);
            }
            Effect::Connected { conn, .. } => {
                self.refuse_connect(conn, ReasonCode::ServerUnavailable, now);
            }
            Effect::Packet { via, .. } => {
                // A SUBACK or UNSUBACK that cannot be given: the client asks again.
                self.disconnect(via.conn, ReasonCode::ImplementationSpecificError, now);
            }
            // Its row may be left, as after a crash; the stream is over all the same.
            Effect::FinishStream(via) => self.finish_stream(via),
            Effect::Publish { .. } | Effect::Release { .. } => {
                // The client is told again when it connects again.
            }
            Effect::Leave(sessions) => self.stay(sessions, now),
            // They stay in memory.
            Effect::Spilled(..) => {}
            Effect::Replay(no) => self.replay_ready(no),
            Effect::Arm(no) => self.arm(no),
            // Its rows are there still, and mean nothing in this life.
            Effect::Gone(_) | Effect::WillOver(_) | Effect::WillPublished(_) => {}
            // As every failure, it lets all of them be written again.
            Effect::Restated { .. } => {}
            // What was not stored was not promised.
            Effect::Barrier => self.answer_behind(Asker::Flush),
            Effect::Custody(custody) => custody.0(false),
            Effect::MadeUp => self.made_up(false, now),
            Effect::UnroutedPage => unrouted::page_failed(self, now),
            Effect::ThingRequest(it) => things::submit(self, *it, false),
            Effect::ThingStep(_) => self.shared.things.push(Input::Committed(false)),
            Effect::Collected(all) => tell_hub(QueueMail::Collected(all, false), &mut self.turn),
            Effect::Worker(no) => membership::review(self, no, now),
            Effect::Passed(buddy) => self.answer_behind(Asker::Copies(buddy)),
            // What was to be said of them is said again.
            Effect::Filled(buddy) => self.handle_copy_mail(CopyMail::Fill(buddy), now),
            Effect::Gathered(gathered) => self.not_gathered(&gathered),
            Effect::EntriesStored { session, fragment } => {
                tracing::warn!(%error, "log segment entries were not stored; retrying");
                self.entries_not_stored(session, fragment, now);
            }
            Effect::HeaderStored { session, fragment } => {
                tracing::warn!(%error, "a log segment's header was not stored; retrying");
                self.header_not_stored(session, fragment, now);
            }
            // Its homes are told when the session is written again.
            Effect::Registered { .. } => {}
            // It is told whenever the log is.
            Effect::Trail { .. } => {}
            Effect::Vouch(no) => self.vouch(no, now),
            Effect::Resend(no) => self.resend(no, now),
            Effect::Handover { .. } | Effect::Header { .. } | Effect::Claimed { .. } => {
                tracing::warn!(%error, "a handover step was not stored; retrying");
            }
        }
    }
}
