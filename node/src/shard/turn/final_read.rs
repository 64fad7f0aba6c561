//! The final read: processes a connection's pending input before it is closed, as in a takeover.
//!
//! That input may hold acknowledgements, publications, and the DISCONNECT that prevents the Will
//! from being published.

use std::io;
use std::time::Duration;

use verge_broker_core::shard::api::ConnId;
use verge_model::{ClientKey, Millis, Now};

use super::Driver;
use crate::listener::transport::Ready;
use crate::shard::once_more::OnceMore;

/// How long that may take: a client may send without end, or wait for a subscriber's queue.
const HEARING_MAX: Duration = Duration::from_secs(1);

/// The same for a terminal that sends no report again, and whose backlog waits for a rate.
const BACKLOG_HEARING_MAX: Duration = Duration::from_secs(60);

/// Why a connection ends.
#[derive(Debug)]
pub(in crate::shard) enum End {
    /// Another connection of this client, here or at another node, waits for its session.
    TakenOver(ClientKey),
    /// Its transport broke, or ended.
    Broken(io::Error),
}

/// One that is being heard out. There is one at most for a client that is taken over, and one for a broken transport.
#[derive(Debug)]
pub(super) struct Hearing {
    id: ConnId,
    until: Millis,
    end: End,
    /// Whether it is read in every turn. A terminal that waits for its reports has deadlines of its own.
    pub(super) is_polled: bool,
}

impl Driver {
    /// Ends a connection when it is heard out. Nothing more is written to one that is broken.
    pub(in crate::shard) fn hear_out(&mut self, id: ConnId, end: End, now: Now) {
        let mut longest = HEARING_MAX;
        if let Some(connection) = self.connections.get_mut(id) {
            if connection.transport.translator().is_some_and(|terminal| !terminal.repeats_reports())
            {
                longest = BACKLOG_HEARING_MAX;
            }
            let is_broken = matches!(end, End::Broken(_));
            if is_broken && std::mem::replace(&mut connection.is_broken, true) {
                return;
            }
            connection.is_heard = false;
            // It may not have been told yet.
            connection.transport.set_ready(Ready { read: true, ended: is_broken });
        }
        self.hearings.push(Hearing { id, until: now.mono + longest, end, is_polled: true });
        self.wake_turn();
    }

    /// Reads those that are heard out, wherever they wait, and ends those that have no more to say.
    pub(super) fn hear(&mut self, once_more: &OnceMore) {
        if self.hearings.is_empty() {
            return;
        }
        for mut hearing in std::mem::take(&mut self.hearings) {
            let Hearing { id, until, .. } = hearing;
            let terminal = self.connections.terminal(id);
            hearing.is_polled = terminal.is_none_or(|(terminal, _)| !terminal.is_busy());
            if hearing.is_polled
                && !self.is_heard(id)
                && self.connections.get_mut(id).is_some_and(|it| !it.waits_as_flood())
            {
                self.go_on_with(id, once_more);
            }
            let now = self.clock.now();
            if !self.is_heard(id) && now.mono < until {
                self.hearings.push(hearing);
                continue;
            }
            match hearing.end {
                End::TakenOver(client) => self.core.handle_heard(&client, now),
                End::Broken(error) => {
                    if self.connections.get_mut(id).is_some_and(|it| it.closing.is_none()) {
                        self.broken(id, &error, now);
                    }
                }
            }
        }
    }

    fn is_heard(&mut self, id: ConnId) -> bool {
        self.connections.get_mut(id).is_none_or(|it| it.is_heard || it.closing.is_some())
    }
}
