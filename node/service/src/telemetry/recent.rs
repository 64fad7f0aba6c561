//! Keeps the latest log lines in memory, for the admin API.

use std::collections::VecDeque;
use std::io::{self, Write};

use parking_lot::Mutex;

const LINES_MAX: usize = 500;
const LINE_BYTES_MAX: usize = 1_000;

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// The lines, the latest first.
#[must_use]
pub fn lines() -> Vec<String> {
    LINES.lock().iter().cloned().collect()
}

/// Writes to standard error too. Each write is one line.
pub(super) struct Tee;

impl Write for Tee {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let kept = String::from_utf8_lossy(&line[..line.len().min(LINE_BYTES_MAX)]);
        let mut lines = LINES.lock();
        lines.truncate(LINES_MAX - 1);
        lines.push_front(kept.trim_end().to_owned());
        drop(lines);
        io::stderr().write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
