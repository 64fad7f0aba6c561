//! `GET /metrics`: Prometheus's text format.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use rustix::time::{ClockId, clock_gettime};
use verge_broker_core::counters::Metric;
use verge_mesh::pem::expiry::Expiry;
use verge_storage_rocksdb::Courtesy;

/// What every metric's name begins with.
pub(super) const PREFIX: &str = "verge_";

/// Lines between two offers of the processor: all of them take as long as some messages through the node.
const LINES_A_PIECE: usize = 32;

/// A metric that goes up and down.
#[derive(Debug, Clone, PartialEq)]
pub struct Gauge {
    /// `<area>_<noun>_<unit>`.
    pub name: &'static str,
    /// One sentence without its full stop.
    pub help: &'static str,
    /// The value.
    pub value: f64,
}

/// The text of counters, gauges and this process's use of the machine.
#[must_use]
pub fn text(counters: &[Metric], gauges: &[Gauge]) -> String {
    let (mut out, mut courtesy, mut lines) = (String::new(), Courtesy::default(), 0);
    let mut write = |line: fmt::Arguments<'_>| {
        if lines % LINES_A_PIECE == 0 {
            courtesy.offer();
        }
        lines += 1;
        let _ = writeln!(out, "{line}");
    };
    // All samples of one name stand together, under one header.
    let mut counters: Vec<&Metric> = counters.iter().collect();
    counters.sort_by_key(|counter| counter.name);
    for samples in counters.chunk_by(|one, other| one.name == other.name) {
        let Metric { name, help, .. } = samples[0];
        write(format_args!("# HELP {PREFIX}{name} {help}\n# TYPE {PREFIX}{name} counter"));
        for Metric { labels, value, .. } in samples {
            write(format_args!("{PREFIX}{name}{} {value}", Labels(labels)));
        }
    }
    for Gauge { name, help, value } in gauges {
        write(format_args!("# HELP {PREFIX}{name} {help}\n# TYPE {PREFIX}{name} gauge"));
        write(format_args!("{PREFIX}{name} {value}"));
    }
    process(&mut out);
    out
}

/// The text of `verge_certificate_expiry_timestamp_seconds`; empty without certificates.
#[must_use]
pub fn certificates(expiries: &[Expiry]) -> String {
    // Prometheus refuses a series that appears twice, as for two names that share a file.
    let mut samples = BTreeMap::<String, i64>::new();
    for expiry in expiries {
        let file = expiry.file.display().to_string();
        let labels = [
            ("setting", expiry.setting),
            ("file", file.as_str()),
            ("subject", expiry.subject.as_str()),
            ("serial", expiry.serial.as_str()),
        ];
        let earliest = samples.entry(Labels(&labels).to_string()).or_insert(expiry.not_after);
        *earliest = expiry.not_after.min(*earliest);
    }
    let mut out = String::new();
    let name = "certificate_expiry_timestamp_seconds";
    if !samples.is_empty() {
        let help = "When a configured certificate expires, in seconds since 1970";
        let _ = writeln!(out, "# HELP {PREFIX}{name} {help}\n# TYPE {PREFIX}{name} gauge");
    }
    for (labels, not_after) in samples {
        let _ = writeln!(out, "{PREFIX}{name}{labels} {not_after}");
    }
    out
}

/// Metrics every Prometheus client has, under their usual names.
fn process(out: &mut String) {
    if let Some(bytes) = crate::memory::used() {
        let name = "process_resident_memory_bytes";
        let _ = writeln!(out, "# TYPE {name} gauge\n{name} {bytes}");
    }
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let name = "process_cpu_seconds_total";
    let seconds = time.tv_sec as f64 + time.tv_nsec as f64 / 1e9;
    let _ = writeln!(out, "# TYPE {name} counter\n{name} {seconds:.3}");
}

/// The labels of a sample, in braces if there are any.
pub(crate) struct Labels<'a>(pub(crate) &'a [(&'a str, &'a str)]);

impl fmt::Display for Labels<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (label, value)) in self.0.iter().enumerate() {
            write!(f, "{}{label}=\"", if place == 0 { '{' } else { ',' })?;
            value.chars().try_for_each(|letter| match letter {
                '\\' | '"' => write!(f, "\\{letter}"),
                '\n' => f.write_str("\\n"),
                _ => f.write_char(letter),
            })?;
            f.write_char('"')?;
        }
        if self.0.is_empty() { Ok(()) } else { f.write_char('}') }
    }
}

/// One metric in the text format: a counter if its name ends with `_total`, and else a gauge.
/// Samples with the same labels are added up.
pub fn family<'a>(
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Vec<(&'a str, &'a str)>, u64)>,
) -> String {
    let mut sums = std::collections::BTreeMap::<String, u64>::new();
    for (labels, value) in samples {
        *sums.entry(Labels(&labels).to_string()).or_default() += value;
    }
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let head = (!sums.is_empty())
        .then(|| format!("# HELP verge_{name} {help}\n# TYPE verge_{name} {kind}\n"));
    let lines = sums.into_iter().map(|(labels, value)| format!("verge_{name}{labels} {value}\n"));
    head.into_iter().chain(lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let labels = Labels(&[("node", "a\\b\n"), ("lane", "\"ä")]).to_string();
        assert_eq!(labels, r#"{node="a\\b\n",lane="\"ä"}"#);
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
            # HELP verge_w_total Ws\n# TYPE verge_w_total counter\nverge_w_total 3\n\
            # HELP verge_x_total Xs\n# TYPE verge_x_total counter\n\
            verge_x_total{kind=\"a\"} 1\nverge_x_total{kind=\"b\\\"\"} 2\n\
            # HELP verge_sessions Sessions\n# TYPE verge_sessions gauge\nverge_sessions 4\n";
        let text = text(&counters, &gauges);
        assert!(text.starts_with(wanted), "{text}");
        assert!(text.contains("\nprocess_resident_memory_bytes "), "{text}");
        assert!(text.contains("\nprocess_cpu_seconds_total "), "{text}");
    }
}
