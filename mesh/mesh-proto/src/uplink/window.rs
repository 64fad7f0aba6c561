//! How many bytes of a stream may be without an acknowledgement.
//!
//! The cloud tier cannot hold the full windows of a whole city. What it has no room for it drops and asks for
//! again, and that has crossed a metered link in vain. So each link begins with a small window, which
//! grows only while it is used, and slowly once it has had to shrink.

use super::{BATCH_BYTES_MAX, WINDOW_BYTES_MAX};

/// The windows of 2,000 nodes then take half of what a receiver holds.
const WINDOW_BYTES_MIN: usize = 16 << 10;

/// The most that a new link begins with.
pub(super) const WINDOW_BYTES_FIRST: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    has_shrunk: bool,
    /// Whether the last batch was large enough to need it.
    is_used: bool,
    /// What was sent before the first resume of a link was lost with the link before it.
    has_resumed: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self { bytes: WINDOW_BYTES_FIRST, has_shrunk: false, is_used: false, has_resumed: false }
    }
}

impl Window {
    /// Compressed bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The most bytes of a batch, before compression.
    pub(super) fn batch_bytes(&self) -> usize {
        BATCH_BYTES_MAX.min(self.bytes / 2)
    }

    pub(super) fn handle_link_up(&mut self) {
        *self = Self { bytes: self.bytes.min(WINDOW_BYTES_FIRST), ..Self::default() };
    }

    /// The peer asks for rows, perhaps for some that were sent.
    pub(super) fn handle_resume(&mut self, were_sent: bool) {
        if std::mem::replace(&mut self.has_resumed, true) && were_sent {
            self.bytes = WINDOW_BYTES_MIN.max(self.bytes / 4);
            self.has_shrunk = true;
        }
    }

    /// A batch is sent, of so many bytes before compression.
    pub(super) fn handle_sent(&mut self, bytes: usize) {
        self.is_used = bytes >= self.batch_bytes() / 4;
    }

    /// A batch is acknowledged.
    pub(super) fn handle_stored(&mut self) {
        if self.is_used {
            let more = self.bytes / if self.has_shrunk { 32 } else { 8 };
            self.bytes = WINDOW_BYTES_MAX.min(self.bytes + more);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_only_while_it_is_used_and_begins_anew_on_each_link() {
        let mut window = Window::default();
        window.handle_sent(1_000);
        (0..99).for_each(|_| window.handle_stored());
        assert_eq!(window.bytes(), WINDOW_BYTES_FIRST);
        window.handle_sent(window.batch_bytes());
        (0..18).for_each(|_| window.handle_stored());
        assert_eq!((window.bytes(), window.batch_bytes()), (WINDOW_BYTES_MAX, BATCH_BYTES_MAX));
        window.handle_link_up();
        assert_eq!(window.bytes(), WINDOW_BYTES_FIRST);
    }

    #[test]
    fn it_shrinks_for_dropped_rows_but_not_for_a_new_link_and_recovers_slowly() {
        let mut window = Window::default();
        for _ in 0..2 {
            window.handle_link_up();
            window.handle_resume(true);
            window.handle_resume(false);
        }
        assert_eq!(window.bytes(), WINDOW_BYTES_FIRST);
        (0..9).for_each(|_| window.handle_resume(true));
        assert_eq!((window.bytes(), window.batch_bytes()), (16 << 10, 8 << 10));
        window.handle_sent(window.batch_bytes());
        (0..80).for_each(|_| window.handle_stored());
        assert!(window.bytes() < WINDOW_BYTES_FIRST);
        (0..80).for_each(|_| window.handle_stored());
        assert_eq!(window.bytes(), WINDOW_BYTES_MAX);
    }
}
