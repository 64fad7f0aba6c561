//! The declaration of a queue, and its limits.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use verge_mqtt_proto::TopicFilter;

/// The key of a queue's setting is this and its name. The value is its [`Spec`] in JSON.
pub const SETTING_PREFIX: &str = "queue/";
/// A subscription to `$queue/NAME` is kept as this, the name and the queue's filter.
pub const GROUP_PREFIX: &str = "$share/$queue:";
/// Most queues that an issuer declares.
pub const QUEUES_MAX: usize = 64;

const NAME_BYTES_MAX: usize = 64;
const FILTER_BYTES_MAX: usize = 512;
const DAY_MS: u64 = 86_400_000;
/// The largest values that `742e8a18` accepts, which are also the defaults.
const MESSAGES_MAX: u64 = 1_000_000;
const BYTES_MAX: u64 = 1 << 40;
/// The retention that stands for `never`.
pub const RETENTION_MS_MAX: u64 = 3_650 * DAY_MS;

/// What an operator declares. The bounds hold at each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    /// The topics that it collects.
    pub topic_filter: String,
    /// Most messages, and as many dead letters.
    pub messages_max: u64,
    /// Whether the largest `messages_max` stands for no bound.
    #[serde(default)]
    is_uncounted: bool,
    /// Most bytes of each.
    pub bytes_max: u64,
    /// What happens at a bound.
    pub policy: Overflow,
    /// How long a message or a dead letter is kept.
    pub retention_ms: u64,
    /// The failed deliveries after which a message is a dead letter.
    pub attempts_max: u64,
    /// How long a refused message waits.
    pub retry_delay_ms: u64,
    /// How long a worker may take for one message.
    pub ack_timeout_ms: u64,
    /// Most unacknowledged messages of a worker.
    pub prefetch: u64,
    /// The second at which a queue of this name was last deleted, or 0.
    pub generation: u32,
}

/// What a full queue does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overflow {
    /// It refuses a publisher that can be told, and keeps the acknowledged messages of others.
    Reject,
    /// It drops the new message.
    DropNewest,
    /// It drops the oldest that no worker has.
    DropOldest,
}

/// Why a declaration is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The name.
    #[error(
        "name: expected up to {NAME_BYTES_MAX} letters, digits, '-', '.' and '_', starting with a letter or digit"
    )]
    Name,
    /// The filter's syntax.
    #[error("topic_filter: {0}")]
    Filter(#[from] verge_mqtt_proto::topic::TopicError),
    /// A filter that would collect nothing, or is too long.
    #[error(
        "topic_filter: expected up to {FILTER_BYTES_MAX} bytes, without $SYS or a prefix such as $share"
    )]
    Unsuitable,
    /// A number or a duration.
    #[error("{key}: expected {expected}")]
    Range {
        /// The field.
        key: &'static str,
        /// Its range.
        expected: &'static str,
    },
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            topic_filter: String::new(),
            messages_max: MESSAGES_MAX,
            is_uncounted: true,
            bytes_max: BYTES_MAX,
            policy: Overflow::Reject,
            retention_ms: RETENTION_MS_MAX,
            attempts_max: 10,
            retry_delay_ms: 1_000,
            ack_timeout_ms: 300_000,
            prefetch: 32,
            generation: 0,
        }
    }
}

impl Spec {
    /// Checks every field, and returns the filter.
    ///
    /// # Errors
    /// The first field that is out of range.
    pub fn check(&self) -> Result<TopicFilter, SpecError> {
        let within = |key, value, range: RangeInclusive<u64>, expected| {
            range.contains(&value).then_some(()).ok_or(SpecError::Range { key, expected })
        };
        within("messages_max", self.messages_max, 1..=MESSAGES_MAX, "0 to 1000000")?;
        within("bytes_max", self.bytes_max, 1 << 10..=BYTES_MAX, "1KiB to 1TiB")?;
        within("retention", self.retention_ms, 1_000..=RETENTION_MS_MAX, "1s to 3650d, or never")?;
        within("attempts_max", self.attempts_max, 1..=1_000, "1 to 1000")?;
        within("retry_delay", self.retry_delay_ms, 0..=DAY_MS, "0s to 1d")?;
        within("ack_timeout", self.ack_timeout_ms, 1_000..=DAY_MS, "1s to 1d")?;
        within("prefetch", self.prefetch, 1..=1_024, "1 to 1024")?;
        let text = &self.topic_filter;
        if text.len() > FILTER_BYTES_MAX || text.starts_with('$') && !text.starts_with("$aws/") {
            return Err(SpecError::Unsuitable);
        }
        // Workers' subscriptions are two levels longer.
        TopicFilter::parse(&format!("{GROUP_PREFIX}/{text}"))?;
        Ok(TopicFilter::parse(text)?)
    }

    /// The bound on messages, if there is one.
    #[must_use]
    pub fn count_bound(&self) -> Option<u64> {
        Some(self.messages_max).filter(|max| !(self.is_uncounted && *max == MESSAGES_MAX))
    }

    /// Sets it; 0 is none.
    pub fn set_count_bound(&mut self, max: u64) {
        (self.messages_max, self.is_uncounted) =
            (if max == 0 { MESSAGES_MAX } else { max }, max == 0);
    }

    pub(crate) fn is_exceeded_by(&self, (messages, bytes): (u64, u64)) -> bool {
        self.count_bound().is_some_and(|max| messages > max) || bytes > self.bytes_max
    }
}

/// Checks a queue's name, which has EMQX's syntax.
///
/// # Errors
/// [`SpecError::Name`]
pub fn check_name(name: &str) -> Result<(), SpecError> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it));
    is_valid.then_some(()).ok_or(SpecError::Name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_filters_that_cannot_work_are_refused() {
        assert_eq!(check_name("0a-b.c_d"), Ok(()));
        for name in ["", "-a", "a/b", "a+", "ä", &"a".repeat(65)] {
            assert_eq!(check_name(name), Err(SpecError::Name), "{name}");
        }
        let of = |filter: &str| Spec { topic_filter: filter.into(), ..Spec::default() };
        assert!(of("a/+/#").check().is_ok());
        for filter in ["", "a/#/b", "$SYS/#", "$share/g/a", "$local/a", "a\0"] {
            assert!(of(filter).check().is_err(), "{filter}");
        }
        let error = Spec { prefetch: 0, ..of("a") }.check().unwrap_err();
        assert_eq!(error.to_string(), "prefetch: expected 1 to 1024");
    }
}
