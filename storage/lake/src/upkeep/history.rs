//! The table properties that say how much history a table keeps.
//!
//! Upkeep writes both retention properties, and a copy of each under [`WRITTEN`]. A value that
//! differs from its copy is the operator's, and counts unless the `[lake]` setting is longer.

use std::collections::HashMap;
use std::time::Duration;

use deltalake::kernel::Protocol;

use super::Settings;
use crate::shape::{ISOLATION_LEVEL, ISOLATION_PROPERTY};

const DELETED_FILE_RETENTION: &str = "delta.deletedFileRetentionDuration";
const LOG_RETENTION: &str = "delta.logRetentionDuration";
const LOG_CLEANUP: &str = "delta.enableExpiredLogCleanup";

/// The prefix of the properties that record what upkeep wrote.
const WRITTEN: &str = "verge.written.";

type Properties = HashMap<String, String>;

/// The properties that upkeep sets on a table that has `present`.
pub(super) fn wanted(present: &Properties, settings: Settings) -> Vec<(String, String)> {
    let tombstones = settings.tombstone_retention();
    let mut wanted = Vec::new();
    let level = present.get(ISOLATION_PROPERTY).map_or(ISOLATION_LEVEL, String::as_str);
    wanted.push((ISOLATION_PROPERTY.to_owned(), level.to_owned()));
    for (key, grace, span) in [
        (DELETED_FILE_RETENTION, settings.vacuum_after, tombstones),
        (LOG_RETENTION, settings.log_retention, settings.log_retention.max(tombstones)),
    ] {
        if chosen(present, key).is_none_or(|chosen| chosen < grace) {
            let value = format!("interval {} seconds", span.as_secs());
            wanted.push((format!("{WRITTEN}{key}"), value.clone()));
            wanted.push((key.to_owned(), value));
        }
    }
    wanted
}

/// The settings with the longer grace periods that the operator chose for a table.
pub(super) fn extend(present: &Properties, settings: Settings) -> Settings {
    let longer = |key: &str, grace: Duration| grace.max(chosen(present, key).unwrap_or_default());
    Settings {
        vacuum_after: longer(DELETED_FILE_RETENTION, settings.vacuum_after),
        log_retention: longer(LOG_RETENTION, settings.log_retention),
        ..settings
    }
}

/// How long upkeep keeps a table's history at most, as its properties say.
pub(super) struct Kept {
    pub(super) data_files: Option<Duration>,
    pub(super) log: Option<Duration>,
}

impl Kept {
    pub(super) fn of(present: &Properties) -> Self {
        let span = |key: &str| parse_interval(present.get(key)?);
        Self { data_files: span(DELETED_FILE_RETENTION), log: span(LOG_RETENTION) }
    }
}

/// Whether a table allows the deletion of old log entries.
pub(super) fn may_trim_log(present: &Properties, protocol: &Protocol) -> bool {
    let is_off = present.get(LOG_CLEANUP).is_some_and(|value| value.eq_ignore_ascii_case("false"));
    // The library has no variant for this feature.
    let is_protected = protocol.writer_features().unwrap_or_default().iter().any(|feature| {
        serde_json::to_value(feature).is_ok_and(|name| name == "checkpointProtection")
    });
    !is_off && !is_protected
}

/// The operator's value of a retention property. One that cannot be read keeps everything.
fn chosen(present: &Properties, key: &str) -> Option<Duration> {
    let written = present.get(&format!("{WRITTEN}{key}"));
    let value = present.get(key).filter(|value| Some(*value) != written)?;
    Some(parse_interval(value).unwrap_or(Duration::MAX))
}

/// Reads `interval 30 days`, and Spark's other forms: any case, several parts, no `interval`.
/// The library's parser takes only the first form, and drops further parts without an error.
fn parse_interval(text: &str) -> Option<Duration> {
    let text = text.to_ascii_lowercase();
    let mut words = text.split_whitespace().skip_while(|word| *word == "interval");
    let mut total: Option<Duration> = None;
    while let Some(count) = words.next() {
        let unit = match words.next()?.trim_end_matches('s') {
            "nanosecond" => Duration::from_nanos(1),
            "microsecond" => Duration::from_micros(1),
            "millisecond" => Duration::from_millis(1),
            "second" => Duration::from_secs(1),
            "minute" => Duration::from_secs(60),
            "hour" => Duration::from_secs(3_600),
            "day" => Duration::from_secs(86_400),
            "week" => Duration::from_secs(7 * 86_400),
            _ => return None,
        };
        let part = unit.saturating_mul(count.parse().ok()?);
        total = Some(total.unwrap_or_default().saturating_add(part));
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upkeep::tests::DEFAULTS;

    #[test]
    fn only_a_longer_value_of_the_operator_counts() {
        for (value, hours, is_kept) in [
            ("interval 2 days", 48, true),
            ("1 DAY 12 HOURS", 36, true),
            ("interval 5 minutes", 1, false),
        ] {
            let present = Properties::from([(LOG_RETENTION.to_owned(), value.to_owned())]);
            let log_retention = Duration::from_secs(hours * 3_600);
            assert_eq!(extend(&present, DEFAULTS), Settings { log_retention, ..DEFAULTS });
            let is_set = wanted(&present, DEFAULTS).iter().any(|(key, _)| key == LOG_RETENTION);
            assert_eq!(is_set, !is_kept, "{value}");
        }
        let unreadable = Properties::from([(LOG_RETENTION.to_owned(), "a year".to_owned())]);
        assert_eq!(extend(&unreadable, DEFAULTS).log_retention, Duration::MAX);
    }

    #[test]
    fn upkeep_lowers_the_values_that_it_wrote() {
        let long = Settings { vacuum_after: Duration::from_secs(86_400), ..DEFAULTS };
        let present: Properties = wanted(&Properties::new(), long).into_iter().collect();
        assert_eq!(extend(&present, DEFAULTS), DEFAULTS);
        assert_eq!(wanted(&present, DEFAULTS), wanted(&Properties::new(), DEFAULTS));
    }

    #[test]
    fn a_table_can_forbid_log_trimming() {
        let protocol = |feature: &str| -> Protocol {
            let action = serde_json::json!({
                "minReaderVersion": 1, "minWriterVersion": 7, "writerFeatures": [feature],
            });
            serde_json::from_value(action).unwrap()
        };
        let off = Properties::from([(LOG_CLEANUP.to_owned(), "false".to_owned())]);
        assert!(may_trim_log(&Properties::new(), &protocol("appendOnly")));
        assert!(!may_trim_log(&off, &protocol("appendOnly")));
        assert!(!may_trim_log(&Properties::new(), &protocol("checkpointProtection")));
    }
}
