//! Disk metrics.

use verge_broker_types::report::Metric;
use verge_service::admin::metrics::Gauge;

use crate::admin::Admin;

/// Counters and gauges of the disk and of what is written to it.
#[must_use]
pub(crate) fn metrics(admin: &Admin) -> (Vec<Metric>, Vec<Gauge>) {
    let health = &admin.shared.storage;
    let disk = admin.disk.disk_use();
    let mut counters = Vec::new();
    for (trouble, value) in health.counts() {
        counters.push(Metric {
            name: "storage_failures_total",
            help: "Failures of the disk, by kind",
            labels: vec![("kind", trouble.as_str())],
            value,
        });
    }
    for (name, help, value) in [
        (
            "storage_recoveries_total",
            "Times a store that had failed works again",
            health.recoveries(),
        ),
        (
            "storage_left_out_total",
            "Ranges of rows that were skipped because they cannot be read",
            health.left_out(),
        ),
        ("storage_wal_bytes_total", "Bytes written to the write-ahead log", disk.wal_bytes),
        ("storage_flushed_bytes_total", "Bytes written by flushes", disk.flushed_bytes),
        (
            "storage_compaction_read_bytes_total",
            "Bytes read by compactions",
            disk.compaction_read_bytes,
        ),
        (
            "storage_compaction_written_bytes_total",
            "Bytes written by compactions",
            disk.compaction_written_bytes,
        ),
    ] {
        counters.push(Metric { name, help, labels: Vec::new(), value });
    }
    let gauge = |name, help, value: f64| Gauge { name, help, value };
    let gauges = vec![
        gauge(
            "storage_writable",
            "1 while the store accepts messages",
            if health.is_refusing() { 0.0 } else { 1.0 },
        ),
        gauge(
            "storage_readable",
            "0 while reads fail; sessions that need them wait",
            if health.is_unread() { 0.0 } else { 1.0 },
        ),
        gauge(
            "storage_free_bytes",
            "Bytes free on the file system of the data directory",
            disk.free_bytes as f64,
        ),
        gauge("storage_reserve_bytes", "Free bytes kept in reserve", disk.reserve_bytes as f64),
        gauge(
            "storage_stalled_seconds_total",
            "Time for which writes waited for flushes and compactions",
            disk.stalled_micros as f64 / 1e6,
        ),
    ];
    (counters, gauges)
}
