//! Takes a unit through its change from peer to [leaf](crate::leaves), or back.
//!
//! Clients stay connected, and get each other's messages as ever. For other nodes, messages are
//! [kept back](crate::unrouted) until the new path is open. Handovers wait for them as for a leaf's.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::LinkKind;
use verge_model::{Class, Millis, Now};
use verge_storage::Promise;

use super::Hub;
use super::leaves::Part;
use super::neighbours::Lending;
use crate::hub::HubOutput;
use crate::mail::Mail;
use crate::shard::api::Ticket;

/// How often a unit looks whether it can go on, if nothing else wakes it.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The same while it waits for something that may take days.
const LOOK_SELDOM: Duration = Duration::from_secs(1);

/// For how long it tries to empty its logs, and how long it rests if that fails.
const EMPTY_WITHIN: Duration = Duration::from_secs(3);
const REST: Duration = Duration::from_secs(10);

/// For how long it keeps QoS 0 messages back. They then go by the routes that it has.
const QOS0_HELD_FOR: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Steady,
    /// The logs of the old path run empty.
    Emptying {
        until: Millis,
    },
    /// The change is in this batch.
    Storing(Ticket),
    /// That batch has failed.
    Unstored {
        until: Millis,
    },
    /// The new path is being opened.
    Routing,
    /// A barrier ends the plans that shards have made without it.
    Routed,
    Replaying,
    /// A barrier tells that the last messages are in the logs.
    Replayed,
}

#[derive(Debug, Default)]
pub(super) struct Change {
    stage: Stage,
    /// No change begins before.
    rests_until: Millis,
    pub(super) due: Option<Millis>,
    qos0_held_until: Option<Millis>,
    /// The last fence that each shard has asked for meanwhile.
    fences: BTreeMap<ShardIndex, u64>,
}

impl Change {
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.stage != Stage::Steady || self.due.is_some()
    }

    pub(super) fn hold_fence(&mut self, shard: ShardIndex, ticket: u64) {
        let last = self.fences.entry(shard).or_default();
        *last = ticket.max(*last);
    }
}

impl Hub {
    /// Sets the hub up for what the core is.
    pub(super) fn take_part(&mut self) {
        let is_leaf = self.core.is_leaf(self.shared.node);
        self.shared.set_leaf(is_leaf);
        self.part.take_fences().for_each(|(shard, ticket)| self.change.hold_fence(shard, ticket));
        self.part = Part::of(&self.shared, &self.core);
        self.lending = is_leaf.then(|| Box::new(Lending::restore(&self.shared)));
        // Until the next turn has seen whether receipts are missing.
        Class::ALL.into_iter().for_each(|class| self.core.hold_upward(class, is_leaf));
        self.hold_fences();
    }

    /// A new unit may have become a leaf with its first link.
    pub(super) fn follow_first_shape(&mut self) {
        if self.core.is_leaf(self.shared.node) != self.shared.leaves.is_leaf() {
            self.keep_back();
            self.follow_core();
        }
    }

    /// The unit has started with messages that were kept back, or without a path for them.
    pub(super) fn resume_change(&mut self) {
        self.keep_back();
        self.change.stage = Stage::Routing;
    }

    /// Shards have a backfill to make, which takes the old path.
    pub(super) fn empty_again(&mut self) {
        if let Stage::Emptying { .. } = self.change.stage {
            self.core.ask_barrier();
        }
    }

    pub(super) fn change_committed(&mut self, ticket: Ticket, is_stored: bool, now: Now) {
        if self.change.stage == Stage::Storing(ticket) {
            self.core.unseal(now);
            let retry = Stage::Unstored { until: now.mono + LOOK_SELDOM };
            self.change.stage = if is_stored { Stage::Routing } else { retry };
        }
    }

    #[cold]
    pub(super) fn review_change(&mut self, now: Now) {
        if self.may_begin_change(now.mono) {
            self.keep_back();
            self.hold_qos0(Some(now.mono + QOS0_HELD_FOR));
            *self.shared.leaves.detour.write() = self.core.detour();
            self.core.ask_barrier();
            self.change.stage = Stage::Emptying { until: now.mono + EMPTY_WITHIN };
        }
        while let Some(next) = self.next_stage(now) {
            self.change.stage = next;
        }
        if self.change.qos0_held_until.is_some_and(|until| until <= now.mono) {
            self.hold_qos0(None);
        }
        self.drain(now);
        self.change.due = match self.change.stage {
            Stage::Steady => self.core.wants_change().then_some(self.change.rests_until),
            Stage::Routing | Stage::Unstored { .. } => Some(now.mono + LOOK_SELDOM),
            Stage::Emptying { .. }
            | Stage::Storing(_)
            | Stage::Routed
            | Stage::Replaying
            | Stage::Replayed => Some(now.mono + LOOK_EVERY),
        };
    }

    fn may_begin_change(&mut self, now: Millis) -> bool {
        let is_leaf = self.shared.leaves.is_leaf();
        // A new leaf without a server never ends its routing.
        let is_free = self.change.stage == Stage::Steady
            || is_leaf
                && self.change.stage == Stage::Routing
                && self.core.servers().next().is_none();
        if !is_free || !self.core.wants_change() || now < self.change.rests_until {
            return false;
        }
        let is_ready = self.core.change_obstacle().is_none()
            && !self.shared.storage.is_refusing()
            && !self.has_aside()
            && (is_leaf || !self.shared.unrouted.lacks_routes());
        self.change.rests_until = if is_ready { now } else { now + LOOK_SELDOM };
        is_ready
    }

    fn next_stage(&mut self, now: Now) -> Option<Stage> {
        let is_leaf = self.shared.leaves.is_leaf();
        match self.change.stage {
            Stage::Emptying { until } => self.end_emptying(until <= now.mono, now),
            Stage::Unstored { until } if until <= now.mono => {
                self.core.store_change();
                Some(self.store_change())
            }
            Stage::Routing => {
                let has_server = self.core.servers().next().is_some();
                let is_linked =
                    self.core.servers().any(|it| self.core.is_linked(it, LinkKind::Fast));
                // Only a server has the routes of leaves that are off.
                let may_fetch = !has_server || is_linked;
                let is_routed = match is_leaf {
                    true if has_server => !self.core.awaits_groups(now.mono),
                    true => !self.core.lacks_routes(),
                    false => !self.core.lacks_routes() || self.review_routes(may_fetch, now),
                };
                is_routed.then(|| {
                    self.core.note_routes_whole();
                    *self.shared.leaves.detour.write() = None;
                    self.core.ask_barrier();
                    Stage::Routed
                })
            }
            Stage::Routed if self.core.is_barrier_passed() => {
                self.hold_qos0(None);
                self.release_unrouted();
                Some(Stage::Replaying)
            }
            Stage::Replaying if self.shared.unrouted.messages() == 0 => {
                self.core.ask_barrier();
                Some(Stage::Replayed)
            }
            Stage::Replayed if self.core.is_barrier_passed() => {
                self.shared.leaves.set_changing(false);
                for (shard, ticket) in std::mem::take(&mut self.change.fences) {
                    self.ask_fence(shard, ticket);
                }
                self.release_trails(now);
                Some(Stage::Steady)
            }
            Stage::Steady
            | Stage::Storing(_)
            | Stage::Unstored { .. }
            | Stage::Routed
            | Stage::Replaying
            | Stage::Replayed => None,
        }
    }

    /// Changes if the logs are empty. Otherwise the unit goes on as it was, once it is late.
    fn end_emptying(&mut self, is_late: bool, now: Now) -> Option<Stage> {
        let is_emptied = self.core.is_emptied() && !self.has_aside();
        if !self.core.wants_change() || is_late && !is_emptied {
            self.change.rests_until = now.mono + REST;
            return Some(Stage::Routing);
        }
        // A subscriber's node that is slow must not keep the whole unit waiting.
        if !is_emptied || !self.core.are_peers_ready() && !is_late {
            return None;
        }
        if !self.core.are_peers_paused(now.mono) {
            return None;
        }
        let linked = self.core.seal(now);
        self.drain(now);
        linked.into_iter().for_each(|peer| self.unlinked(peer, now));
        self.core.change(now);
        // The routes that it has forgotten leave by the way that they came.
        self.drain(now);
        Some(self.follow_core())
    }

    fn keep_back(&mut self) {
        self.shared.leaves.set_changing(true);
        self.shared.unrouted.await_routes();
    }

    /// Makes the shards keep QoS 0 messages back until then, or forward them now.
    fn hold_qos0(&mut self, until: Option<Millis>) {
        let was_held = std::mem::replace(&mut self.change.qos0_held_until, until).is_some();
        self.shared.leaves.set_holds_qos0(until.is_some());
        self.shared.router.changed();
        if was_held && until.is_none() {
            let tell = |to| HubOutput::Mail { to: ShardIndex(to), mail: Mail::ReleaseQos0 };
            self.outputs.extend((0..self.config.shards).map(tell));
        }
    }

    fn follow_core(&mut self) -> Stage {
        self.take_part();
        self.refresh_peers();
        match self.shared.leaves.is_leaf() {
            true => tracing::info!("this unit is now a leaf of its regional nodes"),
            false => tracing::info!("this unit now links to all nodes"),
        }
        self.change.stage = self.store_change();
        self.change.stage
    }

    /// The core's row goes with the open batch. No message may take the new path before it is stored.
    fn store_change(&mut self) -> Stage {
        self.promise = Promise::Synced;
        Stage::Storing(Ticket(self.next_ticket))
    }

    fn has_aside(&self) -> bool {
        self.lending.as_ref().is_some_and(|lending| lending.aside() > 0)
    }
}
