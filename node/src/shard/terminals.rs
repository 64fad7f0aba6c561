//! Keeps the deadlines of terminals, whose translations have no task to do that.

use std::collections::BTreeSet;

use verge_broker_core::shard::api::ConnId;
use verge_model::{Millis, Now};

use super::turn::Driver;
use crate::listener::terminal::Translator;

/// Most deadlines that one round of a turn handles.
const AT_ONCE_MAX: usize = 16;

/// At most one for each connection, and never later than that of its translation.
#[derive(Debug, Default)]
pub(super) struct Deadlines(BTreeSet<(Millis, u64)>);

impl Deadlines {
    pub(super) fn next(&self) -> Option<Millis> {
        self.0.first().map(|(due, _)| *due)
    }

    /// A deadline that has moved away, as with each frame, is left where it is. True if one was set.
    fn arm(&mut self, id: ConnId, translator: &mut Translator) -> bool {
        let is_sooner = |due: &Millis| translator.armed.is_none_or(|armed| *due < armed);
        let Some(due) = translator.poll_timeout().filter(is_sooner) else { return false };
        self.cancel(id, translator);
        translator.armed = Some(due);
        self.0.insert((due, id.0))
    }

    pub(super) fn cancel(&mut self, id: ConnId, translator: &mut Translator) {
        if let Some(due) = translator.armed.take() {
            self.0.remove(&(due, id.0));
        }
    }
}

impl Driver {
    /// Notes the deadline of a terminal that was read or written. True if it has something for the core.
    pub(super) fn tend_terminal(&mut self, id: ConnId) -> bool {
        let Some((translator, deadlines)) = self.connections.terminal(id) else { return false };
        let has_input = translator.has_input();
        if deadlines.arm(id, translator) {
            self.wake_turn();
        }
        has_input
    }

    pub(super) fn take_terminal_timeouts(&mut self, now: Now) {
        for _ in 0..AT_ONCE_MAX {
            let Deadlines(all) = &mut self.connections.deadlines;
            let Some((_, id)) = all.first().copied().filter(|(due, _)| *due <= now.mono) else {
                return;
            };
            all.pop_first();
            if let Some((translator, _)) = self.connections.terminal(ConnId(id)) {
                translator.armed = None;
                translator.handle_timeout();
                self.write(ConnId(id), now);
            }
        }
    }
}
