//! Writes JSON without building a tree, which would cost more than the rest of a report.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Each value is followed by a comma, which the end of its container replaces.
#[derive(Debug)]
pub(super) struct Json(Vec<u8>);

impl Json {
    /// An open object, for a frame of so many bytes.
    pub(super) fn object(frame_bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(128 + 8 * frame_bytes);
        bytes.push(b'{');
        Self(bytes)
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.end_object();
        self.0.pop();
        self.0
    }

    /// `name` needs no escapes.
    pub(super) fn key(&mut self, name: &str) -> &mut Self {
        self.0.push(b'"');
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
        self
    }

    pub(super) fn number_key(&mut self, number: u32) -> &mut Self {
        self.key(itoa::Buffer::new().format(number))
    }

    pub(super) fn number(&mut self, number: impl itoa::Integer) {
        self.literal(itoa::Buffer::new().format(number));
    }

    pub(super) fn literal(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(b',');
    }

    pub(super) fn text(&mut self, text: &str) {
        serde_json::to_writer(&mut self.0, text).expect("memory can be written");
        self.0.push(b',');
    }

    pub(super) fn base64(&mut self, bytes: &[u8]) {
        self.text(&STANDARD.encode(bytes));
    }

    pub(super) fn begin_object(&mut self) -> &mut Self {
        self.0.push(b'{');
        self
    }

    pub(super) fn end_object(&mut self) {
        self.end("}");
    }

    pub(super) fn begin_array(&mut self) {
        self.0.push(b'[');
    }

    pub(super) fn end_array(&mut self) {
        self.end("]");
    }

    /// Keeps what `write` writes only if it succeeds.
    pub(super) fn attempt(&mut self, write: impl FnOnce(&mut Self) -> Option<()>) -> bool {
        let before = self.0.len();
        let is_written = write(self).is_some();
        if !is_written {
            self.0.truncate(before);
        }
        is_written
    }

    fn end(&mut self, bracket: &str) {
        self.0.pop_if(|last| *last == b',');
        self.literal(bracket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_and_a_failed_attempt_leaves_nothing() {
        let mut json = Json::object(0);
        json.key("a").text("\"},\n");
        json.attempt(|json| {
            json.key("b").begin_array();
            None
        });
        json.number_key(7).begin_array();
        json.end_array();
        assert_eq!(json.finish(), br#"{"a":"\"},\n","7":[]}"#);
    }
}
