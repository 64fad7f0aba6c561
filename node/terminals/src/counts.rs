//! What the terminals of one listener have sent, and been sent.

use std::sync::atomic::{AtomicU64, Ordering};

/// What became of a frame. One that is refused has, and one that is abandoned may have, also been decoded or undecoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameResult {
    /// It was understood.
    Decoded,
    /// It is sound, and was published in base64.
    Undecoded,
    /// Its checksum is wrong.
    Corrupt,
    /// It names another terminal.
    Foreign,
    /// The broker has not stored its report.
    Refused,
    /// Its connection has ended before that was known.
    Abandoned,
}

/// What became of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandResult {
    /// The terminal has answered it, or it needs no answer.
    Completed,
    /// The terminal has not.
    Timeout,
    /// It cannot be encoded.
    Malformed,
    /// It has QoS 0, and too many waited.
    Dropped,
}

/// The counts of one listener.
#[derive(Debug, Default)]
pub struct Counts {
    frames: [AtomicU64; Self::FRAMES.len()],
    commands: [AtomicU64; Self::COMMANDS.len()],
}

impl Counts {
    const FRAMES: [&str; 6] =
        ["decoded", "undecoded", "corrupt", "foreign", "refused", "abandoned"];
    const COMMANDS: [&str; 4] = ["completed", "timeout", "malformed", "dropped"];

    /// The frames, by the name of their result.
    pub fn frames(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Self::FRAMES.into_iter().zip(self.frames.iter().map(read))
    }

    /// The commands, by the name of their result.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Self::COMMANDS.into_iter().zip(self.commands.iter().map(read))
    }

    pub(crate) fn frame(&self, result: FrameResult) {
        self.frames[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn command(&self, result: CommandResult) {
        self.commands[result as usize].fetch_add(1, Ordering::Relaxed);
    }
}

fn read(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}
