//! The shards' mailboxes.

use std::sync::Arc;

use verge_broker_core::internal::ToShard;
use verge_broker_core::shard::api::{Mail, Ticket};
use verge_storage::StoreError;

use super::hub::HubMailbox;
use super::{Mailbox, Piece, Weigh};

/// A piece of mail for a shard.
pub struct ShardMail(pub Mail);

impl Weigh for ShardMail {
    fn weight(&self) -> usize {
        self.0.weight()
    }
}

impl Weigh for ToShard {
    fn weight(&self) -> usize {
        ToShard::weight(self)
    }
}

pub(crate) type ShardPiece = Piece<ShardMail, ToShard>;

/// A commit that came back to its shard.
pub type Completion = (Ticket, Result<(), StoreError>);

/// A shard's mailbox.
pub type ShardMailbox = Mailbox<ShardMail, Completion>;

/// The mailboxes of a node.
#[derive(Clone)]
pub struct Mailboxes {
    /// By shard.
    pub shards: Arc<[ShardMailbox]>,
    /// The hub's.
    pub hub: HubMailbox,
}
