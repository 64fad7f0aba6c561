//! ACL files. The content tells the three formats apart.

mod emqx;
mod mosquitto;
mod native;
#[cfg(test)]
mod tests;

use crate::rule_set::RuleSet;

/// Most rules of a file.
pub const FILE_RULES_MAX: usize = 1_000_000;

/// The format of an ACL file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// TOML with `[[rules]]`.
    Verge,
    /// Mosquitto's `acl_file`.
    Mosquitto,
    /// EMQX's `acl.conf`.
    Emqx,
}

/// An invalid line of a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct LineError {
    /// From 1.
    pub line: usize,
    /// What is wrong.
    pub cause: String,
}

impl Format {
    /// The format that the first line with content belongs to.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let mut lines = text.lines().map(str::trim);
        let first = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '%']));
        let first = first.unwrap_or_default();
        let key = first.split(['=', '.']).next().unwrap_or_default().trim();
        if first.starts_with('{') {
            Self::Emqx
        } else if first.starts_with('[') || matches!(key, "rules" | "roles") {
            Self::Verge
        } else {
            Self::Mosquitto
        }
    }
}

/// Parses an ACL file in any of the formats.
///
/// # Errors
/// The first invalid line. A file without rules is an error, because it is usually truncated.
pub fn parse(text: &str) -> Result<RuleSet, LineError> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let rules = match Format::of(&text) {
        Format::Verge => native::parse(&text)?,
        Format::Mosquitto => mosquitto::parse(&text)?,
        Format::Emqx => emqx::parse(&text)?,
    };
    let cause = match rules.len() {
        0 => "the file has no rules".to_owned(),
        1..=FILE_RULES_MAX => return Ok(rules),
        _ => format!("more than {FILE_RULES_MAX} rules"),
    };
    Err(LineError { line: text.lines().count().max(1), cause })
}
