//! A leaf's dealings with its neighbours: [loans](crate::leaves::loans), and questions about its sessions.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use verge_broker_types::message::message_from_record;
use verge_mesh_proto::regions::BEYOND;
use verge_mesh_proto::{LinkKind, MeshCore, NeighbourAsk, RegistryEntry};
use verge_model::{Class, Extent, Millis, NodeKey, Now};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::record::MessageRecord;
use verge_storage::{LogKey, StoreRows as _};

use super::Hub;
use crate::debts;
use crate::leaves::loans::Loans;
use crate::leaves::neighbour_routes::NeighbourRoutes;
use crate::leaves::receipts::{self, Receipt, Receipts};
use crate::leaves::{LeafFrame, Lent, Onward, Served};
use crate::ledger::Qos0Drop;
use crate::planner::Plan;
use crate::record::ForwardRecord;
use crate::router::ForwardTargets;
use crate::shared::NodeShared;

/// A message that a server may have cannot be lent. So one that a neighbour wants goes only to a server that
/// was heard this recently, and otherwise waits for the answer to a probe.
const HEARD_WITHIN: Duration = Duration::from_millis(250);

/// Most messages of a class that are looked at in one turn.
const PAGE_ROWS: usize = 512;
const PAGE_BYTES: usize = 1024 * 1024;

/// What a leaf knows of its servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Servers {
    /// One sent a frame then.
    Heard(Millis),
    Probed,
    /// Each is silent or has no link.
    Out,
}

#[derive(Debug)]
pub(super) struct Lending {
    pub(super) routes: NeighbourRoutes,
    /// The regional nodes of this region.
    pub(super) regional: Vec<NodeKey>,
    servers: Servers,
    classes: [Log; Class::ALL.len()],
    /// When a turn is needed although nothing else happens.
    due: Option<Millis>,
}

#[derive(Debug, Default)]
struct Log {
    loans: Loans,
    /// Whether the log may have messages beyond those that were seen.
    has_unseen: bool,
    /// Whether it has one that waits for the probe.
    is_probing: bool,
    /// The hub's last batch with a row of [`receipts`], until it is committed.
    storing: Option<u64>,
    /// The last message that was given to a server.
    carried: u64,
}

impl Lending {
    pub(super) fn restore(shared: &NodeShared) -> Self {
        let log = |class| Log {
            loans: Loans::restore(class, shared.store()),
            has_unseen: true,
            ..Log::default()
        };
        let (routes, classes) = (NeighbourRoutes::default(), Class::ALL.map(log));
        Self { routes, regional: Vec::new(), servers: Servers::Out, classes, due: None }
    }

    /// A link has begun or ended. A probe may be lost with it, and has not gone on a new one.
    pub(super) fn note_link(&mut self) {
        if self.servers == Servers::Probed {
            self.servers = Servers::Heard(Millis(0));
        }
    }

    /// The messages that wait outside the log for a receipt.
    pub(super) fn aside(&self) -> u64 {
        self.classes.iter().map(|log| log.loans.aside).sum()
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.due
    }
}

/// Deletes the receipts of lent messages that were dropped.
pub(super) fn forget_receipts(hub: &mut Hub, class: Class, places: std::ops::RangeInclusive<u64>) {
    let receipts = Receipts { class, store: hub.shared.store(), is_void: &|_| true };
    if let Err(error) = receipts.attach(&mut [], places, &mut hub.batch) {
        tracing::error!(%error, "receipts cannot be deleted");
    }
}

impl Hub {
    /// A frame has come on the fast link of a peer.
    pub(super) fn note_server_heard(&mut self, peer: NodeKey, now: Now) {
        if let Some(lending) = &mut self.lending
            && lending.regional.contains(&peer)
        {
            lending.servers = Servers::Heard(now.mono);
        }
    }

    /// A message for the servers is stored. Call it before the core is told.
    pub(super) fn note_upward(&mut self, class: Class, record: &[u8], now: Now) {
        let Some(lending) = &mut self.lending else { return };
        lending.classes[class as usize].has_unseen = true;
        if self.awaits_server(record, now)
            && let Some(lending) = &mut self.lending
        {
            lending.classes[class as usize].is_probing = true;
            self.core.hold_upward(class, true);
        }
    }

    /// Whether a neighbour wants a message, and no server is known to be there. Probes them if so.
    fn awaits_server(&mut self, record: &[u8], now: Now) -> bool {
        let Some(lending) = &self.lending else { return false };
        let is_recent =
            matches!(lending.servers, Servers::Heard(at) if now.mono < at + HEARD_WITHIN);
        if is_recent || lending.routes.is_empty() || self.loan_of(record, now).is_none() {
            return false;
        }
        if let Some(lending) = &mut self.lending
            && let Servers::Heard(_) = lending.servers
        {
            lending.servers = Servers::Probed;
            for server in &lending.regional {
                self.core.send_leaf_frame(*server, &LeafFrame::Probe.encode());
            }
        }
        true
    }

    /// Gives a message that no log holds to the neighbours instead of a server, if those are out. Returns
    /// whether it did.
    pub(super) fn lend_transient(&mut self, class: Class, record: &[u8], now: Now) -> bool {
        let is_out = self.lending.as_ref().is_some_and(|lending| lending.servers == Servers::Out);
        let loan = (self.awaits_server(record, now) && is_out).then(|| self.loan_of(record, now));
        let Some(Loan { record, to, .. }) = loan.flatten() else { return false };
        let record = record.encode();
        to.into_iter().for_each(|node| _ = self.core.send_transient(node, class, record.clone()));
        self.shared.counters.dropped_qos0_for(Qos0Drop::Unlinked, class, 1);
        true
    }

    /// Lends what is due, and decides which classes may go to the servers.
    pub(super) fn end_lending_turn(&mut self, now: Now) {
        let Self { lending: Some(lending), core, shared, .. } = self else { return };
        let answers = |node: NodeKey| {
            core.is_linked(node, LinkKind::Fast) && shared.silences.since(node).is_none()
        };
        match (lending.regional.iter().copied().any(answers), lending.servers) {
            (false, _) => lending.servers = Servers::Out,
            (true, Servers::Out) => lending.servers = Servers::Heard(now.mono),
            (true, Servers::Heard(_) | Servers::Probed) => {}
        }
        let lends = lending.servers == Servers::Out && core.linked_neighbours().any(answers);
        lending.due = None;
        for class in Class::ALL {
            if lends {
                self.lend(class, now);
            }
            let Self { lending: Some(lending), core, shared, .. } = self else { return };
            let log = &mut lending.classes[class as usize];
            log.is_probing &= lending.servers == Servers::Probed;
            let is_member = |node| core.info(node).is_some();
            let wait = log.loans.review(now.mono, shared.doubt.limit, is_member);
            let more = (lends && log.has_unseen).then_some(now.mono);
            lending.due = lending.due.into_iter().chain(wait.until).chain(more).min();
            core.hold_upward(
                class,
                lends || log.is_probing || wait.holds_log || log.storing.is_some(),
            );
            if log.loans.aside > 0 && !log.loans.has_doubt() && log.storing.is_none() {
                self.put_back(class);
            }
        }
        self.hold_fences();
    }

    /// A fence says that all is routed, which a message that is set aside is not.
    pub(super) fn hold_fences(&mut self) {
        self.core.hold_fences(self.lending.as_ref().is_some_and(|lending| lending.aside() > 0));
    }

    /// The doubt about the messages that are set aside has ended.
    #[cold]
    fn put_back(&mut self, class: Class) {
        let is_void = |receipt: &Receipt| is_void(&self.core, receipt);
        let receipts = Receipts { class, store: self.shared.store(), is_void: &is_void };
        let (Ok(count), ticket) = (receipts.put_back(&mut self.batch), self.next_ticket) else {
            return;
        };
        let Some(lending) = &mut self.lending else { return };
        let log = &mut lending.classes[class as usize];
        // Only a look that finds none tells that the last page was stored.
        log.loans.aside = if count == 0 { 0 } else { log.loans.aside.saturating_sub(count).max(1) };
        log.storing = Some(ticket);
        log.loans.store(class, &mut self.batch);
    }

    /// Lends the next messages of a class.
    fn lend(&mut self, class: Class, now: Now) {
        let Some(log) = self.log_of(class).filter(|log| log.has_unseen) else { return };
        let (from, mut has_lent) = (log.loans.seen.max(log.carried) + 1, false);
        let key = LogKey::Forward { peer: BEYOND, class };
        let rows =
            self.shared.store().read_log(key, from, PAGE_ROWS, PAGE_BYTES).unwrap_or_default();
        // The reserve of a disk is not for copies.
        let rows = if self.shared.storage.is_refusing() { Vec::new() } else { rows };
        for (place, bytes) in &rows {
            let Some(Loan { mut record, qos, to }) = self.loan_of(bytes, now) else { continue };
            let Some(lending) = &mut self.lending else { return };
            let (served, lent) = (Onward::of(bytes).served, Some(Lent::Loan(*place)));
            let onward = Onward { served, lent, ..Onward::default() };
            for node in to {
                record.routes = Some(lending.routes.head(node));
                self.batch.append_forward(node, class, onward.append_to(record.encode()));
                lending.classes[class as usize].loans.note_loan(node, *place, qos);
                self.shared.counters.forwarded(1);
            }
            self.promise = self.shared.rules.custody_promise(&record.message.topic, self.promise);
            has_lent = true;
        }
        let Some(lending) = &mut self.lending else { return };
        let log = &mut lending.classes[class as usize];
        log.has_unseen = !rows.is_empty();
        log.loans.seen = rows.last().map_or(log.loans.seen, |(place, _)| *place);
        if has_lent {
            log.loans.store(class, &mut self.batch);
        }
    }

    /// The loan of a record for the servers, if a neighbour that answers wants it.
    fn loan_of(&self, upward: &[u8], now: Now) -> Option<Loan> {
        let answers = |node: &NodeKey| self.shared.silences.since(*node).is_none();
        let among =
            SmallVec::<[NodeKey; 8]>::from_iter(self.core.linked_neighbours().filter(answers));
        let record = (!among.is_empty()).then(|| ForwardRecord::decode(upward).ok())??;
        let mut to = self.lending.as_ref()?.routes.wanting(&record.message.topic, &among);
        if to.is_empty() || !record.targets.plain {
            return None;
        }
        let message = message_from_record(record.message.clone()).ok()?;
        to.retain(|node| self.planner.may_lend(&message, record.extent, *node));
        let is_due = !to.is_empty() && !self.shared.own_clock.is_expired(&message, now);
        is_due.then_some(Loan {
            record: ForwardRecord { crosses: false, ..record },
            qos: message.qos,
            to,
        })
    }

    fn log_of(&mut self, class: Class) -> Option<&mut Log> {
        self.lending.as_mut()?.classes.get_mut(class as usize)
    }

    /// Records up to this place go to a server. They get the names of the sessions that had them as loans,
    /// and those in doubt stay behind.
    pub(super) fn attach_receipts(&mut self, class: Class, upto: u64, records: &mut Vec<Bytes>) {
        let Self { lending: Some(lending), core, shared, batch, next_ticket, .. } = self else {
            return;
        };
        let Some(log) = lending.classes.get_mut(class as usize) else { return };
        log.carried = log.carried.max(upto);
        let first = core.passed_on(BEYOND, class) + 1;
        let receipts = Receipts { class, store: shared.store(), is_void: &|it| is_void(core, it) };
        if first <= log.loans.last_receipt
            && let Err(error) = receipts.attach(records, first..=upto, batch)
        {
            tracing::error!(%error, "receipts cannot be read; lent messages may arrive twice");
        }
        let (mut place, count) = (upto - records.len() as u64, records.len());
        records.retain(|record| {
            place += 1;
            let is_exactly_once =
                |record: ForwardRecord| record.message.qos == QoS::ExactlyOnce.bits();
            let stays =
                log.loans.doubts(place) && ForwardRecord::decode(record).is_ok_and(is_exactly_once);
            if stays {
                receipts::set_aside(record.clone(), class, place, batch);
            }
            !stays
        });
        if records.len() < count {
            let messages = (count - records.len()) as u64;
            tracing::warn!(
                messages,
                "QoS 2 messages wait for a neighbour that may have delivered them"
            );
            (log.loans.aside, log.storing) = (log.loans.aside + messages, Some(*next_ticket));
            log.loans.store(class, batch);
            self.hold_fences();
        }
    }

    /// Stores a neighbour's receipt for a loan of this leaf.
    pub(super) fn take_receipt(
        &mut self,
        from: NodeKey,
        place: u64,
        of: &Message,
        served: Vec<Served>,
    ) {
        let (class, ticket) = (of.class, self.next_ticket);
        let passed = self.core.passed_on(BEYOND, class);
        let Some(log) = self.lending.as_mut().and_then(|it| it.classes.get_mut(class as usize))
        else {
            return;
        };
        let is_aside = of.qos == QoS::ExactlyOnce && log.loans.doubts(place);
        let is_here = is_aside || place > log.carried.max(passed) && place <= log.loans.seen;
        log.loans.note_receipt(from, place);
        if is_here && !served.is_empty() {
            let log_id = self.core.info(from).map_or(0, |info| info.log_id);
            Receipt { message: of.id, from, log_id, served }.store(class, place, &mut self.batch);
            (log.loans.last_receipt, log.storing) =
                (place.max(log.loans.last_receipt), Some(ticket));
            self.promise = self.shared.rules.custody_promise(of.topic.as_str(), self.promise);
        }
        log.loans.store(class, &mut self.batch);
    }

    /// A batch is stored, or is not. A neighbour sends its receipts again in that case.
    pub(super) fn receipts_committed(&mut self, ticket: u64) {
        for log in self.lending.iter_mut().flat_map(|lending| &mut lending.classes) {
            log.storing.take_if(|last| *last <= ticket);
        }
    }

    /// Takes out of a loan's plan the sessions that may get the message as a loan elsewhere too. The server's
    /// copy reaches them.
    pub(super) fn narrow_loan(&mut self, plan: &mut Plan, known: verge_mesh_proto::RouteHead) {
        let Self { shared, batch, .. } = self;
        plan.deliveries.retain(|(_, delivery)| {
            let stays = !shared.leaves.names.is_sealed(delivery.session)
                && !shared.arrivals.came_after(delivery.session, known);
            if !stays {
                debts::delete_delivery(delivery, batch);
            }
            stays
        });
    }

    /// Answers a loan, in the batch that delivers it.
    pub(super) fn send_receipt(&mut self, lender: NodeKey, place: u64, loan: &[u8], plan: &Plan) {
        let Ok(ForwardRecord { message, .. }) = ForwardRecord::decode(loan) else { return };
        let (node, names) = (self.shared.node, &self.shared.leaves.names);
        let had = plan.deliveries.iter().filter(|(_, delivery)| delivery.message.id == message.id);
        let served = had.flat_map(|(_, delivery)| {
            names
                .served(delivery.session, true)
                .into_iter()
                .chain([Served::at(node, delivery.session)])
        });
        let onward = Onward {
            served: served.collect(),
            lent: Some(Lent::Receipt(place)),
            ..Onward::default()
        };
        let (class, payload, properties) = (message.class, Bytes::new(), Bytes::new());
        let receipt = ForwardRecord {
            targets: ForwardTargets::default(),
            message: MessageRecord { payload, properties, ..message },
            extent: Extent::default(),
            crosses: false,
            routes: None,
        };
        self.promise = self.shared.rules.custody_promise(&receipt.message.topic, self.promise);
        self.batch.append_forward(lender, class, onward.append_to(receipt.encode()));
    }

    /// Tells a neighbour whether this leaf owns a session. A leaf keeps no entry that its servers have.
    #[cold]
    pub(super) fn answer_neighbour(&mut self, ask: &NeighbourAsk) {
        let store = self.shared.store();
        let header =
            store.open_session(&ask.client).ok().flatten().and_then(|no| store.session(no).ok()?);
        self.core
            .answer_neighbour(ask, header.map(|header| RegistryEntry::new(header.claim, false)));
    }
}

/// Whether a neighbour has lost what it queued. Its sessions then need the server's copy after all.
fn is_void(core: &MeshCore, Receipt { from, log_id, .. }: &Receipt) -> bool {
    core.info(*from)
        .map_or_else(|| core.forgotten().any(|node| node == *from), |info| info.log_id != *log_id)
}

struct Loan {
    record: ForwardRecord,
    qos: QoS,
    to: SmallVec<[NodeKey; 4]>,
}
