//! The shards' mailboxes.

use std::sync::Arc;

use verge_broker_core::internal::ToShard;
use verge_broker_core::shard::api::{Mail, ShardIndex, Ticket};
use verge_broker_core::shared::NodeShared;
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

impl Mailboxes {
    /// Lets an embedding program read the shards' mail with the released [`Mailbox::take`].
    pub(crate) fn relay_through(&self, shared: &Arc<NodeShared>) {
        for (index, mailbox) in (0..).map(ShardIndex).zip(self.shards.iter()) {
            let shared = Arc::downgrade(shared);
            mailbox.set_front(move |mail| Some(ShardMail(shared.upgrade()?.relay_to(index, mail))));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::mpsc;
    use std::task::{Context, Waker};

    use verge_broker_core::shard::Shard;
    use verge_broker_core::shard::api::Command;
    use verge_model::{ClientKey, NodeKey, Now};

    use super::*;

    #[test]
    fn a_driver_of_the_released_interface_carries_internal_mail() {
        let shared = Arc::new(NodeShared::new(NodeKey(1), 1, <_>::default()));
        let mailboxes = Mailboxes { shards: [ShardMailbox::new(8)].into(), hub: <_>::default() };
        mailboxes.relay_through(&shared);
        let ((answer, answers), command) =
            (mpsc::sync_channel(1), Command::EndSession(ClientKey::anonymous("car")));
        mailboxes.shards[0].send(ToShard::Command(
            command.into(),
            Box::new(move |found| answer.send(found).unwrap()),
        ));

        let (mut shard, mut taken) = (Shard::new(<_>::default(), shared, 1), VecDeque::new());
        mailboxes.shards[0].take(
            &mut Context::from_waker(Waker::noop()),
            &mut taken,
            &mut VecDeque::new(),
        );
        taken.into_iter().for_each(|ShardMail(mail)| shard.handle_mail(mail, Now::default()));
        assert_eq!(answers.try_recv(), Ok(false));
    }
}
