//! Moves a backlog to another node, one page at a time: from a roadside unit to a regional node, to
//! a region whose leaves have [the only workers](crate::behind), and away from a node that is drained.

use std::time::Duration;

use verge_model::{Millis, NodeKey};

use crate::backlog::Backlog;
use crate::frame::{Demand, Frame, PAGE_MESSAGES_MAX};
use crate::output::Io;

/// A message moves when no worker has taken it for so many milliseconds.
const AFTER_MS: i64 = 2_000;
/// The pause after a refusal. The next page has one message, since the refusal may repeat.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);

/// Where backlogs may move.
#[derive(Debug, Default)]
pub(crate) struct Targets {
    pub(crate) nodes: Vec<NodeKey>,
    pub(crate) is_draining: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Transfer {
    /// The node whose answer is awaited.
    to: Option<NodeKey>,
    /// Each refusal selects the next target.
    refusals: usize,
    refused_at: Option<Millis>,
}

impl Transfer {
    pub(crate) fn step(
        &mut self,
        backlog: &mut Backlog,
        (targets, has_workers): (&Targets, bool),
        io: &mut Io<'_>,
    ) {
        let is_paused = self.refused_at.is_some_and(|at| at + REFUSAL_PAUSE > io.now.mono);
        if self.to.is_some() || is_paused || targets.nodes.is_empty() {
            return;
        }
        let to = targets.nodes[self.refusals % targets.nodes.len()];
        let count = if self.refused_at.is_some() { 1 } else { PAGE_MESSAGES_MAX };
        if targets.is_draining {
            backlog.end_delays();
        }

        // Local workers keep their work, so that they have some behind a partition.
        let is_due = targets.is_draining || !has_workers && backlog.has_older(AFTER_MS, io.now);
        let mut page = backlog.lease(to, Demand::of_any(if is_due { count } else { 0 }), io);
        if page.items.is_empty() {
            page = backlog.dead_page(count, io);
        }
        if !page.items.is_empty() {
            self.to = Some(to);
            io.send(to, &backlog.queue.name, &Frame::Store(page));
        }
    }

    /// A node has answered, or will not.
    pub(crate) fn end(&mut self, node: NodeKey, refused_at: Option<Millis>) {
        if self.to.take_if(|to| *to == node).is_some() {
            self.refusals += usize::from(refused_at.is_some());
            self.refused_at = refused_at;
        }
    }
}
