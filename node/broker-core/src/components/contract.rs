//! What the hub asks of a replicated component, and what it lends to it.

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{Channel, LinkKind, MeshCore};
use verge_model::component::Status;
use verge_model::{Millis, NodeKey, Now};
use verge_mqtt_proto::TopicFilter;
use verge_storage::Batch;
use verge_storage::meta::Rows;

use super::queues::QueueRows;
use crate::custody::Part;
use crate::mail::Mail;
use crate::shared::NodeShared;

/// The timeout of a component that has nothing to do.
pub(crate) const NEVER: Millis = Millis(u64::MAX);

/// State that nodes exchange by a protocol of its own. Nothing has a default, so nothing can be forgotten.
///
/// Between a peer's link-up and link-down, its frames arrive in order and without gaps. No method may
/// block: a component that waits for a disk passes its inputs to another thread.
pub(crate) trait Component {
    const NAME: &'static str;

    /// Its registered rows in the family `meta`.
    const ROWS: &'static [Rows];

    /// Under which name a drain waits for what it holds. `None` if the forward logs have that too.
    const PART: Option<Part>;

    /// What a frame asks this node to take.
    type Item<'a>;

    /// Whether the sender's grant covers an item. [`Inbound::read`] hands this check out with each frame.
    fn is_granted(shared: &NodeShared, from: NodeKey, item: Self::Item<'_>) -> bool;

    fn carrier(&self) -> Carrier;

    fn handle_link_up(&mut self, peer: Peer, cx: &mut Context<'_>);

    fn handle_link_down(&mut self, peer: NodeKey, cx: &mut Context<'_>);

    fn handle_frame(&mut self, frame: &Inbound, cx: &mut Context<'_>);

    /// Any replicated setting has changed.
    fn handle_setting(&mut self, setting: &Setting, shared: &NodeShared);

    /// Called at the end of the hub's turn, if it is due.
    fn handle_timeout(&mut self, cx: &mut Context<'_>);

    fn poll_timeout(&self) -> Millis;

    /// What it holds for others, and whether it has caught up.
    fn status(&self, shared: &NodeShared) -> Status;
}

/// How a component's frames travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carrier {
    /// As a kind of their own, on the fast link.
    Warnings,
    Channel(Channel),
}

impl Carrier {
    pub(super) fn link(self) -> LinkKind {
        match self {
            Self::Warnings => LinkKind::Fast,
            Self::Channel(_) => LinkKind::Bulk,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) node: NodeKey,
    pub(crate) is_regional: bool,
    pub(crate) is_in_region: bool,
}

/// A peer's frame, which can be read only together with its grant check.
#[derive(Debug, Clone)]
pub(crate) struct Inbound {
    pub(crate) from: NodeKey,
    body: Bytes,
}

impl Inbound {
    pub(crate) fn new(from: NodeKey, body: Bytes) -> Self {
        Self { from, body }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.body.is_empty()
    }

    /// Gives `take` the body and the check. A malformed frame is counted and skipped.
    pub(crate) fn read<C: Component>(
        &self,
        shared: &NodeShared,
        take: impl FnOnce(&Bytes, &dyn Fn(C::Item<'_>) -> bool) -> postcard::Result<()>,
    ) {
        if let Err(error) = take(&self.body, &|item| C::is_granted(shared, self.from, item)) {
            shared.counters.bad_frame(1);
            tracing::warn!(peer = %self.from, component = C::NAME, %error, "a frame was skipped");
        }
    }
}

/// What the hub lends a component for one call.
pub(crate) struct Context<'a> {
    pub(crate) shared: &'a NodeShared,
    pub(crate) core: &'a mut MeshCore,
    /// The batch of the hub's turn.
    pub(crate) batch: &'a mut Batch,
    /// The node's clocks. `shared.peer_clocks` translates a peer's times to them.
    pub(crate) now: Now,
    pub(crate) effects: Vec<Effect>,
}

/// What the hub does for a component after the call, in order.
pub(crate) enum Effect {
    Mail(ShardIndex, Mail),
    MailAll(fn() -> Mail),
    /// Tell peers whether this node wants the route.
    Route(TopicFilter),
    /// Send a warning to the subscribers that lack it.
    Announce(Box<verge_warnings::Change>),
    /// Sync the batch, and tell the work queues how that ended.
    Store(QueueRows),
}
