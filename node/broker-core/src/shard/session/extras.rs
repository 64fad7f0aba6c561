//! What few sessions have, or have only for moments. Without any of it they pay one word.

use std::collections::VecDeque;

use verge_model::{MessageId, UnixMillis};

use crate::shard::delivery::sent_commands::SentCommands;
use crate::shard::subscribe::selecting::Selections;

#[derive(Debug, Default)]
pub(in crate::shard) struct Extras(Option<Box<Parts>>);

#[derive(Debug, Default)]
pub(in crate::shard) struct Parts {
    /// Messages settled in the last moments; kept where another node might take the session.
    pub(super) settled: VecDeque<(UnixMillis, MessageId)>,
    pub(in crate::shard) selections: Option<Box<Selections>>,
    pub(in crate::shard) commands: Option<Box<SentCommands>>,
    /// Messages that its queue has dropped since the last CONNACK.
    pub(in crate::shard) losses: u64,
}

impl Extras {
    #[inline]
    pub(super) fn settled(&self) -> Option<&VecDeque<(UnixMillis, MessageId)>> {
        Some(&self.0.as_ref()?.settled).filter(|settled| !settled.is_empty())
    }

    #[inline]
    pub(in crate::shard) fn selections(&self) -> Option<&Selections> {
        self.0.as_ref()?.selections.as_deref()
    }

    #[inline]
    pub(in crate::shard) fn commands(&self) -> Option<&SentCommands> {
        self.0.as_ref()?.commands.as_deref()
    }

    #[inline]
    pub(in crate::shard) fn losses(&self) -> u64 {
        self.0.as_ref().map_or(0, |parts| parts.losses)
    }

    /// [`Self::shrink`] follows if a part is emptied.
    #[inline]
    pub(in crate::shard) fn change(&mut self) -> &mut Parts {
        self.0.get_or_insert_default()
    }

    pub(in crate::shard) fn shrink(&mut self) {
        let Some(parts) = self.0.as_mut().filter(|parts| parts.settled.is_empty()) else { return };
        parts.settled = VecDeque::new();
        self.0.take_if(|parts| {
            parts.selections.is_none() && parts.commands.is_none() && parts.losses == 0
        });
    }
}
