//! What the configuration of a topic says about the records that it takes.
//!
//! A refusal by a broker aborts a transaction, and names no record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, ConfigResource, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use verge_runtime::clock::instant;

use super::record::{Record, RecordError};

/// Topics whose configuration is remembered.
const TOPICS_MAX: usize = 65_536;

/// An older configuration is read again before it rejects a record.
const FRESH: Duration = Duration::from_secs(1);

/// What a batch of one record takes at least, beside its key, value and headers.
pub(super) const BATCH_OVERHEAD: usize = 68;

/// The default has no limit, as for a topic that the account may not describe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Limits {
    needs_key: bool,
    batch_bytes: Option<usize>,
    /// How old and how far ahead a record's time may be, in milliseconds.
    age: Option<i64>,
    lead: Option<i64>,
}

pub(super) struct Topics {
    client: ClientConfig,
    timeout: Duration,
    /// Kafka limits the size after compression.
    is_compressed: bool,
    known: BTreeMap<Arc<str>, (Limits, Instant)>,
}

impl Limits {
    fn of<'a>(setting: impl Fn(&str) -> Option<&'a str>) -> Self {
        let least = |names: [&str; 3]| {
            let numbers = names.into_iter().filter_map(|name| setting(name)?.parse::<i64>().ok());
            numbers.filter(|it| *it >= 0).min()
        };
        let policy = setting("cleanup.policy").unwrap_or_default();
        let retention = if policy.contains("delete") { "retention.ms" } else { "" };
        let either = "message.timestamp.difference.max.ms";
        Self {
            needs_key: policy.contains("compact"),
            batch_bytes: setting("max.message.bytes").and_then(|it| it.parse().ok()),
            age: least(["message.timestamp.before.max.ms", either, retention]),
            lead: least(["message.timestamp.after.max.ms", either, ""]),
        }
    }

    fn fault(self, record: &Record, is_compressed: bool) -> Option<RecordError> {
        let is_too_large = |max| !is_compressed && record.bytes() + BATCH_OVERHEAD > max;
        if self.needs_key && record.key.is_none() {
            Some(RecordError::NoKey)
        } else {
            self.batch_bytes.is_some_and(is_too_large).then_some(RecordError::TooLargeForTopic)
        }
    }

    /// Half of each limit is left for the way, and for the broker's clock.
    fn takes_time(self, time: i64, now: i64) -> bool {
        self.age.is_none_or(|max| now - time <= max / 2)
            && self.lead.is_none_or(|max| time - now <= max / 2)
    }
}

impl Topics {
    pub(super) fn new(client: ClientConfig, timeout: Duration) -> Self {
        let codec =
            ["compression.type", "compression.codec"].into_iter().find_map(|it| client.get(it));
        let is_compressed = codec.is_some_and(|it| it != "none");
        Self { client, timeout, is_compressed, known: BTreeMap::new() }
    }

    /// Names the records that their topic would refuse. Those whose time it would refuse get that of sending.
    pub(super) async fn judge(&mut self, records: &mut [Record], now: u64) -> Vec<(usize, String)> {
        let is_doubtful = |record: &&Record| {
            self.known.get(&record.topic).is_none_or(|(limits, at)| {
                limits.fault(record, self.is_compressed).is_some()
                    && instant().duration_since(*at) > FRESH
            })
        };
        let doubtful =
            BTreeSet::from_iter(records.iter().filter(is_doubtful).map(|it| Arc::clone(&it.topic)));
        if !doubtful.is_empty() {
            self.describe(doubtful).await;
        }
        let mut faults = Vec::new();
        for (at, record) in records.iter_mut().enumerate() {
            let Some((limits, _)) = self.known.get(&record.topic) else { continue };
            record.time.take_if(|time| !limits.takes_time(*time, now.cast_signed()));
            faults.extend(limits.fault(record, self.is_compressed).map(|it| (at, it.to_string())));
        }
        faults
    }

    /// The largest batch that all known topics take.
    pub(super) fn batch_bytes_max(&self) -> Option<usize> {
        self.known.values().filter_map(|(limits, _)| limits.batch_bytes).min()
    }

    /// A broker has refused a record, so a configuration may have changed.
    pub(super) fn doubt(&mut self) {
        self.known.retain(|_, (_, at)| instant().duration_since(*at) <= FRESH);
    }

    async fn describe(&mut self, topics: BTreeSet<Arc<str>>) {
        let found = self.ask(&topics).await.unwrap_or_default();
        if self.known.len() > TOPICS_MAX {
            self.known.clear();
        }
        let now = instant();
        self.known.extend(topics.into_iter().map(|topic| (topic, (Limits::default(), now))));
        for resource in found {
            let rdkafka::admin::OwnedResourceSpecifier::Topic(topic) = &resource.specifier else {
                continue;
            };
            let limits = Limits::of(|name| resource.get(name)?.value.as_deref());
            self.known.insert(topic.as_str().into(), (limits, now));
        }
    }

    async fn ask(&self, topics: &BTreeSet<Arc<str>>) -> Option<Vec<ConfigResource>> {
        let admin: AdminClient<DefaultClientContext> = self.client.create().ok()?;
        let wanted = Vec::from_iter(topics.iter().map(|it| ResourceSpecifier::Topic(it)));
        let options = AdminOptions::new().request_timeout(Some(self.timeout));
        let described = admin.describe_configs(&wanted, &options).await;
        tokio::task::spawn_blocking(move || drop(admin));
        Some(described.ok()?.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_foretells_refusals() {
        let settings = BTreeMap::from([
            ("cleanup.policy", "compact"),
            ("retention.ms", "10"),
            ("max.message.bytes", "100"),
            ("message.timestamp.before.max.ms", "20000"),
            ("message.timestamp.after.max.ms", "9223372036854775807"),
        ]);
        let limits = Limits::of(|name| settings.get(name).copied());
        assert_eq!(
            [0, 90_000, 200_000].map(|time| limits.takes_time(time, 100_000)),
            [false, true, true]
        );
        let passes = |key: Option<&'static str>, bytes, is_compressed| {
            let (key, value) = (key.map(Into::into), Some(vec![0; bytes].into()));
            let record = Record { topic: "t".into(), key, value, headers: None, time: None };
            limits.fault(&record, is_compressed).is_none()
        };
        assert!(passes(Some("k"), 31, false) && !passes(Some("k"), 32, false));
        assert!(passes(Some("k"), 32, true) && !passes(None, 1, true));
    }
}
