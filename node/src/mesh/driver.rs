//! The mesh thread's loop: feeds link events, mail, storage completions and time to the hub, and
//! executes its outputs.
//!
//! SWIM datagrams bypass frames that wait for a busy shard.

mod outputs;
mod send;
mod store;
mod uplink;
mod wake;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Sleep;
use verge_broker_core::hub::Hub;
use verge_broker_core::shard::api::Ticket;
use verge_broker_core::shared::NodeShared;
use verge_mesh::{LinkEvent, LinkLoop, LinkStats, Links, Wanted};
use verge_mesh_proto::membership::TWINS;
use verge_mesh_proto::{Addresses, LinkKind};
use verge_model::{ClientKey, Millis, NodeId, NodeKey, Now, Role};
use verge_runtime::clock::Clock;
use verge_service::mesh::leaves;
use verge_service::mesh::links::{core_kind, core_lane};
use verge_service::mesh::names::NameWatch;
use verge_storage::{Batch, Promise, Store};
use verge_storage_rocksdb::WriterHandle;

use super::Sinks;
use super::silence::SilenceWatch;
use super::slack::Slack;
use super::to_shards::ToShards;
use super::view::{MeshView, Seen};
use crate::mailbox::hub::{Found, HubDone, HubItem};
use crate::mailbox::shard::Mailboxes;
use crate::uplink::{RowsRead, Uplink};

/// Link events taken in one turn: what shares one commit.
const EVENTS_MAX: usize = 256;

/// How often the view is made anew when nothing asks for it.
const VIEW_PERIOD: Duration = Duration::from_secs(1);

/// That period for each member, where they are so many that it is longer: an idle node would do little else.
const VIEW_PERIOD_A_MEMBER: Duration = Duration::from_millis(25);

/// For each other member it is made so much later after a change, within that period. A member takes some
/// microseconds, and when one of hundreds comes back there is a change for each.
const VIEW_REST_A_MEMBER: Duration = Duration::from_millis(5);

/// How soon what was refused (a full mailbox, a full writer) is tried again.
const RETRY: Duration = Duration::from_millis(1);

/// For how long the loop works without a pause. In one the runtime looks at the socket and runs its tasks, and the
/// links send and receive some packets, however much mail waits.
const BUSY_RUN_MAX: Duration = Duration::from_millis(1);

/// Pieces of mail from one look at the clock to the next.
const MAIL_A_LOOK: usize = 32;

/// What the loop is made of.
pub(super) struct Parts {
    pub(super) hub: Hub,
    pub(super) shared: Arc<NodeShared>,
    pub(super) links: Option<(Links, LinkLoop)>,
    pub(super) names: NameWatch,
    pub(super) clock: Clock,
    pub(super) writer: WriterHandle,
    pub(super) store: Arc<dyn Store>,
    pub(super) mailboxes: Mailboxes,
    pub(super) uplink: Uplink,
    pub(super) rows: mpsc::Receiver<RowsRead>,
    pub(super) view: Arc<ArcSwap<MeshView>>,
    pub(super) sinks: Sinks,
}

/// The loop.
pub(super) struct Driver {
    hub: Hub,
    shared: Arc<NodeShared>,
    links: Option<Links>,
    events: Option<LinkLoop>,
    names: NameWatch,
    clock: Clock,
    writer: WriterHandle,
    store: Arc<dyn Store>,
    mailboxes: Mailboxes,
    uplink: Uplink,
    rows: mpsc::Receiver<RowsRead>,
    view: Arc<ArcSwap<MeshView>>,
    sinks: Sinks,
    silence: SilenceWatch,
    slack: Slack,
    view_due: Millis,
    /// The soonest that it is made anew.
    view_rests_until: Millis,
    /// When retained messages are looked after.
    tidy_due: Millis,
    mail: VecDeque<HubItem>,
    done: VecDeque<HubDone>,
    /// Since when there was work whenever it was looked for.
    busy_since: Option<Millis>,
    to_shards: ToShards,
    /// Commits the writer refused, and what comes after them.
    commits: VecDeque<Commit>,
    /// When trims that no other commit has taken along get one of their own.
    trims_due: Option<Millis>,
    /// The members whose coming was logged.
    members_up: BTreeSet<NodeKey>,
    /// Who asked for the owner of a session, by the hub's number.
    finding: BTreeMap<u64, oneshot::Sender<Found>>,
    next_find: u64,
    stopping: bool,
}

/// A batch on its way to the writer.
struct Commit {
    /// The hub's name for it; `None` if nobody waits for it.
    ticket: Option<Ticket>,
    batch: Batch,
    promise: Promise,
}

/// What ended a wait.
enum Woken {
    Addresses(Addresses),
    Mail,
    Link(LinkEvent),
    Rows(RowsRead),
    Time,
}

impl Driver {
    pub(super) fn new(parts: Parts) -> Self {
        let Parts {
            hub,
            shared,
            links,
            names,
            clock,
            writer,
            store,
            mailboxes,
            mut uplink,
            rows,
            view,
            sinks,
        } = parts;
        let (links, events) = links.unzip();
        for member in hub.core().members() {
            if member.info.is_some_and(|info| info.role == Role::Cloud) {
                uplink.add_peer(member.node_id.key());
            }
        }
        let mut this = Self {
            hub,
            shared,
            links,
            events,
            names,
            clock,
            writer,
            store,
            to_shards: ToShards::new(Arc::clone(&mailboxes.shards), clock.now().mono),
            mailboxes,
            uplink,
            rows,
            view,
            sinks,
            silence: SilenceWatch::default(),
            slack: Slack::new(clock.now().mono),
            view_due: Millis(0),
            view_rests_until: Millis(0),
            tidy_due: Millis(0),
            mail: VecDeque::new(),
            done: VecDeque::new(),
            busy_since: None,
            commits: VecDeque::new(),
            trims_due: None,
            members_up: BTreeSet::new(),
            finding: BTreeMap::new(),
            next_find: 0,
            stopping: false,
        };
        this.publish(clock.now());
        // The stored ones, before any client is served.
        this.apply_copies();
        this
    }

    /// Turns until told to stop, then leaves the mesh.
    pub(super) async fn run(mut self) {
        // Without links, one timer for all waits, because the runtime wakes the thread once more for each new one.
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        while !self.stopping {
            self.turn();
            let woken = self.wait(timer.as_mut()).await;
            let now = self.clock.now();
            self.take(woken, now);
        }
        let now = self.clock.now();
        self.hub.leave(now);
        self.turn();
        if let Some((links, mut events)) = self.links.take().zip(self.events.take()) {
            tokio::select! {
                () = links.shutdown() => {}
                _ = events.recv(Wanted::Nothing, None) => {}
            }
        }
    }

    /// Waits for anything to do. When the last mail is dealt with, it takes all that is there.
    async fn wait(&mut self, mut timer: Pin<&mut Sleep>) -> Woken {
        let due = self.clock.instant_of(self.next_due());
        let now = self.clock.now().mono;
        let mut gives_way = self.busy_since.take_if(|since| now > *since + BUSY_RUN_MAX).is_some();
        if gives_way {
            tokio::task::yield_now().await;
        }
        let mailbox = self.mailboxes.hub.clone();
        mailbox.set_lingering(self.uplink.lingering());
        let (mail, done) = (&mut self.mail, &mut self.done);
        let mail = std::future::poll_fn(move |cx| {
            if std::mem::take(&mut gives_way) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if mail.is_empty() {
                mailbox.take(cx, mail, done);
            }
            if mail.is_empty() && done.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        });
        let wanted = match (self.to_shards.is_stuck(), self.to_shards.is_full()) {
            (true, _) => Wanted::Nothing,
            (false, true) => Wanted::Datagrams,
            (false, false) => Wanted::All,
        };
        let event = async {
            match &mut self.events {
                Some(events) => events.recv(wanted, Some(due)).await,
                None => {
                    if timer.deadline() != due.into() {
                        timer.as_mut().reset(due.into());
                    }
                    timer.await;
                    None
                }
            }
        };
        let since = &mut self.busy_since;
        since.get_or_insert(now);
        let idle = std::future::poll_fn(|_| {
            *since = None;
            Poll::Pending
        });
        tokio::select! {
            biased;
            addresses = self.names.changed() => Woken::Addresses(addresses),
            () = mail => Woken::Mail,
            Some(rows) = self.rows.recv() => Woken::Rows(rows),
            event = event => event.map_or(Woken::Time, Woken::Link),
            woken = idle => woken,
        }
    }

    fn take(&mut self, woken: Woken, now: Now) {
        self.slack.note_woken(now.mono);
        if self.is_input(&woken) {
            self.slack.note_input(now.mono);
        }
        match woken {
            Woken::Addresses(addresses) => {
                self.hub.set_addresses(&addresses, now);
                self.view_is_old();
            }
            Woken::Mail => self.take_mail(now),
            Woken::Link(event) if self.to_shards.is_full() => self.handle_event(event, now),
            Woken::Link(event) => {
                self.handle_event(event, now);
                for _ in 1..EVENTS_MAX {
                    let next = self.events.as_mut().and_then(LinkLoop::try_recv);
                    let Some(event) = next else { break };
                    self.handle_event(event, now);
                }
            }
            Woken::Rows(rows) => self.uplink.handle_rows(rows, now),
            Woken::Time => {}
        }
        if self.hub.poll_timeout() <= now.mono {
            self.hub.handle_timeout(now);
        }
        self.uplink.handle_timeout(now);
        if let Some(links) = &self.links {
            for (peer, time) in self.silence.check(|peer| links.received(peer), now.mono) {
                self.hub.note_unanswered(peer, time, now);
            }
        }
        if self.view_due <= now.mono {
            self.publish(now);
        }
        if self.tidy_due <= now.mono {
            self.tidy_retained(now);
        }
    }

    fn take_item(&mut self, item: HubItem, now: Now) {
        match item {
            HubItem::Mail(mail) => self.hub.handle_mail(mail, now),
            HubItem::Find(client, answer) => self.find(client, answer, now),
            HubItem::Admin(to, frame) => self.hub.send_admin(to, frame, now),
            HubItem::Serve(service) => self.hub.set_service(service, now),
            HubItem::Forget(node, done) => {
                // Who asked may have gone.
                let _ = done.send(self.hub.forget_node(node, now));
                self.view_due = now.mono;
            }
            HubItem::Issue(settings, done) => {
                self.hub.issue_settings(settings, now);
                self.apply_settings();
                let _ = done.send(());
            }
            HubItem::Stop => self.stopping = true,
        }
    }

    fn take_mail(&mut self, now: Now) {
        for done in std::mem::take(&mut self.done) {
            self.handle_done(done, now);
        }
        for count in 1.. {
            match self.mail.pop_front() {
                Some(item) => self.take_item(item, now),
                // What a burst needed is not kept.
                None => return self.mail = VecDeque::new(),
            }
            let looks = count % MAIL_A_LOOK == 0 && !self.stopping;
            if looks && self.clock.now().mono > now.mono + BUSY_RUN_MAX {
                return;
            }
        }
    }

    fn handle_event(&mut self, event: LinkEvent, now: Now) {
        match event {
            LinkEvent::Up { peer, kind, addr, dialled } => {
                tracing::debug!(%peer, ?kind, %addr, dialled, "link up");
                self.hub.handle_link_up(&peer, core_kind(kind), addr, now);
            }
            LinkEvent::Hello { peer, kind, bytes } => {
                self.hub.handle_hello(&peer, core_kind(kind), bytes, now);
                self.link_established(&peer, kind, now);
            }
            LinkEvent::Down { peer, kind, reason } => {
                if reason.contains(TWINS) {
                    tracing::error!(%peer, reason, "this node is refused");
                }
                tracing::info!(%peer, ?kind, reason, "link down");
                self.hub.handle_link_down(peer.key(), core_kind(kind), now);
                if kind == LinkKind::Bulk {
                    self.uplink.handle_link_down(peer.key());
                }
                self.view_is_old();
            }
            LinkEvent::Frame { peer, lane, bytes } => {
                let _span = tracing::debug_span!("peer", node_key = %peer, ?lane).entered();
                self.hub.handle_frame(peer, core_lane(lane), bytes, now);
            }
            LinkEvent::Datagram { peer, bytes } => self.hub.handle_datagram(peer, &bytes, now),
            LinkEvent::DialAnswered { peer, addr } => {
                self.hub.handle_dial_answered(&peer, addr, now);
            }
            LinkEvent::DialFailed { addr, node, reason, .. } => {
                verge_service::mesh::links::log_failed_dial(addr, &reason);
                self.names.refresh();
                // The name of all nodes also resolves to this one, which is no fault.
                if let Some(own) = node.filter(|node| *node == self.hub.core().own().node_id) {
                    self.hub.handle_dial_answered(&own, addr, now);
                }
            }
        }
    }

    fn link_established(&mut self, peer: &NodeId, kind: LinkKind, now: Now) {
        let key = peer.key();
        if !self.hub.core().is_linked(key, core_kind(kind)) {
            return;
        }
        tracing::info!(%peer, ?kind, "link established");
        self.links.iter().for_each(|links| leaves::quieten(self.hub.core(), links, key, kind));
        self.view_is_old();
        if kind == LinkKind::Bulk {
            self.start_uplink(key, now);
        }
    }

    /// Ends the turn: does what hub and uplink ask for, until they ask for no more.
    fn turn(&mut self) {
        let now = self.clock.now();
        loop {
            self.hub.end_turn(now);
            let mut again = false;
            while let Some(output) = self.hub.poll_output() {
                again |= self.act(output, now);
            }
            again |= self.drive_uplink(now);
            if !again {
                break;
            }
        }
        self.apply_settings();
        self.submit();
        self.defer_trims(now);
        self.to_shards.flush(now.mono);
    }

    fn apply_settings(&mut self) {
        let changed: Vec<_> = std::iter::from_fn(|| self.hub.poll_setting()).collect();
        if !changed.is_empty() {
            (self.sinks.settings)(&changed);
        }
        self.apply_copies();
        self.hub.note_settings_applied();
    }

    fn apply_copies(&mut self) {
        let copies = Vec::from_iter(std::iter::from_fn(|| self.hub.poll_copy()));
        if !copies.is_empty() {
            (self.sinks.copies)(copies);
        }
    }

    fn find(&mut self, client: ClientKey, answer: oneshot::Sender<Found>, now: Now) {
        self.next_find += 1;
        self.finding.insert(self.next_find, answer);
        self.hub.find(self.next_find, client, now);
    }

    fn name_of(&self, node: NodeKey) -> String {
        self.hub.core().info(node).map_or_else(|| node.to_string(), |info| info.node_id.to_string())
    }

    fn view_is_old(&mut self) {
        self.view_due = self.view_due.min(self.view_rests_until);
    }

    fn publish(&mut self, now: Now) {
        let links = self.links.as_ref().map_or_else(Vec::new, Links::links);
        self.count_perished(&links);
        let longest = links.iter().map(|link| link.rtt).max();
        self.hub.note_round_trip(longest.unwrap_or_default());
        for (peer, time) in self.links.iter().flat_map(Links::unanswered) {
            if !self.silence.is_silent(peer) {
                self.hub.note_unanswered(peer, time.filter(|time| !time.is_zero()), now);
            }
        }
        let core = self.hub.core();
        self.uplink.forget_peers(core.forgotten());
        let stats = self.links.as_ref().map_or_else(LinkStats::default, Links::stats);
        let (members, peers) = (core.members(), core.peers());
        let others = u32::try_from(members.len()).unwrap_or(u32::MAX);
        self.view_due = now.mono + VIEW_PERIOD.max(VIEW_PERIOD_A_MEMBER * others);
        self.view_rests_until = now.mono + VIEW_REST_A_MEMBER * others;
        let service = core.service();
        let region_logs = core.region_logs().into_iter().map(|(log, _)| log);
        let seen = Seen { members: &members, peers: &peers, links: &links, service, now };
        let mut view = MeshView::new(core.own(), seen, core.counters(), stats)
            .with_custody(core.held_for_peers())
            .with_region_custody(region_logs.collect(), self.shared.is_leaf());
        view.buddy = self.hub.copies();
        self.view.store(Arc::new(view));
    }
}
