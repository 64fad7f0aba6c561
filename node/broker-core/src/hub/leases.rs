//! The hub's part in [leases](crate::leases): a leaf tells its servers, and a server acts on its table.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_mesh_proto::grants::confinement::Screen as _;
use verge_mesh_proto::{LinkKind, MeshCore};
use verge_model::{Class, ClientKey, Millis, NodeKey, Now};
use verge_mqtt_proto::TopicFilter;

use super::Hub;
use crate::hub::HubOutput;
use crate::leases::frame::{Change, LeaseFrame, Question};
use crate::leases::sweep::Sweep;
use crate::leases::{Elsewhere, Ends, Facts, Output, Screening};
use crate::leaves::LeafFrame;
use crate::mail::{LeaseMail, Mail};
use crate::planner::{Moved, MovedMessage};
use crate::record::{ForwardRecord, message_from_afar};
use crate::shared::NodeShared;
use crate::things::Input;

/// How long a change that no server waits for may wait for one that does.
const CHANGES_WAIT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Leasing {
    /// At a leaf, what its servers have not been told.
    untold: Vec<Change>,
    /// The version of the grants that it has followed.
    version: u64,
    due: Option<Millis>,
    /// At a leaf.
    sweep: Sweep,
}

impl Leasing {
    #[inline]
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.due.into_iter().chain(self.sweep.poll_timeout()).min()
    }
}

struct Known<'a> {
    core: &'a MeshCore,
    shared: &'a NodeShared,
}

impl Facts for Known<'_> {
    fn ends(&self, leaf: NodeKey) -> Ends {
        Class::ALL.map(|class| self.core.log_place(leaf, class).last)
    }

    fn are_neighbours(&self, one: NodeKey, other: NodeKey) -> bool {
        self.core.are_neighbours(one, other)
    }

    fn may_be_abroad(&self, client: &ClientKey, leaf: NodeKey) -> bool {
        self.core.may_be_abroad(client, leaf)
    }

    fn session(&self, client: &ClientKey, leaf: NodeKey) -> Option<Elsewhere> {
        let entry = match self.core.is_registry_replica(client) {
            true => self.core.registry_entry(client),
            false => self.shared.stored_entry(client),
        };
        Elsewhere::of(&entry?, leaf)
    }
}

/// At a leaf.
impl Hub {
    /// Tells the servers what shards have changed. Call it before any other mail of theirs is taken.
    #[inline(never)]
    pub(super) fn tell_leases(&mut self, now: Now) {
        let news = self.shared.leases.holdings.take_news();
        // Only the area of a unit lets its clients keep others out.
        let is_awaited = |it: &Change| matches!(it, Change::Left(_));
        let is_urgent = news.is_urgent
            || news.changes.iter().any(is_awaited)
                && self.shared.grants.area(self.shared.node).is_some();
        self.leasing.untold.extend(news.changes);
        if is_urgent || self.leasing.due.is_some_and(|due| due <= now.mono) {
            self.leasing.due = None;
            let frames = Screening::frames_of(std::mem::take(&mut self.leasing.untold));
            self.send_to_servers(&frames);
        } else if !self.leasing.untold.is_empty() {
            self.leasing.due.get_or_insert(now.mono + CHANGES_WAIT);
        }
    }

    fn send_to_servers(&mut self, frames: &[Vec<u8>]) {
        for server in Vec::from_iter(self.core.servers().filter(|_| self.shared.leaves.is_leaf())) {
            frames.iter().for_each(|body| self.core.send_leaf_frame(server, body));
        }
    }

    pub(super) fn ask_server(&mut self, server: NodeKey, question: Question) {
        self.core
            .send_leaf_frame(server, &LeafFrame::Lease(LeaseFrame::Question(question)).encode());
    }

    fn request_sweep(&mut self) {
        if self.shared.is_confined() && self.shared.grants.enforces_leases() {
            self.leasing.sweep.request();
        }
    }

    /// Without a link there is nobody to take a session. The next link begins another sweep.
    fn sweep(&mut self, now: Now) {
        let server = self.core.servers().find(|it| self.core.is_linked(*it, LinkKind::Fast));
        for client in self.leasing.sweep.step(&self.shared, now.mono) {
            server
                .into_iter()
                .for_each(|it| self.mail_lease(client.clone(), LeaseMail::Narrowed(it)));
        }
    }

    fn take_verdict(&mut self, server: NodeKey, frame: LeaseFrame) {
        let (client, mail) = match frame {
            LeaseFrame::Refused(client, cause) => {
                self.shared.leases.holdings.note_refused(&client);
                (client, LeaseMail::Refused(cause))
            }
            LeaseFrame::Recalled(client) => (client, LeaseMail::Recalled(server)),
            LeaseFrame::Granted(_) => return self.core.repeat_registry_puts(server),
            LeaseFrame::Permissions(digest) => {
                return self.shared.leases.servers.set(server, digest);
            }
            LeaseFrame::Answer(answer) => (answer.client.clone(), LeaseMail::Answer(answer.into())),
            LeaseFrame::Probe { client, is_on } => (client, LeaseMail::Probe(is_on)),
            LeaseFrame::Presenting
            | LeaseFrame::Presented
            | LeaseFrame::Changes(_)
            | LeaseFrame::Question(_) => return,
        };
        self.mail_lease(client, mail);
    }

    fn mail_lease(&mut self, client: ClientKey, mail: LeaseMail) {
        let shard = self.shard_of(&client);
        self.outputs
            .push_back(HubOutput::Mail { to: shard, mail: Mail::Lease(Box::new(client), mail) });
    }
}

impl Hub {
    pub(super) fn take_lease_frame(&mut self, peer: NodeKey, frame: LeaseFrame, now: Now) {
        if !self.shared.leaves.is_server() {
            return self.take_verdict(peer, frame);
        }
        let (Self { core, shared, .. }, mut table) = (&*self, self.shared.leases.table());
        table.set_time(now);
        table.handle_frame(peer, frame, &Known { core, shared }, shared);
        drop(table);
        // A refusal must precede the answer to the lookup that follows.
        self.act_on_leases(now);
    }

    /// The fast link to a peer has begun or ended.
    pub(super) fn reset_lease_link(&mut self, peer: NodeKey, now: Now) {
        if !self.shared.leaves.is_server() {
            self.shared.leases.servers.set(peer, None);
            if self.core.servers().any(|it| it == peer) {
                self.request_sweep();
            }
            return;
        }
        let mut table = self.shared.leases.table();
        table.set_time(now);
        if self.core.is_leaf(peer) {
            table.handle_link(peer, self.core.is_linked(peer, LinkKind::Fast));
        } else {
            drop(table);
            self.forget_leases(peer);
        }
    }

    pub(super) fn forget_leases(&mut self, node: NodeKey) {
        let suppressed = self.shared.leases.table().forget(node);
        if self.core.info(node).is_some() && !suppressed.is_empty() {
            self.set_remote_routes(node, &suppressed, &[]);
        }
    }

    /// Another node's routes have changed.
    pub(super) fn take_remote_routes(
        &mut self,
        origin: NodeKey,
        mut added: Vec<Arc<str>>,
        mut removed: Vec<Arc<str>>,
    ) {
        self.promise_routes(&added);
        if self.shared.leaves.is_server() && self.core.is_leaf(origin) {
            self.shared.leases.table().screen_routes(
                origin,
                &mut added,
                &mut removed,
                &self.shared,
            );
        }
        self.set_remote_routes(origin, &added, &removed);
    }

    fn set_remote_routes(&mut self, origin: NodeKey, added: &[Arc<str>], removed: &[Arc<str>]) {
        self.shared.router.set_remote(origin, added, removed);
        self.part.note_routes(origin, added, removed);
        self.exclusive.note_routes(origin, added, removed);
    }

    /// Whether a peer may be told of a topic's retained value.
    pub(super) fn shows_retained(&self, peer: NodeKey, topic: &str, is_asked: bool) -> bool {
        !self.core.screens(peer)
            || self.shared.leases.table().shows_retained(peer, topic, is_asked, &self.shared)
    }

    /// The permissions have changed.
    pub(super) fn follow_rights(&mut self, now: Now) {
        if !self.shared.leaves.is_server() {
            return self.request_sweep();
        }
        let mut table = self.shared.leases.table();
        table.set_time(now);
        table.follow_rights(&self.shared);
    }

    /// Ends the turn of a leaf or a server.
    pub(super) fn end_lease_turn(&mut self, now: Now) {
        let version = self.shared.grants.version();
        let is_changed = std::mem::replace(&mut self.leasing.version, version) != version;
        if is_changed {
            self.follow_rights(now);
        }
        if self.shared.leaves.is_server() {
            let (Self { core, shared, .. }, mut table) = (&*self, self.shared.leases.table());
            table.set_time(now);
            table.handle_timeout(&Known { core, shared }, shared);
            drop(table);
            return self.act_on_leases(now);
        }
        if is_changed
            && self.shared.grants.is_active()
            && self.shared.leases.holdings.set_telling(true)
        {
            self.send_to_servers(&Screening(Arc::clone(&self.shared)).opening_frames());
        }
        if self.leasing.due.is_some_and(|due| due <= now.mono) {
            self.tell_leases(now);
        }
        if self.leasing.sweep.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.sweep(now);
        }
    }

    /// Call it before the turn's batch is handed out: a reassigned message must be stored before its row is trimmed.
    pub(super) fn act_on_leases(&mut self, now: Now) {
        loop {
            let mut table = self.shared.leases.table();
            let outputs = table.take_outputs();
            self.leasing.due = table.poll_timeout();
            drop(table);
            if outputs.is_empty() {
                return;
            }
            outputs.into_iter().for_each(|output| self.act_on(output, now));
            self.drain(now);
        }
    }

    fn act_on(&mut self, output: Output, now: Now) {
        match output {
            Output::Send(leaf, frame) => {
                self.core.send_leaf_frame(leaf, &LeafFrame::Lease(frame).encode())
            }
            Output::Resume(leaf) => self.core.resume_logs(leaf),
            Output::Widened(leaf) => {
                if self.shared.grants.enforces_leases() {
                    self.shared.things.push(Input::Widened(leaf));
                }
            }
            Output::Reindexed(leaf) => {
                self.core.offer_withheld_users(leaf);
                self.shared.things.push(Input::Widened(leaf));
            }
            Output::Opened(leaf, filters) => self.tell_of_opened(leaf, &filters, now),
            Output::Route { leaf, route, is_admitted: true } => {
                self.set_remote_routes(leaf, &[route], &[])
            }
            Output::Route { leaf, route, .. } => self.set_remote_routes(leaf, &[], &[route]),
            Output::Reassign { leaf, record, groups } => self.reassign(leaf, &record, groups, now),
        }
    }

    fn reassign(&mut self, leaf: NodeKey, record: &Bytes, groups: Vec<Arc<str>>, now: Now) {
        let row = self.shared.next_message_id();
        let Ok(ForwardRecord { message, targets, .. }) = ForwardRecord::decode(record) else {
            return;
        };
        let Ok(message) = message_from_afar(message, row) else { return };
        for group in groups.into_iter().filter_map(|name| TopicFilter::try_from(name).ok()) {
            let hops = targets.hops.saturating_add(1);
            let moved = MovedMessage { message: &message, group: &group, hops, not: &[leaf] };
            // Two leaves that may not read it must not pass it to and fro.
            let moved =
                (hops < 8).then(|| self.planner.give_other(moved, false, now, &mut self.batch));
            match moved.flatten() {
                Some(Moved::Here(shard, delivery)) => {
                    self.durable.deliveries.push((shard, delivery))
                }
                Some(Moved::Transient(to, class, record)) => self.send_transient(to, class, record),
                Some(Moved::Forwarded) => {}
                None => self.shared.counters.share_unserved(1),
            }
        }
        self.promise = self.shared.rules.custody_promise(message.topic.as_str(), self.promise);
    }
}
