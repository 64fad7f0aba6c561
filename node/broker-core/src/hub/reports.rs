//! Counts [what this node holds](crate::custody), and exchanges that with its peers.
//!
//! A node reports on each new link, when it leaves, and when a part has doubled or halved. An idle node
//! sends nothing. In a large mesh only regional nodes follow the counts, so that units do not pay for
//! each other. The last report of each peer is stored, to be read when that peer is decommissioned.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_mesh_proto::{Channel, LinkKind};
use verge_model::{Class, Millis, NodeKey, Now, Role};
use verge_storage::key::KeyBuf;
use verge_storage::{Family, LogKey, Op, StoreError, meta};

use super::Hub;
use crate::custody::{Bound, Holdings, Part};
use crate::record::ForwardRecord;

/// How often the node counts.
const PERIOD: Duration = Duration::from_secs(1);

/// A busy node reports once in this time on average, and at most [`BURST`] times in a row.
const SPACING: Duration = Duration::from_secs(60);
const BURST: u32 = 20;

/// How much of a forward log is read to see whether subscribers wait for it. The rest counts as theirs.
const READ_ROWS_MAX: usize = 65_536;
const READ_BYTES_MAX: usize = 8 << 20;

/// With no more peers than this, all of them follow the counts.
const FEW_PEERS: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    bound: Bound,
    /// `None` for a unit that does not follow them.
    held: Option<Holdings>,
}

/// What decommissioning a node would lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    /// What it held by its last report. `None` if it has sent none here, or one without counts.
    pub held: Option<Holdings>,
    /// Messages that wait here for its subscribers.
    pub waiting: u64,
}

/// Counts the dead letters of webhooks and bridges.
type DeadLetters = Box<dyn Fn() -> u64 + Send>;

#[derive(Default)]
pub(super) struct Reports {
    /// `None` at a node that does not report.
    pub(super) due: Option<Millis>,
    dead_letters: Option<DeadLetters>,
    linked: BTreeMap<NodeKey, Link>,
    /// The counts that peers are told.
    held: Holdings,
    /// Until when the reports so far have used up their allowance.
    spent_until: Millis,
    given_up: Holdings,
}

#[derive(Default)]
struct Link {
    sent: Option<Report>,
    bound: Option<Bound>,
}

impl Reports {
    /// Takes new counts if they are worth a report.
    fn consider(&mut self, held: Holdings, now: Millis) {
        if !held.resembles(self.held) && self.spent_until < now + SPACING * BURST {
            (self.held, self.spent_until) = (held, self.spent_until.max(now) + SPACING);
        }
    }
}

fn key_of(node: NodeKey) -> KeyBuf {
    meta::CUSTODY_REPORTS.prefix.iter().copied().chain(node.0.to_be_bytes()).collect()
}

impl Hub {
    /// The same hub, which reports to its peers.
    #[must_use]
    pub fn with_reports(mut self, dead_letters: DeadLetters) -> Self {
        self.reports.dead_letters = Some(dead_letters);
        self
    }

    /// What this node holds now.
    pub fn holdings(&self) -> Result<Holdings, StoreError> {
        let (shared, mut held) = (&*self.shared, self.components.holdings(&self.shared));
        // Before the forward logs, to which these move.
        held[Part::Unrouted] = shared.unrouted.messages() + shared.late.unrouted();
        held[Part::Forwarded] += self.lending.as_ref().map_or(0, |lending| lending.aside());
        for log in shared.store().logs()? {
            // Rows that a peer has taken stay until the next commit.
            let (part, taken) = match log {
                LogKey::Forward { class: Class::Copies, .. } => continue,
                LogKey::Forward { peer, class } => {
                    (Part::Forwarded, self.core.passed_on(peer, class))
                }
                LogKey::Outbox { .. } => (Part::Outbox, 0),
            };
            let rows = shared.store().log_bounds(log)?;
            held[part] += rows.next.saturating_sub(rows.first.max(taken + 1));
        }
        let in_work_queues = shared.work.held.lock().messages.iter().sum();
        held[Part::Queued] =
            shared.ledger.snapshot().balance(in_work_queues).try_into().unwrap_or(0);
        held[Part::DeadLetters] = self.reports.dead_letters.as_ref().map_or(0, |count| count());
        (held[Part::Delayed], _) = shared.extensions.delayed.waiting();
        held[Part::Wills] = self.core.orphaned_wills() as u64;
        Ok(held)
    }

    /// How many rules have inputs that are in no row yet.
    #[must_use]
    pub fn rules_with_open_windows(&self) -> u64 {
        let active = self.shared.sql.active();
        active.rules.rules().iter().filter(|rule| rule.query().open_since().is_some()).count()
            as u64
    }

    /// What decommissioned nodes held by their last reports, since this one started.
    #[must_use]
    pub fn given_up(&self) -> Holdings {
        self.reports.given_up
    }

    /// What decommissioning a node would lose.
    pub fn loss_with(&self, node: NodeKey) -> Result<Loss, StoreError> {
        let logs = self.core.held_for_peers().into_iter().filter(|log| log.peer == node);
        // Without subscribers it is sent only retained messages and warnings, which all nodes have.
        let is_subscribed = self.core.remote_routes().any(|(origin, _)| origin == node);
        let mut waiting = 0;
        for log in logs.filter(|_| is_subscribed) {
            let key = LogKey::Forward { peer: node, class: log.class };
            let rows =
                self.shared.store().read_log(key, log.acked + 1, READ_ROWS_MAX, READ_BYTES_MAX)?;
            let records = rows.iter().filter_map(|(_, row)| ForwardRecord::decode(row).ok());
            let unaddressed =
                records.filter(|it| !it.targets.plain && it.targets.groups.is_empty()).count();
            waiting += log.messages.saturating_sub(unaddressed as u64);
        }
        Ok(Loss { held: self.last_report(node)?, waiting })
    }

    fn last_report(&self, node: NodeKey) -> Result<Option<Holdings>, StoreError> {
        let row = self.shared.store().get(Family::Meta, &key_of(node))?;
        if self.core.info(node).is_some_and(|info| !info.serves_clients()) {
            // The cloud tier holds nothing for nodes.
            return Ok(Some(Holdings::default()));
        }
        Ok(row.and_then(|row| postcard::from_bytes::<Report>(&row).ok()?.held))
    }

    pub(super) fn give_up_holdings(&mut self, node: NodeKey) {
        if let Some(held) = self.last_report(node).ok().flatten().filter(|it| it.total() > 0) {
            tracing::warn!(peer = %node, %held, "what a decommissioned node held is given up");
            for (part, count) in held.parts() {
                self.reports.given_up[part] = self.reports.given_up[part].saturating_add(count);
            }
        }
        self.batch.push(Op::Delete { family: Family::Meta, key: key_of(node) });
    }

    /// A bulk link has come up or ended.
    pub(super) fn review_reports_to(&mut self, peer: NodeKey, now: Now) {
        if self.reports.dead_letters.is_some() {
            self.reports.linked.remove(&peer);
            let is_linked = self.core.is_linked(peer, LinkKind::Bulk);
            self.reports.linked.extend(is_linked.then(|| (peer, Link::default())));
            self.report_soon(now);
        }
    }

    pub(super) fn take_report(&mut self, peer: NodeKey, body: &[u8], now: Now) {
        let Ok(report) = postcard::from_bytes::<Report>(body) else {
            return self.shared.counters.bad_frame(1);
        };
        let Some(link) = self.reports.linked.get_mut(&peer) else { return };
        if link.bound.replace(report.bound) != Some(report.bound) {
            self.report_soon(now);
        }
        self.batch.push(Op::Put {
            family: Family::Meta,
            key: key_of(peer),
            value: report.encode().into(),
        });
    }

    /// Many links come up together, and share one count.
    fn report_soon(&mut self, now: Now) {
        self.reports.due = self.reports.due.into_iter().chain([now.mono + PERIOD / 10]).min();
    }

    pub(super) fn reports_timeout(&mut self, now: Now) {
        if self.reports.due.is_none_or(|due| due > now.mono) {
            return;
        }
        self.reports.due = Some(now.mono + PERIOD);
        match self.holdings() {
            Ok(held) if self.core.service().draining => self.reports.held = held,
            Ok(held) => self.reports.consider(held, now.mono),
            Err(error) => tracing::debug!(%error, "what the node holds was not counted"),
        }
        self.send_reports();
        self.review_bounds(self.shared.peers().iter().copied());
        let custody = &self.shared.custody;
        *custody.copies.write() = self.core.disk_copies(now.mono);
        *custody.soon_forgotten.write() = self.core.soon_forgotten(now.mono);
    }

    /// Notes which of these peers have a smaller bound, so that a drain passes them over.
    pub(super) fn review_bounds(&self, peers: impl Iterator<Item = NodeKey>) {
        if self.reports.dead_letters.is_none() {
            return;
        }
        *self.shared.custody.smaller.write() =
            peers.filter(|it| self.has_smaller_bound(*it)).collect();
    }

    /// The same for one of them.
    pub(super) fn review_bound(&self, peer: NodeKey) {
        if self.reports.dead_letters.is_some() {
            let mut smaller = self.shared.custody.smaller.write();
            smaller.retain(|other| *other != peer);
            smaller.extend(self.has_smaller_bound(peer).then_some(peer));
        }
    }

    fn has_smaller_bound(&self, peer: NodeKey) -> bool {
        let own = self.core.own().role;
        match self.reports.linked.get(&peer).and_then(|it| it.bound) {
            Some(bound) => bound.is_smaller_than(*self.shared.custody.bound.read()),
            None => own == Role::Regional && self.core.info(peer).is_none_or(|it| it.role != own),
        }
    }

    pub(super) fn send_last_report(&mut self) {
        self.reports.held = self.holdings().unwrap_or(self.reports.held);
        self.send_reports();
    }

    fn send_reports(&mut self) {
        let Self { reports: Reports { linked, held, .. }, core, shared, .. } = self;
        let is_regional =
            |peer: &NodeKey| core.info(*peer).is_some_and(|it| it.role == Role::Regional);
        let regional = Vec::from_iter(shared.peers().iter().copied().filter(is_regional));
        let is_flat = regional.is_empty() && core.own().role != Role::Regional;
        let all_follow = is_flat || shared.peers().len() <= FEW_PEERS;
        let bound = *shared.custody.bound.read();
        for (peer, link) in linked {
            let follows = all_follow && core.keeps_link_to(*peer) || regional.contains(peer);
            let report = Report { bound, held: follows.then_some(*held) };
            if link.sent.replace(report) != Some(report) {
                core.send_on(*peer, Channel::Custody, &report.encode());
            }
        }
    }
}

impl Report {
    fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("a vector can grow")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_reports_once_a_minute_after_a_burst() {
        let mut reports = Reports::default();
        let sent = (0..3_600).filter(|secs| {
            let before = reports.held;
            reports.consider(vec![1 - before.total()].into(), Millis(secs * 1_000));
            reports.held != before
        });
        assert_eq!(sent.count(), 60 + BURST as usize);
    }
}
