//! Metrics in Prometheus's text format, encoded by `prometheus-client`.
//!
//! A metric whose name ends with `_total` is a counter, and any other is a gauge.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use rustix::time::{ClockId, clock_gettime};
use verge_broker_types::histogram::{BOUNDS_MILLIS, HistogramView};
use verge_broker_types::report::Metric;
use verge_mesh::pem::expiry::Expiry;
use verge_storage_rocksdb::Courtesy;

/// What the names of a node's metrics begin with.
const PREFIX: &str = "verge_";

/// Metrics between two offers of the processor: all of them take as long as some messages do.
const FAMILIES_A_PIECE: usize = 8;

/// A metric that goes up and down.
#[derive(Debug, Clone, PartialEq)]
pub struct Gauge {
    /// `<area>_<noun>_<unit>`.
    pub name: &'static str,
    /// One sentence without its full stop.
    pub help: &'static str,
    pub value: f64,
}

/// The samples of one scrape, by metric.
#[derive(Debug)]
pub struct Families {
    prefix: &'static str,
    all: BTreeMap<String, Family>,
}

#[derive(Debug, Default)]
struct Family {
    help: String,
    samples: BTreeMap<Vec<(String, String)>, f64>,
    histogram: Option<HistogramView>,
}

impl Default for Families {
    fn default() -> Self {
        Self::prefixed(PREFIX)
    }
}

impl Families {
    /// Without samples. Names will begin with `prefix`.
    #[must_use]
    pub fn prefixed(prefix: &'static str) -> Self {
        Self { prefix, all: BTreeMap::new() }
    }

    /// Adds `value` to the sample with these labels, of the metric with this name and help text.
    pub fn add(&mut self, metric: (&str, &str), labels: &[(&str, &str)], value: f64) {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        *self.family(metric).samples.entry(labels.collect()).or_default() += value;
    }

    /// Adds a histogram of durations.
    pub fn add_histogram(&mut self, metric: (&str, &str), view: HistogramView) {
        self.family(metric).histogram = Some(view);
    }

    /// The text, in the order of the names.
    #[must_use]
    pub fn text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        let has_histogram = self.all.values().any(|family| family.histogram.is_some());
        registry.register_collector(Box::new(self));
        // Writing to a string does not fail.
        let _ = encode_registry(&mut text, &registry);
        // Prometheus 2 takes `le="1.0"` and `le="1"` for two series, and the second is released.
        let released = |line: &str| match line.contains("_bucket{le=") {
            true => line.replace(".0\"}", "\"}"),
            false => line.to_owned(),
        };
        if has_histogram { text.split_inclusive('\n').map(released).collect() } else { text }
    }

    fn family(&mut self, (name, help): (&str, &str)) -> &mut Family {
        let new = || Family { help: help.to_owned(), ..Family::default() };
        self.all.entry([self.prefix, name].concat()).or_insert_with(new)
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut courtesy = Courtesy::default();
        for (place, (name, family)) in self.all.iter().enumerate() {
            if place % FAMILIES_A_PIECE == FAMILIES_A_PIECE - 1 {
                courtesy.offer();
            }
            let kind = match &family.histogram {
                Some(_) => MetricType::Histogram,
                None if name.ends_with("_total") => MetricType::Counter,
                None => MetricType::Gauge,
            };
            let mut metric = encoder.encode_descriptor(name, &family.help, None, kind)?;
            if let Some(view) = &family.histogram {
                encode_histogram(&mut metric, view)?;
            }
            for (labels, value) in &family.samples {
                match labels.is_empty() {
                    true => encode_value(&mut metric, *value)?,
                    false => encode_value(&mut metric.encode_family(labels)?, *value)?,
                }
            }
        }
        Ok(())
    }
}

/// The text of counters, gauges and this process's use of the machine.
#[must_use]
pub fn text(counters: &[Metric], gauges: &[Gauge]) -> String {
    let mut families = Families::default();
    for Metric { name, help, labels, value } in counters {
        families.add((name, help), labels, *value as f64);
    }
    for Gauge { name, help, value } in gauges {
        families.add((name, help), &[], *value);
    }
    families.text() + &process()
}

/// The text of `verge_certificate_expiry_timestamp_seconds`; empty without certificates.
#[must_use]
pub fn certificates(expiries: &[Expiry]) -> String {
    // Prometheus refuses a series that appears twice, as for two names that share a file.
    let mut earliest = BTreeMap::new();
    for it in expiries {
        let key = (it.setting, it.file.display().to_string(), &it.subject, &it.serial);
        let end = earliest.entry(key).or_insert(it.not_after);
        *end = it.not_after.min(*end);
    }
    let mut families = Families::default();
    let help = "When a configured certificate expires, in seconds since 1970";
    for ((setting, file, subject, serial), end) in earliest {
        let labels =
            [("setting", setting), ("file", &file), ("subject", subject), ("serial", serial)];
        families.add(("certificate_expiry_timestamp_seconds", help), &labels, end as f64);
    }
    families.text()
}

/// The text of one metric. Samples with the same labels are added up.
pub fn family<'a>(
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Vec<(&'a str, &'a str)>, u64)>,
) -> String {
    let mut families = Families::default();
    for (labels, value) in samples {
        families.add((name, help), &labels, value as f64);
    }
    families.text()
}

/// Metrics every Prometheus client has, under their usual names.
fn process() -> String {
    let mut families = Families::prefixed("process_");
    if let Some(bytes) = verge_runtime::memory::used() {
        families.add(("resident_memory_bytes", "Resident memory"), &[], bytes as f64);
    }
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = time.tv_sec as f64 + (time.tv_nsec / 1_000_000) as f64 / 1e3;
    families.add(("cpu_seconds_total", "User and system CPU time"), &[], seconds);
    families.text()
}

/// `encode_counter` would append a second `_total`, as OpenMetrics has none in a family's name.
fn encode_value(metric: &mut MetricEncoder<'_>, value: f64) -> fmt::Result {
    if value.fract() == 0.0 {
        metric.encode_gauge(&(value as i64))
    } else {
        metric.encode_gauge(&value)
    }
}

fn encode_histogram(metric: &mut MetricEncoder<'_>, view: &HistogramView) -> fmt::Result {
    let bounds = BOUNDS_MILLIS.iter().map(|millis| *millis as f64 / 1e3).chain([f64::INFINITY]);
    let counts = view.cumulative.into_iter().chain([view.count]);
    let counts =
        counts.scan(0, |below, count| Some(count.saturating_sub(std::mem::replace(below, count))));
    let buckets: Vec<(f64, u64)> = bounds.zip(counts).collect();
    metric.encode_histogram::<NoLabelSet>(view.sum_micros as f64 / 1e6, view.count, &buckets, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let text = family("x", "X", [(vec![("node", "a\\b\n"), ("lane", "\"ä")], 1)]);
        assert_eq!(text.lines().last(), Some(r#"verge_x{node="a\\b\n",lane="\"ä"} 1"#));
    }

    #[test]
    fn a_certificate_has_one_sample() {
        let expiry = Expiry {
            setting: "tls.cert",
            file: "a.pem".into(),
            subject: "CN=\"a\"".to_owned(),
            serial: "07".to_owned(),
            not_after: 9,
            not_before: 1,
        };
        let text = certificates(&[expiry.clone(), expiry]);
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let labels = r#"{setting="tls.cert",file="a.pem",subject="CN=\"a\"",serial="07"}"#;
        assert_eq!(samples, [format!("verge_certificate_expiry_timestamp_seconds{labels} 9")]);
        assert_eq!(certificates(&[]), "");
    }

    #[test]
    fn samples_of_one_name_share_a_header() {
        let metric = |label, value| Metric {
            name: "x_total",
            help: "Xs",
            labels: vec![("kind", label)],
            value,
        };
        let counters = [
            metric("a", 1),
            Metric { name: "w_total", help: "Ws", labels: vec![], value: 3 },
            metric("b\"", 2),
        ];
        let gauges = [Gauge { name: "sessions", help: "Sessions", value: 4.0 }];
        let wanted = "\
            # HELP verge_sessions Sessions\n# TYPE verge_sessions gauge\nverge_sessions 4\n\
            # HELP verge_w_total Ws\n# TYPE verge_w_total counter\nverge_w_total 3\n\
            # HELP verge_x_total Xs\n# TYPE verge_x_total counter\n\
            verge_x_total{kind=\"a\"} 1\nverge_x_total{kind=\"b\\\"\"} 2\n";
        let text = text(&counters, &gauges);
        assert!(text.starts_with(wanted), "{text}");
        assert!(text.contains("\nprocess_resident_memory_bytes "), "{text}");
        assert!(text.contains("\nprocess_cpu_seconds_total "), "{text}");
    }
}
