//! The shards' mailboxes.

use std::sync::Arc;

use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::Ticket;
use verge_storage::StoreError;

use super::hub::HubMailbox;
use super::{Mailbox, Weigh};

impl Weigh for Mail {
    fn weight(&self) -> usize {
        Mail::weight(self)
    }
}

/// A commit that came back to its shard.
pub(crate) type Completion = (Ticket, Result<(), StoreError>);

/// A shard's mailbox.
pub(crate) type ShardMailbox = Mailbox<Mail, Completion>;

/// The mailboxes of a node.
#[derive(Clone)]
pub(crate) struct Mailboxes {
    /// By shard.
    pub shards: Arc<[ShardMailbox]>,
    /// The hub's.
    pub hub: HubMailbox,
}
