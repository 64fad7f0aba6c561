//! What goes into metrics and logs.

use verge_access::redact::without_token;

/// Characters of a client's text that a log line repeats.
const LOGGED_CHARS_MAX: usize = 200;

/// A number for operators, in the shape of a Prometheus counter. The name lacks the product's
/// prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metric {
    /// `<area>_<noun>_<unit>`, ending in `_total`.
    pub name: &'static str,
    /// One sentence without its full stop.
    pub help: &'static str,
    /// Label names and values.
    pub labels: Vec<(&'static str, &'static str)>,
    /// The count.
    pub value: u64,
}

/// The start of a client's text, for a log line. A token is left out.
#[must_use]
pub fn logged(text: &str) -> &str {
    let text = without_token(text);
    text.char_indices().nth(LOGGED_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}
