//! What waits for a batch of the hub, and what follows when that is stored or has failed.

use verge_mesh_proto::Ticket as CoreTicket;
use verge_model::{Class, MessageId, NodeKey, Now};
use verge_storage::StoreError;

use super::{Custody, Hub, HubOutput, strict};
use crate::components::queues::QueueRows;
use crate::planner::Deliveries;
use crate::shard::api::Ticket;

/// What happens when a batch is durable.
#[derive(Debug, Default)]
pub(super) struct WhenDurable {
    pub(super) deliveries: Deliveries,
    /// What is handed out even if it is not.
    pub(super) live: Deliveries,
    pub(super) custody: Vec<Custody>,
    /// Under `strict`, whether it changes sessions, whose replicas must be stored before custody is said.
    pub(super) changes_sessions: bool,
    /// Under `strict`, the logs whose next nodes must have stored it too.
    pub(super) relayed: strict::Relayed,
    /// The node whose copies begin with it.
    pub(super) begun: Option<NodeKey>,
    /// The node that is told all sessions with it.
    pub(super) filled: Option<NodeKey>,
    pub(super) persisted: Option<CoreTicket>,
    /// What went from the log of a region to that of a node: the region, the class and the last row.
    pub(super) carried: Vec<(NodeKey, Class, u64)>,
    /// Wills that were taken note of.
    pub(super) wills: Vec<MessageId>,
    pub(super) queues: Vec<QueueRows>,
}

impl WhenDurable {
    pub(super) fn is_empty(&self) -> bool {
        self.custody.is_empty() && self.is_custody_only()
    }

    /// Whether nobody waits for it but the logs that the messages came from.
    pub(super) fn is_custody_only(&self) -> bool {
        let waits = !self.deliveries.is_empty() || !self.live.is_empty() || !self.queues.is_empty();
        let nothing = self.carried.is_empty() && self.persisted.is_none() && self.wills.is_empty();
        !waits && nothing && self.begun.is_none() && self.filled.is_none()
    }
}

impl Hub {
    /// A batch is durable at its promise, or was not stored.
    pub fn handle_commit(&mut self, ticket: Ticket, result: Result<(), StoreError>, now: Now) {
        let Some((first, _)) = self.waiting.front() else { return };
        debug_assert_eq!(*first, ticket, "commits are reported in order");
        let Some((_, mut durable)) = self.waiting.pop_front() else { return };
        if self.own_barrier.is_some_and(|until| until <= ticket) {
            self.own_barrier = None;
            self.pass_barrier();
        }
        self.outputs.extend(self.taken_back.committed(ticket));
        self.receipts_committed(ticket.0);
        self.change_committed(ticket, result.is_ok(), now);
        self.live_goes(&mut durable);
        for rows in durable.queues {
            self.with_components(now, |all, cx| all.queues.handle_commit(rows, result.is_ok(), cx));
        }
        match result {
            Ok(()) => {
                self.mail_deliveries(durable.deliveries);
                self.say_custody(durable.custody, durable.changes_sessions, durable.relayed, now);
                if let Some(buddy) = durable.begun {
                    self.copies_begun(buddy);
                }
                if let Some(buddy) = durable.filled {
                    self.copies_filled(buddy);
                }
                if let Some(persisted) = durable.persisted {
                    self.core.handle_committed(persisted);
                }
                for (region, class, upto) in durable.carried {
                    self.core.carried(region, class, upto, true);
                }
            }
            Err(error) => {
                if durable.begun.is_some() || durable.filled.is_some() {
                    self.begin_copies_again();
                }
                // Its messages come again, and would be backfilled twice.
                self.planner.recent.iter_mut().for_each(|recent| recent.forget_all());
                self.shared.warnings().holders.lock().doubt();
                durable.wills.iter().for_each(|name| self.shared.wills.forget(*name));
                for (origin, log_id, class, seq) in &durable.custody {
                    self.core.not_stored(*origin, *log_id, *class, *seq);
                }
                for (region, class, upto) in &durable.carried {
                    self.core.carried(*region, *class, *upto, false);
                }
                // Nothing of it was acknowledged: the peers send it again over new links.
                let origins: std::collections::BTreeSet<NodeKey> =
                    durable.custody.iter().map(|(origin, ..)| *origin).collect();
                for peer in origins {
                    let reason = format!("what it forwarded was not stored: {error}");
                    self.outputs.push_back(HubOutput::Close { peer, reason });
                }
            }
        }
        self.drain(now);
    }
}
