//! What an import tells the user.

use super::file::Line;

/// The differences between a source and its result.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Differences that admit nobody whom Mosquitto refuses.
    pub(super) notes: Vec<String>,
    /// Protections that would be lost. With any of them there is no result.
    pub(super) refusals: Vec<String>,
}

impl Report {
    pub(super) fn note(&mut self, line: &Line, text: &str) {
        add(&mut self.notes, line.remark(text));
    }

    pub(super) fn left_out(&mut self, line: &Line, advice: &str) {
        self.note(line, format!("not carried over; {advice}").trim_end_matches("; "));
    }

    pub(super) fn refuse(&mut self, line: &Line, cause: &str) {
        add(&mut self.refusals, line.remark(&format!("cannot be carried over: {cause}")));
    }
}

/// A line that several listeners share is named once.
fn add(list: &mut Vec<String>, remark: String) {
    if !list.contains(&remark) {
        list.push(remark);
    }
}
