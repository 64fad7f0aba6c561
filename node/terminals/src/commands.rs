//! The command that a terminal is to answer, and those behind it.
//!
//! The broker sends one at QoS 1 at a time, and keeps it until its PUBACK. Only those at QoS 0 can crowd here.

use std::collections::VecDeque;
use std::time::Duration;

use verge_model::Millis;
use verge_mqtt_proto::PacketId;

use crate::codec::Command;

/// Most commands at QoS 0 that wait for one terminal.
const WAITING_MAX: usize = 16;

/// No frame has room for a longer one, which is therefore not kept.
const COMMAND_BYTES_MAX: usize = 128 * 1024;

const REPEAT_AFTER: Duration = Duration::from_secs(8);
const REPETITIONS_MAX: u8 = 3;

/// A command as it was published.
#[derive(Debug)]
pub(crate) struct Published {
    /// `None` if it is too long.
    pub(crate) payload: Option<Box<[u8]>>,
    /// `None` at QoS 0.
    pub(crate) packet_id: Option<PacketId>,
}

#[derive(Debug)]
struct InFlight {
    frame: Vec<u8>,
    packet_id: Option<PacketId>,
    due: Millis,
    repetitions: u8,
    /// After its first answer it stays for those to its repetitions, which would pass for the next command's.
    is_answered: bool,
    /// Answers that have come while those to earlier commands were owed.
    doubtful: u8,
}

/// A command that needs nothing more from the terminal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Finished {
    pub(crate) packet_id: Option<PacketId>,
}

/// What is to be done when a deadline has come.
#[derive(Debug)]
pub(crate) enum Due<'a> {
    Repeat(&'a [u8]),
    GiveUp(Finished),
    /// Its answer could have been one to an earlier command, but no more have followed.
    Answered(Finished),
}

#[derive(Debug, Default)]
pub(crate) struct Commands {
    waiting: VecDeque<Published>,
    in_flight: Option<Box<InFlight>>,
    /// Copies of commands that were given up. A terminal that was only stalled answers them all, and first.
    owed: u8,
}

impl Commands {
    /// False if it is dropped.
    pub(crate) fn push(&mut self, payload: &[u8], packet_id: Option<PacketId>) -> bool {
        let has_room = packet_id.is_some() || self.waiting.len() < WAITING_MAX;
        if has_room {
            let payload = (payload.len() <= COMMAND_BYTES_MAX).then(|| payload.into());
            self.waiting.push_back(Published { payload, packet_id });
        }
        has_room
    }

    /// The next one, unless one is in flight.
    pub(crate) fn next(&mut self) -> Option<Published> {
        let next = self.waiting.pop_front_if(|_| self.in_flight.is_none())?;
        self.waiting.shrink_to_fit();
        Some(next)
    }

    pub(crate) fn begin(&mut self, command: Command, packet_id: Option<PacketId>, now: Millis) {
        let (Command { frame, is_distinct, .. }, due) = (command, now + REPEAT_AFTER);
        if is_distinct {
            self.owed = 0;
        }
        let command =
            InFlight { frame, packet_id, due, repetitions: 0, is_answered: false, doubtful: 0 };
        self.in_flight = Some(Box::new(command));
    }

    /// The terminal is not being read, so its answer may be there already.
    pub(crate) fn postpone(&mut self, now: Millis) {
        self.in_flight.iter_mut().for_each(|command| command.due = now + REPEAT_AFTER);
    }

    /// The terminal has answered what seems the last command; `Some` the first time that this is sure.
    pub(crate) fn handle_answer(&mut self, now: Millis) -> Option<Finished> {
        if let Some(owed) = self.owed.checked_sub(1) {
            self.owed = owed;
            self.postpone(now);
            let command = self.in_flight.as_mut()?;
            command.doubtful = if owed == 0 { 0 } else { command.doubtful.saturating_add(1) };
            return None;
        }
        let mut command = self.in_flight.take()?;
        let finished = (!command.is_answered).then_some(Finished { packet_id: command.packet_id });
        if let Some(repetitions) = command.repetitions.checked_sub(1) {
            (command.repetitions, command.is_answered) = (repetitions, true);
            command.due = now + REPEAT_AFTER;
            self.in_flight = Some(command);
        }
        finished
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.in_flight.as_ref().map(|command| command.due)
    }

    pub(crate) fn handle_timeout(&mut self, now: Millis) -> Option<Due<'_>> {
        let mut command =
            self.in_flight.take_if(|command| command.due <= now).filter(|one| !one.is_answered)?;
        let (finished, copies) =
            (Finished { packet_id: command.packet_id }, command.repetitions + 1);
        match std::mem::take(&mut command.doubtful) {
            0 => {}
            answers if answers <= copies => {
                self.owed = 0;
                return Some(Due::Answered(finished));
            }
            _ => self.owed = 0,
        }
        if command.repetitions == REPETITIONS_MAX {
            self.owed = self.owed.saturating_add(copies);
            return Some(Due::GiveUp(finished));
        }
        command.repetitions += 1;
        command.due = now + REPEAT_AFTER;
        Some(Due::Repeat(&self.in_flight.insert(command).frame))
    }
}
